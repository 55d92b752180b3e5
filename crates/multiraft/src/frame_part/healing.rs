//! The messages with which replicas find forks and repair each other (`docs/FORMATS.md`, "Driver frame"; ADR-0037).

use bytes::Bytes;
use z4_consensus::{LogPosition, LogReport, Membership};
use z4_store::{KeyRange, Row, TermHistory};
use z4_types::{ByteReader, HostId, Index, MalformedBytes, ShardId, Term, put_len, put_long_bytes, put_u64};
use z4_wal::LogFragment;

/// A message about healing. Questions are repeated until they are answered, so any of these can be lost.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum HealingMessage {
    /// What the sender has committed.
    History(TermHistory),
    /// The sender is in doubt about its log. `is_new` until it takes part in Raft again.
    Inquiry { end: LogPosition, committed: LogPosition, is_new: bool },
    /// Answers an inquiry, with entries that continue the asker's log, if there are any.
    Log(Box<LogReport>, Option<LogFragment>),
    /// Asks for a checkpoint at one of these indexes.
    Ask { least: Index, most: Index },
    /// The sender keeps its checkpoint at this index for the asker. 0: it is past all that were asked for.
    Offer(Index),
    /// Asks for rows of the offered checkpoint.
    Fetch(Index, KeyRange),
    /// All rows with these keys, in the state with this digest. The range is empty if the sender cannot read them
    /// either.
    Rows { digest: u64, keys: KeyRange, rows: Vec<Row> },
    /// Comes with the answer to an inquiry: the host of each replica. The asker may have lost that part of the registry
    /// too.
    Routes(Vec<(u64, HostId)>),
    /// The sender cannot apply an entry, although its rows are readable (ADR-0067).
    Failed(FailureReport),
    /// Answers such a report: the sender is a voter, and has applied this entry without a remedy.
    Applied(Index),
}

/// What a replica says about an entry that it cannot apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FailureReport {
    pub(crate) index: Index,
    /// The state digest before the entry.
    pub(crate) digest: u64,
    /// The fingerprint of the sender's remedy, which includes the index and the digest. 0 if it has none.
    pub(crate) fingerprint: u64,
    /// Whether the sender has proposed the entry, and so knows that no caller got an answer.
    pub(crate) is_proposer: bool,
}

impl HealingMessage {
    /// Returns whether the message is small.
    pub(super) fn is_urgent(&self) -> bool {
        !matches!(self, Self::Log(_, Some(_)) | Self::Rows { .. })
    }

    pub(super) fn put(&self, shard: ShardId, out: &mut Vec<u8>) {
        let mut begin = |kind, numbers: &[u64]| {
            out.push(kind);
            for number in numbers {
                put_u64(out, *number);
            }
        };

        match self {
            Self::History(history) => {
                begin(1, &[]);
                history.put(out);
            }
            Self::Inquiry { end, committed, is_new } => {
                begin(2, &[end.term.0, end.index.0, committed.term.0, committed.index.0]);
                out.push((*is_new).into());
            }
            Self::Log(report, fragment) => {
                let LogReport { term, end, reach, commit, members, members_at, .. } = &**report;
                begin(
                    3,
                    &[term.0, end.term.0, end.index.0, reach.term.0, reach.index.0, commit.0, members_at.0],
                );
                put_long_bytes(out, &members.encode());
                out.extend([report.is_leader, report.is_in_doubt, report.has_end].map(u8::from));

                // The fragment needs no flag, because it is whatever follows the report.
                if let Some(fragment) = fragment {
                    put_u64(out, fragment.term_before.0);
                    z4_wal::body::encode(shard, &fragment.entries, out);
                }
            }
            Self::Ask { least, most } => begin(4, &[least.0, most.0]),
            Self::Offer(index) => begin(5, &[index.0]),
            Self::Failed(report) => {
                begin(9, &[report.index.0, report.digest, report.fingerprint]);
                out.push(report.is_proposer.into());
            }
            Self::Applied(index) => begin(10, &[index.0]),
            Self::Routes(routes) => {
                begin(8, &[]);
                put_len(out, routes.len());
                for (replica, host) in routes {
                    put_u64(out, *replica);
                    put_long_bytes(out, host.0.as_bytes());
                }
            }
            Self::Fetch(index, keys) => {
                begin(6, &[index.0]);
                put_pair(out, &keys.start, &keys.end);
            }
            Self::Rows { digest, keys, rows } => {
                begin(7, &[*digest]);
                put_pair(out, &keys.start, &keys.end);
                put_len(out, rows.len());
                for (key, value) in rows {
                    put_pair(out, key, value);
                }
            }
        }
    }

    pub(super) fn read(shard: ShardId, bytes: &Bytes) -> Result<Self, MalformedBytes> {
        let read = &mut ByteReader::new(bytes);
        let this = match read.u8("kind")? {
            1 => Self::History(TermHistory::take(read)?),
            2 => Self::Inquiry {
                end: position(read)?,
                committed: position(read)?,
                is_new: read.u8("flag")? == 1,
            },
            3 => Self::Log(Box::new(report(read)?), fragment(shard, bytes, read)?),
            4 => Self::Ask { least: index(read)?, most: index(read)? },
            5 => Self::Offer(index(read)?),
            6 => Self::Fetch(index(read)?, keys(read)?),
            7 => {
                let digest = read.u64("digest")?;
                let keys = keys(read)?;
                Self::Rows {
                    digest,
                    keys,
                    rows: (0..read.u32("rows")?).map(|_| pair(read)).collect::<Result<_, _>>()?,
                }
            }
            8 => {
                let routes = (0..read.u32("routes")?)
                    .map(|_| Ok((read.u64("replica")?, HostId(read.long_text("host")?.into()))));
                Self::Routes(routes.collect::<Result<_, _>>()?)
            }
            9 => Self::Failed(FailureReport {
                index: index(read)?,
                digest: read.u64("digest")?,
                fingerprint: read.u64("fingerprint")?,
                is_proposer: read.u8("flag")? == 1,
            }),
            10 => Self::Applied(index(read)?),
            _ => return Err(MalformedBytes("kind")),
        };
        read.end("message").map(|()| this)
    }
}

fn report(read: &mut ByteReader<'_>) -> Result<LogReport, MalformedBytes> {
    let term = Term(read.u64("term")?);
    let end = position(read)?;
    let reach = position(read)?;
    let commit = index(read)?;
    let members_at = index(read)?;
    let members = Membership::decode(read.long_bytes("members")?).ok_or(MalformedBytes("members"))?;
    let [is_leader, is_in_doubt, has_end] = read.array("flags")?.map(|flag| flag == 1);
    Ok(LogReport { term, end, reach, commit, members, members_at, is_leader, is_in_doubt, has_end })
}

fn fragment(
    shard: ShardId,
    bytes: &Bytes,
    read: &mut ByteReader<'_>,
) -> Result<Option<LogFragment>, MalformedBytes> {
    let Ok(term_before) = read.u64("term").map(Term) else { return Ok(None) };
    let (entries, length) =
        z4_wal::body::decode(shard, &bytes.slice_ref(read.rest())).map_err(MalformedBytes)?;
    read.bytes(length, "entries").map(|_| Some(LogFragment { term_before, entries }))
}

fn put_pair(out: &mut Vec<u8>, one: &[u8], other: &[u8]) {
    put_long_bytes(out, one);
    put_long_bytes(out, other);
}

fn pair(read: &mut ByteReader<'_>) -> Result<Row, MalformedBytes> {
    Ok((read.long_bytes("key")?.to_vec(), read.long_bytes("value")?.to_vec()))
}

fn keys(read: &mut ByteReader<'_>) -> Result<KeyRange, MalformedBytes> {
    let (start, end) = pair(read)?;
    (start <= end).then_some(start..end).ok_or(MalformedBytes("range"))
}

fn index(read: &mut ByteReader<'_>) -> Result<Index, MalformedBytes> {
    read.u64("index").map(Index)
}

fn position(read: &mut ByteReader<'_>) -> Result<LogPosition, MalformedBytes> {
    Ok(LogPosition { term: Term(read.u64("term")?), index: index(read)? })
}
