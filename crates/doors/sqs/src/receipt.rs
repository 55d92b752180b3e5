//! Receipt handles. One contains all that is needed to settle its lease, so every host understands it.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use md5::{Digest as _, Md5};
use z4_types::{ByteReader, LeaseToken, QueueName, TaskId};

use crate::error::{Error, ErrorShape};

/// What a receipt handle stands for (`docs/FORMATS.md`, "SQS").
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReceiptHandle {
    pub(crate) is_fifo: bool,
    pub(crate) task: TaskId,
    pub(crate) token: LeaseToken,
}

impl ReceiptHandle {
    pub(crate) fn handle(self, queue: &QueueName) -> String {
        // With the flag first, a handle never begins with a dash, which a command would take for an option.
        let fields =
            [&[u8::from(self.is_fifo)][..], &self.task.0.to_le_bytes(), &self.token.0.to_le_bytes()].concat();

        // The sum finds mistakes, such as the URL of another queue. Rights do not depend on it.
        let sum = Md5::new().chain_update(&fields).chain_update(queue.as_str()).finalize();
        BASE64_URL_SAFE_NO_PAD.encode([&fields, &sum[..5]].concat())
    }

    pub(crate) fn read(handle: &str, queue: &QueueName) -> Result<Self, Error> {
        Self::decode(handle).filter(|receipt| receipt.handle(queue) == handle).ok_or_else(|| {
            let what = format!("The receipt handle \"{handle:.100}\" is not valid for this queue.");
            ErrorShape::ReceiptHandleIsInvalid.because(what)
        })
    }

    fn decode(handle: &str) -> Option<Self> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(handle).ok()?;
        let mut reader = ByteReader::new(&bytes);
        Some(Self {
            is_fifo: reader.u8("flag").ok()? == 1,
            task: TaskId(reader.u128("task").ok()?),
            token: LeaseToken(reader.u64("token").ok()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handle_has_the_released_text() {
        let handle = "AQIAAAAAAAAAAAAAAAAAAAADAAAAAAAAAJjky674";
        let queue = &QueueName::new("mail").expect("is valid");
        assert_eq!(
            ReceiptHandle { is_fifo: true, task: TaskId(2), token: LeaseToken(3) }.handle(queue),
            handle
        );
        assert!(ReceiptHandle::read(handle, queue).is_ok());
    }
}
