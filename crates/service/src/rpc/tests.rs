//! RPCs keep the schemas that were released, and can gain fields in a later cluster version.

use std::cell::RefCell;

use z4_golden::{RecordedFacts, schema};
use z4_host::{Config, Host};

use super::*;

/// The variants that were added after 0.2.0, with their cluster version: `(3, "CommandOutcome::Archived")`. Whoever
/// adds one promises that it is not sent before the cluster has that version.
const LATER_VARIANTS: &[(u8, &str)] = &[
    (3, "CommandOutcome::Rejected"),
    (3, "CommandRefusal::Quarantined"),
    (3, "CommandOutcome::OverBudget"),
    (3, "CommandOutcome::Erased"),
    (3, "CommandOutcome::Withdrawn"),
    (3, "CommandRefusal::OverBudget"),
    (3, "CommandRefusal::TaskNotMovable"),
    (3, "CommandRefusal::RowQuarantined"),
    (3, "CommandRefusal::KeyConflict"),
    (3, "CommandRefusal::AfterForgotten"),
    (3, "CommandRefusal::BatchNotRejoinable"),
    (3, "CommandRefusal::IdTaken"),
    (3, "CommandRefusal::FollowUpsBackedUp"),
    (3, "DependencyStatus::Forgotten"),
    (3, "WaitReason::GroupParked"),
    (3, "AttentionReason::Blocked"),
    (3, "AttentionReason::SchedulePaused"),
    (3, "AttentionReason::DeadLetters"),
    (3, "LeaseRecall::CreditReset"),
];

const ADVICE: &str = "Hosts send these types by position, so two releases would misread each other. Keep the order and \
    the types of all fields and variants.\n\
    - Mark a new field with the next cluster version: #[serde(with = \"z4_types::SinceVersion::<3>\")].\n\
    - Put a new variant last, send it only in that version, and list it in LATER_VARIANTS of this test.\n\
    - If you have only renamed something, add #[serde(rename = \"old_name\")].";

thread_local! {
    /// The schemas of all RPCs that were offered on this thread.
    static SCHEMAS: RefCell<RecordedFacts> = RefCell::default();
}

/// Called by [`Rpc::offer`], so that no RPC can be forgotten.
pub(super) fn note_schema<A: RpcMessage, R: RpcMessage>(name: &str) {
    for version in served_versions() {
        let name = name_in(version, name);
        let later = LATER_VARIANTS.iter().filter(|(since, _)| *since > version);
        let later: Vec<_> = later.map(|(_, variant)| *variant).collect();
        let arguments = with_wire_version(version, || schema::<A>(&format!("{name} arguments"), &later));
        let answer = with_wire_version(version, || schema::<R>(&format!("{name} answer"), &later));
        SCHEMAS.with_borrow_mut(|all| all.extend(arguments.into_iter().chain(answer)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rpcs_have_the_released_schemas() {
    let mut config = crate::with_tasks(Config::new("a", "/nowhere/z4", "127.0.0.1:0"), 1);
    config.disk = Arc::new(z4_env::MemoryDisk::default());
    config.sizes.segment_bytes = 1 << 20;
    let host = Host::start(config).await.expect("starts");
    let (_stop, stopping) = tokio::sync::watch::channel(false);
    let _service = Service::start(host.handle().clone(), stopping);

    // The names of version 1 have no `@`, and are no longer served (ADR-0069).
    z4_golden::pin_except("steps", &SCHEMAS.take(), ADVICE, |subject| !subject.contains('@'));
}

#[test]
fn leftover_bytes_are_refused() {
    assert_eq!(read::<u8>(2, &[7]), Ok(7));
    assert_eq!(read::<u8>(2, &[7, 0]), Err(Error::unreadable()));
}

/// A type that has gained a field and a variant.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Grown {
    Old {
        #[serde(with = "z4_types::SinceVersion::<3>")]
        colour: u8,
        id: u8,
    },
    New(Result<bool, String>),
}

#[test]
fn a_new_field_is_sent_only_under_the_new_name() {
    let value = Grown::Old { colour: 5, id: 7 };

    assert_eq!(name_in(2, "tasks.get"), "tasks.get@2");
    assert_eq!(*written(2, &value), [0, 7]);
    assert_eq!(read(2, &[0, 7]), Ok(Grown::Old { colour: 0, id: 7 }));
    assert_eq!(serde_json::json!(value)["Old"]["colour"], 5, "other formats have all fields");

    assert_eq!(name_in(3, "tasks.get"), "tasks.get@3");
    assert_eq!(*written(3, &value), [0, 5, 7]);
    assert_eq!(read(3, &[0, 5, 7]), Ok(value));
}

#[test]
fn a_schema_has_exactly_the_fields_and_variants_of_its_version() {
    let first = with_wire_version(2, || schema::<Grown>("", &["Grown::New"]));
    assert_eq!(Vec::from_iter(first.values()), ["enum of 1", "Old {id: u8}"]);

    let second = with_wire_version(3, || schema::<Grown>("", &[]));
    let all = ["enum of 2", "Old {colour: u8, id: u8}", "New enum of 2", "Ok bool", "Err text"];
    assert_eq!(Vec::from_iter(second.values()), all);
}
