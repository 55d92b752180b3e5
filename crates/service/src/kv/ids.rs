//! Request ids and lease ids. All users share them, so none may guess or take those of another (ADR-0050).

use z4_types::{Failure, RequestId, reason};

use super::KvApi;
use crate::lease_tag::{LeaseTag, hash};
use crate::storage::limited;

impl KvApi<'_> {
    /// Returns the id under which the store remembers a request of this caller.
    pub(super) fn own_request_id(self, id: RequestId) -> RequestId {
        if !self.0.session.is_named() {
            return id;
        }
        RequestId(u128::from_le_bytes(hash(
            &[&id.0.to_le_bytes(), self.0.session.name().as_bytes()].concat(),
        )))
    }

    /// Returns an id for a new lease. Those that the store chooses are a time and a counter, and easy to guess.
    pub(super) fn new_lease_id(self) -> Result<i64, Failure> {
        let account = self.0.session.account()?;
        Ok(LeaseTag::draw_id((account.user.quota.bytes > 0).then(|| LeaseTag::of(&account.name))))
    }

    /// Refuses a new lease whose id would let it escape the caller's quota, or count for that of another user.
    pub(super) fn check_lease_id(self, id: i64) -> Result<(), Failure> {
        let account = self.0.session.account()?;
        let is_allowed = if account.user.quota.bytes > 0 {
            LeaseTag::of(&account.name).is_on(id)
        } else {
            !LeaseTag::is_any_on(id)
                || !limited(self.0.service()).iter().any(|other| LeaseTag::of(&other.name).is_on(id))
        };
        if is_allowed {
            return Ok(());
        }
        let what = "cannot be chosen by the client, because it determines whose quota the lease counts against; \
             send 0 to let z4 choose";
        Err(Failure::invalid("ID", reason::FIELD_INVALID, what))
    }
}
