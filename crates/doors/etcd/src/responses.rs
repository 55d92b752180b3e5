//! Answers of the store, as those of etcd's API.

use z4_kv::{Event, KeyValuePair, KvResponse, LeaseId, ResponseBody, Revision, WatchNotice, WatchNoticeKind};

use crate::pb;
use crate::pb::response_op::Response;

/// The fields that are the same in every response header of this host.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Headers {
    pub(crate) cluster: u64,
    pub(crate) member: u64,
    pub(crate) term: u64,
}

impl Headers {
    /// Returns the header of an answer that is not about keys.
    pub(crate) fn without_revision(self) -> Option<pb::ResponseHeader> {
        self.at(Revision(0))
    }

    pub(crate) fn at(self, revision: Revision) -> Option<pb::ResponseHeader> {
        let Self { cluster, member, term } = self;
        let revision = revision.0.cast_signed();
        Some(pb::ResponseHeader { cluster_id: cluster, member_id: member, revision, raft_term: term })
    }
}

pub(crate) fn pair(pair: KeyValuePair) -> pb::KeyValue {
    pb::KeyValue {
        key: pair.key,
        create_revision: pair.created.0.cast_signed(),
        mod_revision: pair.modified.0.cast_signed(),
        version: pair.version.cast_signed(),
        value: pair.value,
        lease: pair.lease.into(),
    }
}

/// Converts the store's answer to a request about keys into etcd's response. `None`: the answer is not about keys.
pub(crate) fn response(answer: KvResponse, header: Option<pb::ResponseHeader>) -> Option<Response> {
    Some(match answer.body {
        ResponseBody::Put { previous } => {
            Response::ResponsePut(pb::PutResponse { header, prev_kv: previous.map(pair) })
        }
        ResponseBody::Deleted { count, previous } => Response::ResponseDeleteRange(pb::DeleteRangeResponse {
            header,
            deleted: count.cast_signed(),
            prev_kvs: previous.into_iter().map(pair).collect(),
        }),
        ResponseBody::Range { pairs, more, count } => Response::ResponseRange(pb::RangeResponse {
            header,
            kvs: pairs.into_iter().map(pair).collect(),
            more,
            count: count.cast_signed(),
        }),
        ResponseBody::Txn { succeeded, answers } => {
            let responses = answers.into_iter().map(|answer| pb::ResponseOp { response: inner(answer) });
            Response::ResponseTxn(pb::TxnResponse { header, succeeded, responses: responses.collect() })
        }
        _ => return None,
    })
}

/// Returns the response to an operation of a transaction. Its header has only a revision, and the header for a
/// nested transaction is empty.
fn inner(answer: KvResponse) -> Option<Response> {
    let revision =
        if matches!(answer.body, ResponseBody::Txn { .. }) { Revision(0) } else { answer.revision };
    let header = Headers { cluster: 0, member: 0, term: 0 }.at(revision);
    response(answer, header)
}

pub(crate) fn leases(leases: Vec<LeaseId>) -> Vec<pb::LeaseStatus> {
    leases.into_iter().map(|id| pb::LeaseStatus { id: id.into() }).collect()
}

/// Returns the message of a watch stream.
pub(crate) fn notice(notice: WatchNotice, headers: Headers) -> pb::WatchResponse {
    let said =
        pb::WatchResponse { header: headers.at(notice.revision), watch_id: notice.id, ..Default::default() };
    match notice.kind {
        WatchNoticeKind::Created => pb::WatchResponse { created: true, ..said },
        WatchNoticeKind::Refused(reason) => {
            pb::WatchResponse { created: true, canceled: true, cancel_reason: reason.to_string(), ..said }
        }
        WatchNoticeKind::Canceled => pb::WatchResponse { canceled: true, ..said },
        WatchNoticeKind::Compacted(oldest) => {
            pb::WatchResponse { canceled: true, compact_revision: oldest.0.cast_signed(), ..said }
        }
        WatchNoticeKind::Events(events) => {
            pb::WatchResponse { events: events.into_iter().map(event).collect(), ..said }
        }
        WatchNoticeKind::Progress => said,
    }
}

fn event(event: Event) -> pb::Event {
    let kind = if event.deleted { pb::event::EventType::Delete } else { pb::event::EventType::Put };
    pb::Event { r#type: kind.into(), kv: Some(pair(event.pair)), prev_kv: event.previous.map(pair) }
}
