//! The bytes of questions and answers.

use z4_types::ClusterId;

use super::*;

fn registry() -> Registry {
    let own = z4_registry::Host::new(HostId("a".into()), "a:1");
    Registry::form(ClusterId(7), "z4", own, &z4_registry::Layout::of_tasks(1)).expect("forms")
}

fn questions() -> Vec<Question> {
    vec![
        Question::Greet,
        Question::Adopt(registry()),
        Question::Join { address: "b:1".into() },
        Question::Propose(ShardId(5), Request::from("add 5")),
        Question::Propose(ShardId(0), Request::from("").freeing().with_id(RequestId(0))),
        Question::Query(ShardId(5), "how many?".into()),
        Question::Leaders,
        Question::Clock,
        Question::Registry,
    ]
}

fn answers() -> Vec<Answer> {
    let (host, shard) = (HostId("b".into()), ShardId(3));
    let refusals = [
        Refusal::Invalid("why".into()),
        Refusal::NotFound(host.clone()),
        Refusal::AlreadyMember { host: host.clone(), address: "b:1".into() },
        Refusal::AddressInUse { address: "b:1".into(), host: host.clone() },
        Refusal::LastVoter(host.clone()),
        Refusal::WrongInstance(host.clone()),
        Refusal::Removed(host.clone()),
        Refusal::StillMoving(shard),
        Refusal::DiskNeeded { host: host.clone(), shard },
        Refusal::TooManyHosts(256),
        Refusal::NoPolicy("acme/*".into()),
        Refusal::TooManyPolicies(1_000),
        Refusal::TooManyShards(4_096),
        Refusal::ShardExists { name: "carts".into(), existing: "this".into(), requested: "that".into() },
        Refusal::NoShard(ShardId(9)),
        Refusal::Unplaceable { name: "carts".into(), why: "no host".into() },
        Refusal::ReplicaExists { host: HostId("a".into()), shard: ShardId(9) },
        Refusal::NoReplica { host: HostId("a".into()), shard: ShardId(9) },
        Refusal::TooManyMoves,
        Refusal::ChangesGone { oldest: 7 },
        Refusal::UnknownKind { known: "tasks".into(), kind: z4_types::ShardKind::literal("kv") },
    ];
    let mut answers: Vec<Answer> = refusals.into_iter().map(Answer::Refused).collect();
    answers.extend(KINDS.map(|kind| Answer::Failed(kind, "what".into())));
    answers.extend([
        Answer::Greeting(Greeting { member: true, your_instance: 9, led: false }),
        Answer::Done,
        Answer::Registry(registry()),
        Answer::Elsewhere(None),
        Answer::Elsewhere(Some((host, "b:1".into()))),
        Answer::Unknown,
        Answer::Leaders(vec![(shard, 12), (ShardId(4), 0)]),
        Answer::Clock(Millis(u64::MAX)),
        Answer::Disk(HostDisk { fullness: Fullness::Full, left: 7 }, vec![(shard, 12)]),
        Answer::Answered(z4_multiraft::Answer { index: Index(8), bytes: "five".into() }),
    ]);
    answers
}

#[test]
fn questions_and_answers_have_their_golden_bytes() {
    let join = Question::Join { address: "b:1".into() };
    assert_eq!(join.encode(), [1, 3, 3, 0, 0, 0, b'b', b':', b'1']);
    let greeting = Answer::Greeting(Greeting { member: true, your_instance: 0x0102, led: true });
    assert_eq!(greeting.encode(), [1, 1, 1, 2, 1, 0, 0, 0, 0, 0, 0, 1]);
    let refused = Answer::Refused(Refusal::DiskNeeded { host: HostId("b".into()), shard: ShardId(3) });
    assert_eq!(refused.encode(), [1, 4, 9, 1, 0, 0, 0, b'b', 3, 0, 0, 0]);
    let elsewhere = Answer::Elsewhere(Some((HostId("b".into()), "c".into())));
    assert_eq!(elsewhere.encode(), [1, 5, 1, 0, 0, 0, b'b', 1, 0, 0, 0, b'c']);
    assert_eq!(Answer::Failed(Kind::Internal, String::new()).encode(), [1, 7, 10, 0, 0, 0, 0]);
    let leaders = Answer::Leaders(vec![(ShardId(3), 12)]);
    assert_eq!(leaders.encode(), [1, 8, 1, 0, 0, 0, 3, 0, 0, 0, 12, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(Question::Clock.encode(), [1, 6]);
    let propose = Question::Propose(ShardId(3), Request::from("x").with_id(RequestId(2)));
    let id = 2_u128.to_le_bytes();
    assert_eq!(propose.encode(), [&[1, 4, 3, 0, 0, 0, 1, 1][..], &id, &[1, 0, 0, 0, b'x']].concat());
    assert_eq!(Question::Query(ShardId(3), "x".into()).encode(), [1, 9, 3, 0, 0, 0, 1, 0, 0, 0, b'x']);
    assert_eq!(Answer::Clock(Millis(0x0102)).encode(), [1, 9, 2, 1, 0, 0, 0, 0, 0, 0]);
}

#[test]
fn questions_and_answers_can_be_read_back_and_damaged_ones_are_refused() {
    fn check<T: PartialEq + std::fmt::Debug>(
        value: &T,
        bytes: &[u8],
        decode: impl Fn(&[u8]) -> Result<T, Malformed>,
    ) {
        assert_eq!(decode(bytes).as_ref(), Ok(value));
        for cut in 0..bytes.len() {
            assert!(decode(&bytes[..cut]).is_err(), "{value:?} cut at {cut}");
        }
        assert!(decode(&[bytes, &[0]].concat()).is_err(), "{value:?} with an extra byte");
        assert!(decode(&[&[2], &bytes[1..]].concat()).is_err(), "{value:?} with another version");
    }
    for question in questions() {
        check(&question, &question.encode(), Question::decode);
    }
    for answer in answers() {
        check(&answer, &answer.encode(), Answer::decode);
    }
}
