//! Spawns tasks that are not on the message path.
//!
//! Tokio compiles a task's machinery for every type of future and each of its schedulers, which takes about 7 KB of
//! machine code per call of `tokio::spawn`. These functions box the future, so all tasks with the same output share
//! one copy. That costs one allocation per task; tasks that are spawned for each message use Tokio's functions.

use std::pin::Pin;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Like [`tokio::spawn`].
#[track_caller]
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    spawn_on(&Handle::current(), future)
}

/// Like [`Handle::spawn`].
pub fn spawn_on<T: Send + 'static>(
    runtime: &Handle,
    future: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    runtime.spawn::<Pin<Box<dyn Future<Output = T> + Send>>>(Box::pin(future))
}

/// Like [`tokio::task::spawn_local`].
#[track_caller]
pub fn spawn_local<T: 'static>(future: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    tokio::task::spawn_local::<Pin<Box<dyn Future<Output = T>>>>(Box::pin(future))
}
