//! The driver's part in noticing a board that went back in time: it reports the positions of the logs, stores the notes
//! of the node, and sets aside what the node names.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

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

/// Follows the node after each round of inputs.
pub(super) struct LineageDriver {
    folder: PathBuf,
    stored: Vec<u8>,
    /// One write at a time, so that a stalled disk holds one thread.
    storing: Option<JoinHandle<()>>,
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
        if self.stored == notes || self.storing.as_ref().is_some_and(|it| !it.is_finished()) {
            return;
        }
        self.stored = notes.to_vec();
        let (folder, notes) = (self.folder.clone(), notes.to_vec());
        self.storing = Some(spawn_blocking(move || {
            if let Err(error) = write_notes(&folder, &notes) {
                tracing::debug!(%error, "the progress of the services is not stored");
            }
        }));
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
