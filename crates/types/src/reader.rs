//! Reading and writing numbers and texts as little-endian bytes. Damaged bytes cause an error, never a panic.
//!
//! Every row and log entry passes through here, so all of it is inlined, and reading never allocates.

/// The error for bytes that cannot be decoded, with the name of the value that was expected. Each crate converts it to
/// its own error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MalformedBytes(pub &'static str);

/// Reads values one after the other from a slice of bytes.
///
/// The methods take `what`, the name of the value. If there are too few bytes left, they return it as
/// [`MalformedBytes`].
#[derive(Debug, Clone, Copy)]
pub struct ByteReader<'a> {
    rest: &'a [u8],
}

macro_rules! numbers {
    ($($type:ident),*) => {$(
        /// Reads a little-endian number.
        #[inline]
        pub fn $type(&mut self, what: &'static str) -> Result<$type, MalformedBytes> {
            self.array(what).map($type::from_le_bytes)
        }
    )*};
}

impl<'a> ByteReader<'a> {
    /// Returns a reader at the start of `bytes`.
    #[inline]
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Returns the bytes that have not been read yet.
    #[inline]
    #[must_use]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    numbers!(u8, u16, u32, u64, u128);

    /// Reads `N` bytes.
    #[inline]
    pub fn array<const N: usize>(&mut self, what: &'static str) -> Result<[u8; N], MalformedBytes> {
        let (head, rest) = self.rest.split_first_chunk::<N>().ok_or(MalformedBytes(what))?;
        self.rest = rest;
        Ok(*head)
    }

    /// Reads `len` bytes.
    #[inline]
    pub fn bytes(&mut self, len: usize, what: &'static str) -> Result<&'a [u8], MalformedBytes> {
        let (head, rest) = self.rest.split_at_checked(len).ok_or(MalformedBytes(what))?;
        self.rest = rest;
        Ok(head)
    }

    /// Reads `len` bytes, which must be UTF-8.
    #[inline]
    pub fn text(&mut self, len: usize, what: &'static str) -> Result<&'a str, MalformedBytes> {
        std::str::from_utf8(self.bytes(len, what)?).map_err(|_| MalformedBytes(what))
    }

    /// Reads bytes that start with their length as a u32.
    #[inline]
    pub fn long_bytes(&mut self, what: &'static str) -> Result<&'a [u8], MalformedBytes> {
        let len = self.u32(what)? as usize;
        self.bytes(len, what)
    }

    /// Reads a text that starts with its length as a u32.
    #[inline]
    pub fn long_text(&mut self, what: &'static str) -> Result<&'a str, MalformedBytes> {
        let len = self.u32(what)? as usize;
        self.text(len, what)
    }

    /// Checks that all bytes were read. Otherwise returns an error that contains `what`.
    #[inline]
    pub fn end(&self, what: &'static str) -> Result<(), MalformedBytes> {
        if self.rest.is_empty() { Ok(()) } else { Err(MalformedBytes(what)) }
    }
}

/// Appends a little-endian number.
#[inline]
pub fn put_u32(out: &mut Vec<u8>, value: u32) {
    out.extend_from_slice(&value.to_le_bytes());
}

/// Appends a little-endian number.
#[inline]
pub fn put_u64(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(&value.to_le_bytes());
}

/// Appends a little-endian number.
#[inline]
pub fn put_u128(out: &mut Vec<u8>, value: u128) {
    out.extend_from_slice(&value.to_le_bytes());
}

/// Appends a length as a u32.
///
/// # Panics
/// If the length does not fit into 32 bits. All our limits are far lower.
#[inline]
pub fn put_len(out: &mut Vec<u8>, len: usize) {
    put_u32(out, u32::try_from(len).expect("commands, rows and messages are far below 4 GiB"));
}

/// Appends what [`ByteReader::long_bytes`] reads.
#[inline]
pub fn put_long_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_len(out, bytes.len());
    out.extend_from_slice(bytes);
}

/// Appends what [`ByteReader::long_text`] reads.
#[inline]
pub fn put_long_text(out: &mut Vec<u8>, text: &str) {
    put_long_bytes(out, text.as_bytes());
}
