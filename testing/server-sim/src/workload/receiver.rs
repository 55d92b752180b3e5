//! The web server that receives the webhooks.

use std::io;
use std::rc::Rc;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::sleep;
use z4_net::Stream;
use z4_tasks::command::LeaseVerdict;

use super::{WEBHOOKS, Workload};
use crate::world::{Process, listen, millis, with_network};

pub(super) const URL: &str = "http://receiver.example/hook";
pub(super) const SIGNING_SECRET: &str = "whsec_AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

pub(super) async fn serve(workload: Rc<Workload>) {
    let machine = with_network(|network| network.add_machine("receiver.example"));
    let listener = listen(&Process::start(&machine), 80);
    while let Some((connection, _)) = listener.accept().await {
        tokio::task::spawn_local(answer_requests(Rc::clone(&workload), BufReader::new(connection)));
    }
}

async fn answer_requests(workload: Rc<Workload>, mut connection: BufReader<Stream>) -> io::Result<()> {
    loop {
        let body = read_request(&mut connection).await?;
        let task = workload.ledger.check_payload(WEBHOOKS, &body);
        sleep(millis(0..300)).await;
        let status = if workload.ledger.handle(task) == LeaseVerdict::Ack {
            "200 OK"
        } else {
            "500 Internal Server Error"
        };
        connection.write_all(format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n").as_bytes()).await?;
    }
}

/// Returns the body of the next request.
pub(super) async fn read_request(connection: &mut BufReader<Stream>) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    let mut line = String::new();
    while line != "\r\n" {
        line.clear();
        if connection.read_line(&mut line).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(length) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            body.resize(length.trim().parse().map_err(io::Error::other)?, 0);
        }
    }
    connection.read_exact(&mut body).await?;
    Ok(body)
}
