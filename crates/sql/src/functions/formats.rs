//! DATE_FORMAT, TIME_FORMAT and STR_TO_DATE, with MySQL's letters: `%i` is the minute, and `%M` the name of the month.
//!
//! BI tools round times by printing a part of them and reading it back, for example the year and the week.

use super::call::{Arguments, Cell, DATETIME, Function, IntoCell, TIME, fits, function};
use crate::calendar::{CivilDateTime, DAY, first_week, resolution, week, weekday, write_digits};
use crate::error::{Error, Result, refuse};
use crate::value::Type::Text;

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
const DAYS: [&str; 7] = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];

pub(super) const ALL: &[Function] = &[
    function("date_format", &[DATETIME, Text], Text, |a| format_date(a.int(0), a.bytes(1))),
    function("dayname", &[DATETIME], Text, |a| format_date(a.int(0), b"%W")),
    function("monthname", &[DATETIME], Text, |a| format_date(a.int(0), b"%M")),
    function("time_format", &[TIME, Text], Text, |a| {
        let sign = if a.int(0) < 0 { b"-".to_vec() } else { Vec::new() };
        format(CivilDateTime::clock(a.int(0).abs()), None, a.bytes(1), sign)
    }),
    function("_str_to_date", &[Text, Text], DATETIME, str_to_date),
];

fn format_date(micros: i64, pattern: &[u8]) -> Result<Cell> {
    format(CivilDateTime::from_micros(micros), Some(micros), pattern, Vec::with_capacity(32))
}

fn format(civil: CivilDateTime, date: Option<i64>, pattern: &[u8], mut out: Vec<u8>) -> Result<Cell> {
    // No letter grows to more than this.
    fits(pattern.len() * 6)?;
    write(civil, date, pattern, &mut out)?;
    (!pattern.is_empty()).then(|| String::from_utf8_lossy(&out)).cell()
}

fn write(civil: CivilDateTime, date: Option<i64>, pattern: &[u8], out: &mut Vec<u8>) -> Result<()> {
    let mut pattern = pattern.iter().copied();
    while let Some(byte) = pattern.next() {
        if byte != b'%' {
            out.push(byte);
            continue;
        }
        match (pattern.next().unwrap_or(b'%'), date) {
            (b'H', _) => write_digits(civil.hour, 2, out),
            (b'k', _) => write_digits(civil.hour, 1, out),
            (b'h' | b'I', _) => write_digits((civil.hour + 11) % 12 + 1, 2, out),
            (b'l', _) => write_digits((civil.hour + 11) % 12 + 1, 1, out),
            (b'i', _) => write_digits(civil.minute, 2, out),
            (b's' | b'S', _) => write_digits(civil.second, 2, out),
            (b'f', _) => write_digits(civil.micro, 6, out),
            (b'p', _) => out.extend(if civil.hour % 24 < 12 { b"AM" } else { b"PM" }),
            (b'r', _) => write(civil, date, b"%h:%i:%s %p", out)?,
            (b'T', _) => write(civil, date, b"%H:%i:%s", out)?,
            (b'%', _) => out.push(b'%'),
            (letter, Some(micros)) => write_date_part(civil, micros, letter, out),
            (letter, None) => {
                return refuse(format!("%{} in TIME_FORMAT: use DATE_FORMAT", char::from(letter)));
            }
        }
    }
    Ok(())
}

fn write_date_part(civil: CivilDateTime, micros: i64, letter: u8, out: &mut Vec<u8>) {
    let weekday = weekday(micros.div_euclid(DAY));
    let (month_name, day_name) = (MONTHS[civil.month as usize - 1].bytes(), DAYS[weekday as usize].bytes());
    match letter {
        b'Y' => write_digits(civil.year, 4, out),
        b'y' => write_digits(civil.year % 100, 2, out),
        b'm' => write_digits(civil.month, 2, out),
        b'c' => write_digits(civil.month, 1, out),
        b'd' => write_digits(civil.day, 2, out),
        b'e' => write_digits(civil.day, 1, out),
        b'j' => write_digits(civil.day_of_year(), 3, out),
        b'w' => write_digits((weekday + 1) % 7, 1, out),
        b'U' => write_digits(week(micros, 0).1, 2, out),
        b'u' => write_digits(week(micros, 1).1, 2, out),
        b'V' => write_digits(week(micros, 2).1, 2, out),
        b'v' => write_digits(week(micros, 3).1, 2, out),
        b'X' => write_digits(week(micros, 2).0, 4, out),
        b'x' => write_digits(week(micros, 3).0, 4, out),
        b'M' => out.extend(month_name),
        b'b' => out.extend(month_name.take(3)),
        b'W' => out.extend(day_name),
        b'a' => out.extend(day_name.take(3)),
        b'D' => {
            write_digits(civil.day, 1, out);
            out.extend(match civil.day {
                1 | 21 | 31 => b"st",
                2 | 22 => b"nd",
                3 | 23 => b"rd",
                _ => b"th",
            });
        }
        other => out.push(other),
    }
}

/// What STR_TO_DATE has read so far, and the text that is left.
#[derive(Default)]
struct Reader<'a> {
    rest: &'a str,
    civil: CivilDateTime,
    /// The year of the week and the week, each with the mode of `WEEK()` that its letter stands for.
    week_year: Option<(i64, i64)>,
    week: Option<(i64, i64)>,
    weekday: Option<i64>,
}

fn str_to_date(a: Arguments<'_>) -> Result<Cell> {
    let mut reader = Reader { rest: a.text(0), ..Reader::default() };
    let pattern = a.text(1).replace("%T", "%H:%i:%s");
    if let Some(unknown) =
        pattern.split('%').skip(1).find(|part| !part.starts_with(|c| "YmcdeHkisSfMbWXxVv".contains(c)))
    {
        return refuse(format!("%{unknown:.1} in STR_TO_DATE"));
    }
    if reader.read(&pattern).is_none() {
        return Ok(Cell::Null);
    }
    let civil = reader.civil;
    match (reader.week_year, reader.week, reader.weekday) {
        (Some((year @ 100.., mode)), Some((week @ 1..=53, same)), Some(weekday)) if mode == same => {
            let days = first_week(year, mode) + (week - 1) * 7 + (weekday + 3 - mode) % 7;
            let CivilDateTime { year, month, day, .. } = CivilDateTime::from_micros(days * DAY);
            CivilDateTime { year, month, day, ..civil }.to_micros().cell()
        }
        (None, None, _) if civil.year >= 100 && civil.month > 0 && civil.day > 0 => civil.to_micros().cell(),
        _ => Err(Error::unreadable(format!(
            "'{:.100}' with STR_TO_DATE: it does not give a complete date",
            a.text(0)
        ))),
    }
}

impl Reader<'_> {
    fn read(&mut self, pattern: &str) -> Option<()> {
        let mut pattern = pattern.chars().filter(|c| !c.is_ascii_whitespace());
        while let Some(expected) = pattern.next() {
            self.rest = self.rest.trim_ascii_start();
            match expected {
                _ if self.rest.is_empty() => break,
                '%' => self.read_part(pattern.next()?)?,
                _ => self.rest = self.rest.strip_prefix(expected)?,
            }
        }
        Some(())
    }

    fn read_part(&mut self, letter: char) -> Option<()> {
        let mode = if letter.is_ascii_uppercase() { 2 } else { 3 };
        match letter {
            'Y' => self.civil.year = self.number(4)?,
            'm' | 'c' => self.civil.month = self.number(2)?,
            'd' | 'e' => self.civil.day = self.number(2)?,
            'H' | 'k' => self.civil.hour = self.number(2)?,
            'i' => self.civil.minute = self.number(2)?,
            's' | 'S' => self.civil.second = self.number(2)?,
            'M' => self.civil.month = self.name(&MONTHS)? + 1,
            'b' => self.civil.month = self.name(&MONTHS.map(|name| &name[..3]))? + 1,
            'W' => self.weekday = Some(self.name(&DAYS)?),
            'X' | 'x' => self.week_year = Some((self.number(4)?, mode)),
            'V' | 'v' => self.week = Some((self.number(2)?, mode)),
            _ => {
                let before = self.rest.len();
                self.civil.micro = self.number(6)? * resolution((before - self.rest.len()) as u8);
            }
        }
        Some(())
    }

    fn number(&mut self, digits_max: usize) -> Option<i64> {
        let digits;
        (digits, self.rest) =
            self.rest.split_at(self.rest.bytes().take(digits_max).take_while(u8::is_ascii_digit).count());
        digits.parse().ok()
    }

    /// Reads a name, or a start that only one of the names has.
    fn name(&mut self, names: &[&str]) -> Option<i64> {
        let word;
        (word, self.rest) = self.rest.split_at(self.rest.bytes().take_while(u8::is_ascii_alphabetic).count());
        let mut found = (0..)
            .zip(names)
            .filter(|(_, name)| name.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word)));
        found.next().filter(|_| found.next().is_none()).map(|(index, _)| index)
    }
}
