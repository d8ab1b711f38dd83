//! Outboxes that do not empty, and maps that are nearly full. A board marks them in its metadata, so that `status` on each
//! board knows them.

use std::path::{Path, PathBuf};
use std::{fs, io};

use hedgerow_core::interface::io::ReplyError;
use hedgerow_core::words::shell::quote;
use hedgerow_messaging::disk::unless_missing;
use hedgerow_messaging::queues::{Outbox, SEGMENT_BYTES};

use super::Client;
#[cfg(feature = "net")]
use super::MeshProblem;
use crate::board::folder_disk::FolderDisk;
use crate::board::home::HOSTED;

/// The folder of the outboxes, and the start of the name by which a receiver is found and called.
pub(crate) const QUEUES: &str = ".queues";
/// The start of the key for an outbox. The name of its queue follows.
pub(crate) const OUTBOX: &str = ".outbox/";
/// The value for an outbox that refuses messages. Any other value says that they only wait.
pub(crate) const FULL: &str = "full";
#[cfg(feature = "net")]
pub(super) const MAPS_FULL: &str = ".maps-full";

/// The outboxes in this data folder that have unsent messages.
///
/// # Errors
/// An outbox cannot be read.
#[doc(hidden)]
pub fn outboxes_with_backlog(home: &Path) -> io::Result<Vec<PathBuf>> {
    let outboxes = unless_missing(fs::read_dir(home.join(HOSTED).join(QUEUES)))?;
    let mut found = Vec::new();
    for entry in outboxes.into_iter().flatten() {
        let folder = entry?.path();
        if folder.is_dir()
            && Outbox::open(FolderDisk(folder.clone()), SEGMENT_BYTES, 0)?.pending_bytes() > 0
        {
            found.push(folder);
        }
    }
    Ok(found)
}

impl Client {
    /// Sets or removes a key of the library in the metadata of this board.
    pub(crate) fn set_mark(&self, key: &str, value: Option<&str>) {
        self.application.change_meta(self.id, |meta| match value {
            Some(value) => drop(meta.insert(key.to_owned(), value.to_owned())),
            None => drop(meta.remove(key)),
        });
    }

    /// The names of the queues whose only copy of some messages is on this board.
    pub(crate) async fn queues_with_backlog(&self) -> io::Result<Vec<String>> {
        let read = self.read_disk(|this| outboxes_with_backlog(&this.home)).await;
        let folders = read.ok_or_else(|| io::Error::other("the disk does not answer"))??;
        Ok(folders.iter().filter_map(|it| Some(it.file_name()?.to_str()?.to_owned())).collect())
    }

    /// A board that has left its mesh can never send its outboxes.
    pub(crate) async fn check_outboxes_are_empty(&self) -> Result<(), ReplyError> {
        let why = match self.queues_with_backlog().await.as_deref() {
            Ok([]) => return Ok(()),
            Ok([queue, ..]) => format!(
                "the outbox of the queue `{queue}` has the only copy of some messages: let a receiver take them first"
            ),
            Err(error) => format!(
                "the outboxes of queues may have messages, and cannot be read ({error}): try again"
            ),
        };
        let home = self.home.to_string_lossy();
        let home = quote(&home);
        let message = format!("{why}, or give them up with `hedgerow --home {home} leave --force`");
        Err(ReplyError { code: "outbox-not-empty".to_owned(), message })
    }

    /// The entries of `status` for the marks of a board, each with whether it is a problem.
    #[cfg(feature = "net")]
    pub(super) fn backlogs_of(
        &self,
        board: &hedgerow_core::base::id::NodeId,
        name: &str,
    ) -> Vec<(bool, MeshProblem)> {
        let boards = self.application.boards.borrow();
        let Some(meta) = boards.get(board).filter(|it| it.is_up).map(|it| &it.meta) else {
            return Vec::new();
        };
        let queues = |is_full: bool| {
            let marks = meta.iter().filter(|(_, value)| (*value == FULL) == is_full);
            let names = marks.filter_map(|(key, _)| key.strip_prefix(OUTBOX));
            let names = Vec::from_iter(names.map(|name| format!("`{}`", name.escape_debug())));
            (!names.is_empty()).then(|| names.join(", "))
        };
        let entry = |code, subject, text: String, next: &str| MeshProblem {
            next: next.to_owned(),
            ..MeshProblem::new(code, subject, text)
        };

        let full = queues(true).map(|queues| {
            let text = format!("its outbox for the queue {queues} is full, and refuses messages");
            let next =
                "start a receiver of that queue, and check that it acknowledges its messages";
            (true, entry("outbox-full", name, text, next))
        });
        let waiting = queues(false).map(|queues| {
            let text = format!("messages for the queue {queues} wait in its outbox for a receiver");
            (false, entry("outbox-waiting", name, text, ""))
        });
        let maps = meta.contains_key(MAPS_FULL).then(|| {
            let text =
                "the maps have more than 90 % of their limit, and then refuse new keys".into();
            (
                true,
                entry("maps-full", super::maps::SERVICE, text, "remove keys, or let them expire"),
            )
        });
        [full, waiting, maps].into_iter().flatten().collect()
    }
}
