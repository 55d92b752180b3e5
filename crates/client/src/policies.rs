//! Policies: default settings for all queues whose names match a pattern.

use z4_proto::v1;

use crate::call::Idempotency;
use crate::client::incomplete;
use crate::endpoints::RouteKey;
use crate::queues::queues;
use crate::{Client, Error, QueuePatch};

impl Client {
    /// Sets the policy for a pattern, such as `acme/*`, `*` or the name of a queue. Its settings apply to all
    /// queues whose names match, unless they have a setting of their own. An earlier policy for the same pattern
    /// is replaced completely.
    ///
    /// # Errors
    /// `Invalid`, which names the wrong field; any other kind. Repeating the call is safe.
    pub async fn set_policy(&self, pattern: &str, patch: QueuePatch) -> Result<v1::Policy, Error> {
        let policy = v1::Policy { pattern: pattern.into(), settings: Some(patch.into_settings()) };
        let request = v1::SetPolicyRequest { policy: Some(policy) };
        let send = |c, r| async move { queues(c).set_policy(r).await };
        let reply = self.call(RouteKey::Nothing, Idempotency::Always, request, send).await?;
        reply.policy.ok_or_else(|| incomplete("policy"))
    }

    /// Deletes the policy of a pattern.
    ///
    /// # Errors
    /// `NotFound` with reason `POLICY_NOT_FOUND` if it has none; any other kind.
    pub async fn delete_policy(&self, pattern: &str) -> Result<(), Error> {
        let request = v1::DeletePolicyRequest { pattern: pattern.into() };
        let send = |c, r| async move { queues(c).delete_policy(r).await };
        self.call(RouteKey::Nothing, Idempotency::IfNotDone, request, send).await.map(drop)
    }

    /// Returns all policies. Changes that were made a moment ago may be missing.
    ///
    /// # Errors
    /// An error of any kind.
    pub async fn list_policies(&self) -> Result<Vec<v1::Policy>, Error> {
        let send = |c, r| async move { queues(c).list_policies(r).await };
        let reply =
            self.call(RouteKey::Nothing, Idempotency::Always, v1::ListPoliciesRequest {}, send).await?;
        Ok(reply.policies)
    }
}
