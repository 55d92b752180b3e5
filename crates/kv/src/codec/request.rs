//! Encodes and decodes commands and questions.

use bytes::Bytes;

use super::{DEPTH_MAX, Decoder, Encoder, MalformedBytes, flag, flags};
use crate::pair::Revision;
use crate::request::{
    Command, ComparisonOp, Delete, ExpectedValue, KeyRange, Put, RangeQuery, ReadRequest, RevisionOffset,
    RevisionRetention, SortField, SortOrder, Txn, TxnCondition, TxnOperation,
};

const PUT: u8 = 1;
const DELETE: u8 = 2;
const TXN: u8 = 3;
const COMPACT: u8 = 4;
const GRANT: u8 = 5;
const RENEW: u8 = 6;
const REVOKE: u8 = 7;
const END_LEASES: u8 = 8;
const SWEEP: u8 = 9;
const RETAIN: u8 = 10;
const RANGE: u8 = 11;
const LEASE: u8 = 12;
const LEASES: u8 = 13;
const STATUS: u8 = 14;
const HISTORY: u8 = 15;
const HASH: u8 = 16;
const PART: u8 = 17;
const LEASE_KEYS: u8 = 18;
const REVISION_PART: u8 = 19;

const ORDERS: [SortOrder; 2] = [SortOrder::Ascending, SortOrder::Descending];
const TARGETS: [SortField; 5] =
    [SortField::Key, SortField::Version, SortField::Created, SortField::Modified, SortField::Value];
const COMPARISONS: [ComparisonOp; 4] =
    [ComparisonOp::Equal, ComparisonOp::Greater, ComparisonOp::Less, ComparisonOp::NotEqual];

impl Command {
    /// Encodes the command.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::default();
        match self {
            Self::Put(put) => out.put(put),
            Self::Delete(delete) => out.delete(delete),
            Self::Txn(txn) => out.kind_and_txn(txn),
            Self::Compact { revision } => out.signed_fields(COMPACT, &[*revision]),
            Self::Grant { id, seconds } => out.signed_fields(GRANT, &[*id, *seconds]),
            Self::Renew { id } => out.signed_fields(RENEW, &[*id]),
            Self::Revoke { id } => out.signed_fields(REVOKE, &[*id]),
            Self::EndLeases => out.byte(END_LEASES),
            Self::Sweep => out.byte(SWEEP),
            Self::Retain(RevisionRetention { revisions, age_ms }) => {
                out.byte(RETAIN);
                out.number(*revisions);
                out.number(*age_ms);
            }
        }
        out.0.into()
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// If the bytes cannot be decoded.
    pub fn decode(bytes: &Bytes) -> Result<Self, MalformedBytes> {
        let mut reader = Decoder::new(bytes, "command");
        let command = match reader.byte()? {
            PUT => Self::Put(reader.put()?),
            DELETE => Self::Delete(reader.delete()?),
            TXN => Self::Txn(reader.txn(0)?),
            COMPACT => Self::Compact { revision: reader.signed()? },
            GRANT => Self::Grant { id: reader.signed()?, seconds: reader.signed()? },
            RENEW => Self::Renew { id: reader.signed()? },
            REVOKE => Self::Revoke { id: reader.signed()? },
            END_LEASES => Self::EndLeases,
            SWEEP => Self::Sweep,
            RETAIN => {
                Self::Retain(RevisionRetention { revisions: reader.number()?, age_ms: reader.number()? })
            }
            _ => return Err(reader.malformed()),
        };
        reader.end()?;
        Ok(command)
    }
}

impl ReadRequest {
    /// Encodes the question.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::default();
        match self {
            Self::Range(range) => out.range(range),
            Self::Part { range, after } => {
                out.byte(PART);
                out.list(after.as_slice(), Encoder::pair);
                out.range(range);
            }
            Self::Txn(txn) => out.kind_and_txn(txn),
            Self::Lease { id, with_keys } => {
                out.signed_fields(LEASE, &[*id]);
                out.byte(u8::from(*with_keys));
            }
            Self::LeaseKeys { id, after } => {
                out.signed_fields(LEASE_KEYS, &[*id]);
                out.bytes(after);
            }
            Self::RevisionPart { revision, from, previous, ranges } => {
                out.byte(REVISION_PART);
                out.number(revision.0);
                from.0.iter().for_each(|offset| out.number(*offset));
                out.byte(u8::from(*previous));
                out.list(ranges, Encoder::key_range);
            }
            Self::Leases => out.byte(LEASES),
            Self::Status => out.byte(STATUS),
            Self::History { from, changes_max, ranges } => {
                out.byte(HISTORY);
                out.number(from.0);
                out.number(*changes_max);
                out.list(ranges, Encoder::key_range);
            }
            Self::Hash { revision } => out.signed_fields(HASH, &[*revision]),
        }
        out.0.into()
    }

    /// Decodes a question.
    ///
    /// # Errors
    /// If the bytes cannot be decoded.
    pub fn decode(bytes: &Bytes) -> Result<Self, MalformedBytes> {
        let mut reader = Decoder::new(bytes, "question");
        let question = match reader.byte()? {
            RANGE => Self::Range(reader.range()?),
            TXN => Self::Txn(reader.txn(0)?),
            LEASE => Self::Lease { id: reader.signed()?, with_keys: reader.byte()? != 0 },
            PART => match (reader.list(Decoder::pair)?.pop(), reader.byte()?) {
                (after, RANGE) => Self::Part { range: reader.range()?, after },
                _ => return Err(reader.malformed()),
            },
            LEASE_KEYS => Self::LeaseKeys { id: reader.signed()?, after: reader.bytes()? },
            REVISION_PART => Self::RevisionPart {
                revision: Revision(reader.number()?),
                from: RevisionOffset([reader.number()?, reader.number()?]),
                previous: reader.byte()? != 0,
                ranges: reader.list(Decoder::key_range)?,
            },
            LEASES => Self::Leases,
            STATUS => Self::Status,
            HISTORY => Self::History {
                from: Revision(reader.number()?),
                changes_max: reader.number()?,
                ranges: reader.list(Decoder::key_range)?,
            },
            HASH => Self::Hash { revision: reader.signed()? },
            _ => return Err(reader.malformed()),
        };
        reader.end()?;
        Ok(question)
    }
}

impl Encoder {
    fn signed_fields(&mut self, kind: u8, fields: &[i64]) {
        self.byte(kind);
        fields.iter().for_each(|field| self.signed(*field));
    }

    pub(super) fn key_range(&mut self, range: &KeyRange) {
        self.bytes(&range.key);
        self.bytes(&range.end);
    }

    fn put(&mut self, put: &Put) {
        self.byte(PUT);
        self.bytes(&put.key);
        self.byte(flags([put.previous, put.keep_value, put.keep_lease]));
        self.signed(put.lease);
        self.bytes(&put.value);
    }

    fn delete(&mut self, delete: &Delete) {
        self.byte(DELETE);
        self.key_range(&delete.range);
        self.byte(u8::from(delete.previous));
    }

    fn range(&mut self, range: &RangeQuery) {
        self.byte(RANGE);
        self.key_range(&range.range);
        self.signed(range.limit);
        self.signed(range.revision);
        self.byte(position(&ORDERS, &range.order));
        self.byte(position(&TARGETS, &range.target));
        self.byte(flags([range.keys_only, range.count_only]));
        for bound in [range.modified_min, range.modified_max, range.created_min, range.created_max] {
            self.signed(bound);
        }
    }

    fn kind_and_txn(&mut self, txn: &Txn) {
        self.byte(TXN);
        self.list(&txn.compares, Self::compare);
        self.list(&txn.then, Self::operation);
        self.list(&txn.otherwise, Self::operation);
    }

    fn operation(&mut self, operation: &TxnOperation) {
        match operation {
            TxnOperation::Put(put) => self.put(put),
            TxnOperation::Delete(delete) => self.delete(delete),
            TxnOperation::Range(range) => self.range(range),
            TxnOperation::Txn(txn) => self.kind_and_txn(txn),
        }
    }

    fn compare(&mut self, compare: &TxnCondition) {
        self.byte(position(&COMPARISONS, &compare.result));
        let (target, number) = match &compare.expected {
            ExpectedValue::Version(number) => (0, *number),
            ExpectedValue::Created(number) => (1, *number),
            ExpectedValue::Modified(number) => (2, *number),
            ExpectedValue::Lease(number) => (3, *number),
            ExpectedValue::Value(_) => (4, 0),
        };
        self.byte(target);
        self.key_range(&compare.range);
        match &compare.expected {
            ExpectedValue::Value(value) => self.bytes(value),
            _ => self.signed(number),
        }
    }
}

impl Decoder<'_> {
    pub(super) fn key_range(&mut self) -> Result<KeyRange, MalformedBytes> {
        Ok(KeyRange { key: self.bytes()?, end: self.bytes()? })
    }

    fn one_of<T: Copy>(&mut self, all: &[T]) -> Result<T, MalformedBytes> {
        let position = self.byte()?;
        all.get(usize::from(position)).copied().ok_or_else(|| self.malformed())
    }

    fn put(&mut self) -> Result<Put, MalformedBytes> {
        let key = self.bytes()?;
        let flags = self.byte()?;
        Ok(Put {
            key,
            lease: self.signed()?,
            value: self.bytes()?,
            previous: flag(flags, 0),
            keep_value: flag(flags, 1),
            keep_lease: flag(flags, 2),
        })
    }

    fn delete(&mut self) -> Result<Delete, MalformedBytes> {
        Ok(Delete { range: self.key_range()?, previous: self.byte()? != 0 })
    }

    fn range(&mut self) -> Result<RangeQuery, MalformedBytes> {
        let (range, limit, revision) = (self.key_range()?, self.signed()?, self.signed()?);
        let (order, target, flags) = (self.one_of(&ORDERS)?, self.one_of(&TARGETS)?, self.byte()?);
        Ok(RangeQuery {
            range,
            limit,
            revision,
            order,
            target,
            keys_only: flag(flags, 0),
            count_only: flag(flags, 1),
            modified_min: self.signed()?,
            modified_max: self.signed()?,
            created_min: self.signed()?,
            created_max: self.signed()?,
        })
    }

    fn txn(&mut self, depth: usize) -> Result<Txn, MalformedBytes> {
        if depth > DEPTH_MAX {
            return Err(self.malformed());
        }
        Ok(Txn {
            compares: self.list(Self::compare)?,
            then: self.list(|reader| reader.operation(depth))?,
            otherwise: self.list(|reader| reader.operation(depth))?,
        })
    }

    fn operation(&mut self, depth: usize) -> Result<TxnOperation, MalformedBytes> {
        Ok(match self.byte()? {
            PUT => TxnOperation::Put(self.put()?),
            DELETE => TxnOperation::Delete(self.delete()?),
            RANGE => TxnOperation::Range(self.range()?),
            TXN => TxnOperation::Txn(self.txn(depth + 1)?),
            _ => return Err(self.malformed()),
        })
    }

    fn compare(&mut self) -> Result<TxnCondition, MalformedBytes> {
        let (result, target, range) = (self.one_of(&COMPARISONS)?, self.byte()?, self.key_range()?);
        let expected = match target {
            0 => ExpectedValue::Version(self.signed()?),
            1 => ExpectedValue::Created(self.signed()?),
            2 => ExpectedValue::Modified(self.signed()?),
            3 => ExpectedValue::Lease(self.signed()?),
            4 => ExpectedValue::Value(self.bytes()?),
            _ => return Err(self.malformed()),
        };
        Ok(TxnCondition { range, result, expected })
    }
}

fn position<T: PartialEq>(all: &[T], one: &T) -> u8 {
    let position = all.iter().position(|other| other == one).expect("all values are in the list");
    u8::try_from(position).expect("the list is short")
}
