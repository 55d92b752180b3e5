//! `rescue plan`, `apply` and `takeover`: go on without hosts that are lost for good.

use serde_json::json;
use z4_proto::v1::{LostHost, RescueRequest, RescueResponse, ShardFate, SurvivingCopy};
use z4_types::Millis;

use crate::args::{RescueFlags, RescueVerb};
use crate::confirmation::Preview;
use crate::failure::Failure;
use crate::output::{self, Column, Table, Text};
use crate::session::Session;
use crate::time::format_time;

pub(super) async fn run(z4: &Session, verb: RescueVerb) -> Result<(), Failure> {
    match verb {
        RescueVerb::Plan { lost } => plan(z4, lost).await,
        RescueVerb::Apply(flags) => apply(z4, flags, false).await,
        RescueVerb::Takeover(flags) => apply(z4, flags, true).await,
    }
}

async fn apply(z4: &Session, flags: RescueFlags, takeover: bool) -> Result<(), Failure> {
    let RescueFlags { lost, empty, assume_stopped, consent } = flags;
    let client = z4.patient_client()?;
    let mut request =
        RescueRequest { lost, empty, assume_stopped, takeover, check: true, ..RescueRequest::default() };

    let planned = client.rescue(request.clone()).await?;
    if !planned.checked {
        return Err(Failure::Failed("this host runs z4 0.1.0; rescue its cluster with z4t 0.2.0".into()));
    }
    let mut preview = Preview::through(&client).await?;
    describe(&mut preview, &planned, takeover);
    if !preview.agreed(z4, consent, "Continue with these replicas? This cannot be undone.")? {
        return Ok(());
    }

    // Exactly what was shown: the host refuses if more would be lost by now.
    request.lost = planned.lost.into_iter().map(|lost| lost.host).collect();
    let done = client.rescue(RescueRequest { apply: true, previewed: planned.shards, ..request }).await?;

    if takeover {
        // If the answer was lost and the call was repeated, only the preview has the time.
        let until =
            Some(done.complete_until_ms).filter(|until| *until > 0).unwrap_or(planned.complete_until_ms);
        if z4.is_json() {
            output::json(&json!({ "complete_until": time(until) }))?;
        } else {
            output::line(format_args!(
                "the standby has taken over, and has {}",
                completeness(&done.shards, until)
            ))?;
        }
    } else {
        show(z4, &done.shards)?;
        output::talk(format_args!(
            "the cluster is running again; start new hosts with empty directories and --join"
        ));
    }
    advise_restores(&done.shards);
    Ok(())
}

fn describe(preview: &mut Preview, planned: &RescueResponse, takeover: bool) {
    for LostHost { host, evidence } in &planned.lost {
        preview.line("gives up", format!("host {host}: {evidence}"));
    }
    for ShardFate { name, fate, copies } in &planned.shards {
        match (fate.as_str(), copies.first()) {
            ("intact", _) => {}
            // The last change of an idle shard is old, although the standby lacks nothing.
            ("continues", _) if takeover && planned.complete_until_ms > 0 => {}
            ("continues", Some(best)) => preview.line(
                "may lose",
                format!("{} of shard {name}, which continues from {}", loss(best), best.host),
            ),
            _ => preview.line("loses", Text::bad(format!("all data of shard {name}"))),
        }
    }
    if takeover {
        preview.line("keeps", completeness(&planned.shards, planned.complete_until_ms));
        preview.line(
            "may lose",
            "all later changes, and placement rules that only hosts in the main region can satisfy",
        );
        preview.fact("complete_until", time(planned.complete_until_ms));
    } else {
        if planned.complete_until_ms > 0 {
            preview.line(
                "promotes",
                "the standby, and drops placement rules that only the main region can satisfy",
            );
        }
        let intact = planned.shards.iter().filter(|shard| shard.fate == "intact").count();
        preview.line("untouched", output::things(intact as u64, "shard"));
    }
    preview.fact("lost", Vec::from_iter(planned.lost.iter().map(|lost| lost.host.as_str())));
    preview.fact("shards", Vec::from_iter(planned.shards.iter().map(as_json)));
}

/// Says what a standby has.
fn completeness(shards: &[ShardFate], until_ms: u64) -> String {
    let Some(until) = time(until_ms) else {
        return "an incomplete replica: even old changes may be missing".into();
    };
    let except =
        if shards.iter().any(|shard| shard.fate == "lost") { ", except in the emptied shards" } else { "" };
    format!("everything that was confirmed before {until}{except}")
}

fn advise_restores(shards: &[ShardFate]) {
    for ShardFate { name, .. } in shards.iter().filter(|shard| shard.fate == "lost") {
        output::talk(format_args!(
            "if you have a backup, then after the rescue: z4t restore FROM --shard {name}"
        ));
    }
}

fn time(unix_ms: u64) -> Option<String> {
    (unix_ms > 0).then(|| format_time(Millis(unix_ms)))
}

fn loss(copy: &SurvivingCopy) -> String {
    time(copy.changed_at_ms).map_or("later entries".into(), |at| format!("changes after {at}"))
}

fn as_json(ShardFate { name, fate, copies }: &ShardFate) -> serde_json::Value {
    let copy = |copy: &SurvivingCopy| {
        let changed_at = time(copy.changed_at_ms);
        json!({ "host": copy.host, "entry": copy.last_index, "changed_at": changed_at, "trouble": copy.trouble })
    };
    json!({ "shard": name, "fate": fate, "copies": Vec::from_iter(copies.iter().map(copy)) })
}

async fn plan(z4: &Session, lost: Vec<String>) -> Result<(), Failure> {
    let request = RescueRequest { lost, ..RescueRequest::default() };
    let shards = z4.patient_client()?.rescue(request.clone()).await?.shards;
    show(z4, &shards)?;
    advise_restores(&shards);

    let named = |fate: &str| {
        Vec::from_iter(shards.iter().filter(|shard| shard.fate == fate).map(|shard| shard.name.clone()))
    };
    let flag = |name, values: &[String]| {
        if values.is_empty() { String::new() } else { format!(" --{name} {}", values.join(",")) }
    };
    if !named("forked").is_empty() {
        output::talk(format_args!(
            "choose the replicas to discard: stop their hosts, and list them in --lost"
        ));
    } else if let Some(shard) = shards.iter().find(|shard| {
        request.lost.is_empty()
            && shard.fate == "intact"
            && shard.copies.iter().all(|copy| !copy.trouble.is_empty())
    }) {
        output::talk(format_args!(
            "no replica is complete; if none recovers, run: z4t restore FROM --shard {} --yes",
            shard.name
        ));
    } else if named("intact").len() == shards.len()
        && shards.iter().flat_map(|shard| &shard.copies).all(|copy| copy.trouble.is_empty())
    {
        output::talk(format_args!("every shard has its majority, so no rescue is needed"));
    } else {
        output::talk(format_args!(
            "nothing was changed; to continue: z4t rescue apply{}{}",
            flag("lost", &request.lost),
            flag("empty", &named("lost"))
        ));
    }
    Ok(())
}

fn show(z4: &Session, shards: &[ShardFate]) -> Result<(), Failure> {
    let columns = [
        Column::name("SHARD"),
        Column::word("FATE"),
        Column::word("COPY ON"),
        Column::number("ENTRY"),
        Column::word("MAY LOSE").always(),
    ];
    let mut table = Table::new(z4.format, columns);
    for shard @ ShardFate { name, fate, copies } in shards {
        let mut row = |fate, copies: &[SurvivingCopy], loss: String| {
            let hosts = Vec::from_iter(copies.iter().map(|copy| copy.host.as_str())).join(", ");
            table.row([
                name.as_str().into(),
                fate,
                hosts.into(),
                copies.iter().map(|copy| copy.last_index).max().unwrap_or(0).into(),
                loss.into(),
            ]);
        };
        match fate.as_str() {
            _ if z4.is_json() => output::json(&as_json(shard))?,
            "intact" if copies.iter().all(|copy| !copy.trouble.is_empty()) => {
                row(Text::bad("damaged"), copies, "see below".into())
            }
            "intact" => row(Text::good(fate), copies, "nothing".into()),
            "continues" => {
                copies.chunks(1).take(1).for_each(|best| row(Text::warn(fate), best, loss(&best[0])))
            }
            "forked" => copies.chunks(1).for_each(|copy| {
                row(Text::bad(fate), copy, "changes that only the other replicas have".into())
            }),
            _ => row(Text::bad(fate), &[], "everything".into()),
        }
    }
    table.print()?;
    for (shard, copy) in shards.iter().flat_map(|shard| shard.copies.iter().map(move |copy| (shard, copy))) {
        if !copy.trouble.is_empty() {
            output::talk(format_args!("shard {} on {}: {}", shard.name, copy.host, copy.trouble));
        }
    }
    Ok(())
}
