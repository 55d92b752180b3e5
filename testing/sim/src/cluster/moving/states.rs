//! The situations that simulations with moving buckets have to reach.

/// What must have happened at least once in a batch of seeds.
pub const REACHED: &[&str] = &[
    "backup during a move",
    "buckets adopted",
    "leased task moved",
    "command for a closed bucket refused",
    "started again while copying",
    "started again while frozen",
    "started again after the release",
    "started again while deleting",
    "thawed because the target was silent",
    "rows of an earlier attempt cleared",
    "late or repeated step ignored",
    "step of an earlier move ignored",
    "other step taken",
    "create with links",
    "create overtaken by a notice",
    "outbox row handed over",
    "follow-up handed over",
    "dead letter handed over",
    "hand-over into a moving bucket",
    "outdated offer refused",
    "leader died",
    "snapshot installed",
    "wall clock jumped",
];
