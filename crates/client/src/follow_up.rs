//! Tasks that z4 creates because something else has happened: an ack, or the beginning or the end of a batch.

use z4_proto::convert::task_bytes;
use z4_proto::v1;

use crate::trace::Sending;
use crate::values::STRING_LABEL;
use crate::{NewTask, Task};

/// How many bytes a label or an id in `after` takes at most in a request, besides the text of the label.
const ENTRY_BYTES: usize = 32;

/// A task and its queue, for [`Verdict::AckThen`](crate::Verdict::AckThen).
#[derive(Debug, Clone, PartialEq)]
pub struct FollowUp(pub(crate) v1::FollowUp);

/// A task has no floating-point numbers.
impl Eq for FollowUp {}

impl FollowUp {
    /// Returns a follow-up. The task cannot have `after`, and can join only the batch of the task that is acked. If its
    /// key is taken and its policy refuses it, it is created as a dead task without the key.
    #[must_use]
    pub fn new(queue: impl Into<String>, mut task: NewTask) -> Self {
        let queue = queue.into();
        let _span = Sending::begin(&queue, std::slice::from_mut(&mut task));
        Self(v1::FollowUp { queue, task: Some(task.0) })
    }

    /// Returns the queue in which the task is created.
    #[must_use]
    pub fn queue(&self) -> &str {
        &self.0.queue
    }

    /// Returns the task as its handler would get it, with its payload, type, labels, key and group. A test can inspect
    /// it, or pass it to the next handler. The other fields are those of [`Task::for_test`].
    #[must_use]
    pub fn to_test_task(&self) -> Task {
        let mut task = self.0.task.clone().unwrap_or_default();
        let filled = |text: String| Some(text).filter(|text| !text.is_empty());
        Task {
            string_label: task.metadata.remove(STRING_LABEL),
            metadata: task.metadata,
            task_type: filled(task.r#type),
            key: filled(task.key),
            group: filled(task.group),
            ..Task::for_test(self.queue(), task.payload)
        }
    }

    /// Estimates its size in a request, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let of_task = |task: &v1::NewTask| {
            let entries = task.metadata.len() + task.after.len();
            task_bytes(task) + task.key.len() + task.request_id.len() + entries * ENTRY_BYTES
        };
        self.0.queue.len() + self.0.task.as_ref().map_or(0, of_task)
    }
}
