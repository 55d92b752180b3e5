//! Writes an answer of the query protocol. Lists and maps have no element of their own: their items are repeated.

use quick_xml::escape::partial_escape;
use serde_json::Value;

use super::is_allowed;

pub(super) fn success(action: &str, output: &Value, request_id: &str) -> String {
    let mut xml = Xml { text: String::new(), action };
    if !output.is_null() {
        xml.field(&format!("{action}Result"), output);
    }
    xml.element("ResponseMetadata", |xml| xml.text("RequestId", request_id));
    xml.into_document()
}

pub(super) fn failure(error: &Value, request_id: &str) -> String {
    let mut xml = Xml { text: String::new(), action: "Error" };
    xml.field("Error", error);
    xml.text("RequestId", request_id);
    xml.into_document()
}

struct Xml<'a> {
    text: String,
    action: &'a str,
}

impl Xml<'_> {
    fn field(&mut self, name: &str, value: &Value) {
        match value {
            Value::Array(items) => {
                let name = self.item_name(name);
                for item in items {
                    self.field(&name, item);
                }
            }
            Value::Object(map) if matches!(name, "Attributes" | "MessageAttributes" | "Tags") => {
                for (key, value) in map {
                    self.element(&self.item_name(name), |xml| {
                        xml.text(if name == "Tags" { "Key" } else { "Name" }, key);
                        xml.field("Value", value);
                    });
                }
            }
            Value::Object(fields) => self.element(name, |xml| {
                for (name, value) in fields {
                    xml.field(name, value);
                }
            }),
            Value::String(text) => self.text(name, text),
            other => self.text(name, &other.to_string()),
        }
    }

    fn item_name(&self, list: &str) -> String {
        match list {
            "Successful" | "Results" => format!("{}ResultEntry", self.action),
            "Failed" => "BatchResultErrorEntry".into(),
            "queueUrls" => "QueueUrl".into(),
            plural => plural.trim_end_matches('s').into(),
        }
    }

    fn text(&mut self, name: &str, text: &str) {
        // A parser would turn a plain carriage return into a line feed, and the MD5 sum would not match.
        let text = partial_escape(text).replace('\r', "&#xD;").replace(|one| !is_allowed(one), "\u{fffd}");
        self.element(name, |xml| xml.text += &text);
    }

    fn element(&mut self, name: &str, content: impl FnOnce(&mut Self)) {
        self.text.extend(["<", name, ">"]);
        content(self);
        self.text.extend(["</", name, ">"]);
    }

    fn into_document(self) -> String {
        let Self { text, action } = self;
        format!(
            r#"<?xml version="1.0"?><{action}Response xmlns="http://queue.amazonaws.com/doc/2012-11-05/">{text}</{action}Response>"#
        )
    }
}
