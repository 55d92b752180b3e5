//! Finds a host that answers, before a client with several addresses makes its first call.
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
use crate::endpoints::{CONNECT_TIMEOUT, Endpoints};

/// How long an address is tried alone.
const HEAD_START: Duration = Duration::from_millis(250);

/// Makes a host that answers the current one. Only the first caller searches, and the others wait for it. If none
/// answers, nothing changes, and the call finds out why. `is_worker` chooses the connections of workers.
pub(crate) async fn find(endpoints: &Endpoints, call_timeout: Duration, is_worker: bool) {
    let search = async {
        if endpoints.len() > 1 {
            let limit = CONNECT_TIMEOUT.min(call_timeout / 2);
            let winner = timeout(limit, Box::pin(race(endpoints, is_worker))).await.ok().flatten();
            endpoints.begin_with(winner.as_deref());
        }
    };
    endpoints.searched.get_or_init(|| search).await;
}

async fn race(endpoints: &Endpoints, is_worker: bool) -> Option<String> {
    let mut untried = (0..).map_while(|at| endpoints.nth(at, is_worker)).fuse();
    let mut pings = JoinSet::new();
    loop {
        if let Some((address, channel)) = untried.next() {
            pings.spawn(async move {
                // A refused login is an answer too.
                let answer = AdminClient::new(channel).ping(PingRequest {}).await;
                let is_away = answer.is_err_and(|status| Error::from(status).is_retryable());
                (!is_away).then_some(address)
            });
        }

        tokio::select! {
            biased;
            ended = pings.join_next() => {
                if let Ok(Some(address)) = ended? {
                    return Some(address);
                }
            }
            () = sleep(HEAD_START) => {}
        }
    }
}
