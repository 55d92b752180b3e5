//! Errors keep their meaning on the way to another host, and messages of newer versions can be read.

use z4_registry::RegistryRefusal;
use z4_types::{HostId, ShardKind};

use super::*;

fn passed_on(error: &Error) -> Error {
    PeerResponse::read(PeerResponse::failed(error.clone()).into_bytes()).expect_err("is an error")
}

#[test]
fn errors_that_a_host_acts_on_arrive_as_they_were() {
    let task = Failure::new(ErrorKind::AlreadyExists, reason::KEY_TAKEN, "taken").with_task(TaskId(7));
    for error in [
        Error::Unknown,
        Error::DiskFull,
        Error::AnswerNotKept,
        Error::BucketMoved(BucketId::new(1_023).expect("valid")),
        Error::Registry(RegistryRefusal::Removed(HostId("b".into()))),
        Error::Registry(RegistryRefusal::UnknownKind { kind: ShardKind::TASKS, known: "kv".into() }),
        Error::from(task.with_field("key").with_retry_after(Duration::from_secs(2))),
    ] {
        assert_eq!(passed_on(&error), error);
    }
    for &kind in ErrorKind::ALL {
        assert_eq!(passed_on(&Error::Peer(kind, "why".into())), Error::Peer(kind, "why".into()));
    }
}

#[test]
fn the_stopping_of_another_host_is_not_taken_for_our_own() {
    let error = passed_on(&Error::Stopping);
    assert_ne!(error, Error::Stopping);
    assert_eq!(Failure::from(error), Failure::from(Error::Stopping));
}

#[test]
fn unknown_fields_are_skipped_and_unknown_questions_are_refused() {
    let join = b"\x1a\x03b:1";
    assert_eq!(PeerRequest::Join("b:1".into()).into_bytes(), join[..]);
    let newer = [&join[..], b"\xa0\x06\x01"].concat();
    assert_eq!(PeerRequest::read(newer.into()), Ok(PeerRequest::Join("b:1".into())));
    for bytes in [&b""[..], b"\xa0\x06\x01", &join[..4]] {
        assert_eq!(PeerRequest::read(Bytes::from_static(bytes)), Err(Error::unreadable()));
    }
}
