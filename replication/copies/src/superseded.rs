//! Notes beside a state folder, which say that its writes are in no later state.

#![warn(clippy::disallowed_methods)]

use std::io;
use std::path::Path;

use hedgerow_core::base::id::Epoch;
use hedgerow_sys::beneath::Folder;

use crate::aside::Why;
use crate::folder::forget;

/// Why the writes of an epoch are in no later state.
#[derive(Clone, Copy, Debug)]
pub enum Superseded {
    /// They were made without a lease.
    Split,
    /// An operator has chosen an older state.
    Restored,
    /// They were made in a trial that clients could reach. The folder is set aside only if a start replaces it.
    Trial,
    /// They were made in a trial that has not passed, see [`trial`](crate::trial).
    Unpassed,
    /// This board went back in time, and its standby continues.
    Older,
    /// The standby went back in time, and has taken over.
    Newer,
    /// They may be edits by hand, while the service was stopped. No log has those.
    Edited,
}

impl Superseded {
    pub(crate) const ALL: [Self; 4] = [Self::Split, Self::Restored, Self::Older, Self::Newer];

    /// [`Self::ALL`] and the notes of trials. No service continues in a folder with one of these.
    pub(crate) fn with_trials() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().chain([Self::Trial, Self::Unpassed])
    }

    /// Records that the state folder has such writes of `epoch`. It is set aside later, since the service may still run.
    pub fn note(self, service: &Path, epoch: Epoch) -> io::Result<()> {
        Folder::open(service)?.replace(self.file(), format!("{}\n", epoch.0).as_bytes(), 0o600)
    }

    /// Removes the note. If that fails, a folder may be kept needlessly.
    pub fn withdraw(self, service: &Path) {
        let _ = forget(service, self.file());
    }

    /// The epoch in the note, if there is one.
    pub fn recorded_epoch(self, service: &Path) -> Option<Epoch> {
        let text = Folder::open(service).ok()?.read_to_string(self.file(), 64).ok()?;
        Some(Epoch(text.trim().parse().unwrap_or(0)))
    }

    /// Whether the folder of a service waits to be set aside, now that the service has this epoch.
    pub fn is_due(service: &Path, epoch: Epoch) -> bool {
        Self::ALL.iter().any(|it| it.recorded_epoch(service).is_some_and(|saved| saved < epoch))
    }

    pub(crate) fn file(self) -> &'static str {
        match self {
            Self::Split => ".hedgerow-split",
            Self::Restored => ".hedgerow-restored",
            Self::Trial => ".hedgerow-trial",
            Self::Unpassed => ".hedgerow-unpassed",
            Self::Older => ".hedgerow-older",
            Self::Newer => ".hedgerow-newer",
            Self::Edited => ".hedgerow-stopped",
        }
    }

    pub(crate) fn why(self) -> Why {
        match self {
            Self::Split => Why::new("split", "the files that the service had in isolation"),
            Self::Trial => Why::new(
                "trial",
                "the files of a version that failed its trial, which clients may have reached",
            ),
            Self::Unpassed => {
                Why::new("trial", "the files of a version that has not passed its trial")
            }
            Self::Restored => Why::new("restored", "the files that an older snapshot has replaced"),
            Self::Older => Why::new("older", "the files of a board that came back with old data"),
            Self::Newer => Why::new("newer", "files with confirmed writes that the service lacks"),
            Self::Edited => Why::new("unsent", "they were edited while the service was stopped"),
        }
    }
}
