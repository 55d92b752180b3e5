//! Runs blocking work on tokio's thread pool. Hosts and their service use only this, so that they can be simulated.

use std::any::Any;

use tokio::task::{JoinError, JoinHandle};
use z4_env::simulation::{self, BlockingWork};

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

/// Like [`run_blocking`], for work that waits with [`z4_env::thread`].
pub(crate) async fn run_thread_body<T: Send + 'static>(
    body: impl Future<Output = T> + Send + 'static,
) -> Result<T, JoinError> {
    if simulation::is_active() {
        return Ok(body.await);
    }
    run_blocking(|| z4_env::thread::block_on(body)).await
}

fn spawn(work: Box<dyn FnOnce() -> AnyResult + Send>) -> JoinHandle<AnyResult> {
    if simulation::is_active() {
        return tokio::spawn(async {
            simulation::delay(BlockingWork::Background).await;
            work()
        });
    }
    tokio::task::spawn_blocking(work)
}
