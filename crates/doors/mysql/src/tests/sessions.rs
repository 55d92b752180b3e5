//! Logins, prepared statements, and the commands that connection pools use.

use std::io::Write as _;

use super::hosts::{MAIL, ask, code, dated, one};
use crate::auth_methods::AuthMethod;
use crate::client::Client;
use crate::wire::decode::field;
use crate::wire::encode::{PAYLOAD_MAX, STATUS_MORE_RESULTS};

pub(super) fn prepare(client: &mut Client, statement: &str) -> z4_sql::Result<Vec<u8>> {
    client.command(&[&[0x16], statement.as_bytes()])?;
    let head = client.receive()?;
    for count in [head[7], head[5]].into_iter().filter(|count| *count > 0) {
        assert_eq!(client.until_eof()?.len(), usize::from(count));
    }
    Ok(head[1..5].to_vec())
}

fn execute(client: &mut Client, id: &[u8], parameters: &[&[u8]]) -> z4_sql::Result<Vec<Vec<u8>>> {
    client.command(&[&[0x17], id, &[0, 1, 0, 0, 0], &parameters.concat()])?;
    client.result()
}

#[test]
fn a_host_that_is_not_secured_accepts_any_password() {
    let host = one();
    for method in [AuthMethod::Native, AuthMethod::CachingSha2] {
        for (user, password) in [("ann", "any"), ("ann", ""), ("", "")] {
            Client::connect_by(method, &host.address, user, password).expect("anybody may");
        }
    }
}

#[test]
fn a_reset_or_a_new_user_forgets_the_session() {
    let host = one();
    let client = &mut host.client();
    let change_user = b"\x11bob\0\0z4\0\x2d\0caching_sha2_password\0";
    for (command, user) in [(&[0x1f][..], "ann"), (change_user, "bob")] {
        assert_eq!(ask(client, "SET z4_stale = 1"), "");
        let id = prepare(client, "SELECT 1").expect("prepares");
        client.command(&[command]).and_then(|()| client.finish_login("secret")).expect("OK");
        assert!(ask(client, "SELECT @@z4_stale, USER()").starts_with(&format!("0,{user}")));
        assert_eq!(code(execute(client, &id, &[])), 1243);
    }
}

#[test]
fn parameters_bound_a_scan_and_rows_come_back_in_binary() {
    let host = one();
    host.push("mail", [dated(1_500), dated(9_000)]);
    let client = &mut host.client();
    let statement = "SELECT ? + 0, consumer, deliver_at, payload FROM tasks WHERE queue = ? AND deliver_at BETWEEN ? AND ?";
    let id = prepare(client, statement).expect("prepares");
    let types = [0, 1, field::TINY, 0, field::STRING, 0, field::DATE, 0, field::DATETIME, 0];
    let times = [4, 0xe6, 7, 4, 16, 7, 0xe6, 7, 4, 16, 0, 0, 2];
    let time = [&[11, 0xe6, 7, 4, 16, 0, 0, 1][..], &500_000_u32.to_le_bytes()].concat();
    let rows = vec![[&[0, 0b1000][..], &(-2_i64).to_le_bytes(), &time, b"\x041500"].concat()];
    assert_eq!(execute(client, &id, &[&types, b"\xfe\x04mail", &times]).as_ref(), Ok(&rows));
    // Again, with the types of the last run, and with the queue in two pieces.
    for piece in [b"ma", b"il"] {
        client.command(&[&[0x18], &id, &[1, 0], piece]).expect("sends");
    }
    assert_eq!(execute(client, &id, &[&[0, 0, 0xfe], &times]), Ok(rows));
    assert_eq!(code(execute(client, &id, &[&types])), 1835);
}

#[test]
fn commands_that_arrive_together_are_all_carried_out() {
    let host = one();
    let client = &mut host.client();
    let id = prepare(client, "SELECT 1").expect("prepares");
    let close_and_two_pings = [&[5, 0, 0, 0, 0x19][..], &id, &[1, 0, 0, 0, 0x0e].repeat(2)].concat();
    client.stream.get_mut().write_all(&close_and_two_pings).expect("sends");
    let mut answers = [0; 22];
    std::io::Read::read_exact(&mut client.stream, &mut answers).expect("two answers");
    assert_eq!(answers[..], [7, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0].repeat(2));
    assert_eq!(code(execute(client, &id, &[])), 1243);
}

#[test]
fn a_row_can_take_several_packets() {
    let host = one();
    host.push("mail", [dated(0).payload(vec![b'x'; 1_000_000])]);
    // Each value has four bytes of length. A row that fills a packet exactly is followed by an empty one.
    let fits = PAYLOAD_MAX - 16 * 1_000_004 - 4;
    for last in [fits - 1, fits, fits + 1] {
        let rows = host
            .client()
            .query(&format!("SELECT {}REPEAT('y', {last}) {MAIL}", "payload, ".repeat(16)))
            .expect("answers");
        assert!(rows.len() == 1 && rows[0][16] == "y".repeat(last));
    }
}

#[test]
fn a_query_can_have_several_statements_once_the_client_asks_for_that() {
    let host = one();
    let client = &mut host.client();
    assert_eq!(ask(client, "SELECT 1; SELECT 2"), "error 1235");
    client.command(&[&[0x1b, 0, 0]]).expect("sends");
    client.receive().expect("the option is accepted");

    client.command(&[&[3], b"SET @a = ';'; SELECT @a; SELECT nothing; SET @a = 'too far'"]).expect("sends");
    assert_ne!(client.receive().expect("OK")[3] & STATUS_MORE_RESULTS, 0);
    assert_eq!(client.result().expect("rows"), [b"\x01;"]);
    assert_eq!(code(client.result()), 1054);
    assert_eq!(ask(client, "SELECT @a;"), ";");
}
