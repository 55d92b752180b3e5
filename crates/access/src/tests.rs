//! Sets of names against a list of all short names, and the rules of the table.

use proptest::collection::vec;
use proptest::prelude::*;
use z4_types::Millis;

use crate::*;

const BYTES: [u8; 4] = [0, 1, 2, u8::MAX];

fn name() -> impl Strategy<Value = Vec<u8>> {
    vec(proptest::sample::select(&BYTES[..]), 0..3)
}

fn ranges() -> impl Strategy<Value = Vec<(Vec<u8>, Option<Vec<u8>>)>> {
    vec((name(), proptest::option::of(name())), 0..4)
}

proptest! {
    #[test]
    fn sets_of_names_agree_with_lists(a in ranges(), b in ranges()) {
        let longer = |names: Vec<Vec<u8>>| names.iter().flat_map(|name| BYTES.map(|byte| [&name[..], &[byte]].concat())).collect();
        let names: Vec<Vec<u8>> = std::iter::successors(Some(vec![vec![]]), |names| Some(longer(names.clone()))).take(4).flatten().collect();
        let has = |ranges: &[(Vec<u8>, Option<Vec<u8>>)], name: &Vec<u8>| {
            ranges.iter().any(|(from, to)| from <= name && to.as_ref().is_none_or(|to| name < to))
        };
        let (set_a, set_b) = (Names::from_iter(a.clone()), Names::from_iter(b.clone()));
        for name in &names {
            prop_assert_eq!(set_a.contains(name), has(&a, name));
            prop_assert_eq!(set_a.intersection(&set_b).contains(name), has(&a, name) && has(&b, name));
        }
        prop_assert_eq!(set_a.covers(&set_b), names.iter().all(|name| has(&a, name) || !has(&b, name)));
    }
}

fn user(role: &str, targets: impl IntoIterator<Item = Target>) -> User {
    User {
        roles: [(role.into(), Scope { targets: targets.into_iter().collect() })].into(),
        ..User::default()
    }
}

#[test]
fn a_request_must_lie_inside_a_right() {
    let targets = [
        Target::Queues("mail/eu/*".into()),
        Target::Keys { key: b"a".into(), end: vec![] },
        Target::key_prefix(b"b/"),
    ];
    let rights = Access::default().rights(&user("admin", targets));
    for (resource, is_allowed) in [
        (Resource::Queue("mail/eu/1"), true),
        (Resource::Queue("mail/eu"), false),
        (Resource::Queues("mail/eu/de/*"), true),
        (Resource::Queues("mail/*"), false),
        (Resource::Keys(b"a", b""), true),
        (Resource::Keys(b"a", b"\0"), false),
        (Resource::Keys(b"b/", b"b0"), true),
        (Resource::Keys(b"a", b"b0"), false),
        (Resource::ALL_KEYS, false),
        (Resource::Any(Realm::Keys), true),
    ] {
        assert_eq!(rights.allows(Verb::Read, resource), is_allowed, "{resource}");
    }
    assert!(
        !rights.allows(Verb::ManageUsers, Resource::Cluster),
        "a scope also limits what it does not name"
    );
}

#[test]
fn a_right_on_the_cluster_includes_its_shards_but_not_the_other_way_round() {
    let access = Access::default();
    assert_eq!(access.rights(&user("admin", [])), Rights::all());
    assert!(access.rights(&user("viewer", [])).allows(Verb::Monitor, Resource::Shard("kv")));
    let rights = access.rights(&user("admin", [Target::Shards("*".into())]));
    assert!(
        rights.allows(Verb::Operate, Resource::Shard("kv"))
            && !rights.allows(Verb::Operate, Resource::Cluster)
    );
    assert!(Rights::all().covers(&rights) && !rights.covers(&Rights::all()));
}

#[test]
fn each_command_is_described_or_refused() {
    let (mut access, ann, mail) =
        (Access::default(), || "ann".to_owned(), || Target::Queues("mail/*".into()));
    let token = |byte| Token {
        sha256: vec![byte; 32],
        sha1: vec![byte; 20],
        created_at: Millis(0),
        expires_at: None,
        sealed: None,
    };
    let grant = |role: &str, verb| Command::SetGrant {
        role: role.into(),
        target: mail(),
        verbs: Verbs::from_iter([verb]),
    };
    let create = |name: &str, user| Command::CreateUser { name: name.into(), user };
    for (command, expected) in [
        (create("\u{430}nn", User::default()), "letters, digits"),
        (create("ann", user("viewer", [Target::key_prefix(b"a")])), "allows nothing on keys a*"),
        (create("ann", user("producer", [Target::Queues("*/eu".into())])), "not a pattern"),
        (create("ann", user("mailer", [])), "no role mailer"),
        (
            create("ann", user("producer", [mail()])),
            "was created; user ann has the role producer on queues mail/*",
        ),
        (create("ann", User::default()), "already a user"),
        (Command::AddToken { user: ann(), token: token(1) }, "id 01010101"),
        (Command::AddToken { user: ann(), token: token(2) }, "id 02020202"),
        (Command::AddToken { user: ann(), token: token(3) }, "--revoke 01010101"),
        (Command::RevokeToken { user: ann(), id: token(1).id() }, "was revoked"),
        (grant("viewer", Verb::Push), "built in"),
        (Command::CreateRole { name: "admin".into(), role: Role::default() }, "already a role"),
        (Command::CreateRole { name: "mailer".into(), role: Role::default() }, "allows nothing"),
        (grant("mailer", Verb::Operate), "can allow only push, consume"),
        (grant("mailer", Verb::Read), "now allows read on queues mail/*"),
        (
            Command::GrantRole { user: ann(), role: "mailer".into(), scope: Scope::default() },
            "has the role mailer",
        ),
        (
            Command::RemoveRole { name: "mailer".into() },
            "was removed; user ann no longer has the role mailer",
        ),
        (Command::RemoveUser { name: ann() }, "user ann was removed"),
    ] {
        let before = access.clone();
        let said = match access.apply(&command) {
            Ok(()) => {
                Vec::from_iter(access.changes_since(&before).into_iter().map(|change| change.1)).join("; ")
            }
            Err(refusal) if access == before => refusal.text,
            Err(_) => panic!("{command:?} was refused, but has changed the table"),
        };
        assert!(said.contains(expected), "{command:?}: {said}");
    }
}

#[test]
fn only_the_latest_use_of_an_existing_token_is_kept() {
    let token = Token {
        sha256: vec![1; 32],
        sha1: vec![1; 20],
        created_at: Millis(0),
        expires_at: None,
        sealed: None,
    };
    let number = token.number();
    let user = User { tokens: vec![token], ..User::default() };
    let mut access = Access::default();
    access.apply(&Command::CreateUser { name: "ann".into(), user }).expect("is valid");
    let before = access.clone();

    for at in [Millis(9), Millis(5)] {
        access.apply(&Command::NoteUses { uses: [(number, at), (7, at)].into() }).expect("is valid");
    }

    assert_eq!(access.last_used, [(number, Millis(9))].into());
    assert_eq!(access.changes_since(&before), [], "uses would crowd out the audit trail");
}
