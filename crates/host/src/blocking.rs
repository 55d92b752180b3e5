//! Runs blocking work on tokio's thread pool, for generic callers.

use std::any::Any;

use tokio::task::{JoinError, JoinHandle};

type AnyResult = Box<dyn Any + Send>;

/// Runs `work` on a thread that may block, and returns its result. If the future is dropped, the work continues.
///
/// `spawn_blocking` compiles a copy of tokio's task machinery for each closure type. This function shares one copy.
///
/// # Errors
/// If `work` panics, or the runtime is shutting down.
pub async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    let result = spawn(Box::new(|| Box::new(work()))).await?;
    Ok(*result.downcast().expect("the work returns a T"))
}

fn spawn(work: Box<dyn FnOnce() -> AnyResult + Send>) -> JoinHandle<AnyResult> {
    tokio::task::spawn_blocking(work)
}
