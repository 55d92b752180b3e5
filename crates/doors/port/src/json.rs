//! Converts messages between protobuf and JSON, according to the .proto files of a door.
//!
//! The rules are those of protobuf's JSON format: bytes are base64, numbers with 64 bits are strings, a `Timestamp` is
//! a date as in RFC 3339, a `Duration` is a text like `"1.5s"`, and fields with default values are left out. A request
//! may name a field as the .proto file does (`max_attempts`) or in camel case (`maxAttempts`).
//!
//! `prost-reflect` does the work. It knows messages only by their descriptors, so each one passes through its encoded
//! form:
//!
//! ```text
//!   JSON ◄──► DynamicMessage ◄──► protobuf bytes ◄──► the generated Rust type
//! ```
//!
//! # Not here
//! - Paths, HTTP statuses and streams. They differ from door to door.
//!
//! Sources: Protocol Buffers, "ProtoJSON Format".

use prost::{Message as _, Name};
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor, SerializeOptions,
};
use serde_json::Value;

/// The choices that protobuf's JSON format leaves to a door.
#[derive(Debug, Clone, Copy)]
pub struct JsonStyle {
    /// Whether answers name their fields in camel case, and not as the .proto files do.
    pub camel_case: bool,
    /// Whether unknown names of fields and of enum values are errors. Otherwise they are ignored.
    pub refuses_unknown: bool,
}

/// Converts the messages of one API between protobuf and JSON. Cheap to clone.
#[derive(Debug, Clone)]
pub struct JsonTranscoder {
    descriptors: DescriptorPool,
    style: JsonStyle,
}

impl JsonTranscoder {
    /// Creates a converter for the messages in an encoded `FileDescriptorSet`.
    ///
    /// # Panics
    /// Panics if the descriptors are not valid. Those from the protobuf compiler always are.
    #[must_use]
    pub fn new(descriptors: &[u8], style: JsonStyle) -> Self {
        let descriptors = DescriptorPool::decode(descriptors).expect("a compiler has made the descriptors");
        Self { descriptors, style }
    }

    /// Returns the descriptors of all messages and services of the API.
    #[must_use]
    pub fn descriptors(&self) -> &DescriptorPool {
        &self.descriptors
    }

    /// Returns the descriptor of the message `M`.
    ///
    /// # Panics
    /// Panics if `M` does not belong to this API.
    #[must_use]
    pub fn descriptor<M: Name>(&self) -> MessageDescriptor {
        let name = M::full_name();
        self.descriptors
            .get_message_by_name(&name)
            .unwrap_or_else(|| panic!("this API has no message {name}"))
    }

    /// Converts JSON to a message.
    ///
    /// # Errors
    /// If `value` is not such a message. The text is meant for the client.
    pub fn read<M: Name + Default>(&self, value: &Value) -> Result<M, String> {
        M::decode(&self.to_protobuf(self.descriptor::<M>(), value)?[..]).map_err(|error| error.to_string())
    }

    /// Converts a message to JSON.
    ///
    /// # Errors
    /// If JSON has no form for one of its values, such as a date after the year 9999.
    pub fn write<M: Name>(&self, message: &M) -> Result<String, String> {
        self.to_json(self.descriptor::<M>(), &message.encode_to_vec())
    }

    /// Converts JSON to an encoded message, for callers that do not know its Rust type.
    ///
    /// # Errors
    /// As [`JsonTranscoder::read`].
    pub fn to_protobuf(&self, message: MessageDescriptor, value: &Value) -> Result<Vec<u8>, String> {
        let options = DeserializeOptions::new().deny_unknown_fields(self.style.refuses_unknown);
        let message = DynamicMessage::deserialize_with_options(message, value, &options);
        Ok(message.map_err(|error| error.to_string())?.encode_to_vec())
    }

    /// Does the same as [`JsonTranscoder::to_protobuf`] for JSON that is not parsed yet.
    pub(crate) fn text_to_protobuf(
        &self,
        message: MessageDescriptor,
        text: &[u8],
    ) -> Result<Vec<u8>, String> {
        let options = DeserializeOptions::new().deny_unknown_fields(self.style.refuses_unknown);
        let mut parser = serde_json::Deserializer::from_slice(text);
        let message = DynamicMessage::deserialize_with_options(message, &mut parser, &options);
        message
            .and_then(|message| parser.end().map(|()| message.encode_to_vec()))
            .map_err(|error| error.to_string())
    }

    /// Converts an encoded message to JSON, for callers that do not know its Rust type.
    ///
    /// # Errors
    /// As [`JsonTranscoder::write`], or if `bytes` are not such a message.
    pub fn to_json(&self, message: MessageDescriptor, bytes: &[u8]) -> Result<String, String> {
        let message = DynamicMessage::decode(message, bytes).map_err(|error| error.to_string())?;
        let options = SerializeOptions::new().use_proto_field_name(!self.style.camel_case);
        let mut json = serde_json::Serializer::new(Vec::with_capacity(bytes.len() * 2));
        message.serialize_with_options(&mut json, &options).map_err(|error| error.to_string())?;
        Ok(String::from_utf8(json.into_inner()).expect("JSON is UTF-8"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use z4_proto::v1::new_task::Schedule;
    use z4_proto::v1::{NewTask, Rate};
    use z4_proto::{Duration, FILE_DESCRIPTOR_SET, Timestamp};

    use super::*;

    fn converter(refuses_unknown: bool) -> JsonTranscoder {
        JsonTranscoder::new(FILE_DESCRIPTOR_SET, JsonStyle { camel_case: true, refuses_unknown })
    }

    /// Checks that `text` and `message` are converted to each other.
    fn check<M: Name + Default + PartialEq + std::fmt::Debug>(text: &str, message: M) {
        let json = converter(true);
        assert_eq!(json.write(&message).as_deref(), Ok(text));
        assert_eq!(json.read(&serde_json::from_str(text).expect("JSON")), Ok(message));
    }

    #[test]
    fn the_task_api_can_be_carried_with_its_maps_times_and_fractions() {
        let task = NewTask {
            payload: "hi".into(),
            metadata: [("to".to_owned(), "ann".to_owned())].into(),
            schedule: Some(Schedule::Delay(Duration { seconds: 1, nanos: 500_000_000 })),
            max_attempts: Some(0),
            ..NewTask::default()
        };
        check(r#"{"payload":"aGk=","metadata":{"to":"ann"},"delay":"1.500s","maxAttempts":0}"#, task);
        let schedule = Some(Schedule::DeliverAt(Timestamp { seconds: 86_400, nanos: 0 }));
        check(r#"{"deliverAt":"1970-01-02T00:00:00Z"}"#, NewTask { schedule, ..NewTask::default() });
        check(r#"{"perSecond":0.25}"#, Rate { per_second: 0.25, burst: None });
    }

    #[test]
    fn the_door_chooses_whether_unknown_fields_are_errors() {
        let misspelt = json!({"per_second": 2, "bust": 3});
        assert_eq!(converter(false).read(&misspelt), Ok(Rate { per_second: 2.0, burst: None }));
        assert!(converter(true).read::<Rate>(&misspelt).is_err_and(|why| why.contains("bust")));
    }
}
