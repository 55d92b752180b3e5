//! Draws the results of `peers` as SVG: a panel for each kind of work, with a bar for each system, the best one first.

use std::fmt::Write as _;

use crate::report::{BenchResult, number};

/// The size of a panel, and of what is in it, in pixels.
const PANEL: (usize, usize) = (400, 146);
const MARGIN: usize = 24;
const NAME_WIDTH: usize = 86;
const BAR_WIDTH_MAX: f64 = 220.0;
const ROW_HEIGHT: usize = 22;

const STYLE: &str = "text{font:13px Inter,system-ui,sans-serif;fill:#1f2328}.title,text.z4{font-weight:600}\
    .note{font-size:12px;fill:#59636e}rect{fill:#afb8c1}rect.z4{fill:#2563eb}rect.page{fill:#fff;stroke:#d1d9e0}";

/// Draws all `figures` that are named `what: system`. The lines of `notes` fill one more panel.
pub(crate) fn draw(figures: &[BenchResult], notes: &[String]) -> String {
    let named: Vec<_> =
        figures.iter().filter_map(|figure| Some((figure.name.split_once(": ")?, figure))).collect();
    let mut panels = Vec::new();
    for rows in named.chunk_by(|((one, _), _), ((other, _), _)| one == other) {
        let ((what, _), first) = rows[0];
        panels.push(panel(
            what,
            first.unit,
            rows.iter().map(|((_, system), row)| (*system, row.median)).collect(),
        ));
    }
    let lines = (0..)
        .zip(notes)
        .map(|(at, note)| format!(r#"<text class="note" y="{}">{note}</text>"#, 12 + at * 18));
    panels.push(lines.collect());

    let width = MARGIN + 2 * PANEL.0;
    let height = MARGIN + panels.len().div_ceil(2) * PANEL.1;
    let mut svg =
        format!(r#"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" viewBox="0 0 {width} {height}">"#);
    let _ = writeln!(svg, r#"<style>{STYLE}</style><rect class="page" width="100%" height="100%" rx="6"/>"#);
    for (at, panel) in panels.iter().enumerate() {
        let (x, y) = (MARGIN + at % 2 * PANEL.0, MARGIN + at / 2 * PANEL.1);
        let _ = writeln!(svg, r#"<g transform="translate({x} {y})">{panel}</g>"#);
    }
    svg + "</svg>\n"
}

fn panel(what: &str, unit: &str, mut rows: Vec<(&str, f64)>) -> String {
    rows.sort_by(|(_, one), (_, other)| other.total_cmp(one));
    let (_, largest) = rows[0];
    let meaning = match unit {
        "tasks/s" => "pushed, then delivered and acked, per second",
        "calls/s" => "one task in each call, per second",
        _ => {
            rows.reverse();
            "median from push to consumer in µs; less is better"
        }
    };
    let title = match what {
        "bare tasks" => "Bare tasks of 200 bytes".to_owned(),
        "full tasks" => "With labels, keys, groups, priorities and retention".to_owned(),
        "json-2k tasks" => "JSON of 2 kB".to_owned(),
        _ => what[..1].to_uppercase() + &what[1..],
    };

    let mut svg =
        format!(r#"<text class="title" y="12">{title}</text><text class="note" y="29">{meaning}</text>"#);
    for (at, (system, value)) in rows.into_iter().enumerate() {
        let top = 39 + at * ROW_HEIGHT;
        let width = (value / largest * BAR_WIDTH_MAX).ceil() as usize;
        let _ = writeln!(
            svg,
            r#"<rect class="{system}" x="{NAME_WIDTH}" y="{top}" width="{width}" height="16" rx="2"/>"#
        );
        for (x, text) in [(0, system), (NAME_WIDTH + width + 6, &number(rounded(value)))] {
            let _ = write!(svg, r#"<text class="{system}" x="{x}" y="{}">{text}</text>"#, top + 13);
        }
    }
    svg
}

/// Rounds to two digits, because the runs do not agree on more.
fn rounded(value: f64) -> f64 {
    let step = 10_f64.powf(value.log10().floor() - 1.0);
    (value / step).round() * step
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{Sample, figures};

    #[test]
    fn the_winner_comes_first_also_if_we_lose() {
        for (unit, ours_is_first) in [("tasks/s", true), ("µs", false)] {
            let samples = [Sample::new("work: z4", 200.0, unit), Sample::new("work: Redis", 100.0, unit)];
            let svg = draw(&figures(&samples, &[]), &[]);
            assert_eq!(svg.find(">z4<") < svg.find(">Redis<"), ours_is_first);
            assert!(svg.contains(r#"width="220""#) && svg.contains(r#"width="110""#));
        }
    }
}
