//! The type of a task, such as `send_receipt`. It is stored among its labels, and the doors show it apart (ADR-0052).

/// The name of the label that holds the type.
pub const TYPE_LABEL: &str = "z4.type";

/// Returns the type of a task with these labels.
#[must_use]
pub fn task_type(labels: &[(String, String)]) -> Option<&str> {
    labels.iter().find(|(name, _)| name == TYPE_LABEL).map(|(_, value)| value.as_str())
}

/// Removes the type from the labels, and returns it. It is empty if the task has none.
pub fn take_task_type(labels: &mut Vec<(String, String)>) -> String {
    let at = labels.iter().position(|(name, _)| name == TYPE_LABEL);
    at.map(|at| labels.remove(at).1).unwrap_or_default()
}

/// Sets the type in labels that are sorted by name. An empty one changes nothing.
pub fn set_task_type(labels: &mut Vec<(String, String)>, task_type: String) {
    if task_type.is_empty() {
        return;
    }
    match labels.binary_search_by(|(name, _)| name.as_str().cmp(TYPE_LABEL)) {
        Ok(at) => labels[at].1 = task_type,
        Err(at) => labels.insert(at, (TYPE_LABEL.to_owned(), task_type)),
    }
}
