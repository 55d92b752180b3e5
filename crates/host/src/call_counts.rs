//! Counts the calls that doors have answered, by method and by status code. The gRPC door counts, and the HTTP
//! door shows the numbers in `/metrics`.
//!
//! # Invariants
//! - At most `METHODS_MAX` methods have counters of their own. All others share one.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// How many gRPC methods can have counters of their own. There are fewer methods than this.
const METHODS_MAX: usize = 256;
/// The name under which calls are counted if their method has no counters of its own.
const OTHER: &str = "_other";

/// The counters of answered calls. See the documentation of the module.
#[derive(Debug, Default)]
pub struct CallCounts(Mutex<BTreeMap<Box<str>, BTreeMap<&'static str, u64>>>);

impl CallCounts {
    /// Counts a call that was answered. `method` is None if there is no such method, because callers can send any name.
    pub fn count(&self, method: Option<&str>, code: &'static str) {
        let mut methods = self.0.lock();
        let method = method.filter(|method| methods.len() < METHODS_MAX || methods.contains_key(*method));
        let method = method.unwrap_or(OTHER);
        let codes = match methods.get_mut(method) {
            Some(codes) => codes,
            None => methods.entry(method.into()).or_default(),
        };
        *codes.entry(code).or_default() += 1;
    }

    /// Returns how many calls each method has answered with each status code.
    #[must_use]
    pub fn all(&self) -> Vec<(String, &'static str, u64)> {
        let methods = self.0.lock();
        let codes = methods.iter().flat_map(|(method, codes)| {
            codes.iter().map(|(code, count)| (method.to_string(), *code, *count))
        });
        codes.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn made_up_method_names_do_not_fill_the_memory() {
        let calls = CallCounts::default();
        calls.count(Some("Tasks/Get"), "OK");
        for n in 0..1_000 {
            calls.count(Some(&format!("Tasks/{n}")), "OK");
            calls.count(None, "UNIMPLEMENTED");
        }
        calls.count(Some("Tasks/Get"), "OK");
        let all = calls.all();
        assert!(all.len() <= METHODS_MAX + 2, "{}", all.len());
        assert!(all.contains(&("Tasks/Get".into(), "OK", 2)));
        assert!(all.contains(&(OTHER.into(), "UNIMPLEMENTED", 1_000)));
        assert_eq!(all.iter().map(|(.., count)| count).sum::<u64>(), 2_002);
    }
}
