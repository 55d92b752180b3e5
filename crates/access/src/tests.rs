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
        let (set_a, set_b) = (NameSet::from_iter(a.clone()), NameSet::from_iter(b.clone()));
        for name in &names {
            prop_assert_eq!(set_a.contains(name), has(&a, name));
            prop_assert_eq!(set_a.intersection(&set_b).contains(name), has(&a, name) && has(&b, name));
        }
        prop_assert_eq!(set_a.covers(&set_b), names.iter().all(|name| has(&a, name) || !has(&b, name)));
    }
}

fn user(role: &str, targets: impl IntoIterator<Item = GrantTarget>) -> User {
    User {
        roles: [(role.into(), RoleScope { targets: targets.into_iter().collect() })].into(),
        ..User::default()
    }
}

#[test]
fn a_request_must_lie_inside_a_right() {
    let targets = [
        GrantTarget::Queues("mail/eu/*".into()),
        GrantTarget::Keys { key: b"a".into(), end: vec![] },
        GrantTarget::key_prefix(b"b/"),
    ];
    let rights = AccessTable::default().rights(&user("admin", targets));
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
        (Resource::Any(TargetKind::Keys), true),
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
    let access = AccessTable::default();
    assert_eq!(access.rights(&user("admin", [])), UserRights::all());
    assert!(access.rights(&user("viewer", [])).allows(Verb::Monitor, Resource::Shard("kv")));
    let rights = access.rights(&user("admin", [GrantTarget::Shards("*".into())]));
    assert!(
        rights.allows(Verb::Operate, Resource::Shard("kv"))
            && !rights.allows(Verb::Operate, Resource::Cluster)
    );
    assert!(UserRights::all().covers(&rights) && !rights.covers(&UserRights::all()));
}

#[test]
fn each_command_is_described_or_refused() {
    let (mut access, ann, mail) =
        (AccessTable::default(), || "ann".to_owned(), || GrantTarget::Queues("mail/*".into()));
    let token = |byte| StoredToken {
        sha256: vec![byte; 32],
        sha1: vec![byte; 20],
        created_at: Millis(0),
        expires_at: None,
        sealed: None,
    };
    let grant = |role: &str, verb| AccessCommand::SetGrant {
        role: role.into(),
        target: mail(),
        verbs: VerbSet::from_iter([verb]),
    };
    let create = |name: &str, user| AccessCommand::CreateUser { name: name.into(), user };
    for (command, expected) in [
        (create("\u{430}nn", User::default()), "letters, digits"),
        (create("ann", user("viewer", [GrantTarget::key_prefix(b"a")])), "allows nothing on keys a*"),
        (create("ann", user("producer", [GrantTarget::Queues("*/eu".into())])), "not a pattern"),
        (create("ann", user("mailer", [])), "no role mailer"),
        (
            create("ann", user("producer", [mail()])),
            "was created; user ann has the role producer on queues mail/*",
        ),
        (create("ann", User::default()), "already a user"),
        (AccessCommand::AddToken { user: ann(), token: token(1) }, "id 01010101"),
        (AccessCommand::AddToken { user: ann(), token: token(2) }, "id 02020202"),
        (AccessCommand::AddToken { user: ann(), token: token(3) }, "--revoke 01010101"),
        (AccessCommand::RevokeToken { user: ann(), id: token(1).id() }, "was revoked"),
        (grant("viewer", Verb::Push), "built in"),
        (AccessCommand::CreateRole { name: "admin".into(), role: Role::default() }, "already a role"),
        (AccessCommand::CreateRole { name: "mailer".into(), role: Role::default() }, "allows nothing"),
        (grant("mailer", Verb::Operate), "can allow only push, consume"),
        (grant("mailer", Verb::Read), "now allows read on queues mail/*"),
        (
            AccessCommand::GrantRole { user: ann(), role: "mailer".into(), scope: RoleScope::default() },
            "has the role mailer",
        ),
        (
            AccessCommand::RemoveRole { name: "mailer".into() },
            "was removed; user ann no longer has the role mailer",
        ),
        (AccessCommand::RemoveUser { name: ann() }, "user ann was removed"),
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
    let token = StoredToken {
        sha256: vec![1; 32],
        sha1: vec![1; 20],
        created_at: Millis(0),
        expires_at: None,
        sealed: None,
    };
    let number = token.number();
    let user = User { tokens: vec![token], ..User::default() };
    let mut access = AccessTable::default();
    access.apply(&AccessCommand::CreateUser { name: "ann".into(), user }).expect("is valid");
    let before = access.clone();

    for at in [Millis(9), Millis(5)] {
        access.apply(&AccessCommand::NoteUses { uses: [(number, at), (7, at)].into() }).expect("is valid");
    }

    assert_eq!(access.last_used, [(number, Millis(9))].into());
    assert_eq!(access.changes_since(&before), [], "uses would crowd out the audit trail");
}
