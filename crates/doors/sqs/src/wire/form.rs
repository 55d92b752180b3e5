//! Reads a request of the query protocol into the tree that it would have as JSON.
//!
//! ```text
//! Attribute.1.Name=DelaySeconds&Attribute.1.Value=5      {"Attributes": {"DelaySeconds": "5"},
//! &TagKey.2=b&TagKey.1=a                                  "TagKeys": ["a", "b"]}
//! ```

use std::collections::BTreeMap;

use percent_encoding::percent_decode;
use serde_json::{Map, Value};

use crate::error::{Error, ErrorShape, missing};

/// A full batch with all its attributes has about 400.
const PARAMETERS_MAX: usize = 1_000;
/// The longest real name, that of an attribute's value in a batch, has seven parts.
const NAME_PARTS_MAX: usize = 8;

/// The parameters whose names begin alike.
#[derive(Default)]
struct Node {
    text: String,
    /// By the next part of the name.
    below: BTreeMap<String, Node>,
}

pub(super) fn read(query: &[u8], body: &[u8]) -> Result<(String, Map<String, Value>), Error> {
    let mut root = Node::default();
    let pairs = [query, body].into_iter().flat_map(|text| text.split(|byte| *byte == b'&'));
    for (count, pair) in pairs.enumerate() {
        if count > PARAMETERS_MAX {
            return Err(ErrorShape::MalformedQueryString
                .because(format!("There are more than {PARAMETERS_MAX} parameters.")));
        }
        let mut halves = pair.splitn(2, |byte| *byte == b'=');
        let name = decode(halves.next().unwrap_or_default())?;

        let parts = name.splitn(NAME_PARTS_MAX, '.');
        let node = parts.fold(&mut root, |node, part| node.below.entry(part.to_owned()).or_default());
        node.text = decode(halves.next().unwrap_or_default())?;
    }

    let action = root.below.remove("Action").unwrap_or_default().text;
    Ok((action, root.into_fields()?))
}

/// `form_urlencoded` would replace bytes that are not UTF-8, and so change a message without a word.
fn decode(text: &[u8]) -> Result<String, Error> {
    let spaced = Vec::from_iter(text.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }));
    String::from_utf8(percent_decode(&spaced).collect()).map_err(|_| {
        ErrorShape::InvalidMessageContents
            .because("The request has bytes that are not UTF-8. Use base64 for them.")
    })
}

impl Node {
    fn into_value(self) -> Result<Value, Error> {
        Ok(if self.below.is_empty() { self.text.into() } else { self.into_fields()?.into() })
    }

    fn into_fields(self) -> Result<Map<String, Value>, Error> {
        let mut fields = Map::new();
        for (name, node) in self.below {
            // Some SDKs write the names of the JSON protocol, at least for what is empty.
            let singular = name.strip_suffix('s').unwrap_or(&name);
            let (name, value) = match singular {
                "Attribute" | "MessageAttribute" | "MessageSystemAttribute" => {
                    (format!("{singular}s"), node.into_map("Name")?)
                }
                "Tag" | "tag" => ("Tags".into(), node.into_map("Key")?),
                "AttributeName"
                | "MessageAttributeName"
                | "MessageSystemAttributeName"
                | "TagKey"
                | "AWSAccountId"
                | "StringListValue"
                | "BinaryListValue" => (format!("{singular}s"), node.into_list()?),
                "ActionName" | "Action" => ("Actions".into(), node.into_list()?),
                _ if name.ends_with("BatchRequestEntry") || name == "Entries" => {
                    ("Entries".into(), node.into_list()?)
                }
                _ => (name, node.into_value()?),
            };
            fields.insert(name, value);
        }
        Ok(fields)
    }

    fn into_list(self) -> Result<Value, Error> {
        self.into_items().into_iter().map(Self::into_value).collect()
    }

    fn into_map(self, key: &str) -> Result<Value, Error> {
        let mut map = Map::new();
        for mut item in self.into_items() {
            let name = item.below.remove(key).ok_or_else(|| missing(key))?.text;
            map.insert(name, item.below.remove("Value").unwrap_or_default().into_value()?);
        }
        Ok(map.into())
    }

    /// Returns the items in the order of their numbers. A single one needs no number.
    fn into_items(mut self) -> Vec<Self> {
        let mut numbered = Vec::new();
        for (part, node) in std::mem::take(&mut self.below) {
            match part.parse::<u32>() {
                Ok(number) => numbered.push((number, node)),
                Err(_) => drop(self.below.insert(part, node)),
            }
        }
        if !self.text.is_empty() || !self.below.is_empty() {
            numbered.push((0, self));
        }
        numbered.sort_by_key(|(number, _)| *number);
        numbered.into_iter().map(|(_, node)| node).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn items_are_ordered_by_number_and_a_single_one_needs_none() {
        let body =
            b"TagKey.10=c&TagKey.2=a+b&Attribute.Name=x&Attribute.Value=%C3%A9&AttributeName=All&Entries=";
        let (action, fields) = read(b"Action=Do", body).expect("valid");
        let expected = json!({ "TagKeys": ["a b", "c"], "Attributes": { "x": "é" }, "AttributeNames": ["All"], "Entries": [] });
        assert_eq!((&*action, Value::from(fields)), ("Do", expected));
    }

    #[test]
    fn bytes_that_are_no_text_are_refused() {
        assert_eq!(
            read(b"", b"MessageBody=%FF").expect_err("no text").shape,
            ErrorShape::InvalidMessageContents
        );
    }
}
