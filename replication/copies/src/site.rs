//! Where one instance has its data on this board, and how its store reaches the node.

pub(crate) mod recorder;
pub(crate) mod suitable;

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use hedgerow_core::interface::io::Input;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_sys::layout::COPIES;
use tokio::sync::mpsc;

use crate::aside::{Aside, STORE_REASON, Why, open_parent, take_folder};
use crate::board::Board;
use crate::layout::{FOLDER, INDEX, LIVE, LogFolder, home};
use crate::locked;
use crate::progress::{Meter, Phase};
use crate::site::recorder::Recorder;
use crate::state::ckpt;

/// The channel for reports to the node, such as unreadable states. It is set after the start.
pub(crate) type InputSender = Arc<OnceLock<mpsc::WeakSender<Input>>>;

/// Writes the log that another board sends into a store.
pub(crate) trait LogReceiver: Send + Sync {
    /// Ends the writes and the receipts soon.
    fn end(&self);
}

/// What all parts of a store share.
#[derive(Clone, Debug)]
pub struct Site {
    pub(crate) instance: Instance,
    /// The folder of the store.
    pub(crate) folder: PathBuf,
    /// The folder of the service.
    pub(crate) service: PathBuf,
    /// Locked while the write log that this board receives is written or replayed.
    pub(crate) inbox_lock: Arc<Mutex<()>>,
    /// What receives that log now.
    pub(crate) inbox: Arc<Mutex<Option<Weak<dyn LogReceiver>>>>,
    pub(crate) recorder: Arc<Recorder>,
    /// Whether history has given way since the agent has last asked.
    pub(crate) is_history_shortened: Arc<AtomicBool>,
    pub(crate) inputs: InputSender,
    pub(crate) board: Arc<OnceLock<Box<dyn Board>>>,
}

impl Site {
    /// The folder of the store.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(crate) fn log_folder(&self) -> LogFolder {
        LogFolder::in_store(&self.folder)
    }

    /// Ends the log that this board receives. Blocks until it is no longer written.
    pub(crate) fn close_inbox(&self) {
        let receiver = locked(&self.inbox).take().and_then(|it| it.upgrade());
        receiver.inspect(|it| it.end());
        drop(locked(&self.inbox_lock));
    }

    /// Whether the data is on a further disk, and not in the data folder of the board.
    pub(crate) fn is_on_further_disk(&self) -> bool {
        self.folder.ancestors().nth(2).is_some_and(hedgerow_sys::places::is_further)
    }

    /// Tells the node. Blocks.
    pub(crate) fn report(&self, input: Input) {
        if let Some(inputs) = self.inputs.get().and_then(mpsc::WeakSender::upgrade) {
            // An error means that the driver is gone.
            let _ = inputs.blocking_send(input);
        }
    }

    /// Call it when old logs or states have gone because the disk lacks space.
    pub(crate) fn report_shorter_history(&self) {
        self.is_history_shortened.store(true, Ordering::Relaxed);
    }

    /// Whether that has happened since the last call.
    pub(crate) fn take_shorter_history(&self) -> bool {
        self.is_history_shortened.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn board(&self) -> Option<&dyn Board> {
        self.board.get().map(|board| &**board)
    }

    pub(crate) fn is_program_on_trial(&self) -> bool {
        self.board().is_some_and(Board::is_program_on_trial)
    }

    /// Whether packs and the received log are compressed. Release 0.4.0 cannot read those.
    pub(crate) fn may_compress(&self) -> bool {
        !self.board().is_some_and(Board::may_return_to_0_4)
    }

    /// Measures the present job.
    #[must_use]
    pub fn meter(&self, phase: Phase) -> Arc<Meter> {
        Meter::start(&self.service, phase)
    }

    pub(crate) fn has_volume(&self) -> bool {
        home(self.folder()).join(INDEX).exists()
    }

    /// Whether there is a volume, and its folder is the state folder of the service.
    pub(crate) fn is_live(&self) -> bool {
        self.has_volume() && !home(self.folder()).join(FOLDER).exists()
    }

    /// The state folder that was last marked as live.
    pub(super) fn live_name(&self) -> io::Result<Option<String>> {
        live_name(self.folder())
    }

    /// Whether the state folder of this name is the folder of the volume.
    pub(crate) fn is_live_in(&self, state: &str) -> bool {
        self.live_state().is_some_and(|live| Path::new(&live) == Path::new(state))
    }

    /// The name of the state folder that is the folder of the volume.
    pub(crate) fn live_state(&self) -> Option<String> {
        self.live_name().ok()?.filter(|_| self.is_live())
    }

    /// Describes a store with these states.
    pub(crate) fn why_states(
        &self,
        states: impl Iterator<Item = CheckpointId>,
        whose: &str,
    ) -> Why {
        let states: Vec<String> = states.map(|id| ckpt(id).to_string()).collect();
        let about = format!(
            "the snapshots {} {whose}: `hedgerow --home DIR export {} FILE.tar --at SNAPSHOT` reads them. DIR is this path without `/{COPIES}`",
            states.join(", "),
            self.instance
        );
        Why::new(STORE_REASON, about)
    }

    /// Sets a store of this instance aside, in the layout of a data folder.
    pub(crate) fn take_store(&self, store: &Path, why: Why) -> io::Result<()> {
        let aside = Aside::of(&self.service);
        let [old, new] = [store, self.folder()].map(|path| path.file_name().unwrap_or_default());
        let moved = aside.write(COPIES, why.clone(), |to| {
            let into = open_parent(to)?.make_folders(COPIES, 0o700)?;
            open_parent(store)?.rename(old, &into, new)?;
            // An error would remove the entry, and with it the store.
            let _ = into.sync();
            io::Result::Ok(())
        });
        moved.or_else(|_| take_folder(&aside, store, why))
    }
}

pub(crate) fn live_name(store: &Path) -> io::Result<Option<String>> {
    unless_missing(fs::read_to_string(home(store).join(LIVE)))
}

pub(crate) fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        result => result.map(Some),
    }
}
