//! The type of a task, such as `send_receipt`. It is stored among its labels, and the doors show it apart (ADR-0052).

/// The name of the label that holds the type.
pub const TYPE_LABEL: &str = "z4.type";

/// Returns the type of a task with these labels.
#[must_use]
pub fn task_type(labels: &[(String, String)]) -> Option<&str> {
    crate::labels::get(labels, TYPE_LABEL)
}

/// Removes the type from the labels, and returns it. It is empty if the task has none.
pub fn take_task_type(labels: &mut Vec<(String, String)>) -> String {
    let at = labels.iter().position(|(name, _)| name == TYPE_LABEL);
    at.map(|at| labels.remove(at).1).unwrap_or_default()
}

/// Sets the type in labels that are sorted by name. An empty one changes nothing.
pub fn set_task_type(labels: &mut Vec<(String, String)>, task_type: String) {
    if !task_type.is_empty() {
        crate::labels::set(labels, TYPE_LABEL, task_type);
    }
}
