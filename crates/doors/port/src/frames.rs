//! Follows the frames of HTTP/2 on their way from the socket to the library, for two things that it cannot be told.
//!
//! **Turns.** The library reads as long as there is something to read, and closes the connection if it then has some
//! 260 small frames that nobody has taken (`inbound.rs`). So the socket pauses after every 2 KiB of small frames, until
//! they are taken. Large frames need no pauses, and must not have any, because they would be read in many small steps.
//!
//! **The `:authority` of Go's clients.** Up to 3.5.0, etcd's client sends a value such as `#initially=[10.0.0.1:2379]`.
//! That is not an authority, and the library resets the stream. gRPC has no use for the header. Removing it would mean
//! decoding and encoding all headers again, because both sides keep a table of earlier ones. But one byte changes its
//! *name* to `set-cookie`, which means nothing in a request. That name is just as long, so the tables stay in step.
//! Normal headers must follow those that begin with a colon. So we do this only if it comes after the method, the
//! scheme and the path, as it does in Go.
//!
//! Sources: RFC 9113, §3.4, §4.1 and §8.3; RFC 7541, §4.1, §6 and appendix A.

/// We pause after reading this many bytes of small frames. That is at most 205 frames of 10 bytes.
const TURN_BYTES: usize = 2 << 10;
/// A frame is small if its payload has at most this many bytes.
const SMALL_BYTES: usize = 1 << 10;
/// The first bytes of an HTTP/2 connection.
pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The head of a frame has its length in three bytes, its type, its flags, and its stream.
const HEAD_BYTES: usize = 9;
/// The type of the frame with which a request begins.
const HEADERS: u8 = 1;
/// The flags of such a frame that put other bytes before the headers.
const PADDED_OR_PRIORITY: u8 = 0x28;
/// A header with a new value for the table, whose name is `:authority`.
const AUTHORITY: u8 = 0x40 | 1;
/// The same with the name `set-cookie`.
const SET_COOKIE: u8 = 0x40 | 55;

/// Follows the frames that a client sends.
#[derive(Debug)]
pub(crate) struct FrameTracker {
    /// The head of the next frame, of which `arrived` bytes are there.
    head: [u8; HEAD_BYTES],
    arrived: usize,
    /// How much of the current frame's payload, or of the preface, is still to come.
    payload: usize,
    /// Whether the current frame is small.
    is_small: bool,
    /// Bytes of small frames since the last pause.
    turn: usize,
    expected: Expected,
}

/// What the next byte of a frame must be, if the frame has the headers of a client in Go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expected {
    Method,
    Scheme,
    Path,
    PathLength,
    /// This many bytes of the path are left.
    PathText(u8),
    Authority,
    Nothing,
}

impl FrameTracker {
    pub(crate) fn new() -> Self {
        let (head, payload) = ([0; HEAD_BYTES], PREFACE.len());
        Self { head, arrived: 0, payload, is_small: false, turn: 0, expected: Expected::Nothing }
    }

    /// Returns whether it is time for a pause, and begins the next turn if so.
    pub(crate) fn is_over(&mut self) -> bool {
        let is_over = self.turn >= TURN_BYTES;
        if is_over {
            self.turn = 0;
        }
        is_over
    }

    /// Returns how many bytes can be read before the next pause.
    pub(crate) fn room(&self) -> usize {
        self.payload.max(TURN_BYTES - self.turn.min(TURN_BYTES - 1))
    }

    /// Looks at bytes that were read, and changes those that the library must not see.
    pub(crate) fn follow(&mut self, mut bytes: &mut [u8]) {
        while !bytes.is_empty() {
            let count = self.payload.clamp(1, bytes.len());
            let (front, rest) = bytes.split_at_mut(count);
            bytes = rest;
            if self.payload > 0 {
                self.payload -= count;
                self.turn += if self.is_small { count } else { 0 };
                self.rename_authority(front);
                continue;
            }
            self.head[self.arrived] = front[0];
            (self.arrived, self.turn) = ((self.arrived + 1) % HEAD_BYTES, self.turn + 1);
            if let (0, [high, middle, low, kind, flags, ..]) = (self.arrived, self.head) {
                self.payload = u32::from_be_bytes([0, high, middle, low]) as usize;
                self.is_small = self.payload <= SMALL_BYTES;
                let has_headers = kind == HEADERS && flags & PADDED_OR_PRIORITY == 0;
                self.expected = if has_headers { Expected::Method } else { Expected::Nothing };
            }
        }
    }

    fn rename_authority(&mut self, payload: &mut [u8]) {
        for byte in payload {
            self.expected = match (self.expected, *byte) {
                (Expected::Nothing, _) => return,
                // POST, then http or https.
                (Expected::Method, 0x83) => Expected::Scheme,
                (Expected::Scheme, 0x86 | 0x87) => Expected::Path,
                // The path is in the table, or it follows. The top bit of its length says how it is encoded.
                (Expected::Path, 0x80..=0xfe) | (Expected::PathText(1), _) => Expected::Authority,
                (Expected::Path, 0x44 | 0x45) => Expected::PathLength,
                (Expected::PathLength, 0x01..=0x7e | 0x81..=0xfe) => Expected::PathText(*byte & 0x7f),
                (Expected::PathText(left), _) => Expected::PathText(left - 1),
                (Expected::Authority, AUTHORITY) => {
                    *byte = SET_COOKIE;
                    Expected::Nothing
                }
                _ => Expected::Nothing,
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(payload: usize) -> Vec<u8> {
        let length = u32::try_from(payload).expect("small").to_be_bytes();
        [&length[1..], &[0; 6], &vec![7; payload]].concat()
    }

    #[test]
    fn there_are_pauses_between_small_frames_and_none_in_large_ones() {
        for piece in [1, 7, 1_000, usize::MAX] {
            let mut frames = FrameTracker::new();
            let mut pauses = |mut bytes: Vec<u8>| {
                let over = bytes.chunks_mut(piece).map(|piece| {
                    frames.follow(piece);
                    usize::from(frames.is_over())
                });
                over.sum::<usize>()
            };
            assert_eq!(pauses(PREFACE.to_vec()), 0);
            assert_eq!(pauses(frame(1 << 20)), 0);
            assert_eq!(pauses(frame(5).repeat(100)), 0);
            assert_eq!(pauses(frame(5).repeat(100)), 1);
            assert_eq!(pauses(frame(60_000).repeat(3)), 0);
        }
    }

    #[test]
    fn large_frames_can_be_read_at_once_and_small_ones_only_in_part() {
        let mut frames = FrameTracker::new();
        frames.follow(&mut PREFACE.to_vec());
        assert_eq!(frames.room(), TURN_BYTES);
        frames.follow(&mut frame(50_000)[..HEAD_BYTES]);
        assert_eq!(frames.room(), 50_000);
    }

    #[test]
    fn the_authority_is_renamed_only_if_it_follows_the_other_three() {
        let cases: [(u8, &[u8], &[u8]); 5] = [
            (HEADERS, b"\x83\x86\x45\x02/A\x41\x01A", b"\x83\x86\x45\x02/A\x77\x01A"),
            (HEADERS, b"\x83\x86\xc1\x41\x01#", b"\x83\x86\xc1\x77\x01#"),
            (HEADERS, b"\x83\x86\x41\x01h\x45\x01/", b"\x83\x86\x41\x01h\x45\x01/"),
            (HEADERS, b"\x83\x86\xc1\xc0\x41", b"\x83\x86\xc1\xc0\x41"),
            (0, b"\x83\x86\xc1\x41", b"\x83\x86\xc1\x41"),
        ];
        for (piece, (kind, sent, expected)) in
            [1, 100].into_iter().flat_map(|piece| cases.map(|case| (piece, case)))
        {
            let mut bytes = [PREFACE, &[0, 0, sent.len() as u8, kind, 4, 0, 0, 0, 1], sent].concat();
            let mut frames = FrameTracker::new();
            bytes.chunks_mut(piece).for_each(|piece| frames.follow(piece));
            assert!(bytes.ends_with(expected), "{sent:x?}");
        }
    }
}
