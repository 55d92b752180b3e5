//! `task tail QUEUE`: events as they happen. On a terminal each is a short line, elsewhere a JSON object.
//!
//! If the host goes away or another one becomes the leader, it goes on behind the last event. It waits for slow
//! readers. If the queue does not keep events for that long, the command ends and says where to go on. It also ends
//! when the reader has gone away.

mod streams;

use std::io::IsTerminal as _;

use tokio::task::spawn_blocking;
use tokio::time::Instant;
use z4_client::{Event, WatchEvents};

use super::queue_events::{EventDetails, EventJson, request, what};
use super::stop_signals::{Signals, at, reader_gone, retry_timeout};
use crate::args::Tail;
use crate::failure::Failure;
use crate::output;
use crate::session::Session;
use crate::time::format_time;
use streams::{Batch, Streams};

pub(super) async fn run(z4: &Session, tail: Tail) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    let for_people = !z4.is_json() && (z4.format.is_some() || std::io::stdout().is_terminal());
    let request =
        WatchEvents { patience: retry_timeout(z4.timeout), ..request(tail.queue, tail.which, tail.from) };
    let mut streams = tokio::select! {
        () = signals.stop() => return Ok(()),
        streams = Streams::open(&z4.client, request) => streams?,
    };
    let names_queue = streams.is_pattern;
    let mut left = tail.count;
    let mut idle_since = Instant::now();
    while left != Some(0) {
        let Batch { queue, mut events } = tokio::select! {
            biased;
            () = signals.stop() => return Ok(()),
            batch = streams.next() => batch?,
            () = at(tail.idle.map(|idle| idle_since + idle)) => return Ok(()),
            () = reader_gone() => return Ok(()),
        };
        if let Some(left) = &mut left {
            events.truncate(usize::try_from(*left).unwrap_or(usize::MAX));
            *left -= events.len() as u64;
        }
        // On another thread, so that we hear signals even if nobody reads.
        let writing = spawn_blocking(move || {
            events.iter().try_for_each(|event| match for_people {
                true => print(names_queue.then_some(&queue), event),
                false => output::json(&EventJson::new(&queue, event)),
            })
        });
        tokio::select! {
            () = signals.stop() => return Ok(()),
            printed = writing => {
                printed.map_err(|panic| Failure::Failed(format!("cannot write the output: {panic}")))??;
            }
        }
        idle_since = Instant::now();
    }
    Ok(())
}

fn print(queue: Option<&str>, event: &Event) -> Result<(), Failure> {
    let queue = queue.map(|name| format!("{name}  ")).unwrap_or_default();
    let mut said = what(event);
    let time = &format_time(event.time)[11..19];
    said.text = format!("{time}  {}  {:9}  {queue}{}", event.task, said.text, EventDetails::of(event).text());
    if let Some(columns) = output::columns() {
        said.text = output::cut(&said.text, columns);
    }
    said.text.truncate(said.text.trim_end().len());
    output::text(&said)
}
