//! The encoding of the whole registry, for other hosts and for the main row of shard 0.

use z4_types::ClusterId;

use super::{Input, Malformed, Output};
use crate::host::{Host, HostStatus};
use crate::registry::{Invitation, Policies, Registry};
use crate::shards::Shards;

const ACTIVE: u8 = 1;
const DRAINING: u8 = 2;
const REMOVED: u8 = 3;
const LEARNER: u8 = 4;

impl Registry {
    /// Returns the whole registry as bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.encode_with(&self.shards)
    }

    /// Returns the bytes of the registry as if it had no shards. On disk, each shard has a row of its own.
    #[must_use]
    pub fn encode_without_shards(&self) -> Vec<u8> {
        self.encode_with(&Shards::default())
    }

    fn encode_with(&self, shards: &Shards) -> Vec<u8> {
        let mut out = Output::versioned();
        out.u128(self.cluster.0);
        out.u64(self.first_instance);
        out.text(&self.name);
        out.u32(self.replication);
        out.list(&self.hosts, put_host);
        out.list(shards, Output::shard);
        out.u32(self.next_shard);
        out.u64(self.grace_ms);
        out.u8(u8::from(self.backlog));
        out.u64(self.sequence);
        out.buckets(&self.buckets);
        out.u64(self.next_replica);
        out.u64(self.policies.version);
        out.list(&self.policies.list, |out, (pattern, settings)| {
            out.text(pattern);
            out.bytes(settings);
        });
        out.list(&self.invited, |out, invited| {
            out.text(&invited.address);
            out.u8(u8::from(invited.learner));
        });
        out.0
    }

    /// Reads a registry from the bytes that [`Registry::encode`] returned.
    ///
    /// # Errors
    /// If the bytes are not an encoded registry. The registry can still break its invariants: see
    /// [`Registry::check`].
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut input = Input::versioned(bytes)?;
        let cluster = ClusterId(input.u128()?);
        let first_instance = input.u64()?;
        let name = input.text()?;
        let replication = input.u32()?;
        let hosts = input.list(host)?;
        let shards = input.map(|input| input.shard().map(|shard| (shard.id, shard)))?.into_values().collect();
        let (next_shard, grace_ms, backlog, sequence) =
            (input.u32()?, input.u64()?, input.flag()?, input.u64()?);
        let buckets = input.buckets()?;
        let next_replica = input.u64()?;
        let policies = policies(&mut input)?;
        let invited = invitations(&mut input)?;
        input.end()?;
        Ok(Self {
            cluster,
            first_instance,
            name,
            replication,
            hosts,
            shards,
            next_shard,
            grace_ms,
            backlog,
            sequence,
            buckets,
            next_replica,
            policies,
            invited,
        })
    }
}

fn policies(input: &mut Input<'_>) -> Result<Policies, Malformed> {
    let version = input.u64()?;
    let list = input.list(|input| Ok((input.text()?, input.bytes()?)))?;
    if list.windows(2).any(|pair| pair[0].0 >= pair[1].0) {
        return Err(Malformed("policies are not in order"));
    }
    Ok(Policies { version, list: list.into_iter().collect() })
}

fn invitations(input: &mut Input<'_>) -> Result<Vec<Invitation>, Malformed> {
    let list = input.list(|input| Ok(Invitation { address: input.text()?, learner: input.flag()? }))?;
    if list.windows(2).any(|pair| pair[0].address >= pair[1].address) {
        return Err(Malformed("invitations are not in order"));
    }
    Ok(list)
}

fn put_host(out: &mut Output, host: &Host) {
    out.text(&host.id.0);
    out.text(&host.address);
    out.tags(&host.doors);
    out.tags(&host.tags);
    out.u8(u8::from(host.tagged_by_operator));
    out.list(&host.kinds, |out, kind| out.text(kind.as_str()));
    out.u8(u8::from(host.announced));
    out.liveness(host.liveness);
    out.u64(host.instance);
    out.u8(match host.status {
        HostStatus::Active => ACTIVE,
        HostStatus::Draining => DRAINING,
        HostStatus::Removed => REMOVED,
        HostStatus::Learner => LEARNER,
    });
    out.list(&host.former, |out, instance| out.u64(*instance));
}

fn host(input: &mut Input<'_>) -> Result<Host, Malformed> {
    Ok(Host {
        id: input.host()?,
        address: input.text()?,
        doors: input.tags()?,
        tags: input.tags()?,
        tagged_by_operator: input.flag()?,
        kinds: input.set(Input::kind)?,
        announced: input.flag()?,
        liveness: input.liveness()?,
        instance: input.u64()?,
        status: match input.u8()? {
            ACTIVE => HostStatus::Active,
            DRAINING => HostStatus::Draining,
            REMOVED => HostStatus::Removed,
            LEARNER => HostStatus::Learner,
            _ => return Err(Malformed("unknown status of a host")),
        },
        former: input.list(Input::u64)?,
    })
}
