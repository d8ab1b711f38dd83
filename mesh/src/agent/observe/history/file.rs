//! The file of the history: one line of JSON for each event.
//!
//! Lines are appended without a sync. So they survive the crash of the agent at once, and a power cut after the half minute in
//! which the kernel writes them. A file that has grown too large is replaced by the lines that are kept in memory.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hedgerow_sys::files::write_durably;
use hedgerow_sys::threads::SpawnThread as _;

use super::{History, KEPT_BYTES_MAX};
use crate::board::home::HomeLock;

/// The name in the data folder. It begins with [`RESERVED`](hedgerow_sys::files::RESERVED), so services do not see the file.
pub(super) const NAME: &str = ".hedgerow-events";
/// The largest file, bytes.
pub(super) const FILE_BYTES_MAX: u64 = 2 * KEPT_BYTES_MAX as u64;
/// Repeated events, and those that the disk has refused, wait for this long at most.
const WRITE_INTERVAL: Duration = Duration::from_secs(600);

/// Copies new lines into the file.
pub(super) struct Writer {
    path: PathBuf,
    /// The size of the complete lines at the beginning of the file. An incomplete write may follow them.
    valid_bytes: u64,
    /// The number of the last line that is in the file.
    written: u64,
}

impl History {
    /// Reads the events of earlier runs, and starts the thread that writes the new ones. Call it before the first event.
    ///
    /// # Errors
    /// The system refuses the thread. A file that cannot be read counts as empty.
    pub(crate) fn keep_in(&self, home: &Path, lock: Weak<HomeLock>) -> io::Result<()> {
        let (mut writer, history) = (Writer::open(home, self), self.clone());
        let (wake, woken) = mpsc::sync_channel(1);
        self.lines().writer = Some(wake);
        let work = move || {
            loop {
                let is_last =
                    woken.recv_timeout(WRITE_INTERVAL) == Err(RecvTimeoutError::Disconnected);
                // Without the lock, the folder may belong to the next agent.
                let Some(_lock) = lock.upgrade() else { return };
                if let Err(error) = writer.write(&history) {
                    tracing::debug!(%error, "the newest events are not on the disk");
                }
                if is_last {
                    return;
                }
            }
        };
        std::thread::Builder::new().name("hedgerow-events".to_owned()).spawn_boxed(work).map(drop)
    }
}

impl Writer {
    /// Gives the lines of the file to `history`. A damaged line is skipped.
    pub(super) fn open(home: &Path, history: &History) -> Self {
        let (path, mut bytes) = (home.join(NAME), Vec::new());
        // After an error, the lines that were read before it still count.
        let _ =
            File::open(&path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
        let valid_len = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let lines = bytes[..valid_len].split(|byte| *byte == b'\n');
        lines.filter_map(|line| serde_json::from_slice(line).ok()).for_each(|it| history.add(it));
        Self { path, valid_bytes: valid_len as u64, written: history.lines().count }
    }

    /// After an error, the next call tries the same lines again.
    pub(super) fn write(&mut self, history: &History) -> io::Result<()> {
        let (new, last) = after(history, self.written);
        if new.is_empty() {
            return Ok(());
        }
        if self.valid_bytes + new.len() as u64 > FILE_BYTES_MAX {
            let (all, last) = after(history, 0);
            write_durably(&self.path, all.as_bytes())?;
            (self.valid_bytes, self.written) = (all.len() as u64, last);
            return Ok(());
        }
        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).truncate(false).mode(0o600).open(&self.path)?;
        // Somebody may have removed the file.
        let end = self.valid_bytes.min(file.metadata()?.len());
        file.set_len(end)?;
        file.write_all_at(new.as_bytes(), end)?;
        (self.valid_bytes, self.written) = (end + new.len() as u64, last);
        Ok(())
    }
}

/// The lines after the one with this number, and the number of the last event.
fn after(history: &History, number: u64) -> (String, u64) {
    let lines = history.lines();
    let newer = lines.kept.iter().filter(|line| line.number > number);
    let (newer, last): (Vec<Arc<str>>, u64) =
        (newer.map(|it| it.json.clone()).collect(), lines.count);
    drop(lines);
    (newer.iter().flat_map(|json| [json, "\n"]).collect(), last)
}
