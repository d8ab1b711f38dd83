//! The driver's part in noticing a board that went back in time: it reports the positions of the logs, stores the notes
//! of the node, and sets aside what the node names.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use hedgerow_core::base::codec::DECODE_BYTES_MAX;
use hedgerow_core::interface::io::Input;
use hedgerow_core::interface::lineage::{LineageReport, Preserve};
use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;
use hedgerow_sys::files::{sync_folder, write_durably};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::board::home::LINEAGE;
use crate::copies::Copies;
use crate::copies::store_worker::{StoreWorker, StoreWorkers};

const NOTES: &str = "notes";
const NOTES_BYTES_MAX: u64 = 2 * DECODE_BYTES_MAX as u64;
/// The shortest time between two reports of the positions.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// Data that could not be set aside is tried again after this time. The node keeps it unchanged meanwhile.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a failed write of the notes.
const REWRITE_PAUSE: Duration = Duration::from_secs(5);

/// Follows the node after each round of inputs.
pub(super) struct LineageDriver {
    folder: PathBuf,
    stored: Vec<u8>,
    /// One write at a time, so that a stalled disk holds one thread.
    storing: Option<JoinHandle<io::Result<()>>>,
    /// Set if the last write has failed.
    rewrite_at: Option<Instant>,
    reported: Vec<LineageReport>,
    reported_at: Instant,
    preserving: BTreeMap<Instance, (Preserve, Instant)>,
}

impl LineageDriver {
    pub(super) fn new(home: &Path) -> Self {
        Self {
            folder: home.join(LINEAGE),
            stored: Vec::new(),
            storing: None,
            rewrite_at: None,
            reported: Vec::new(),
            reported_at: Instant::now(),
            preserving: BTreeMap::new(),
        }
    }

    pub(super) fn watch(&mut self, node: &Node, copies: &Copies) {
        self.store_notes(node.lineage_notes());
        self.report_positions(copies);
        self.preserving.retain(|_, (_, since)| since.elapsed() < RETRY_INTERVAL);
        for (instance, what) in node.to_preserve() {
            if self.preserving.get(instance).is_none_or(|(known, _)| *known != what) {
                self.preserving.insert(instance.clone(), (what, Instant::now()));
                preserve(copies, instance, what);
            }
        }
    }

    fn store_notes(&mut self, notes: &[u8]) {
        if let Some(storing) = &mut self.storing {
            let Some(result) = storing.now_or_never() else { return };
            self.storing = None;
            if let Ok(Err(error)) = result {
                tracing::debug!(%error, "the progress of the services is not stored");
                self.rewrite_at = Some(Instant::now() + REWRITE_PAUSE);
            }
        }
        if self.stored == notes && self.rewrite_at.is_none_or(|at| Instant::now() < at) {
            return;
        }
        (self.stored, self.rewrite_at) = (notes.to_vec(), None);
        let (folder, notes) = (self.folder.clone(), notes.to_vec());
        self.storing = Some(spawn_blocking(move || write_notes(&folder, &notes)));
    }

    fn report_positions(&mut self, copies: &Copies) {
        if self.reported_at.elapsed() < REPORT_INTERVAL {
            return;
        }
        let (mut all, inputs) = (copies.feeds.positions(), copies.inputs());
        all.extend(copies.inboxes.positions());
        // If the queue is full, the next call tries again.
        all.retain(|it| {
            self.reported.contains(it) || inputs.try_send(Input::Lineage(it.clone())).is_ok()
        });
        (self.reported, self.reported_at) = (all, Instant::now());
    }
}

/// What the node must know before it starts. Blocks.
pub(super) fn first_inputs(home: &Path, stores: &StoreWorkers) -> Vec<Input> {
    let mut notes = Vec::new();
    let file = File::open(home.join(LINEAGE).join(NOTES));
    let read = file.and_then(|file| file.take(NOTES_BYTES_MAX).read_to_end(&mut notes));
    let notes = read.is_ok().then_some(LineageReport::Notes(notes));
    let queues = stores.except(|_| false).into_iter();
    let ends = queues.flat_map(|queue| queue.wait(StoreWorker::log_ends).unwrap_or_default());
    notes.into_iter().chain(ends).map(Input::Lineage).collect()
}

fn write_notes(folder: &Path, notes: &[u8]) -> io::Result<()> {
    if fs::create_dir(folder).is_ok() {
        sync_folder(folder)?;
    }
    write_durably(&folder.join(NOTES), notes)
}

fn preserve(copies: &Copies, instance: &Instance, what: Preserve) {
    let Ok(queue) = copies.store_for(instance) else { return };
    let (instance, inputs) = (instance.clone(), copies.inputs());
    queue.put(move |worker| match worker.preserve(what) {
        // An error means that the driver is gone.
        Ok(()) => drop(inputs.blocking_send(Input::Lineage(LineageReport::Preserved(instance, what)))),
        Err(error) => {
            tracing::error!(%instance, %error, "this board takes no copies until its data is set aside");
            drop(inputs.blocking_send(Input::Lineage(LineageReport::NotPreserved(instance))));
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unchanged_notes_are_written_again_after_a_failure() {
        let home = tempfile::tempdir().unwrap();
        let mut driver = LineageDriver::new(home.path());
        fs::write(&driver.folder, "not a folder").unwrap();
        driver.store_notes(b"notes");
        while driver.storing.is_some() {
            tokio::task::yield_now().await;
            driver.store_notes(b"notes");
        }
        fs::remove_file(&driver.folder).unwrap();
        *driver.rewrite_at.as_mut().unwrap() = Instant::now();
        driver.store_notes(b"notes");
        driver.storing.take().unwrap().await.unwrap().unwrap();
        assert_eq!(fs::read(driver.folder.join(NOTES)).unwrap(), b"notes");
    }
}
