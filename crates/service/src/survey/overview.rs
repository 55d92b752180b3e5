//! The overview of all queues, put together from the surveys of all leaders.
//!
//! A survey is sorted and summed already. So for a caller who may read all queues, a leader only copies its first ones.
//!
//! Shards are surveyed at different times, so a bucket that moves can be in two surveys or in none. We keep the set of
//! buckets that are still unread, and ask each shard for exactly its part of them, until none is left.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use z4_access::{NameSet, TargetKind, Verb};
use z4_host::{Error, Idempotency, RetryBackoff, Route};
use z4_types::{BucketId, BucketSet, ClusterVersion, Failure, Millis, ShardId};

use super::attention::{AttentionCounts, AttentionReason};
use super::pace::SurveyPace;
use super::queue_metrics::{QueueMetrics, ShardSurvey, SurveyedQueue};
use super::{holders, is_unanswered};
use crate::queues::QueueApi;
use crate::refusals::has_moved;
use crate::rpc::{NameRanges, Rpc};

/// How long we wait for buckets that are between two shards. That usually takes milliseconds.
const MOVE_WAIT: Duration = Duration::from_secs(1);

/// Which queues an overview lists.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct QueueSelection {
    /// Only those whose names contain this text.
    pub name_contains: String,
    /// Only those that need this attention.
    pub attention: Option<AttentionReason>,
    /// How many to leave out at the beginning.
    pub skip: usize,
    /// How many to list at most.
    pub limit: usize,
    /// Only those with an alert, the most severe first. In cluster version 2, the leaders do not filter by this.
    #[serde(with = "z4_types::SinceVersion::<3>")]
    pub has_alert: bool,
}

/// The sums of all queues that the caller may read, and some of these queues.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct QueueOverview {
    /// The sums. `oldest_due` leaves out paused queues.
    pub total: QueueMetrics,
    /// How many queues there are.
    pub queue_count: u64,
    /// How many of them need each kind of attention that cluster version 1 has. See [`QueueOverview::needing`].
    needing: [u64; 4],
    /// The same for the later kinds.
    needing_later: Vec<u64>,
    /// The selected queues, the most urgent first.
    pub queues: Vec<SurveyedQueue>,
    /// How many queues are selected, including those that were skipped or did not fit.
    pub selected: u64,
    /// The shards whose queues are missing, because they have no leader or a move of their buckets is stuck.
    pub without_leader: Vec<ShardId>,
    /// When the oldest of the numbers were read. None if no shard has answered.
    pub read_at: Option<Millis>,
}

/// The answer says which of the buckets it is about. Its queues include those to skip.
pub(super) static PART: Rpc<(BucketSet, NameRanges, QueueSelection), (BucketSet, QueueOverview)> =
    Rpc::new("survey.overview", |context, (buckets, names, selection)| {
        Box::pin(async move {
            let age_max =
                if selection.has_alert { SurveyPace::age_max_for_alerts } else { SurveyPace::age_max };
            let surveys = &context.service.0.surveys;
            let survey = surveys.of(context.service.handle(), context.shard, Some(buckets), age_max).await?;
            let found = buckets.intersection(&survey.buckets);
            Ok((found, part(&survey, &found, &NameSet::from_iter(names), &selection)))
        })
    });

impl QueueApi<'_> {
    /// Returns the sums of all queues that the caller may read, and the most urgent of the selected ones. The numbers
    /// are up to some seconds old.
    pub async fn overview(self, selection: &QueueSelection) -> Result<QueueOverview, Failure> {
        let call = self.0.aside();
        let handle = self.0.handle();
        let names = call.session.allowed_names(Verb::Read, TargetKind::Queues)?;
        handle.router().refuse_if_idle()?;
        if let Some(attention) = selection.attention.filter(|attention| attention.needs_third_version()) {
            call.require_version(ClusterVersion::THIRD, &format!("selecting queues by {}", attention.name()))
                .await?;
        }

        // Each shard says which buckets it has counted. So a queue counts once even if its bucket is moving.
        let mut overview = QueueOverview::default();
        let mut unread = BucketSet::ALL;
        let mut pauses = RetryBackoff::default();
        let ranges = names.ranges();
        let mut moves_until = None;
        while unread != BucketSet::NONE {
            let shards = holders(handle, &unread);
            if shards.is_empty() {
                return Err(Error::NoTaskShards.into());
            }
            let ask = |(&shard, &buckets): (&ShardId, &BucketSet)| {
                let route = Route::until(shard, Idempotency::Reads, call.timeout(shard));
                call.run(route, &PART, move || (buckets, ranges.to_vec(), selection.clone()))
            };
            let answers = join_all(shards.iter().map(ask).collect::<Vec<_>>()).await;

            // The overview matters most during an outage, so a shard that does not answer is only noted.
            for ((shard, buckets), answer) in shards.iter().zip(answers) {
                match answer {
                    Ok((found, part)) => {
                        overview.add(part);
                        unread = unread.without(&found);
                    }
                    Err(failure) if has_moved(&failure) => {}
                    Err(failure) if is_unanswered(&failure) => {
                        overview.without_leader.push(*shard);
                        unread = unread.without(buckets);
                    }
                    Err(failure) => return Err(failure),
                }
            }

            // What is still unread is moving. We wait for it, but not for so long that the whole call fails.
            let until = *moves_until.get_or_insert_with(|| call.deadline.part(2).within(MOVE_WAIT));
            if unread != BucketSet::NONE && !pauses.wait(until, None).await? {
                overview.without_leader.extend(holders(handle, &unread).into_keys());
                break;
            }
        }

        overview.without_leader.sort_unstable();
        overview.without_leader.dedup();
        overview.queues.sort_by(SurveyedQueue::cmp_urgency);
        if selection.has_alert {
            overview.queues.retain(|queue| queue.worst_severity().is_some());
            overview.queues.sort_by_cached_key(|queue| Reverse(queue.worst_severity()));
        }
        overview.queues = overview.queues.into_iter().skip(selection.skip).take(selection.limit).collect();
        Ok(overview)
    }
}

impl QueueOverview {
    /// Returns how many of the queues need each kind of attention.
    #[must_use]
    pub fn needing(&self) -> AttentionCounts {
        AttentionCounts::join(&self.needing, &self.needing_later)
    }

    fn add(&mut self, part: Self) {
        self.total = self.total.plus(&part.total);
        self.queue_count += part.queue_count;
        let mut needing = self.needing();
        needing.add(&part.needing());
        (self.needing, self.needing_later) = needing.split();
        self.queues.extend(part.queues);
        self.selected += part.selected;
        self.read_at = self.read_at.into_iter().chain(part.read_at).min();
    }
}

/// Returns the overview of those queues in a survey that are in `buckets` and have one of these names.
fn part(
    survey: &ShardSurvey,
    buckets: &BucketSet,
    names: &NameSet,
    selection: &QueueSelection,
) -> QueueOverview {
    let mut part = QueueOverview { read_at: Some(survey.read_at), ..QueueOverview::default() };
    let (has_all_buckets, has_all_names) = (*buckets == survey.buckets, names.is_all());
    let is_whole = has_all_buckets && has_all_names;
    let shown = || {
        survey.queues().filter(|queue| {
            (has_all_names || names.contains(queue.name.as_str().as_bytes()))
                && (has_all_buckets || buckets.contains(BucketId::of(&queue.name)))
        })
    };
    let mut counts = AttentionCounts::default();
    if is_whole {
        (part.total, counts, part.queue_count) = (survey.total, survey.needing, survey.queues().len() as u64);
    } else {
        for queue in shown() {
            queue.add_to(&mut part.total, &mut counts);
            part.queue_count += 1;
        }
    }
    (part.needing, part.needing_later) = counts.split();

    let QueueSelection { name_contains, attention, skip, limit, has_alert } = selection;
    if *has_alert {
        let needing = shown().take_while(|queue| queue.attention().next().is_some());
        let mut alerting = Vec::from_iter(needing.filter(|queue| queue.worst_severity().is_some()));
        alerting.retain(|queue| queue.name.as_str().contains(name_contains));
        alerting.sort_by_cached_key(|queue| Reverse(queue.worst_severity()));
        part.selected = alerting.len() as u64;
        part.queues = alerting.into_iter().take(skip.saturating_add(*limit)).cloned().collect();
        return part;
    }

    // We know how many need the attention, so the search can end at the last of them.
    let count = attention.map_or(part.queue_count, |attention| counts.of(attention));
    let needing =
        shown().filter(|queue| attention.is_none_or(|attention| queue.needs(attention))).take(count as usize);
    let mut selected = needing.filter(|queue| queue.name.as_str().contains(name_contains));
    part.queues = selected.by_ref().take(skip.saturating_add(*limit)).cloned().collect();
    part.selected =
        if name_contains.is_empty() { count } else { (part.queues.len() + selected.count()) as u64 };
    part
}
