//! Check that all replicas of a shard have the same state (P11).
//!
//! Each host is asked for the digests of its replicas, and for the indexes at which they were computed. Digests
//! for the same index must be equal. While data is written, replicas are at different indexes. So hosts remember
//! some digests, and if they have none in common, they are asked again until the deadline.
//!
//! # Caveats
//! - Only digests are compared, not rows. The chance that two different states have the same digest is 1 in 2^64,
//!   unless somebody has made them on purpose.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;
use z4_grpc::Call;
use z4_proto::reason;
use z4_proto::status::Failure;
use z4_proto::v1;
use z4_proto::v1::shard_verdict::Result as Verdict;
use z4_types::{HostId, ShardId};

use super::info;

/// How long to wait before the hosts are asked again. Without new writes, all replicas reach the same index by then.
const AGAIN_AFTER: Duration = Duration::from_millis(100);
/// How long one host may take to answer. If it is down, there must be time left to report the others.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// What each host says about its replicas, or why it does not answer.
type Answers = BTreeMap<HostId, Result<v1::InfoResponse, Failure>>;

pub(super) async fn verify(
    call: Call<'_>,
    request: v1::VerifyShardsRequest,
) -> Result<v1::VerifyShardsResponse, Failure> {
    let registry = call.handle().registry();
    if let Some(unknown) = request.shards.iter().find(|shard| registry.shard(ShardId(**shard)).is_none()) {
        return Err(call.door.failure(&z4_host::Error::NoSuchShard(ShardId(*unknown))));
    }
    let wanted = |shard: ShardId| request.shards.is_empty() || request.shards.contains(&shard.0);
    loop {
        let answers = ask_all(call).await?;
        let registry = call.handle().registry();
        let verdicts: Vec<_> = registry
            .shards
            .iter()
            .filter(|shard| wanted(shard.id))
            .map(|shard| {
                let replicas = shard.replicas.iter().filter(|replica| replica.is_wanted());
                verdict(shard.id, replicas.map(|replica| of(shard.id, replica.id, &replica.host, &answers)))
            })
            .collect();
        // If a host does not answer, asking again would not help.
        let open = verdicts.iter().any(|verdict| {
            verdict.result() == Verdict::Unknown && verdict.replicas.iter().all(|each| each.error.is_empty())
        });
        if !open || call.deadline.left() < AGAIN_AFTER * 2 {
            return Ok(v1::VerifyShardsResponse { shards: verdicts });
        }
        sleep(AGAIN_AFTER).await;
    }
}

/// What we know about a replica: its state, and digests of its data at several indexes of the log.
struct Known {
    replica: v1::ReplicaDigest,
    digests: BTreeMap<u64, String>,
}

/// Asks all hosts at the same time.
async fn ask_all(call: Call<'_>) -> Result<Answers, Failure> {
    let mut answers = Answers::new();
    let mut asked = JoinSet::new();
    for host in call.handle().registry().members() {
        let (id, address) = (host.id.clone(), host.door(call.door.name()).unwrap_or_default().to_owned());
        if id == call.handle().identity().host {
            let snapshot = call.read(call.handle().snapshot()).await?;
            answers.insert(id, Ok(info::of(call.door, Some(&snapshot))));
            continue;
        }
        let (door, deadline) = (call.door.clone(), call.deadline.sooner(ANSWER_MAX));
        asked.spawn(async move {
            let answer = ask(Call::begin(&door, true).until(deadline), &id, &address).await;
            (id, answer)
        });
    }
    while let Some(answer) = asked.join_next().await {
        let (id, answer) = answer.map_err(|_| z4_grpc::defect("a host was asked without an answer"))?;
        answers.insert(id, answer);
    }
    Ok(answers)
}

async fn ask(call: Call<'_>, host: &HostId, address: &str) -> Result<v1::InfoResponse, Failure> {
    if address.is_empty() {
        let what = "its address is not known, because it has not been running since it joined";
        return Err(Failure::new(z4_types::Kind::Unavailable, reason::UNREACHABLE, what));
    }
    call.ask((host, address), &v1::InfoRequest::default()).await
}

/// Finds what `host` has reported about its replica of the shard.
fn of(shard: ShardId, replica: u64, host: &HostId, answers: &Answers) -> Known {
    let mut known = Known {
        replica: v1::ReplicaDigest { replica, host: host.to_string(), ..Default::default() },
        digests: BTreeMap::new(),
    };
    let here = |info: &v1::InfoResponse| {
        info.shards.iter().find(|each| (each.id, each.replica) == (shard.0, replica)).cloned()
    };
    let found = match answers.get(host) {
        Some(Ok(info)) => {
            here(info).ok_or_else(|| "the host does not have a replica of the shard yet".to_owned())
        }
        Some(Err(failure)) => Err(failure.message.clone()),
        None => Err("the host is no longer a member".to_owned()),
    };
    match found {
        Ok(shard) => {
            known.replica.applied = shard.applied;
            known.digests = shard.digests.into_iter().map(|each| (each.index, each.digest)).collect();
            known.replica.digest.clone_from(&shard.digest);
            known.digests.insert(shard.applied, shard.digest);
        }
        Err(why) => known.replica.error = why,
    }
    known
}

/// Compares the replicas of one shard by the digests of their data.
fn verdict(shard: ShardId, replicas: impl Iterator<Item = Known>) -> v1::ShardVerdict {
    let replicas: Vec<Known> = replicas.collect();
    let mut at: BTreeMap<u64, Vec<&str>> = BTreeMap::new();
    for (index, digest) in replicas.iter().flat_map(|known| &known.digests) {
        at.entry(*index).or_default().push(digest);
    }
    let differ = |digests: &[&str]| digests.iter().any(|digest| *digest != digests[0]);
    // Two different digests are an error, even if a third replica cannot be asked.
    let wrong = at.iter().rev().find(|(_, digests)| differ(digests));
    let right = at.iter().rev().find(|(_, digests)| digests.len() == replicas.len());
    let (result, index) = match (wrong, right) {
        (Some((index, _)), _) => (Verdict::Mismatch, *index),
        (None, Some((index, _))) => (Verdict::Match, *index),
        (None, None) => (Verdict::Unknown, 0),
    };
    let replicas = replicas.into_iter().map(|Known { mut replica, digests }| {
        if let Some(digest) = digests.get(&index) {
            replica.digest.clone_from(digest);
        }
        replica
    });
    v1::ShardVerdict { shard: shard.0, result: result.into(), index, replicas: replicas.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(digests: &[(u64, &str)]) -> Known {
        let digests = digests.iter().map(|(index, digest)| (*index, (*digest).to_owned())).collect();
        Known { replica: v1::ReplicaDigest::default(), digests }
    }

    #[test]
    fn p11_replicas_are_compared_at_the_same_index_and_two_that_differ_are_enough() {
        let result = |replicas: Vec<Known>| {
            let verdict = verdict(ShardId(1), replicas.into_iter());
            (verdict.result(), verdict.index)
        };
        let (a, b) = (&[(5, "x"), (7, "y")][..], &[(7, "y"), (9, "z")][..]);
        assert_eq!(result(vec![known(a), known(b)]), (Verdict::Match, 7));
        assert_eq!(result(vec![known(a), known(b), known(&[(8, "q")])]), (Verdict::Unknown, 0));
        assert_eq!(
            result(vec![known(a), known(b), known(&[])]),
            (Verdict::Unknown, 0),
            "one replica did not answer"
        );
        assert_eq!(result(vec![known(a), known(&[(7, "n")]), known(&[])]), (Verdict::Mismatch, 7));
        assert_eq!(result(vec![known(a)]), (Verdict::Match, 7), "a single replica always matches");
    }
}
