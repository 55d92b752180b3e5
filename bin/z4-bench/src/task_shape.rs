//! Tasks as applications make them: with labels, keys and groups, and with payloads that differ from each other.

use std::io::Write as _;
use std::time::Duration;

use clap::ValueEnum;
use z4_env::{Rng as _, SeededRng};
use z4_proto::v1;

/// How long a full task is kept after its end.
pub(crate) const RETENTION: Duration = Duration::from_secs(86_400);
const GROUPS: u64 = 10_000;
const PRIORITIES: u64 = 10;

const WORDS: &str = "amber basket cable desk engine filter garden hammer indoor jacket kettle lamp marble narrow \
    oak pillow quilt rubber steel table urban velvet wooden yellow zinc adapter bottle cotton double extra folding glass \
    heavy iron jar knife leather mirror nylon outdoor paper round small travel white wireless black large";

/// A kind of task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum TaskShape {
    /// 200 random bytes, and nothing else
    Bare,
    /// The same with three labels, a random key, a random request id, one of 10,000 groups and one of ten priorities.
    /// Its queue keeps it for a day
    Full,
    /// A full task that asks itself to be kept for a day
    FullKeep,
    /// An order of 2 kB in JSON, with random ids, words and numbers
    #[value(name = "json-2k")]
    Json2k,
    /// The same with 64 kB
    #[value(name = "json-64k")]
    Json64k,
    /// 2 kB that cannot be compressed
    #[value(name = "random-2k")]
    Random2k,
}

/// Makes tasks of one shape.
pub(crate) struct TaskGenerator {
    shape: TaskShape,
    rng: SeededRng,
    words: Vec<&'static str>,
}

impl TaskShape {
    pub(crate) fn name(self) -> String {
        self.to_possible_value().expect("none is skipped").get_name().to_owned()
    }

    pub(crate) fn is_full(self) -> bool {
        matches!(self, Self::Full | Self::FullKeep)
    }

    pub(crate) fn payload_bytes(self) -> usize {
        match self {
            Self::Bare | Self::Full | Self::FullKeep => 200,
            Self::Json2k | Self::Random2k => 2_000,
            Self::Json64k => 64_000,
        }
    }

    /// Makers with different seeds make different keys.
    pub(crate) fn maker(self, seed: u64) -> TaskGenerator {
        TaskGenerator { shape: self, rng: SeededRng::new(seed), words: WORDS.split(' ').collect() }
    }
}

impl TaskGenerator {
    pub(crate) fn task(&mut self) -> v1::NewTask {
        let payload = if matches!(self.shape, TaskShape::Json2k | TaskShape::Json64k) {
            self.json()
        } else {
            self.noise()
        };
        let bare = v1::NewTask { payload: payload.into(), ..v1::NewTask::default() };
        if !self.shape.is_full() {
            return bare;
        }

        let labels = [
            ("customer", format!("c-{}", self.rng.below(1_000_000))),
            ("region", self.word().to_owned()),
            ("source", "checkout".to_owned()),
        ];
        let keep = z4_proto::Duration { seconds: RETENTION.as_secs().cast_signed(), nanos: 0 };
        v1::NewTask {
            metadata: labels.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
            key: self.id(),
            request_id: self.id(),
            group: format!("tenant-{}", self.rng.below(GROUPS)),
            priority: Some(self.rng.below(PRIORITIES) as u32),
            keep: (self.shape == TaskShape::FullKeep).then_some(keep),
            ..bare
        }
    }

    fn noise(&mut self) -> Vec<u8> {
        let mut bytes = vec![0; self.shape.payload_bytes()];
        bytes.as_chunks_mut().0.fill_with(|| self.rng.next_u64().to_le_bytes());
        bytes
    }

    /// Returns an order with as many items as fit. A random note fills the rest.
    fn json(&mut self) -> Vec<u8> {
        let length = self.shape.payload_bytes();
        let mut text =
            format!(r#"{{"order":"{}","customer":"{}","items":["#, self.id(), self.id()).into_bytes();
        while text.len() + 220 < length {
            let [first, second, third, warehouse] = [(); 4].map(|()| self.word());
            let [sku, quantity, cents, time] =
                [1 << 48, 20, 100_000, 100_000_000].map(|end| self.rng.below(end));
            let _ = write!(
                text,
                r#"{{"sku":"{sku:012x}","name":"{first} {second} {third}","quantity":{quantity},"#
            );
            let _ =
                write!(text, r#""price":{{"cents":{cents},"currency":"EUR"}},"warehouse":"{warehouse}","#);
            let _ = write!(text, r#""added_at":17{time:08}}},"#);
        }
        text.pop();

        text.extend(br#"],"note":""#);
        while text.len() < length {
            let _ = write!(text, "{} ", self.word());
        }
        text.truncate(length - 2);
        text.extend(br#""}"#);
        text
    }

    fn id(&mut self) -> String {
        format!("{:016x}{:016x}", self.rng.next_u64(), self.rng.next_u64())
    }

    fn word(&mut self) -> &'static str {
        self.words[self.rng.below(self.words.len() as u64) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_have_their_size_differ_and_are_what_their_name_says() {
        for shape in TaskShape::value_variants() {
            let mut maker = shape.maker(1);
            let [one, other] = [(); 2].map(|()| maker.task().payload);
            assert_ne!(one, other);
            assert_eq!(one.len(), shape.payload_bytes());
            assert_eq!(
                serde_json::from_slice::<serde_json::Value>(&one).is_ok(),
                shape.name().contains("json")
            );
        }
    }
}
