//! Finds the arguments in a task of Celery or Django. Their payloads begin with much that nobody looks for.
//!
//! # Not here
//! - The body of Celery's message, which can have any format. We show the summary in its headers, from which an
//!   application may have left out secrets. It stays as it is if somebody edits the body.

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use z4_proto::v1::Task;

/// How many bytes of a payload we parse at most. This keeps long lists fast.
const READ_MAX: usize = 32 << 10;

#[derive(Deserialize)]
struct CeleryHeaders {
    argsrepr: String,
    kwargsrepr: String,
}

#[derive(Deserialize)]
struct DjangoCall {
    task: String,
    args: Value,
    kwargs: Value,
}

/// Returns the positional and the named arguments, if the task is one of Celery or Django.
pub(crate) fn of(task: &Task) -> Option<String> {
    let first_line = task.payload[..task.payload.len().min(READ_MAX)].split(|byte| *byte == b'\n').next()?;
    let (positional, named) = if task.metadata.contains_key("celery_id") {
        let (headers, ..): (CeleryHeaders, IgnoredAny, IgnoredAny, IgnoredAny) =
            serde_json::from_slice(first_line).ok()?;
        (headers.argsrepr, headers.kwargsrepr)
    } else {
        let name = task.metadata.get("task")?;
        let call = serde_json::from_slice::<DjangoCall>(first_line).ok().filter(|call| call.task == *name)?;
        (call.args.to_string(), call.kwargs.to_string())
    };

    Some(match (&*positional, &*named) {
        (_, "{}") => positional,
        ("()" | "[]", _) => named,
        _ => format!("{positional} {named}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(label: &str, payload: &'static [u8]) -> Option<String> {
        let metadata = [(label.to_owned(), "send".to_owned())].into();
        of(&Task { metadata, payload: payload.into(), ..Task::default() })
    }

    #[test]
    fn arguments_are_found_only_in_tasks_of_celery_and_django() {
        let pickled =
            b"[{\"argsrepr\":\"(1, 2)\",\"kwargsrepr\":\"{'to': 3}\"},{},\"\",\"binary\"]\n\x80\x04";
        assert_eq!(arguments("celery_id", pickled).as_deref(), Some("(1, 2) {'to': 3}"));

        let call = br#"{"task": "send", "args": [], "kwargs": {"to": 3}}"#;
        assert_eq!(arguments("task", call).as_deref(), Some(r#"{"to":3}"#));
        assert_eq!(arguments("other", call), None);
        assert_eq!(arguments("celery_id", call), None);
    }
}
