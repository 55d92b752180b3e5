//! What the commands of the key-value store share: ranges of keys, and how a key and its value are printed.
//!
//! Keys and values are any bytes. JSON has them as text if they are UTF-8, and otherwise as base 64 in a field with
//! another name, as with the payloads of tasks. A key's `revision` is that of its last change, which etcd calls
//! `mod_revision`.

use serde_json::{Value, json};
use z4_proto::etcd::{KeyValue, ResponseHeader};

use crate::output;

/// The smallest key. As the end of a range, it means that the range has no end.
pub(crate) const UNBOUNDED: &[u8] = &[0];
/// The store accepts requests up to this size.
pub(crate) const REQUEST_BYTES_MAX: usize = 8 << 20;

/// Returns the start and the end of the range of all keys that begin with `prefix`.
pub(crate) fn prefix_range(prefix: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let end = match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => [&prefix[..last], &[prefix[last] + 1]].concat(),
        None => UNBOUNDED.to_vec(),
    };
    (if prefix.is_empty() { UNBOUNDED } else { prefix }.to_vec(), end)
}

/// Returns the revision that the store had when it answered.
pub(crate) fn revision(header: Option<ResponseHeader>) -> i64 {
    header.unwrap_or_default().revision
}

/// Returns a key and its revisions as JSON, with or without its value.
pub(crate) fn json(pair: &KeyValue, with_value: bool) -> Value {
    let mut json = json!({});
    let mut add = |name: &str, bytes: &[u8]| match std::str::from_utf8(bytes) {
        Ok(text) => json[name] = text.into(),
        Err(_) => json[format!("{name}_base64")] = output::base64(bytes).into(),
    };
    add("key", &pair.key);
    if with_value {
        add("value", &pair.value);
    }
    json["revision"] = pair.mod_revision.into();
    // A deleted key has neither.
    if pair.version > 0 {
        json["create_revision"] = pair.create_revision.into();
        json["version"] = pair.version.into();
    }
    if pair.lease != 0 {
        json["lease"] = lease(pair).into();
    }
    json
}

/// Returns the id of a key's lease as etcdctl writes it. Empty if the key has no lease.
pub(crate) fn lease(pair: &KeyValue) -> String {
    if pair.lease == 0 { String::new() } else { format!("{:016x}", pair.lease) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_range_of_a_prefix_ends_behind_its_last_key() {
        assert_eq!(prefix_range(b"a/"), (b"a/".to_vec(), b"a0".to_vec()));
        assert_eq!(prefix_range(b"a\xff").1, b"b");
        assert_eq!(prefix_range(b"\xff").1, UNBOUNDED);
        assert_eq!(prefix_range(b""), (vec![0], vec![0]));
    }

    #[test]
    fn bytes_that_are_not_text_survive_json() {
        let pair =
            KeyValue { key: "a".into(), value: vec![0xff].into(), mod_revision: 3, ..Default::default() };
        assert_eq!(json(&pair, true), json!({"key": "a", "value_base64": "/w==", "revision": 3}));
    }
}
