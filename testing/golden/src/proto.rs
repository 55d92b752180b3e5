//! The facts of .proto files: all fields, values of enums, and methods. Names count too, because JSON has them.

use prost::Message as _;
use prost_types::field_descriptor_proto::Label;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

use crate::recordings::{RecordedFacts, pin};

const ADVICE: &str = "Programs were built from the released .proto files. Add new fields, values and methods, and mark \
    old ones as deprecated, but keep their names, numbers and types.";

/// Panics unless the encoded `descriptors` have all that the releases have recorded under `name`.
pub fn pin_proto(name: &str, descriptors: &[u8]) {
    let files = FileDescriptorSet::decode(descriptors).expect("is a set of descriptors").file;
    let mut facts = RecordedFacts::new();
    for file in files.iter().filter(|file| file.package() != "google.protobuf") {
        add_messages(file.package(), &file.message_type, &mut facts);
        add_enums(file.package(), &file.enum_type, &mut facts);
        for service in &file.service {
            for method in &service.method {
                let side =
                    |is_stream, message| format!("{}{message}", if is_stream { "stream " } else { "" });
                let input = side(method.client_streaming(), method.input_type());
                let output = side(method.server_streaming(), method.output_type());
                let path = format!("{}.{}/{}", file.package(), service.name(), method.name());
                facts.insert(path, format!("{input} returns {output}"));
            }
        }
    }
    pin(name, &facts, ADVICE);
}

fn add_messages(scope: &str, messages: &[DescriptorProto], facts: &mut RecordedFacts) {
    for message in messages {
        let scope = format!("{scope}.{}", message.name());
        add_messages(&scope, &message.nested_type, facts);
        add_enums(&scope, &message.enum_type, facts);
        for field in &message.field {
            let kind = field.type_name.as_deref().unwrap_or(field.r#type().as_str_name());
            let label = match field.oneof_index {
                _ if field.label() == Label::Repeated => "repeated ".to_owned(),
                _ if field.proto3_optional() => "optional ".to_owned(),
                Some(oneof) => format!("oneof {} ", message.oneof_decl[oneof as usize].name()),
                None => String::new(),
            };
            let value = format!("{} {label}{kind} {}", field.number(), field.json_name());
            facts.insert(format!("{scope}.{}", field.name()), value);
        }
    }
}

fn add_enums(scope: &str, enums: &[EnumDescriptorProto], facts: &mut RecordedFacts) {
    for each in enums {
        for value in &each.value {
            facts.insert(format!("{scope}.{}.{}", each.name(), value.name()), value.number().to_string());
        }
    }
}
