//! Starts tokio's tasks with little code to compile.
//!
//! All code that manages a task is compiled again for each type of future, and for each scheduler. All boxed futures
//! with the same output share one copy. The price is one allocation at the start of a task.

use std::pin::Pin;

use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};

/// How long one step may take, such as a capture or a sync of 16 GB on an SD card.
pub const WORK_MAX: std::time::Duration = std::time::Duration::from_secs(1800);

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// As [`tokio::spawn`].
#[track_caller]
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(Box::pin(task) as BoxFuture<T>)
}

/// As [`tokio::task::spawn_blocking`].
#[track_caller]
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    tokio::task::spawn_blocking(Box::new(work) as Box<dyn FnOnce() -> T + Send>)
}

/// Extends the types of tokio that start tasks.
pub trait SpawnTask<T> {
    /// What `spawn` of this type returns.
    type Handle;

    /// As `spawn` of this type.
    fn spawn_boxed(self, task: impl Future<Output = T> + Send + 'static) -> Self::Handle;
}

impl<T: Send + 'static> SpawnTask<T> for &mut JoinSet<T> {
    type Handle = AbortHandle;

    fn spawn_boxed(self, task: impl Future<Output = T> + Send + 'static) -> AbortHandle {
        self.spawn(Box::pin(task) as BoxFuture<T>)
    }
}

impl<T: Send + 'static> SpawnTask<T> for &Handle {
    type Handle = JoinHandle<T>;

    fn spawn_boxed(self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.spawn(Box::pin(task) as BoxFuture<T>)
    }
}
