//! Limits of the registry. Every host keeps all of it in memory.

/// How many hosts the registry can have, including removed ones, which it remembers until it needs the room. The
/// limit keeps placement fast, which looks at each host for each shard.
pub const HOSTS_MAX: usize = 256;
/// How many invitations there can be for hosts that have not started yet.
pub const INVITATIONS_MAX: usize = 16;
/// How many shards a cluster can have.
pub const SHARDS_MAX: usize = 16_384;
/// The highest number of voters per shard. Seven voters can lose three. More of them would only make writes slower.
pub const REPLICATION_MAX: u32 = 7;
/// The default number of voters per shard. Three voters can lose one.
pub const REPLICATION_DEFAULT: u32 = 3;
/// The longest host id, address, shard name, tag key or tag value, in bytes of UTF-8. Longer ones are refused.
pub const TEXT_BYTES_MAX: usize = 255;
/// How many client APIs a host can have. In practice it has three or four.
pub const DOORS_MAX: usize = 16;
/// How many tags a host can have.
pub const TAGS_MAX: usize = 64;
/// How many former data directories are remembered per host, by their instance ids. Beyond that, the oldest is
/// forgotten. This is safe: it is still refused while the host has another directory, and its replica ids are never
/// used again.
pub const FORMER_INSTANCES_MAX: usize = 64;
/// The largest size of one policy's settings, in bytes. Larger ones are refused.
pub const POLICY_BYTES_MAX: usize = 16 << 10;
/// The largest size of all policies together, in bytes. They are sent to every task shard in one log entry.
pub const POLICIES_BYTES_MAX: usize = 1 << 20;
/// How many shards can copy their data to new replicas at the same time. A small shard moves in under a second, so
/// this replaces about a thousand replicas a minute.
pub const MOVES_MAX: usize = 16;
/// Levelling begins a move only while fewer shards than this are copying data, which leaves room for repairs.
pub const LEVELLING_MOVES_MAX: usize = 4;
/// How long a host can be missing by default before its replicas are replaced. Five minutes are enough for a reboot.
pub const GRACE_MS_DEFAULT: u64 = 5 * 60 * 1000;
/// The longest grace: a year, which is as good as never.
pub const GRACE_MS_MAX: u64 = 365 * 24 * 3600 * 1000;
/// How many kinds of shards a host can announce.
pub const KINDS_MAX: usize = 256;
/// The longest placement, in bytes of its text. Every shard has one.
pub const PLACEMENT_BYTES_MAX: usize = 1 << 10;
/// How much is kept of the text that says why a replica has stopped, bytes. The host's log has all of it.
pub const STOP_TEXT_BYTES_MAX: usize = 512;
