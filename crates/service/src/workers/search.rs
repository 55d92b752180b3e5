//! The search for the queues that match a worker's patterns.
//!
//! The workers of a fleet have the same patterns and the same rights, so they share one search on each host. It runs in
//! a task of its own, and wakes them only when its result changes.
//!
//! # Invariants
//! - A worker's first result comes from a round that began after it joined, so it has every queue that existed then.
//! - A search ends with its last worker.
//!
//! Sources: ADR-0087.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::sleep;
use z4_access::{NameSet, TargetKind, Verb};
use z4_types::Failure;
use z4_worker::dispatch::WORKER_QUEUES_MAX;

use super::search_table::{MatchedQueues, SearchKey, SearchResult, SharedSearch};
use crate::session::Session;

/// The pause between two rounds.
const SEARCH_EVERY: Duration = Duration::from_secs(2);

pub(super) type SearchResults = BoxStream<'static, SearchResult>;

/// Returns the queues with these prefixes that the caller may consume: once at first, whenever they change, and after
/// each round that was incomplete.
pub(super) fn follow(session: Session, prefixes: BTreeSet<String>) -> SearchResults {
    let follower = SearchFollower { session, prefixes, joined: None };
    stream::unfold(follower, async |mut follower| Some((follower.next().await, follower))).boxed()
}

/// One worker's view of a search.
struct SearchFollower {
    session: Session,
    prefixes: BTreeSet<String>,
    /// The rights with which it has joined, and the results of that search.
    joined: Option<(NameSet, watch::Receiver<SearchResult>)>,
}

impl SearchFollower {
    /// Waits for a new result, and moves to another search whenever the caller's rights change.
    async fn next(&mut self) -> SearchResult {
        let mut has_news = false;
        loop {
            // The account is read first, so that no change after the rights were read can be missed.
            let rights = self.session.account().and_then(|account| {
                Ok((account.into_owned(), self.session.allowed_names(Verb::Consume, TargetKind::Queues)?))
            });
            let (account, allowed) = match rights {
                Ok(rights) => rights,
                Err(failure) => {
                    self.joined = None;
                    sleep(SEARCH_EVERY).await;
                    return Arc::new(Err(failure));
                }
            };

            let Some((_, results)) = self.joined.as_mut().filter(|(before, _)| *before == allowed) else {
                self.joined = None;
                let results = join(&self.session, &allowed, &self.prefixes).await;
                (self.joined, has_news) = (Some((allowed, results)), true);
                continue;
            };
            if has_news {
                return Arc::clone(&results.borrow_and_update());
            }

            tokio::select! {
                biased;
                () = account.replaced() => {}
                changed = results.changed() => match changed {
                    Ok(()) => has_news = true,
                    Err(_) => self.joined = None,
                },
            }
        }
    }
}

/// Joins or starts a search, and waits for a new round.
async fn join(
    session: &Session,
    allowed: &NameSet,
    prefixes: &BTreeSet<String>,
) -> watch::Receiver<SearchResult> {
    let key = SearchKey {
        user: session.claim().user,
        allowed: allowed.ranges().to_vec(),
        prefixes: prefixes.clone(),
    };
    let (newcomer, first_round) = oneshot::channel();
    let results = {
        let mut searches = session.service().0.searches.0.lock();
        let search = searches.entry(key).or_insert_with_key(|key| {
            let latest = watch::Sender::new(Arc::new(Ok(MatchedQueues::default())));
            let search =
                Arc::new(SharedSearch { latest, newcomers: Mutex::default(), has_newcomers: Notify::new() });
            tokio::spawn(Arc::clone(&search).run(session.without_token(), key.clone()));
            search
        });
        search.newcomers.lock().push(newcomer);
        search.has_newcomers.notify_one();
        search.latest.subscribe()
    };
    drop(first_round.await);
    results
}

impl SharedSearch {
    async fn run(self: Arc<Self>, session: Session, key: SearchKey) {
        let service = session.service();
        loop {
            tokio::select! {
                biased;
                () = self.has_newcomers.notified() => {}
                () = self.latest.closed() => {}
                () = sleep(SEARCH_EVERY) => {}
            }
            {
                // Workers join under this lock, so none can join a search that has ended.
                let mut searches = service.0.searches.0.lock();
                if self.latest.is_closed() {
                    searches.remove(&key);
                    return;
                }
            }

            let newcomers = std::mem::take(&mut *self.newcomers.lock());
            let found = tokio::select! {
                biased;
                found = search(&session, &key) => found,
                () = self.latest.closed() => continue,
            };

            let is_complete = found.as_ref().is_ok_and(|found| found.without_leader.is_empty());
            let is_same = (**self.latest.borrow()).as_ref().ok() == found.as_ref().ok();
            if !is_complete || !is_same {
                self.latest.send_replace(Arc::new(found));
            }
            for newcomer in newcomers {
                _ = newcomer.send(());
            }
        }
    }
}

/// Returns the allowed queues with these prefixes. Once there are more than a worker can have, each prefix adds only
/// its equal share of that number.
async fn search(session: &Session, key: &SearchKey) -> Result<MatchedQueues, Failure> {
    let share = WORKER_QUEUES_MAX.div_ceil(key.prefixes.len());
    let mut found = MatchedQueues::default();
    for prefix in &key.prefixes {
        let mut room = share.max((WORKER_QUEUES_MAX + 1).saturating_sub(found.queues.len()));
        let mut page_token = String::new();
        while room > 0 {
            // A shard without a leader would otherwise hold up each page for the length of an election.
            let allowed = NameSet::from_iter(key.allowed.clone());
            let page =
                session.call().queues().matching(allowed, prefix, &page_token, &found.without_leader).await?;
            found.without_leader.extend(page.without_leader);
            for (queue, ..) in page.queues {
                room -= usize::from(room > 0 && found.queues.insert(queue));
            }

            page_token = page.next_page_token;
            if page_token.is_empty() {
                break;
            }
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use z4_access::{AccessCommand, GrantTarget, RoleScope, User};
    use z4_host::{Config, Host};
    use z4_tasks::command::NewTask;
    use z4_types::QueueName;

    use super::*;
    use crate::{BuiltinCaller, Service};

    /// Returns a host in memory, the sender that would stop its service, and a session with all rights.
    async fn start() -> (Host, watch::Sender<bool>, Session) {
        let mut config = crate::with_tasks(Config::new("a", "/nowhere/z4", "127.0.0.1:0"), 1);
        config.disk = Arc::new(z4_env::MemoryDisk::default());
        config.sizes.segment_bytes = 1 << 20;
        let host = Host::start(config).await.expect("starts");
        let (stop, stopping) = watch::channel(false);
        let session = Service::start(host.handle().clone(), stopping).session(BuiltinCaller::Host);
        (host, stop, session)
    }

    async fn create(session: &Session, name: &str) {
        let queue = QueueName::new(name).expect("is valid");
        session.call().tasks().push(queue, None, &[NewTask::default()]).await.expect("is pushed");
    }

    async fn count(results: &mut SearchResults) -> usize {
        let found = results.next().await.expect("a search does not end");
        (*found).as_ref().expect("it succeeds").queues.len()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_right_that_is_granted_while_a_worker_joins_is_not_missed() {
        let (_host, _stop, admin) = start().await;
        let change = async |command| admin.call().users().change(command).await.expect("is changed");
        let allow = |pattern: &str| AccessCommand::GrantRole {
            user: "ann".into(),
            role: "consumer".into(),
            scope: RoleScope { targets: [GrantTarget::Queues(pattern.into())].into() },
        };
        for name in ["t/a/1", "t/b/1", "t/c/1"] {
            create(&admin, name).await;
        }
        change(AccessCommand::CreateUser { name: "ann".into(), user: User::default() }).await;
        change(allow("t/a/*")).await;

        let mut worker = follow(admin.service().session_of("ann").expect("exists"), ["t/".to_owned()].into());
        assert!(worker.next().now_or_never().is_none(), "it waits for its first round");
        change(allow("t/*")).await;
        assert_eq!(count(&mut worker).await, 3);

        change(allow("t/b/*")).await;
        assert_eq!(count(&mut worker).await, 1);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_search_does_not_keep_the_token_of_its_first_worker_in_use() {
        let (_host, _stop, session) = start().await;
        let uses = &session.service().0.accounts.uses;
        let (_, token) = session.call().users().new_token();
        let mut with_token = session.clone();
        with_token.login._token = Some(uses.begin(&token));

        let mut first = follow(with_token, ["t/".to_owned()].into());
        let mut second = follow(session.clone(), ["t/".to_owned()].into());
        assert_eq!((count(&mut first).await, count(&mut second).await), (0, 0));

        // A token is reported once more after its last use.
        drop(first);
        uses.collect();
        assert_eq!(uses.collect(), [0; 0]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_fleet_shares_one_search_which_wakes_it_only_for_new_queues() {
        let (_host, _stop, session) = start().await;
        let searches = || session.service().0.searches.0.lock().len();
        let join = || follow(session.clone(), ["t/".to_owned()].into());

        create(&session, "t/1").await;
        let mut fleet = Vec::from_iter((0..40).map(|_| join()));
        for worker in &mut fleet {
            assert_eq!(count(worker).await, 1);
        }
        assert_eq!(searches(), 1);
        assert!(fleet.iter_mut().all(|worker| worker.next().now_or_never().is_none()), "nothing is new");

        create(&session, "t/2").await;
        assert_eq!(count(&mut join()).await, 2, "a newcomer does not get an old result");
        for worker in &mut fleet {
            assert_eq!(count(worker).await, 2);
        }

        drop(fleet);
        z4_testkit::until("the search has ended", async || searches() == 0).await;
    }
}
