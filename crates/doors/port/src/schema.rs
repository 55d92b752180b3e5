//! What the .proto files of a door say about its methods, and how much memory a request will need.
//!
//! A door gives its descriptors to the port. From them this module knows, without any code for the single method:
//!
//! - which methods there are, and which of their requests and answers are streams,
//! - how much memory a request will need once it is decoded.
//!
//! The last point is about clients that mean harm. Two bytes of protobuf can say "here is an empty task". Decoded,
//! this task is a value of some hundred bytes, so a message of 16 MiB could become 3 GB before anybody counts its
//! tasks. [`Reader`] reads along while the message arrives. It knows which fields repeat and how large their
//! elements are, adds them up, and skips everything else. This takes some nanoseconds for each field. A message
//! that gets too large is refused before it is decoded, and before most of it was sent.
//!
//! ```text
//! 0a 00 0a 00 0a 00 …     field 1 "tasks", repeated, a message of about 450 bytes, whose contents have 0 bytes; again; again
//! ```
//!
//! # Caveats
//! - Sizes are estimates. They need to be right within a factor of about two.
//! - Bytes that are not protobuf are not judged here. The decoder refuses them.
//!
//! Sources: Protocol Buffers, "Encoding".

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};

use prost_types::{DescriptorProto, FileDescriptorProto, FileDescriptorSet, MethodDescriptorProto};

/// How much memory a decoded message can use, not counting its texts and payloads. This is enough for 8,192 tasks
/// with 64 labels each.
pub(crate) const DECODED_BYTES_MAX: usize = 48 << 20;
/// How much memory a string or a byte array uses besides its content: pointer, length, capacity, and what the
/// allocator adds.
const TEXT_BYTES: usize = 32;
const SCALAR_BYTES: usize = 8;
/// How deeply messages can be nested. The decoder refuses more levels.
const DEPTH_MAX: usize = 100;

/// The methods and messages of an API, as its .proto files declare them. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Schema {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    /// All methods, by their paths.
    methods: BTreeMap<String, Method>,
    messages: Vec<Fields>,
}

/// What the .proto file says about a method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Method {
    /// Whether the client sends a stream of requests.
    pub(crate) client_streams: bool,
    /// Whether the server sends a stream of answers.
    pub(crate) server_streams: bool,
    input: usize,
}

/// The fields of a message by their numbers.
type Fields = Vec<Field>;

#[derive(Debug, Clone, Copy, Default)]
struct Field {
    /// How much memory each element of a repeated field uses. 0 if the field does not repeat.
    element: usize,
    /// If the field contains a message: the index of its type.
    message: Option<usize>,
}

impl Schema {
    /// Reads encoded `FileDescriptorSet`s.
    ///
    /// # Panics
    /// Panics if one cannot be decoded, which cannot happen if the compiler of the .proto files made it.
    pub(crate) fn new(descriptors: &[u8]) -> Self {
        let set = FileDescriptorSet::decode(descriptors).expect("the descriptors were made by a compiler");
        let mut all = BTreeMap::new();
        for file in &set.file {
            collect(&format!(".{}", file.package()), &file.message_type, &mut all);
        }
        let numbers: BTreeMap<&str, usize> =
            all.keys().enumerate().map(|(at, name)| (name.as_str(), at)).collect();
        let messages = all.values().map(|message| fields(message, &all, &numbers)).collect();
        let mut methods = BTreeMap::new();
        for (path, method) in set.file.iter().flat_map(methods_of) {
            let about = Method {
                client_streams: method.client_streaming(),
                server_streams: method.server_streaming(),
                input: numbers[method.input_type()],
            };
            methods.insert(path, about);
        }
        Self { shared: Arc::new(Shared { methods, messages }) }
    }

    /// Returns all methods with their paths.
    pub(crate) fn methods(&self) -> impl Iterator<Item = (&str, Method)> {
        self.shared.methods.iter().map(|(path, method)| (path.as_str(), *method))
    }

    /// Returns a reader for the requests of `method`.
    pub(crate) fn reader(&self, method: Method) -> Reader {
        Reader {
            schema: self.clone(),
            input: method.input,
            levels: Vec::new(),
            at: 0,
            step: Step::Tag(0, 0),
            decoded: 0,
        }
    }
}

/// Returns the methods that a .proto file declares, with their paths.
fn methods_of(file: &FileDescriptorProto) -> impl Iterator<Item = (String, &MethodDescriptorProto)> {
    file.service.iter().flat_map(move |service| {
        let path = move |name| format!("/{}.{}/{name}", file.package(), service.name());
        service.method.iter().map(move |method| (path(method.name()), method))
    })
}

/// Collects messages by their full names, including those that are declared inside other messages.
fn collect<'a>(
    scope: &str,
    messages: &'a [DescriptorProto],
    all: &mut BTreeMap<String, &'a DescriptorProto>,
) {
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        collect(&name, &message.nested_type, all);
        all.insert(name, message);
    }
}

fn fields(
    message: &DescriptorProto,
    all: &BTreeMap<String, &DescriptorProto>,
    numbers: &BTreeMap<&str, usize>,
) -> Fields {
    let mut fields = Fields::new();
    for field in &message.field {
        // Our field numbers are small. A large one is skipped like an unknown field.
        let Some(number) = usize::try_from(field.number()).ok().filter(|number| *number < 1_024) else {
            continue;
        };
        if fields.len() <= number {
            fields.resize(number + 1, Field::default());
        }
        let element = if field.label() == Label::Repeated {
            size(field.r#type(), field.type_name(), all, 0)
        } else {
            0
        };
        let inner =
            (field.r#type() == Type::Message).then(|| numbers.get(field.type_name()).copied()).flatten();
        fields[number] = Field { element, message: inner };
    }
    fields
}

/// Returns about how much memory a value of this type uses, not counting its texts.
fn size(of: Type, name: &str, all: &BTreeMap<String, &DescriptorProto>, depth: usize) -> usize {
    match of {
        Type::String | Type::Bytes => TEXT_BYTES,
        // A message that contains itself is stored behind a pointer.
        Type::Message | Type::Group if depth < 4 => {
            let field = |field: &prost_types::FieldDescriptorProto| match field.label() {
                Label::Repeated => TEXT_BYTES,
                _ => size(field.r#type(), field.type_name(), all, depth + 1),
            };
            SCALAR_BYTES + all[name].field.iter().map(field).sum::<usize>()
        }
        _ => SCALAR_BYTES,
    }
}

/// Reads a message while it arrives, and estimates how much memory it will use when it is decoded.
#[derive(Debug)]
pub(crate) struct Reader {
    schema: Schema,
    input: usize,
    /// The nested messages around the next byte: their types, and where they end.
    levels: Vec<(usize, usize)>,
    /// How many bytes were read so far.
    at: usize,
    step: Step,
    /// How much memory the decoded message will use, as far as that is known.
    decoded: usize,
}

/// What the reader expects next.
#[derive(Debug, Clone, Copy)]
enum Step {
    /// The rest of a field's tag. The values are the bits of the tag that were read so far, and their number.
    Tag(u64, u32),
    /// The rest of this field's length. The numbers are the bits of the length that were read so far, and how many
    /// they are.
    Length(Field, u64, u32),
    /// The rest of a number, which is skipped.
    Number,
    /// Data that is skipped. The value is how many bytes of it are left.
    Skip(usize),
    /// The bytes are not protobuf.
    Malformed,
}

impl Reader {
    /// Reads the next bytes of the message, and returns how much memory it will use, as far as that is known.
    pub(crate) fn read(&mut self, mut data: &[u8]) -> usize {
        while let Some(&byte) = data.first() {
            let mut count = 1;
            self.step = match self.step {
                Step::Skip(left) => {
                    count = left.min(data.len());
                    if count == left { Step::Tag(0, 0) } else { Step::Skip(left - count) }
                }
                Step::Number if byte < 0x80 => Step::Tag(0, 0),
                Step::Number => Step::Number,
                Step::Tag(value, bits) => match more(value, bits, byte) {
                    Some(value) if byte < 0x80 => self.tag(value),
                    Some(value) => Step::Tag(value, bits + 7),
                    None => Step::Malformed,
                },
                Step::Length(field, value, bits) => match more(value, bits, byte) {
                    Some(value) if byte < 0x80 => {
                        self.length(field, usize::try_from(value).unwrap_or(usize::MAX))
                    }
                    Some(value) => Step::Length(field, value, bits + 7),
                    None => Step::Malformed,
                },
                Step::Malformed => return self.decoded,
            };
            self.at += count;
            data = &data[count..];
            while self.levels.last().is_some_and(|(_, end)| self.at >= *end) {
                self.levels.pop();
            }
        }
        self.decoded
    }

    /// Returns what to read after the tag of a field.
    fn tag(&mut self, tag: u64) -> Step {
        let message = self.levels.last().map_or(self.input, |(message, _)| *message);
        let number = usize::try_from(tag >> 3).unwrap_or(usize::MAX);
        let field = self.schema.shared.messages[message].get(number).copied().unwrap_or_default();
        let step = match tag & 7 {
            0 => Step::Number,
            1 => Step::Skip(8),
            2 => return Step::Length(field, 0, 0),
            // These are the start and the end of groups, an old feature of protobuf.
            3 | 4 => Step::Tag(0, 0),
            5 => Step::Skip(4),
            _ => Step::Malformed,
        };
        self.decoded += field.element;
        step
    }

    /// Returns what to read after the length of a field.
    fn length(&mut self, field: Field, length: usize) -> Step {
        // Numbers can be packed into a single field. Then each takes at least one byte.
        let packed = field.element == SCALAR_BYTES && field.message.is_none();
        self.decoded += if packed { field.element * length.min(DECODED_BYTES_MAX) } else { field.element };
        match field.message {
            Some(message) if length > 0 && self.levels.len() < DEPTH_MAX => {
                // `at` does not include the last byte of the length yet.
                self.levels.push((message, (self.at + 1).saturating_add(length)));
                Step::Tag(0, 0)
            }
            _ if length == 0 => Step::Tag(0, 0),
            _ => Step::Skip(length),
        }
    }
}

/// Adds seven more bits to a number. Returns None if the number becomes too long.
fn more(value: u64, bits: u32, byte: u8) -> Option<u64> {
    (bits < 64).then(|| value | u64::from(byte & 0x7f) << bits)
}

#[cfg(test)]
mod tests {
    use z4_proto::v1;

    use super::*;

    fn schema() -> Schema {
        Schema::new(z4_proto::FILE_DESCRIPTOR_SET)
    }

    fn method(path: &str) -> Method {
        schema().shared.methods[path]
    }

    fn decoded(path: &str, message: &[u8], piece: usize) -> usize {
        let schema = schema();
        let mut reader = schema.reader(method(path));
        message.chunks(piece).map(|piece| reader.read(piece)).last().unwrap_or_default()
    }

    #[test]
    fn the_proto_files_say_what_methods_are_like() {
        let push = method("/z4.v1.Tasks/Push");
        assert!(push.client_streams && push.server_streams);
        let get = method("/z4.v1.Tasks/GetTask");
        assert!(!get.client_streams && !get.server_streams);
    }

    #[test]
    fn the_memory_of_a_message_is_estimated_however_it_is_cut() {
        let task = v1::NewTask {
            payload: vec![7; 300].into(),
            metadata: (0..3).map(|n| (format!("key {n}"), "value".to_owned())).collect(),
            after: vec!["x".to_owned(); 5],
            ..Default::default()
        };
        let batch =
            v1::BatchCreateTasksRequest { queue: "q".into(), tasks: vec![task; 10], ..Default::default() };
        let batch = batch.encode_to_vec();
        let path = "/z4.v1.Tasks/BatchCreateTasks";
        let whole = decoded(path, &batch, usize::MAX);
        // The expected memory: the structs themselves, and two texts for each label.
        let expected = 10 * (size_of::<v1::NewTask>() + 3 * 2 * 24 + 5 * 24);
        assert!((expected / 2..expected * 2).contains(&whole), "{whole} is not near {expected}");
        for piece in 1..20 {
            assert_eq!(decoded(path, &batch, piece), whole);
        }
    }

    #[test]
    fn items_that_are_tiny_on_the_wire_are_counted_at_every_depth() {
        let empty_tasks = [0x12, 0].repeat(1_000);
        let path = "/z4.v1.Tasks/BatchCreateTasks";
        assert!(decoded(path, &empty_tasks, 7) > 1_000 * size_of::<v1::NewTask>() / 2);
        let task = v1::NewTask { after: vec![String::new(); 1_000], ..Default::default() };
        let nested = v1::CreateTaskRequest { task: Some(task), ..Default::default() }.encode_to_vec();
        assert!(decoded("/z4.v1.Tasks/CreateTask", &nested, usize::MAX) > 1_000 * 24);
        let shards = v1::ListQueuesRequest { shards: vec![1; 1_000], ..Default::default() }.encode_to_vec();
        assert!(decoded("/z4.v1.Tasks/ListQueues", &shards, usize::MAX) >= 1_000 * 4);
    }

    #[test]
    fn malformed_bytes_are_left_to_the_decoder() {
        for bytes in [&[0xff; 40][..], &[0x12, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f, 1], &[0x0f]] {
            decoded("/z4.v1.Tasks/BatchCreateTasks", bytes, 3);
        }
    }
}
