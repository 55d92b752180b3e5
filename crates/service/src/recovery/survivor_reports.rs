//! The guard of a rescue: all survivors look for the hosts that are said to be lost (ADR-0044).
//!
//! A host that cannot be asked is not dead. DNS may be down, or a link may be cut while the host serves clients on the
//! other side. So the rescue needs proof that each one has stopped, or else the operator's word. That word never counts
//! against a survivor that sees the host running.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use z4_host::Reachability;
use z4_types::{Failure, HostId, Millis, ShardId};

use super::{LONG_POLL_TIMEOUT, RecoveryApi, refusal};
use crate::rpc::Rpc;

/// What one survivor knows, or all of them together.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct SurvivorReport {
    /// What is seen of each lost host.
    pub(super) sightings: BTreeMap<HostId, Reachability>,
    /// The time up to which each survivor had everything as a standby.
    pub(super) watermarks: BTreeMap<HostId, Millis>,
}

pub(super) static TESTIFY: Rpc<Vec<HostId>, SurvivorReport> =
    Rpc::new("recovery.testify", |context, lost| {
        Box::pin(async move {
            let handle = context.service.handle();
            let own = &handle.identity().host;
            let sightings =
                try_join_all(Vec::from_iter(lost.iter().map(|host| handle.look_for(host)))).await?;
            Ok(SurvivorReport {
                sightings: lost.into_iter().zip(sightings).collect(),
                watermarks: handle.watermark(own).map(|at| (own.clone(), at)).into_iter().collect(),
            })
        })
    });

impl RecoveryApi<'_> {
    /// Asks all survivors about the `lost` ones.
    pub(super) async fn hear_witnesses(self, lost: Vec<HostId>) -> Result<SurvivorReport, Failure> {
        let call = self.0.until(self.0.deadline.sooner(3 * LONG_POLL_TIMEOUT));
        let witnesses = self.survivors(&lost);
        let asked = Vec::from_iter(
            witnesses.iter().map(|host| call.on_host(host, ShardId(0), &TESTIFY, lost.clone())),
        );
        Ok(SurvivorReport::combine(try_join_all(asked).await?))
    }
}

impl SurvivorReport {
    fn combine(testimonies: Vec<Self>) -> Self {
        let mut all = Self::default();
        for testimony in testimonies {
            all.watermarks.extend(testimony.watermarks);
            for (host, sighting) in testimony.sightings {
                if all.sightings.get(&host) < Some(&sighting) {
                    all.sightings.insert(host, sighting);
                }
            }
        }
        all
    }

    /// Refuses if a lost host is running, or may be.
    pub(super) fn require_stopped(&self, assume_stopped: bool) -> Result<(), Failure> {
        if let Some((host, _)) =
            self.sightings.iter().find(|(_, sighting)| **sighting == Reachability::Running)
        {
            return Err(refusal(format!(
                "host {host} is running; if you really want to discard its data, stop it first"
            )));
        }
        for (host, sighting) in &self.sightings {
            if let Reachability::Unknown(why) = sighting
                && !assume_stopped
            {
                return Err(refusal(format!(
                    "cannot check whether host {host} has stopped: {why}. It may still serve clients. Make sure that \
                     all lost hosts are off and stay off, and then add --assume-stopped"
                )));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_witness_of_a_running_host_outweighs_all_others_and_the_operator() {
        let goes_on = |sightings: &[Reachability]| {
            let testimony = |sighting: &Reachability| SurvivorReport {
                sightings: [(HostId("a".into()), sighting.clone())].into(),
                ..SurvivorReport::default()
            };
            let all = SurvivorReport::combine(sightings.iter().map(testimony).collect());
            [false, true].map(|assume_stopped| all.require_stopped(assume_stopped).is_ok())
        };
        let unknown = || Reachability::Unknown(String::new());

        assert_eq!(
            goes_on(&[Reachability::Stopped, Reachability::Running, Reachability::Empty]),
            [false, false]
        );
        assert_eq!(goes_on(&[unknown(), unknown()]), [false, true]);
        assert_eq!(goes_on(&[Reachability::Stopped, unknown()]), [true, true]);
    }
}
