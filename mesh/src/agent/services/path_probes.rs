//! Looks at paths whose file system may hang, such as a network share whose server is gone.
//!
//! A thread that hangs there cannot be ended. So each path gets at most one thread, and nobody waits long for it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hedgerow_sys::tasks::spawn_blocking;
use tokio::time::timeout;

/// Shorter than the time for which an active waits for the answer of its standby.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Held by the thread that looks at a path.
type PathLock = Arc<tokio::sync::Mutex<()>>;

#[derive(Clone, Default, Debug)]
pub(super) struct PathProbes(Arc<Mutex<BTreeMap<String, PathLock>>>);

impl PathProbes {
    /// Runs `probe` in a thread. None: the path does not answer in time.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        path: &str,
        probe: impl FnOnce(String) -> T + Send + 'static,
    ) -> Option<T> {
        let (lock, path) = (self.lock_of(path), path.to_owned());
        let result = async {
            let guard = lock.lock_owned().await;
            let finished = spawn_blocking(move || {
                let _guard = guard;
                probe(path)
            });
            finished.await.ok()
        };
        timeout(PROBE_TIMEOUT, result).await.ok()?
    }

    fn lock_of(&self, path: &str) -> PathLock {
        let mut locks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(path.to_owned()).or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_path_that_hangs_gets_no_second_thread_and_blocks_no_other_path() {
        let (probes, (release, hang)) = (PathProbes::default(), std::sync::mpsc::channel::<()>());
        assert_eq!(probes.run("/nfs", move |_| hang.recv()).await, None);
        assert_eq!(probes.run("/nfs", |_| ()).await, None);
        assert_eq!(probes.run("/usb", |path| path).await.as_deref(), Some("/usb"));

        drop(release);
        assert_eq!(probes.run("/nfs", |_| ()).await, Some(()));
    }
}
