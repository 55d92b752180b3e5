//! The encodings of a shard with its placement, and of a change in the feed. Each is one row of shard 0.

use z4_types::{Index, Millis, ShardId, Term};

use super::{Input, Malformed, Output};
use crate::changes::Change;
use crate::placement::{Learners, Placement};
use crate::role::Role;
use crate::shard::{Replica, Shard, Stop};

impl Shard {
    /// Returns the shard as bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Output::versioned();
        out.shard(self);
        out.0
    }

    /// Reads a shard from the bytes that [`Shard::encode`] returned.
    ///
    /// # Errors
    /// If the bytes are not an encoded shard.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut input = Input::versioned(bytes)?;
        let shard = input.shard()?;
        input.end().map(|()| shard)
    }
}

impl Change {
    /// Returns the change as bytes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Output::versioned();
        out.u64(self.sequence);
        out.u64(self.time.0);
        out.text(&self.kind);
        out.option(self.host.as_ref(), |out, host| out.text(&host.0));
        out.option(self.shard, |out, shard| out.u32(shard.0));
        out.text(&self.text);
        out.0
    }

    /// Reads any number of encoded changes that follow each other.
    ///
    /// # Errors
    /// If the bytes are something else.
    pub fn decode_all(mut bytes: &[u8]) -> Result<Vec<Self>, Malformed> {
        let mut changes = Vec::new();
        while !bytes.is_empty() {
            let mut input = Input::versioned(bytes)?;
            changes.push(Self {
                sequence: input.u64()?,
                time: Millis(input.u64()?),
                kind: input.text()?,
                host: input.option(Input::host)?,
                shard: input.option(Input::shard_id)?,
                text: input.text()?,
            });
            bytes = input.0;
        }
        Ok(changes)
    }
}

impl Output {
    pub(super) fn shard(&mut self, shard: &Shard) {
        self.u32(shard.id.0);
        self.text(shard.kind.as_str());
        self.text(&shard.name);
        self.u64(shard.epoch);
        self.u64(shard.claimed.0);
        self.list(&shard.founders, |out, founder| out.u64(*founder));
        self.placement(&shard.first_placement);
        self.placement(&shard.placement);
        self.option(shard.adjusted.as_ref(), Self::placement);
        self.option(shard.preferred_leader, Self::u64);
        self.u32(shard.load);
        self.list(&shard.replicas, |out, replica| {
            out.u64(replica.id);
            out.text(&replica.host.0);
            out.role(replica.role);
            out.option(replica.observed, Self::role);
            out.text(&replica.group);
            out.option(replica.stopped.as_ref(), Self::stop);
        });
    }

    pub(super) fn placement(&mut self, placement: &Placement) {
        self.option(placement.voters, Self::u32);
        self.option(placement.spread.as_deref(), Self::text);
        self.tags(&placement.required);
        self.list(&placement.forbidden, |out, (key, value)| {
            out.text(key);
            out.text(value);
        });
        self.list(&placement.learners, |out, (name, learners)| {
            out.text(name);
            out.u32(learners.count);
            out.tags(&learners.tags);
        });
        self.option(placement.cover.as_ref(), Self::tags);
        self.list(&placement.pinned, |out, (host, role)| {
            out.text(&host.0);
            out.role(*role);
        });
        self.list(&placement.avoided, |out, host| out.text(&host.0));
    }

    pub(super) fn role(&mut self, role: Role) {
        self.u8(match role {
            Role::Voter => 1,
            Role::Learner => 2,
            Role::Leaving => 3,
        });
    }

    pub(super) fn stop(&mut self, stop: &Stop) {
        self.u64(stop.index.0);
        self.text(&stop.text);
    }
}

impl Input<'_> {
    pub(super) fn shard_id(&mut self) -> Result<ShardId, Malformed> {
        self.u32().map(ShardId)
    }

    pub(super) fn shard(&mut self) -> Result<Shard, Malformed> {
        Ok(Shard {
            id: self.shard_id()?,
            kind: self.kind()?,
            name: self.text()?,
            epoch: self.u64()?,
            claimed: Term(self.u64()?),
            founders: self.list(Self::u64)?,
            first_placement: self.placement()?,
            placement: self.placement()?,
            adjusted: self.option(Self::placement)?,
            preferred_leader: self.option(Self::u64)?,
            load: self.u32()?,
            replicas: self.list(Self::replica)?,
        })
    }

    fn replica(&mut self) -> Result<Replica, Malformed> {
        Ok(Replica {
            id: self.u64()?,
            host: self.host()?,
            role: self.role()?,
            observed: self.option(Self::role)?,
            group: self.text()?,
            stopped: self.option(Self::stop)?,
        })
    }

    pub(super) fn placement(&mut self) -> Result<Placement, Malformed> {
        Ok(Placement {
            voters: self.option(Self::u32)?,
            spread: self.option(Self::text)?,
            required: self.tags()?,
            forbidden: self.set(|input| Ok((input.text()?, input.text()?)))?,
            learners: self
                .map(|input| Ok((input.text()?, Learners { count: input.u32()?, tags: input.tags()? })))?,
            cover: self.option(Self::tags)?,
            pinned: self.map(|input| Ok((input.host()?, input.role()?)))?,
            avoided: self.set(Self::host)?,
        })
    }

    pub(super) fn role(&mut self) -> Result<Role, Malformed> {
        match self.u8()? {
            1 => Ok(Role::Voter),
            2 => Ok(Role::Learner),
            3 => Ok(Role::Leaving),
            _ => Err(Malformed("unknown role of a replica")),
        }
    }

    pub(super) fn stop(&mut self) -> Result<Stop, Malformed> {
        Ok(Stop { index: Index(self.u64()?), text: self.text()? })
    }
}
