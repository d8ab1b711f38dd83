//! The driver's part in noticing a board that went back in time: it reports the positions of the logs, stores the notes
//! of the node, and sets aside what the node names.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use hedgerow_copies::Copies;
use hedgerow_copies::queue::StoreWorkers;
use hedgerow_core::base::codec::DECODE_BYTES_MAX;
use hedgerow_core::interface::io::Input;
use hedgerow_core::interface::lineage::{LineageReport, Preserve};
use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;
use hedgerow_sys::files::{sync_folder, write_durably};
use hedgerow_sys::tasks::spawn_blocking;
use tokio::task::JoinHandle;

use crate::board::home::LINEAGE;

/// The file has two equal halves. Each has a length (`u64`, little endian), the notes, and zeros up to a whole block.
const NOTES: &str = "notes";
const NOTES_BYTES_MAX: u64 = 4 * DECODE_BYTES_MAX as u64;
const BLOCK_BYTES: usize = 4096;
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
    let notes = read_notes(&home.join(LINEAGE)).into_iter().map(LineageReport::Notes);
    let queues = stores.queues().into_iter();
    let ends =
        queues.flat_map(|queue| queue.wait(hedgerow_copies::log::log_ends).unwrap_or_default());
    let missing = stores.missing().into_iter().map(LineageReport::DiskMissing);
    notes.chain(ends).chain(missing).map(Input::Lineage).collect()
}

/// The notes of both halves, the older ones first. The node ignores damaged notes.
fn read_notes(folder: &Path) -> Vec<Vec<u8>> {
    let notes_in = |half: &Vec<u8>| {
        let (length, rest) = half.split_first_chunk::<8>()?;
        rest.get(..usize::try_from(u64::from_le_bytes(*length)).ok()?).map(<[u8]>::to_vec)
    };
    read_halves(&folder.join(NOTES)).unwrap_or_default().iter().rev().filter_map(notes_in).collect()
}

fn read_halves(path: &Path) -> io::Result<[Vec<u8>; 2]> {
    let mut first = Vec::new();
    File::open(path)?.take(NOTES_BYTES_MAX).read_to_end(&mut first)?;
    let second = first.split_off(first.len() / 2);
    Ok([first, second])
}

/// Overwrites the file if possible. A new file costs two commits of the file system's journal, which wears the card.
fn write_notes(folder: &Path, notes: &[u8]) -> io::Result<()> {
    let path = folder.join(NOTES);
    let mut half = [(notes.len() as u64).to_le_bytes().as_slice(), notes].concat();
    half.resize(half.len().next_multiple_of(BLOCK_BYTES), 0);
    if read_halves(&path).is_ok_and(|[first, second]| first == second && first.len() == half.len())
    {
        let file = File::options().write(true).open(&path)?;
        // One half after the other, so that a power cut leaves one intact.
        for offset in [0, half.len() as u64] {
            file.write_all_at(&half, offset)?;
            file.sync_data()?;
        }
        return Ok(());
    }
    if fs::create_dir(folder).is_ok() {
        sync_folder(folder)?;
    }
    write_durably(&path, &half.repeat(2))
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
    use std::os::unix::fs::MetadataExt as _;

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
        assert_eq!(read_notes(&driver.folder), [b"notes"; 2]);
    }

    #[test]
    fn notes_are_overwritten_in_place_while_both_halves_are_intact() {
        let home = tempfile::tempdir().unwrap();
        let folder = home.path();
        write_notes(folder, b"first").unwrap();
        let file = File::options().write(true).open(folder.join(NOTES)).unwrap();
        write_notes(folder, b"old").unwrap();
        file.write_all_at(b"new", 8).unwrap();
        assert_eq!(read_notes(folder), [b"old", b"new"]);
        file.write_all_at(&[0xff; 512], 0).unwrap();
        assert_eq!(read_notes(folder), [b"old"]);
        write_notes(folder, b"new").unwrap();
        assert_eq!(file.metadata().unwrap().nlink(), 0, "a damaged file is replaced");
        write_notes(folder, &[7; BLOCK_BYTES]).unwrap();
        assert_eq!(read_notes(folder), [[7_u8; BLOCK_BYTES]; 2]);
    }
}
