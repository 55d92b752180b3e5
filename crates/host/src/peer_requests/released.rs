//! Questions and answers keep the bytes of each release (ADR-0040).
//!
//! The fields of a sample differ from each other, so that two swapped numbers show. Leave a new field empty in these
//! samples, and add another one that uses it.

use z4_golden::RecordedFacts;
use z4_types::hex;

use super::*;
use crate::registry_shard;

const ADVICE: &str = "Hosts of that release send and expect these messages. Keep the numbers and types of all fields, \
    and give a new field a new number.";
const OF_SHARD: OfShard = OfShard { shard: 1, number: 2 };

#[test]
fn questions_have_the_released_bytes() {
    let machine = |wanted| PeerRequest::Machine(MachineCall { shard: 1, wanted: Some(wanted), payer: None });
    let questions = [
        PeerRequest::Greet(()),
        PeerRequest::Adopt("a".into()),
        PeerRequest::Join("a".into()),
        PeerRequest::Clock(()),
        PeerRequest::Disk(()),
        PeerRequest::Leaders(()),
        PeerRequest::Registry(()),
        PeerRequest::HandOver(OF_SHARD),
        PeerRequest::Leads(1),
        machine(MachineOperation::Query(Query { questions: vec!["a".into()], stale: Some(0) })),
        machine(MachineOperation::Events(2)),
        machine(MachineOperation::OpenStream(Query { questions: vec!["a".into()], stale: Some(2) })),
        machine(MachineOperation::ReadStream(StreamPlace { stream: 2, received: 3 })),
        machine(MachineOperation::KeepStream(2)),
        machine(MachineOperation::CloseStream(2)),
        PeerRequest::Service(ServiceCall {
            name: "tasks.get".into(),
            shard: 1,
            arguments: "a".into(),
            payer: None,
        }),
    ];
    let mut facts = RecordedFacts::new();
    for question in questions {
        facts.insert(question.name().into(), hex(&question.into_bytes()));
    }
    for flag in 0..3 {
        let [grows, batch, at_commit] = [0, 1, 2].map(|each| each == flag);
        let propose = ProposeRequest { command: "a".into(), grows, id_high: 2, id_low: 3, batch, at_commit };
        facts.insert(
            format!("machine.propose with flag {flag}"),
            hex(&machine(MachineOperation::Propose(propose)).into_bytes()),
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

    let payer = Some(ChargedUser { user: 2, is_admin: true });
    for question in [
        PeerRequest::Machine(MachineCall { shard: 1, wanted: Some(MachineOperation::Events(3)), payer }),
        PeerRequest::Service(ServiceCall {
            name: "tasks.get".into(),
            shard: 1,
            arguments: "a".into(),
            payer,
        }),
    ] {
        let name = format!("{} with a payer", question.name());
        facts.insert(name, hex(&question.into_bytes()));
    }
    z4_golden::pin("questions", &facts, ADVICE);
}

#[test]
fn answers_have_the_released_bytes() {
    let mut facts = RecordedFacts::new();
    let mut add = |name: &str, answer: PeerResponse| facts.insert(name.into(), hex(&answer.into_bytes()));
    add("done", PeerResponse::Done(()));
    add("elsewhere", PeerResponse::Elsewhere(LeaderRedirect { host: "a".into(), address: "b".into() }));
    add("registry", PeerResponse::Registry("a".into()));
    add("clock", PeerResponse::Clock(1));
    add(
        "disk",
        PeerResponse::Disk(DiskReport {
            is_nearly_full: false,
            fullness: 1,
            left_bytes: 2,
            hanging: vec![OF_SHARD],
            impairment: None,
            links: None,
            is_stopping: false,
        }),
    );
    add("leaders", PeerResponse::Leaders(Leaders { leaders: vec![OF_SHARD] }));
    add("service", PeerResponse::Service("a".into()));
    let entries = vec![EntryEvents { index: 3, events: vec!["b".into()] }];
    add(
        "machine",
        PeerResponse::Machine(MachineAnswer {
            index: 1,
            term: 2,
            answers: vec!["a".into()],
            entries,
            ..MachineAnswer::default()
        }),
    );
    for flag in 0..3 {
        let [member, led, runs_tasks] = [0, 1, 2].map(|each| each == flag);
        let greeting = HostDescription {
            member,
            your_instance: 2,
            led,
            runs_tasks,
            version: 3,
            ..HostDescription::default()
        };
        add(&format!("greeting with flag {flag}"), PeerResponse::Greeting(greeting));
    }

    let stream = MachineAnswer { stream: 2, is_last: true, ..MachineAnswer::default() };
    add("end of a stream", PeerResponse::Machine(stream));
    add(
        "greeting of a standby",
        PeerResponse::Greeting(HostDescription { standby: true, life: 2, ..HostDescription::default() }),
    );
    add("disk nearly full", PeerResponse::Disk(DiskReport { is_nearly_full: true, ..DiskReport::default() }));
    for cause in ImpairmentCause::ALL {
        let impairment = Some(ImpairmentReport::of(HostImpairment { cause, delay_ms: 2, is_outlier: true }));
        add(
            &format!("impaired by {cause:?}"),
            PeerResponse::Disk(DiskReport { impairment, ..DiskReport::default() }),
        );
    }

    let failed = RemoteFailure {
        kind: 1,
        reason: "a".into(),
        message: "b".into(),
        retry_after_ms: Some(2),
        field: Some("c".into()),
        task: Some("d".into()),
        refusal: Some("e".into()),
        moved_bucket: Some(3),
    };
    add("failed", PeerResponse::Failed(Box::new(failed)));
    for &kind in ErrorKind::ALL {
        add(&format!("failed as {kind:?}"), PeerResponse::failed(Failure::new(kind, "a", "b").into()));
    }
    z4_golden::pin("answers", &facts, ADVICE);
}

#[test]
fn refusals_of_the_registry_have_the_released_schema() {
    let advice = "Hosts send these refusals as JSON, so keep their names and fields. Put a new one last, return it only \
        in the next cluster version, and list it in `later_variants` of this test, as \"RegistryRefusal::Name\".";
    let later_variants = [];
    z4_golden::pin(
        "registry-refusals",
        &z4_golden::schema::<z4_registry::RegistryRefusal>("refusal", &later_variants),
        advice,
    );
}
