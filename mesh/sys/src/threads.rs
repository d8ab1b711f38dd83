//! Starts threads with little code to compile.
//!
//! `Builder::spawn` is compiled again for each closure. All boxed closures with the same result share one copy.

use std::io;
use std::thread::{Builder, JoinHandle};

/// Extends the builder of threads.
pub trait SpawnThread {
    /// As [`Builder::spawn`].
    fn spawn_boxed<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<JoinHandle<T>>;
}

impl SpawnThread for Builder {
    fn spawn_boxed<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<JoinHandle<T>> {
        self.spawn(Box::new(work) as Box<dyn FnOnce() -> T + Send>)
    }
}
