//! MySQL's packets.
//!
//! A packet has three bytes of length, a sequence number, and its payload. The client begins each command with number
//! 0, and both sides count on from there. We speak protocol 4.1, and end lists with EOF packets, which every client
//! understands.

pub(crate) mod decode;
pub(crate) mod encode;
pub(crate) mod socket;
