//! Finds a host that answers, before a client with several addresses makes its first call, and when a worker has lost
//! its host.
//!
//! A machine that is switched off does not refuse connections, and a frozen host even accepts them. If it comes first
//! in the list, every new process would wait seconds for it. So we ping the first address, and every 250 ms one more
//! beside it. The call goes to the one that answers first, over the same connection. We cannot race the call itself,
//! because it might be done twice.
//!
//! Sources: "Happy Eyeballs", RFC 8305.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use z4_proto::v1::PingRequest;
use z4_proto::v1::admin_client::AdminClient;

use crate::Error;
use crate::channel::Channel;
use crate::endpoints::{CONNECT_TIMEOUT, Endpoints};

/// How long an address is tried alone.
const HEAD_START: Duration = Duration::from_millis(250);
/// A worker that has lost its host tries all addresses within this time, however many there are.
const ROUND_MAX: Duration = Duration::from_secs(1);
/// How long such a worker waits for an answer. A stream may be silent for just as long.
const SEARCH_MAX: Duration = Duration::from_secs(4);

/// Makes a host that answers the current one. Only the first caller searches, and the others wait for it. If none
/// answers, nothing changes, and the call finds out why. `is_worker` chooses the connections of workers.
pub(crate) async fn find(endpoints: &Endpoints, call_timeout: Duration, is_worker: bool) {
    let search = async {
        if endpoints.len() > 1 {
            let limit = CONNECT_TIMEOUT.min(call_timeout / 2);
            let candidates = (0..).map_while(|at| endpoints.nth(at, is_worker));
            let winner = timeout(limit, Box::pin(race(candidates, HEAD_START, None))).await.ok().flatten();
            endpoints.begin_with(winner.as_deref());
        }
    };
    endpoints.searched.get_or_init(|| search).await;
}

/// Makes a host that answers the current one, for a worker that has lost its host. Returns false if none answers.
///
/// With a `retry_pause`, an address that fails is tried again. A proxy that restarts refuses connections for a moment,
/// while the hosts behind it stay silent.
pub(crate) async fn find_next(endpoints: &Endpoints, retry_pause: Option<Duration>) -> bool {
    let addresses = endpoints.usable_in_turn();
    if addresses.len() == 1 {
        return true;
    }

    let head_start = HEAD_START.min(ROUND_MAX / u32::try_from(addresses.len()).unwrap_or(u32::MAX));
    let candidates = addresses.into_iter().filter_map(|address| endpoints.worker_channel_to(&address));
    let winner =
        timeout(SEARCH_MAX, Box::pin(race(candidates, head_start, retry_pause))).await.ok().flatten();
    endpoints.move_worker_to(winner.as_deref());
    winner.is_some()
}

async fn race(
    candidates: impl Iterator<Item = (String, Channel)>,
    head_start: Duration,
    retry_pause: Option<Duration>,
) -> Option<String> {
    let mut untried = candidates.fuse();
    let mut pings = JoinSet::new();
    loop {
        if let Some((address, channel)) = untried.next() {
            pings.spawn(async move {
                while is_away(channel.clone()).await {
                    sleep(retry_pause?).await;
                }
                Some(address)
            });
        }

        tokio::select! {
            biased;
            ended = pings.join_next() => {
                if let Ok(Some(address)) = ended? {
                    return Some(address);
                }
            }
            () = sleep(head_start) => {}
        }
    }
}

/// Pings a host. A refused login is an answer too.
async fn is_away(channel: Channel) -> bool {
    let answer = AdminClient::new(channel).ping(PingRequest {}).await;
    answer.is_err_and(|status| Error::from(status).is_retryable())
}
