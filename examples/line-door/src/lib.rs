//! A whole door: tasks over lines of text, which `nc` can speak. It works on any host, whether that leads or not.
//!
//! | send | get |
//! |---|---|
//! | `push QUEUE TEXT` | `ID` |
//! | `lease QUEUE` | `ID TOKEN TEXT`, or `none` after ten seconds |
//! | `ack ID TOKEN` | `ok` |
//!
//! A failure gives `error KIND: TEXT`. The door only translates: `z4-service` finds the leader, waits for elections,
//! follows moving queues and checks the caller.

use std::io;
use std::str::FromStr;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use z4_net::{Listener, Stream};
use z4_service::{BuiltinCaller, Deadline, LeaseRequest, Service, Session, refused};
use z4_tasks::command::{LeaseVerdict, NewTask, Settlement};
use z4_types::{Failure, LeaseToken, QueueName, reason};

/// A longer line ends the connection.
const LINE_BYTES_MAX: u64 = 64 << 10;
/// How long `lease` waits for a task.
const WAIT: Duration = Duration::from_secs(10);

/// Serves clients until the host stops.
pub async fn serve(service: Service, listener: Listener) {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = service.stopping() => return,
        };
        if let Some((stream, _)) = accepted {
            // A door with logins would name the user here.
            tokio::spawn(talk(service.session(BuiltinCaller::Anonymous), stream));
        }
    }
}

/// Answers the lines of one client, one after the other.
async fn talk(session: Session, stream: Stream) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut line = String::new();
        (&mut stream).take(LINE_BYTES_MAX).read_line(&mut line).await?;
        if !line.ends_with('\n') {
            return Ok(());
        }
        let answer = answer(&session, line.trim_end()).await;
        let answer =
            answer.unwrap_or_else(|failure| format!("error {:?}: {}", failure.kind, failure.message));
        stream.write_all((answer + "\n").as_bytes()).await?;
    }
}

async fn answer(session: &Session, line: &str) -> Result<String, Failure> {
    match line.splitn(3, ' ').collect::<Vec<_>>()[..] {
        ["push", queue, text] => {
            let task = NewTask { payload: text.to_owned().into(), ..NewTask::default() };
            let mut made = session.call().tasks().push(queue_name(queue)?, None, &[task]).await?;
            Ok(made.remove(0).map_err(|refusal| refused(&refusal))?.id.to_string())
        }
        ["lease", queue] => {
            let lease = LeaseRequest { tasks: 1, wait: WAIT, ..LeaseRequest::new(queue_name(queue)?) };
            let leased = session.call_until(Deadline::of(None, WAIT)).tasks().lease(lease).await?;
            Ok(leased.first().map_or("none".to_owned(), |task| {
                format!("{} {} {}", task.pick.id, task.pick.token.0, task.body.payload.escape_ascii())
            }))
        }
        ["ack", id, token] => {
            let ack = Settlement::new(parse(id)?, LeaseToken(parse(token)?), LeaseVerdict::Ack);
            session.call().tasks().settle(vec![ack]).await?.remove(0).map_err(|refusal| refused(&refusal))?;
            Ok("ok".to_owned())
        }
        _ => Err(invalid("is not `push QUEUE TEXT`, `lease QUEUE` or `ack ID TOKEN`")),
    }
}

fn queue_name(text: &str) -> Result<QueueName, Failure> {
    QueueName::new(text).map_err(invalid)
}

fn parse<T: FromStr<Err: std::fmt::Display>>(text: &str) -> Result<T, Failure> {
    text.parse().map_err(invalid)
}

fn invalid(why: impl std::fmt::Display) -> Failure {
    Failure::invalid("line", reason::FIELD_INVALID, why)
}
