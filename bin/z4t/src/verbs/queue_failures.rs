//! `queue failures QUEUE`: the dead tasks and those that wait for another try, counted by their last error.

use serde_json::json;
use z4_client::{FailureCount, Failures};

use crate::failure::Failure;
use crate::output::{self, Column, Mark, Table, Text};
use crate::session::Session;

pub(super) async fn run(z4: &Session, queue: &str) -> Result<(), Failure> {
    let Failures { failures, counted, is_sample } = z4.client.failures(queue).await?;
    let listed: u64 = failures.iter().map(|count| count.dead + count.retrying).sum();
    let columns = [
        Column::number("DEAD").always(),
        Column::number("RETRYING").always(),
        Column::word("EXAMPLE"),
        Column::text("ERROR", 16).always(),
    ];
    let mut table = Table::new(z4.format, columns);
    for FailureCount { error, dead, retrying, example_id } in failures {
        if z4.is_json() {
            output::json(
                &json!({ "error": error, "dead": dead, "retrying": retrying, "example_id": example_id }),
            )?;
        } else {
            let error = if error.is_empty() { "(no reason given)".to_owned() } else { error };
            table.row([Text::bad_unless_zero(dead), retrying.into(), example_id.into(), error.into()]);
        }
    }
    table.print()?;
    if listed < counted {
        let others = output::things(counted - listed, "more task");
        output::talk_of("note", Mark::Warn, format_args!("{others} failed with other errors"));
    }
    if is_sample {
        output::talk_of(
            "note",
            Mark::Warn,
            "there are too many tasks to read them all, so the numbers may be too low",
        );
    } else if counted == 0 && !z4.is_json() {
        output::talk(format_args!("no failed tasks"));
    }
    Ok(())
}
