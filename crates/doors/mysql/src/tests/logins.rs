//! Who gets into a secured host, and for how long.

use std::collections::VecDeque;
use std::io::Write as _;
use std::net::SocketAddr;

use z4_access::{AccessCommand, Quota};
use z4_net::{ClientTls, ClusterSecret, HostTls, SecretSource, TlsConfig};
use z4_testkit::until_blocking;

use super::hosts::{ENDLESS, Member, ask, begin, code, form, one, patient, prepare};
use super::secured::{connect, request_for_tls, secured};
use crate::auth_methods::AuthMethod::{self, CachingSha2, Native};
use crate::client::Client;
use crate::processes::{Processes, UNAUTHENTICATED_MAX};

/// Returns who is logged in, or the number of the error.
fn outcome(client: z4_sql::Result<Client>) -> String {
    client.map_or_else(|error| error.code.to_string(), |mut client| ask(&mut client, "SELECT CURRENT_USER()"))
}

fn change_user(client: &mut Client, method: AuthMethod, user: &str, token: &str) -> z4_sql::Result<()> {
    client.command(&[&[0x11], user.as_bytes(), b"\0\0z4\0\x2d\0", method.name().as_bytes(), &[0]])?;
    client.finish_login(token)
}

#[test]
fn a_login_needs_tls_and_a_token_or_a_certificate_of_that_user() {
    let [host] = secured();
    let (ann, bob) = (host.add_user("ann", &["viewer"], &[]), host.add_user("bob", &[], &[]));
    let (trusting, other_secret) = (host.host.client_tls(), ClusterSecret::generate());
    let wrong_ca = ClientTls { hashes: vec![other_secret.ca_hash()], ..ClientTls::default() };
    let forged = other_secret.user_certificate("ann", 1);
    let forged = ClientTls {
        certificate: Some((SecretSource::Text(forged.certificate), SecretSource::Text(forged.key))),
        ..trusting.clone()
    };
    let admin =
        ClientTls { secrets: Some(SecretSource::File(host.host.secret_file())), ..ClientTls::default() };
    for method in [Native, CachingSha2] {
        for (case, tls, user, password, expected) in [
            ("a token", &trusting, "ann", &*ann, "ann@%"),
            ("no token", &trusting, "ann", "", "1045"),
            ("no name", &trusting, "", "", "1045"),
            ("the token of another user", &trusting, "ann", &bob, "1045"),
            ("an unknown user", &trusting, "eve", &ann, "1045"),
            ("a host that the client does not trust", &wrong_ca, "ann", &ann, "2026"),
            ("a certificate", &host.certified("ann", 1), "ann", "", "ann@%"),
            ("a certificate and a token", &host.certified("ann", 1), "bob", &bob, "bob@%"),
            ("a certificate and a wrong token", &host.certified("ann", 1), "ann", "wrong", "1045"),
            ("the certificate of another user", &host.certified("bob", 1), "ann", "", "1045"),
            ("a certificate with a similar name", &host.certified("Ann", 1), "Ann", "", "1045"),
            ("an expired certificate", &host.certified("ann", 0), "ann", &ann, "2013"),
            ("a certificate of another CA", &forged, "ann", "", "2013"),
            ("the secret", &admin, "any", "", "<secret>@%"),
        ] {
            assert_eq!(outcome(connect(&host.address, tls, method, user, password)), expected, "{case}");
        }
        for password in [&*ann, "wrong", ""] {
            assert_eq!(code(Client::connect_by(method, &host.address, "ann", password)), 3159);
        }
    }
    let refusal =
        |user| connect(&host.address, &trusting, Native, user, "wrong").map(drop).expect_err("fails");
    assert_eq!(refusal("ann"), refusal(&ann), "it neither tells who exists, nor repeats what was sent");
}

#[test]
fn a_client_checks_the_name_of_the_host() {
    let [host] = secured();
    let token = host.add_user("ann", &[], &[]);
    let ca = SecretSource::Text(host.host.config.tls.as_ref().expect("is secured").ca_pem());
    let tls = ClientTls { ca: Some(ca), ..ClientTls::default() };
    assert_eq!(outcome(connect(&host.address, &tls, Native, "ann", &token)), "ann@%");
    // The same address, but not as the certificate has it.
    assert_eq!(
        outcome(connect(&host.address.replace("127.0.0.1", "127.1"), &tls, Native, "ann", &token)),
        "2026"
    );
}

#[test]
fn a_host_without_tls_says_so() {
    let host = one();
    let mut client = Client::open(&host.address).expect("connects");
    client.receive().and_then(|_| client.send(&[&request_for_tls()[4..]])).expect("is greeted");
    assert_eq!(code(client.receive()), 1043);
}

#[test]
fn clients_without_a_login_can_be_allowed_while_they_are_given_one() {
    let secrets = Some(SecretSource::Text(ClusterSecret::generate().reveal()));
    let tls = HostTls::open(TlsConfig {
        host: "a".into(),
        secrets,
        allows_anonymous: true,
        ..TlsConfig::default()
    })
    .expect("opens");
    let mut hosts = prepare(1, patient()).secured();
    hosts[0].config.tls = Some(tls);
    let [host] = form(hosts);
    assert_eq!(outcome(Client::connect(&host.address, "ann", "any")), "<anonymous>@%");
    for (password, expected) in [("", "<anonymous>@%"), ("wrong", "1045")] {
        assert_eq!(
            outcome(connect(&host.address, &host.host.client_tls(), Native, "ann", password)),
            expected
        );
    }
}

#[test]
fn a_change_of_user_is_a_new_login() {
    let [host] = secured();
    let (ann, bob) = (host.add_user("ann", &["viewer"], &[]), host.add_user("bob", &[], &[]));
    let client = &mut host.log_in("ann", &ann);
    change_user(client, CachingSha2, "bob", &bob).expect("logs in");
    host.change_users(AccessCommand::RemoveUser { name: "ann".into() });
    assert_eq!(ask(client, "SELECT USER()") + &ask(client, "SELECT * FROM hosts"), "bob@%error 1142");
    assert_eq!(code(change_user(client, Native, "bob", "")), 1045);
    assert_eq!(ask(client, "SELECT 1"), "error 2013");
}

#[test]
fn connections_end_when_their_user_is_removed_or_loses_a_right() {
    let [host] = secured();
    let lose = AccessCommand::RevokeRole { user: "ann".into(), role: "viewer".into() };
    for (user, change, error) in
        [("ann", lose, 1927), ("bob", AccessCommand::RemoveUser { name: "bob".into() }, 1045)]
    {
        let token = host.add_user(user, &["viewer"], &[]);
        let mut certified =
            connect(&host.address, &host.certified(user, 1), Native, user, "").expect("logs in");
        let (mut idle, mut busy) = (host.log_in(user, &token), host.log_in(user, &token));
        begin(&mut busy, ENDLESS);
        until_blocking("the statement runs", || host.metric("busy_threads") == 1);
        host.change_users(change);
        assert_eq!([idle.receive(), certified.receive(), busy.receive()].map(code), [error; 3]);
        until_blocking("all have ended", || host.metric("connections") + host.metric("busy_threads") == 0);
        let again = connect(&host.address, &host.host.client_tls(), Native, user, &token);
        assert_eq!(outcome(again), if user == "ann" { "ann@%" } else { "1045" });
    }
}

#[test]
fn connections_count_against_the_quota_of_their_user() {
    let [host] = secured();
    let token = host.add_user("ann", &[], &[]);
    host.change_users(AccessCommand::SetQuota {
        user: "ann".into(),
        quota: Quota { connections: 1, ..Quota::default() },
    });
    let mut first = host.log_in("ann", &token);
    change_user(&mut first, Native, "ann", &token).expect("keeps its place");
    assert_eq!(code(connect(&host.address, &host.host.client_tls(), Native, "ann", &token)), 1226);
    drop(first);
    host.log_in("ann", &token);
}

#[test]
fn the_end_of_a_large_result_is_not_left_in_the_buffer_of_tls() {
    let [host] = secured();
    let client = &mut host.log_in("ann", &host.add_user("ann", &[], &[]));
    let rows = client.query(&format!("SELECT {}1", "REPEAT('x', 1000000), ".repeat(12))).expect("answers");
    assert_eq!(rows[0].concat().len(), 12_000_001);
}

/// Returns a connection that has stopped at some point of its login.
fn unfinished(host: &Member, number: usize) -> Client {
    let mut client = Client::open(&host.address).expect("connects");
    client.receive().expect("is greeted, however many others there are");
    let handshake = [&request_for_tls()[..], &[22, 3, 1, 2, 0, 1]].concat();
    client.stream.get_mut().write_all(&handshake[..number % (handshake.len() + 1)]).expect("sends");
    client
}

#[test]
fn thousands_of_unfinished_logins_do_not_lock_anybody_out() {
    // Both ends are in this process.
    z4_env::platform::raise_open_files_limit().expect("is allowed");
    let [host] = secured();
    let token = host.add_user("ann", &[], &[]);
    let (mut earlier, mut flood) = (host.log_in("ann", &token), VecDeque::new());
    for number in 0..3_000 {
        flood.push_back(unfinished(&host, number));
        if flood.len() > UNAUTHENTICATED_MAX + 100 {
            // The host has closed it.
            drop(std::io::copy(&mut flood.pop_front().expect("there is one").stream, &mut std::io::sink()));
        }
        if number % 300 == 0 {
            let tls = host.host.client_tls();
            assert_eq!(outcome(connect(&host.address, &tls, Native, "ann", "wrong")), "1045");
            assert_eq!(outcome(connect(&host.address, &tls, Native, "ann", &token)), "ann@%");
            assert!(host.metric("connections") < UNAUTHENTICATED_MAX as u64 + 100);
        }
    }
    assert_eq!(ask(&mut earlier, "SELECT 1"), "1");
    assert_eq!(host.metric("buffer_bytes"), 0);
}

#[test]
fn a_flood_from_one_address_does_not_end_a_slow_login_from_another() {
    let (host, processes) = (one(), Processes::default());
    let add =
        |last| processes.add_unauthenticated(SocketAddr::from(([10, 0, 0, last], 1)), host.host.session());
    let (slow, flood): (_, Vec<_>) = (add(1), (0..2 * UNAUTHENTICATED_MAX).map(|_| add(2)).collect());
    assert!(slow.killed.check().is_ok());
    assert_eq!(
        flood.iter().position(|process| process.killed.check().is_ok()),
        Some(UNAUTHENTICATED_MAX + 1)
    );
}
