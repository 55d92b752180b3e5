//! `rescue plan` and `rescue apply`: go on without hosts that are lost for good.

use serde_json::json;
use z4_proto::v1::{RescueRequest, ShardFate, SurvivingCopy};
use z4_types::Millis;

use crate::args::RescueVerb;
use crate::ask::confirm;
use crate::failure::Failure;
use crate::output::{self, Column, Table, Text, is_person};
use crate::session::Session;
use crate::time::format_time;

pub(super) async fn run(z4: &Session, verb: RescueVerb) -> Result<(), Failure> {
    let client = z4.patient_client()?;
    let (request, yes) = match verb {
        RescueVerb::Plan { lost } => (RescueRequest { lost, ..RescueRequest::default() }, true),
        RescueVerb::Apply { lost, empty, yes } => (RescueRequest { lost, empty, apply: true }, yes),
    };
    if !yes {
        if !is_person() {
            return Err(Failure::Usage(
                "a rescue cannot be undone, and this is not a terminal, so add --yes".to_owned(),
            ));
        }
        show(z4, &client.rescue(RescueRequest { apply: false, ..request.clone() }).await?.shards)?;
        confirm("Go on with these copies? This cannot be undone.")?;
    }
    let shards = client.rescue(request.clone()).await?.shards;
    if yes {
        show(z4, &shards)?;
    }
    let named = |fate: &str| {
        Vec::from_iter(shards.iter().filter(|shard| shard.fate == fate).map(|shard| shard.name.clone()))
    };
    let flag = |name, values: &[String]| {
        if values.is_empty() { String::new() } else { format!(" --{name} {}", values.join(",")) }
    };
    for name in named("lost") {
        output::talk(format_args!(
            "if you have a backup, then after the rescue: z4t restore FROM --shard {name} --yes"
        ));
    }
    if request.apply {
        output::talk(format_args!("the cluster goes on; start new hosts with empty directories and --join"));
    } else if !named("forked").is_empty() {
        output::talk(format_args!(
            "choose the copies to give up: stop their hosts, and name them with --lost"
        ));
    } else if let Some(shard) = shards.iter().find(|shard| {
        request.lost.is_empty()
            && shard.fate == "intact"
            && shard.copies.iter().all(|copy| !copy.trouble.is_empty())
    }) {
        output::talk(format_args!(
            "no copy is whole; if that stays so: z4t restore FROM --shard {} --yes",
            shard.name
        ));
    } else if named("intact").len() == shards.len()
        && shards.iter().flat_map(|shard| &shard.copies).all(|copy| copy.trouble.is_empty())
    {
        output::talk(format_args!("every shard has its majority, so no rescue is needed"));
    } else {
        output::talk(format_args!(
            "nothing was changed; to go on: z4t rescue apply{}{}",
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
    let changed =
        |copy: &SurvivingCopy| (copy.changed_at_ms > 0).then(|| format_time(Millis(copy.changed_at_ms)));
    for ShardFate { name, fate, copies } in shards {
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
            _ if z4.is_json() => {
                let copy = |copy: &SurvivingCopy| json!({ "host": copy.host, "entry": copy.last_index, "changed_at": changed(copy), "trouble": copy.trouble });
                output::json(
                    &json!({ "shard": name, "fate": fate, "copies": Vec::from_iter(copies.iter().map(copy)) }),
                )?;
            }
            "intact" if copies.iter().all(|copy| !copy.trouble.is_empty()) => {
                row(Text::bad("damaged"), copies, "see below".into())
            }
            "intact" => row(Text::good(fate), copies, "nothing".into()),
            "continues" => copies.chunks(1).take(1).for_each(|best| {
                row(
                    Text::warn(fate),
                    best,
                    changed(&best[0]).map_or("later entries".into(), |at| format!("changes after {at}")),
                )
            }),
            "forked" => copies
                .chunks(1)
                .for_each(|copy| row(Text::bad(fate), copy, "what only the others have".into())),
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
