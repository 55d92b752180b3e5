//! The bytes of the table of buckets and of its commands (`docs/FORMATS.md`, "Moving buckets").

use std::sync::Arc;

use z4_types::{BUCKETS, BucketSet, ShardId};

use super::{Input, Malformed, Output};
use crate::buckets::{BucketCommand, Buckets, Move, Place};

impl Output {
    pub(super) fn buckets(&mut self, buckets: &Buckets) {
        self.list(buckets.places.chunk_by(|a, b| a == b), |out, run| {
            out.u16(u16::try_from(run.len()).expect("few buckets"));
            out.u32(run[0].holder.0);
            out.u32(run[0].wanted.0);
            out.u64(run[0].since);
        });
        self.u64(buckets.finished);
        self.u8(buckets.current.is_some().into());
        buckets.current.iter().for_each(|current| self.bucket_move(current));
        self.list(&buckets.retiring, |out, shard| out.u32(shard.0));
        self.list(&buckets.parents, |out, (shard, parent)| {
            out.u32(shard.0);
            out.u32(parent.0);
        });
    }

    pub(super) fn bucket_command(&mut self, command: &BucketCommand) {
        match command {
            BucketCommand::Split { shard, name } => {
                self.u8(1);
                self.u32(shard.0);
                self.text(name);
            }
            BucketCommand::Begin(begun) => {
                self.u8(2);
                self.bucket_move(begun);
            }
            BucketCommand::Switch(number) => {
                self.u8(3);
                self.u64(*number);
            }
            BucketCommand::Finish(number) => {
                self.u8(4);
                self.u64(*number);
            }
        }
    }

    fn bucket_move(&mut self, Move { number, from, to, buckets }: &Move) {
        self.u64(*number);
        self.u32(from.0);
        self.u32(to.0);
        self.bytes(buckets.as_bytes());
    }
}

impl Input<'_> {
    pub(super) fn buckets(&mut self) -> Result<Buckets, Malformed> {
        let runs = self.list(|input| {
            let (count, holder, wanted) = (input.u16()?, ShardId(input.u32()?), ShardId(input.u32()?));
            Ok((usize::from(count), Place { holder, wanted, since: input.u64()? }))
        })?;
        let finished = self.u64()?;
        let current = if self.flag()? { Some(self.bucket_move()?) } else { None };
        let retiring = self.list(|input| input.u32().map(ShardId))?;
        let parents = self.list(|input| Ok((ShardId(input.u32()?), ShardId(input.u32()?))))?;
        if ![0, usize::from(BUCKETS)].contains(&runs.iter().map(|run| run.0).sum())
            || runs.iter().any(|run| run.0 == 0)
            || runs.windows(2).any(|pair| pair[0].1 == pair[1].1)
            || !retiring.is_sorted_by(|a, b| a < b)
            || !parents.is_sorted_by(|a, b| a.0 < b.0)
        {
            return Err(Malformed("the table of buckets is not in its short form"));
        }
        let places = runs.into_iter().flat_map(|(count, place)| std::iter::repeat_n(place, count)).collect();
        Ok(Buckets {
            places: Arc::new(places),
            finished,
            current,
            retiring: retiring.into_iter().collect(),
            parents: parents.into_iter().collect(),
        })
    }

    pub(super) fn bucket_command(&mut self) -> Result<BucketCommand, Malformed> {
        Ok(match self.u8()? {
            1 => BucketCommand::Split { shard: ShardId(self.u32()?), name: self.text()? },
            2 => BucketCommand::Begin(Box::new(self.bucket_move()?)),
            3 => BucketCommand::Switch(self.u64()?),
            4 => BucketCommand::Finish(self.u64()?),
            _ => return Err(Malformed("this command about buckets is unknown")),
        })
    }

    fn bucket_move(&mut self) -> Result<Move, Malformed> {
        let (number, from, to) = (self.u64()?, ShardId(self.u32()?), ShardId(self.u32()?));
        let buckets =
            BucketSet::from_bytes(&self.bytes()?).ok_or(Malformed("this is not a set of buckets"))?;
        Ok(Move { number, from, to, buckets })
    }
}
