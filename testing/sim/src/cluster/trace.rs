//! What `--trace` shows about replicas.

use z4_multiraft::ReplicaStatus;

use super::ClusterSimulation;

impl ClusterSimulation {
    /// Prints what has changed in a host's replicas since the last call.
    pub(super) fn show(&mut self, at: usize, replicas: &[ReplicaStatus]) {
        for status in replicas {
            let ReplicaStatus { shard, replica, term, applied, durable, membership, .. } = status;
            let leads = status.leading && status.leader == *replica;
            let line = format!("{replica} term {term} leads {leads} of {membership:?}");
            if self.shown.get(&(at, *shard)) != Some(&line) {
                println!(
                    "{:>12.3}  host {at} shard {shard} replica {line} applied {applied} durable {durable} last {}",
                    self.now() as f64 / 1e6,
                    status.last
                );
                self.shown.insert((at, *shard), line);
            }
        }
    }
}
