//! Stops forged requests from using up the memory for a user's legitimate requests.
//!
//! Until its signature is checked, a body counts toward one share for all requests with that user's keys. The ID of a
//! key is not secret, so anybody can fill this share with slow uploads. When a request finds it full, the user's slow
//! uploads are therefore refused too. SDKs retry such a refusal, and the retry finds room.
//!
//! # Caveats
//! - A forger that uploads the whole share within every `SLOW_AFTER` can still fill it.

use std::time::Duration;

use tokio::sync::broadcast;
use z4_types::{ErrorKind, Failure};

/// After this long, an upload can be aborted to free its memory.
const SLOW_AFTER: Duration = Duration::from_secs(1);
/// The capacity of the channel of refusals. A slow upload that misses one is aborted by the next.
const REFUSALS_MAX: usize = 64;

/// The uploads whose signatures have not been checked yet.
pub(crate) struct UnverifiedUploads {
    /// Each refusal for lack of memory, with the share that was full.
    refusals: broadcast::Sender<(u64, Failure)>,
}

impl UnverifiedUploads {
    pub(crate) fn new() -> Self {
        Self { refusals: broadcast::Sender::new(REFUSALS_MAX) }
    }

    /// Runs an upload that counts toward `share`, unless it is slow and another one needs its memory.
    pub(crate) async fn run<T>(
        &self,
        share: u64,
        upload: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let body = tokio::select! {
            biased;
            body = upload => body,
            refusal = self.must_give_way(share) => return Err(refusal),
        };

        if let Err(refusal @ Failure { kind: ErrorKind::Overloaded, .. }) = &body {
            // It fails only if no upload is slow.
            drop(self.refusals.send((share, refusal.clone())));
        }
        body
    }

    async fn must_give_way(&self, share: u64) -> Failure {
        tokio::time::sleep(SLOW_AFTER).await;
        let mut refusals = self.refusals.subscribe();
        loop {
            if let Ok((full_share, refusal)) = refusals.recv().await
                && full_share == share
            {
                return refusal;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;
    use z4_types::reason;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_slow_uploads_of_the_full_share_give_way() {
        let uploads = UnverifiedUploads::new();
        let refused_at = SLOW_AFTER * 3;
        let upload = async |share, begins_at| {
            sleep(begins_at).await;
            let body = async {
                sleep(refused_at * 2).await;
                Ok(())
            };
            uploads.run(share, body).await.is_ok()
        };
        let refused = async {
            sleep(refused_at).await;
            let full = Failure::new(ErrorKind::Overloaded, reason::OVERLOADED, "the share is full");
            uploads.run(1, async { Err(full) }).await.is_ok_and(|()| true)
        };

        let (slow, of_other_user) = (upload(1, Duration::ZERO), upload(2, Duration::ZERO));
        let recent = upload(1, refused_at - SLOW_AFTER / 2);
        assert_eq!(tokio::join!(refused, slow, of_other_user, recent), (false, false, true, true));
    }
}
