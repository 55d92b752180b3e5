//! The two messages about health, and their bytes (`docs/FORMATS.md`, "Driver frame"). Both need cluster version 2.

use bytes::{Buf as _, Bytes};

use super::{HostImpairment, ImpairmentCause};

const IS_OUTLIER: u8 = 1;
const IS_ON_PROBATION: u8 = 2;
const MISSES_BULK: u8 = 4;
/// Release 0.2.0 drops a frame with an unknown cause, but ignores unknown flags. So [`ImpairmentCause::Write`] travels
/// as the cause `Checkpoint` with this flag.
const REFUSES_WRITES: u8 = 8;

/// What a host tells another one about itself. It is a whole state, so a lost report does no harm.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct HealthReport {
    /// The number of the [`LinkProbe`] that was sent together with this report.
    pub(crate) probe: u32,
    /// When this number changes, the sender asks for a test write.
    pub(crate) asked: u32,
    /// The receiver's last `asked` for which `write_ms` is an answer.
    pub(crate) answered: u32,
    /// How long the sender's last write took, or its current one if that is longer.
    pub(crate) write_ms: u32,
    /// How often the sender has stepped down because it was an outlier.
    pub(crate) resignations: u32,
    pub(crate) impairment: Option<HostImpairment>,
    pub(crate) is_on_probation: bool,
    /// Whether the receiver's bulk lane does not reach the sender.
    pub(crate) misses_bulk: bool,
}

/// A message on the bulk lane that only shows that the lane works.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LinkProbe {
    pub(crate) number: u32,
    pub(crate) padding_bytes: usize,
}

impl HealthReport {
    pub(crate) fn is_outlier(&self) -> bool {
        self.impairment.is_some_and(|impairment| impairment.is_outlier)
    }

    /// Returns whether the report comes from the watchdog. Then it has nothing but the impairment.
    pub(crate) fn is_of_watchdog(&self) -> bool {
        self.impairment.is_some_and(|impairment| impairment.cause == ImpairmentCause::Driver)
    }

    pub(crate) fn put(&self, frame: &mut Vec<u8>) {
        let delay_ms = self.impairment.map_or(0, |impairment| impairment.delay_ms);
        let numbers = [self.probe, self.asked, self.answered, self.write_ms, self.resignations, delay_ms];
        frame.extend_from_slice(numbers.map(u32::to_le_bytes).as_flattened());

        let cause = self.impairment.map(|impairment| impairment.cause);
        let refuses_writes = cause == Some(ImpairmentCause::Write);
        let released_cause = if refuses_writes { Some(ImpairmentCause::Checkpoint) } else { cause };
        frame.push(released_cause.map_or(0, |cause| cause as u8));

        let flag = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
        frame.push(
            flag(self.is_outlier(), IS_OUTLIER)
                | flag(self.is_on_probation, IS_ON_PROBATION)
                | flag(self.misses_bulk, MISSES_BULK)
                | flag(refuses_writes, REFUSES_WRITES),
        );
    }

    pub(crate) fn read(bytes: &mut Bytes) -> Option<Self> {
        let mut numbers = [0; 6];
        for number in &mut numbers {
            *number = bytes.try_get_u32_le().ok()?;
        }
        let [probe, asked, answered, write_ms, resignations, delay_ms] = numbers;
        let cause = match bytes.try_get_u8().ok()? {
            0 => None,
            number => Some(ImpairmentCause::ALL.into_iter().find(|cause| *cause as u8 == number)?),
        };
        let flags = bytes.try_get_u8().ok()?;

        Some(Self {
            probe,
            asked,
            answered,
            write_ms,
            resignations,
            impairment: cause.map(|cause| HostImpairment {
                cause: if flags & REFUSES_WRITES == 0 { cause } else { ImpairmentCause::Write },
                delay_ms,
                is_outlier: flags & IS_OUTLIER != 0,
            }),
            is_on_probation: flags & IS_ON_PROBATION != 0,
            misses_bulk: flags & MISSES_BULK != 0,
        })
    }
}

impl LinkProbe {
    pub(crate) fn put(&self, frame: &mut Vec<u8>) {
        frame.extend_from_slice(&self.number.to_le_bytes());
        frame.resize(frame.len() + self.padding_bytes, 0);
    }

    pub(crate) fn read(bytes: &mut Bytes) -> Option<Self> {
        Some(Self { number: bytes.try_get_u32_le().ok()?, padding_bytes: bytes.split_off(0).len() })
    }
}
