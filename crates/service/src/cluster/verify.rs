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

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use z4_host::Error;
use z4_types::{Failure, HostId, Index, ShardId};

use super::ClusterApi;
use crate::call::CallContext;
use crate::rpc::Rpc;

/// How long to wait before the hosts are asked again. Without new writes, all replicas reach the same index by then.
const AGAIN_AFTER: Duration = Duration::from_millis(100);
/// How long one host may take to answer. If it is down, there must be time left to report the others.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Whether the replicas of a shard have the same state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaAgreement {
    /// All have the same digest at one index.
    Match,
    /// Two of them have different digests at one index.
    Mismatch,
    /// A replica cannot be asked, or they have no index in common.
    Unknown,
}

/// The result of comparing the replicas of a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardVerification {
    /// The shard.
    pub shard: ShardId,
    /// Whether its replicas agree.
    pub agreement: ReplicaAgreement,
    /// The index at which they were compared, or 0.
    pub index: Index,
    /// The replicas.
    pub replicas: Vec<ReplicaDigest>,
}

/// What a replica has said about its state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaDigest {
    /// The id of the replica.
    pub replica: u64,
    /// Its host.
    pub host: HostId,
    /// Its applied index, and its digest at the index of the verdict or else its newest. Or why it has not answered.
    pub state: Result<(Index, u64), String>,
}

/// The digests of a replica, by their indexes. The last one is of its applied index.
type Digests = BTreeMap<Index, u64>;

/// A replica with its shard.
#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ReplicaId(ShardId, u64);

/// The digests of each replica of a host, or what is wrong with it.
type HostDigests = BTreeMap<ReplicaId, Result<Digests, String>>;

pub(super) static DIGESTS: Rpc<(), HostDigests> = Rpc::new("cluster.digests", |context, ()| {
    Box::pin(async move {
        let replicas = context.service.handle().replicas().await?.into_iter().map(|status| {
            let digests = status.digests.iter().copied().chain([(status.applied, status.digest)]);
            (
                ReplicaId(status.shard, status.replica),
                status.trouble.map_or_else(|| Ok(digests.collect()), Err),
            )
        });
        Ok(replicas.collect())
    })
});

impl ClusterApi<'_> {
    /// Compares the replicas of `shards`. If that is empty, all are meant.
    pub async fn verify(self, shards: &[ShardId]) -> Result<Vec<ShardVerification>, Failure> {
        let handle = self.inspect()?;
        if let Some(unknown) = shards.iter().find(|shard| handle.registry().shard(**shard).is_none()) {
            return Err(Error::NoSuchShard(*unknown).into());
        }

        // If a host does not answer, asking again would not help.
        let is_open = |verdict: &ShardVerification| {
            verdict.agreement == ReplicaAgreement::Unknown
                && verdict.replicas.iter().all(|each| each.state.is_ok())
        };
        let mut verdicts = compare(self.0, shards).await;
        while verdicts.iter().any(is_open) {
            let again = async {
                sleep(AGAIN_AFTER).await;
                compare(self.0, shards).await
            };
            // A round that the deadline cuts short would blame hosts that are well. The one before it says more.
            let Ok(newer) = timeout(self.0.deadline.left().saturating_sub(AGAIN_AFTER), again).await else {
                break;
            };
            verdicts = newer;
        }
        Ok(verdicts)
    }
}

/// Asks all hosts once.
async fn compare(call: CallContext<'_>, shards: &[ShardId]) -> Vec<ShardVerification> {
    let asked: Vec<_> =
        call.handle().registry().hosts_with_data().map(|host| ask(call, host.id.clone())).collect();
    let answers: BTreeMap<_, _> = join_all(asked).await.into_iter().collect();
    let digests = |shard, replica: &z4_host::Replica| match answers.get(&replica.host) {
        Some(Ok(all)) => all
            .get(&ReplicaId(shard, replica.id))
            .ok_or("the host does not have a replica of the shard yet")
            .and_then(|digests| digests.as_ref().map_err(String::as_str)),
        Some(Err(why)) => Err(why.as_str()),
        None => Err("the host is no longer a member"),
    };

    let registry = call.handle().registry();
    let mut verdicts = Vec::new();
    for shard in registry.shards.iter().filter(|shard| shards.is_empty() || shards.contains(&shard.id)) {
        let replicas = shard.replicas.iter().filter(|replica| replica.is_wanted());
        let known: Vec<_> =
            replicas.map(|replica| (replica.id, &replica.host, digests(shard.id, replica))).collect();
        verdicts.push(verdict(shard.id, &known));
    }
    verdicts
}

async fn ask(call: CallContext<'_>, host: HostId) -> (HostId, Result<HostDigests, String>) {
    // It might answer, but it would never catch up with the others.
    if let Some(impairment) = call.handle().impaired_hosts().get(&host).filter(|known| known.is_outlier) {
        return (host, Err(format!("the host is impaired: {impairment}")));
    }

    let answer = call.until(call.deadline.sooner(ANSWER_MAX)).on_host(&host, ShardId(0), &DIGESTS, ()).await;
    (host, answer.map_err(|failure| failure.message))
}

/// Compares the replicas of one shard. Each is given as its id, its host, and its digests or why they are missing.
fn verdict(shard: ShardId, replicas: &[(u64, &HostId, Result<&Digests, &str>)]) -> ShardVerification {
    let mut at: BTreeMap<Index, Vec<u64>> = BTreeMap::new();
    for (index, digest) in replicas.iter().filter_map(|known| known.2.ok()).flatten() {
        at.entry(*index).or_default().push(*digest);
    }
    // Two different digests are an error, even if a third replica cannot be asked.
    let wrong = at.iter().rev().find(|(_, digests)| digests.iter().any(|digest| *digest != digests[0]));
    let right = at.iter().rev().find(|(_, digests)| digests.len() == replicas.len());
    let (agreement, index) = match (wrong, right) {
        (Some((index, _)), _) => (ReplicaAgreement::Mismatch, *index),
        (None, Some((index, _))) => (ReplicaAgreement::Match, *index),
        (None, None) => (ReplicaAgreement::Unknown, Index(0)),
    };
    let state = |digests: &Digests| {
        let (applied, newest) =
            digests.last_key_value().map_or((Index(0), 0), |(index, digest)| (*index, *digest));
        (applied, digests.get(&index).copied().unwrap_or(newest))
    };
    let replicas = replicas.iter().map(|&(replica, host, digests)| ReplicaDigest {
        replica,
        host: host.clone(),
        state: digests.map(state).map_err(str::to_owned),
    });
    ShardVerification { shard, agreement, index, replicas: replicas.collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compare(replicas: &[&[(u64, u64)]]) -> (ReplicaAgreement, u64) {
        let all: Vec<Digests> = replicas
            .iter()
            .map(|each| each.iter().map(|(at, digest)| (Index(*at), *digest)).collect())
            .collect();
        let host = HostId("a".into());
        let known: Vec<_> = all
            .iter()
            .map(|each| (1, &host, Some(each).filter(|each| !each.is_empty()).ok_or("down")))
            .collect();
        let verdict = verdict(ShardId(1), &known);
        (verdict.agreement, verdict.index.0)
    }

    #[test]
    fn replicas_are_compared_at_the_newest_index_that_they_have_in_common() {
        assert_eq!(compare(&[&[(1, 7), (2, 8), (3, 9)], &[(1, 7), (2, 8)]]), (ReplicaAgreement::Match, 2));
        assert_eq!(compare(&[&[(1, 7)], &[(2, 8)]]), (ReplicaAgreement::Unknown, 0));
        assert_eq!(compare(&[&[(1, 7)], &[(1, 7)], &[]]), (ReplicaAgreement::Unknown, 0));
        assert_eq!(compare(&[&[(1, 7), (2, 8)], &[(1, 6), (2, 8)]]), (ReplicaAgreement::Mismatch, 1));
        assert_eq!(compare(&[&[(1, 7)], &[(1, 6)], &[]]), (ReplicaAgreement::Mismatch, 1));
    }
}
