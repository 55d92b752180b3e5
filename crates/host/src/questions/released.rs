//! Questions and answers keep the bytes of each release (ADR-0040).
//!
//! The fields of a sample differ from each other, so that two swapped numbers show. Leave a new field empty in these
//! samples, and add another one that uses it.

use z4_golden::Facts;
use z4_types::hex;

use super::*;
use crate::registry_shard;

const ADVICE: &str = "Hosts of that release send and expect these messages. Keep the numbers and types of all fields, \
    and give a new field a new number.";
const OF_SHARD: OfShard = OfShard { shard: 1, number: 2 };

#[test]
fn questions_have_the_released_bytes() {
    let machine = |wanted| Question::Machine(MachineCall { shard: 1, wanted: Some(wanted), payer: None });
    let questions = [
        Question::Greet(()),
        Question::Adopt("a".into()),
        Question::Join("a".into()),
        Question::Clock(()),
        Question::Disk(()),
        Question::Leaders(()),
        Question::Registry(()),
        Question::HandOver(OF_SHARD),
        Question::Leads(1),
        machine(Wanted::Query(Query { questions: vec!["a".into()], stale: Some(0) })),
        machine(Wanted::Events(2)),
        machine(Wanted::OpenStream(Query { questions: vec!["a".into()], stale: Some(2) })),
        machine(Wanted::ReadStream(StreamPlace { stream: 2, received: 3 })),
        machine(Wanted::KeepStream(2)),
        machine(Wanted::CloseStream(2)),
        Question::Service(ServiceCall {
            name: "tasks.get".into(),
            shard: 1,
            arguments: "a".into(),
            payer: None,
        }),
    ];
    let mut facts = Facts::new();
    for question in questions {
        facts.insert(question.name().into(), hex(&question.into_bytes()));
    }
    for flag in 0..3 {
        let [grows, batch, at_commit] = [0, 1, 2].map(|each| each == flag);
        let propose = Propose { command: "a".into(), grows, id_high: 2, id_low: 3, batch, at_commit };
        facts.insert(
            format!("machine.propose with flag {flag}"),
            hex(&machine(Wanted::Propose(propose)).into_bytes()),
        );
    }
    for (name, query) in [
        ("registry", registry_shard::Query::Whole),
        ("sequence", registry_shard::Query::Sequence),
        ("changes", registry_shard::Query::Changes { after: 1, limit: 2 }),
    ] {
        let query = Query { questions: vec![query.encode().into()], stale: None };
        facts.insert(format!("machine.query for the {name}"), hex(&query.encode_to_vec()));
    }

    let payer = Some(Payer { user: 2, is_admin: true });
    for question in [
        Question::Machine(MachineCall { shard: 1, wanted: Some(Wanted::Events(3)), payer }),
        Question::Service(ServiceCall { name: "tasks.get".into(), shard: 1, arguments: "a".into(), payer }),
    ] {
        let name = format!("{} with a payer", question.name());
        facts.insert(name, hex(&question.into_bytes()));
    }
    z4_golden::pin("questions", &facts, ADVICE);
}

#[test]
fn answers_have_the_released_bytes() {
    let mut facts = Facts::new();
    let mut add = |name: &str, answer: PeerAnswer| facts.insert(name.into(), hex(&answer.into_bytes()));
    add("done", PeerAnswer::Done(()));
    add("elsewhere", PeerAnswer::Elsewhere(Elsewhere { host: "a".into(), address: "b".into() }));
    add("registry", PeerAnswer::Registry("a".into()));
    add("clock", PeerAnswer::Clock(1));
    add(
        "disk",
        PeerAnswer::Disk(DiskReport {
            is_nearly_full: false,
            fullness: 1,
            left_bytes: 2,
            hanging: vec![OF_SHARD],
            impairment: None,
        }),
    );
    add("leaders", PeerAnswer::Leaders(Leaders { leaders: vec![OF_SHARD] }));
    add("service", PeerAnswer::Service("a".into()));
    let entries = vec![EntryEvents { index: 3, events: vec!["b".into()] }];
    add(
        "machine",
        PeerAnswer::Machine(MachineAnswer {
            index: 1,
            term: 2,
            answers: vec!["a".into()],
            entries,
            ..MachineAnswer::default()
        }),
    );
    for flag in 0..3 {
        let [member, led, runs_tasks] = [0, 1, 2].map(|each| each == flag);
        let greeting =
            Greeting { member, your_instance: 2, led, runs_tasks, version: 3, ..Greeting::default() };
        add(&format!("greeting with flag {flag}"), PeerAnswer::Greeting(greeting));
    }

    let stream = MachineAnswer { stream: 2, is_last: true, ..MachineAnswer::default() };
    add("end of a stream", PeerAnswer::Machine(stream));
    add(
        "greeting of a standby",
        PeerAnswer::Greeting(Greeting { standby: true, life: 2, ..Greeting::default() }),
    );
    add("disk nearly full", PeerAnswer::Disk(DiskReport { is_nearly_full: true, ..DiskReport::default() }));
    for cause in ImpairmentCause::ALL {
        let impairment = Some(ImpairmentReport::of(HostImpairment { cause, delay_ms: 2, is_outlier: true }));
        add(
            &format!("impaired by {cause:?}"),
            PeerAnswer::Disk(DiskReport { impairment, ..DiskReport::default() }),
        );
    }

    let failed = Failed {
        kind: 1,
        reason: "a".into(),
        message: "b".into(),
        retry_after_ms: Some(2),
        field: Some("c".into()),
        task: Some("d".into()),
        refusal: Some("e".into()),
        moved_bucket: Some(3),
    };
    add("failed", PeerAnswer::Failed(Box::new(failed)));
    for &kind in ErrorKind::ALL {
        add(&format!("failed as {kind:?}"), PeerAnswer::failed(Failure::new(kind, "a", "b").into()));
    }
    z4_golden::pin("answers", &facts, ADVICE);
}

#[test]
fn refusals_of_the_registry_have_the_released_schema() {
    let advice = "Hosts send these refusals as JSON, so keep their names and fields. Put a new one last, return it only \
        in the next cluster version, and list it in `later_variants` of this test, as \"Refusal::Name\".";
    let later_variants = [];
    z4_golden::pin(
        "registry-refusals",
        &z4_golden::schema::<z4_registry::Refusal>("refusal", &later_variants),
        advice,
    );
}
