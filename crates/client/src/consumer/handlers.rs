//! Chooses the handler of a task by its type.
//!
//! A consumer declares its types, so tasks of other types wait for a worker that handles them. Servers of 0.2.0 ignore
//! that, and deliver any type. Such an attempt fails like any other, so that a newer worker can get the retry. Giving
//! the task back instead would make it go round for ever.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;

use z4_types::limits::CONSUMER_TYPES_MAX;

use super::outcome::Outcome;
use super::{HandlerError, HandlerOutput, HandlerSuccess};
use crate::Task;

type Handler = Box<dyn Fn(Task) -> Pin<Box<dyn Future<Output = Outcome> + Send>> + Send + Sync>;

/// A handler for each type of task. Tasks of other types wait for another consumer, and use no attempts.
///
/// ```no_run
/// # use z4_client::{Client, Error, HandlerError, Handlers, Task};
/// # async fn send_receipt(_: Task) -> Result<(), HandlerError> { Ok(()) }
/// # async fn render(_: Task) -> Result<String, HandlerError> { Ok(String::new()) }
/// # fn example(client: Client) -> Result<(), Error> {
/// let handlers = Handlers::new().on("send_receipt", send_receipt).on("render", render);
/// let consumer = client.consumer("mail").run_by_type(handlers)?;
/// # Ok(())
/// # }
/// ```
#[derive(Default)]
#[must_use]
pub struct Handlers {
    by_type: BTreeMap<String, Handler>,
    otherwise: Option<Handler>,
}

impl Handlers {
    /// Returns a set without handlers.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the handler for a type.
    ///
    /// # Panics
    /// Panics if the type has a handler already.
    #[track_caller]
    pub fn on<F, D>(mut self, task_type: &str, handler: impl Fn(Task) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<D, HandlerError>> + Send + 'static,
        D: HandlerOutput,
    {
        let earlier = self.by_type.insert(task_type.to_owned(), boxed(handler));
        assert!(earlier.is_none(), "the type {task_type} has two handlers; remove one");
        self
    }

    /// Sets the handler for all other types, and for tasks without a type.
    pub fn otherwise<F, D>(mut self, handler: impl Fn(Task) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<D, HandlerError>> + Send + 'static,
        D: HandlerOutput,
    {
        self.otherwise = Some(boxed(handler));
        self
    }

    /// Runs the handler for this task, and returns its result. A test can call this with [`Task::for_test`].
    ///
    /// # Errors
    /// Those of the handler, or that there is none.
    pub fn handle(
        &self,
        task: Task,
    ) -> impl Future<Output = Result<HandlerSuccess, HandlerError>> + Send + use<> {
        let own = self.by_type.get(task.task_type.as_deref().unwrap_or_default());
        match own.or(self.otherwise.as_ref()) {
            Some(handler) => handler(task),
            None => Box::pin(std::future::ready(Err(self.missing(&task)))),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_type.is_empty() && self.otherwise.is_none()
    }

    /// Returns the types to ask for. There are none if any type will do, or if they are too many to declare.
    pub(super) fn declared_types(&self) -> Vec<String> {
        let is_selective = self.otherwise.is_none() && self.by_type.len() <= CONSUMER_TYPES_MAX;
        self.by_type.keys().filter(|_| is_selective).cloned().collect()
    }

    fn missing(&self, task: &Task) -> HandlerError {
        let what = match &task.task_type {
            Some(name) => format!("the type {name}; add one, or push such tasks to another queue"),
            None => "tasks without a type; give them one, or add a handler with `otherwise`".to_owned(),
        };
        let known = Vec::from_iter(self.by_type.keys().map(String::as_str)).join(", ");
        // A line of this library would not help anybody.
        HandlerError::new(format!("this worker has no handler for {what}. It handles: {known}"))
            .stack_trace("")
    }
}

impl fmt::Debug for Handlers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Handlers").field(&self.by_type.keys()).finish()
    }
}

fn boxed<F, D>(handler: impl Fn(Task) -> F + Send + Sync + 'static) -> Handler
where
    F: Future<Output = Result<D, HandlerError>> + Send + 'static,
    D: HandlerOutput,
{
    Box::new(move |task| {
        let running = handler(task);
        Box::pin(async move { running.await.map(D::into_success) })
    })
}
