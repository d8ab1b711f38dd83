//! Reads the states of both kinds from the data folder, with or without a running agent.

#![warn(clippy::disallowed_methods)]

#[expect(clippy::disallowed_methods, reason = "no service can reach a store")]
mod space;
mod tail;

use std::error::Error;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hedgerow_replication::log::{Position, Touched, memory};
use hedgerow_replication::store::StoreError;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_replication::{CkptId, Store};
use hedgerow_volume::parts::{Kept, Parts, Source, Whole};
use hedgerow_volume::volume::{Held, Offline};

pub use self::space::{folder_bytes, is_on_other_disk, stored_bytes};
use self::tail::{WithTail, scratch};
pub use crate::in_place::open::open_offline as open_volume;
use crate::kept::undo_list::UndoList;
pub use crate::layout::store_root as manifests_folder;
use crate::layout::{INDEX, LogFolder, STATES, home};
use crate::state::ckpt;

/// Why states cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Unreadable {
    /// The folder of a store cannot be opened.
    #[error("{}: {source}", path.display())]
    Folder { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Volume(#[from] hedgerow_volume::Error),
}

/// What this board has of one instance.
pub struct Stored {
    store: Store,
    volume: Option<Offline>,
    made_later: Vec<CkptId>,
    log_folder: LogFolder,
}

impl Stored {
    /// Opens the store in the folder `store`. `service` is the folder of its service. None: there is no such store.
    pub fn open(store: &Path, service: &Path) -> Result<Option<Self>, Unreadable> {
        let path = manifests_folder(store);
        let manifests = match Store::open_to_read(&path) {
            Err(StoreError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {
                return Ok(None);
            }
            Err(StoreError::Io { source, .. }) => return Err(Unreadable::Folder { path, source }),
            opened => opened?,
        };
        let UndoList { before_takeovers, temporary, .. } = UndoList::read(store);
        let made_later =
            before_takeovers.iter().chain(&temporary).map(|state| ckpt(state.id)).collect();
        let (volume, log_folder) = (open_volume(store, service)?, LogFolder::in_store(store));
        Ok(Some(Self { store: manifests, volume, made_later, log_folder }))
    }

    /// The complete states in the order of their ids, and when this board stored them. A state from before a takeover has
    /// no time, because the service did not continue with it.
    pub fn states(&self) -> Vec<(CkptId, Option<u64>)> {
        let instance = self.store.instances().next().unwrap_or_default();
        let listed = self.store.states(instance).into_iter().filter_map(|state| {
            let arrived = self.store.arrived(instance, state.ckpt)?.duration_since(UNIX_EPOCH).ok();
            Some((state.ckpt, arrived.map(|it| it.as_secs() + u64::from(it.subsec_nanos() > 0))))
        });
        let kept =
            self.volume.iter().flat_map(|it| it.kept().keys().map(|id| (*id, it.kept_at(*id))));
        let dated =
            |(id, at): (CkptId, Option<u64>)| (id, at.filter(|_| !self.made_later.contains(&id)));
        let mut all: Vec<_> = listed.chain(kept).map(dated).collect();
        all.sort_unstable();
        all
    }

    /// Gives `write` a state with the changes of `log`. If those cannot be applied, it gets the state alone, and the
    /// result says why.
    pub fn read<E>(
        self,
        id: CkptId,
        log: Option<&Path>,
        write: impl FnOnce(&mut dyn Source) -> Result<(), E>,
        unreadable: impl FnOnce(Unreadable) -> E,
    ) -> Result<Option<Box<dyn Error>>, E> {
        if let Some(mut volume) = self.volume.filter(|it| it.kept().contains_key(&id)) {
            let newer = log.map(|log| -> Result<_, Box<dyn Error>> {
                let folder = scratch()?;
                let root = if memory::was_used_after(log, id) {
                    volume.with_folder(id, folder.path(), || hold(&self.log_folder, id))?
                } else {
                    volume.with_tail(id, log, Arc::new(OsVfs::new(folder.path())?))?
                };
                Ok((root, folder))
            });
            let root =
                if let Some(Ok((root, _))) = &newer { root } else { &volume.kept()[&id] }.clone();
            let parts = Parts::new(&root, id, b"").map_err(|error| unreadable(error.into()))?;
            write(&mut Kept::new(parts, |slot| volume.read(&root, slot)))?;
            return Ok(newer.and_then(Result::err));
        }
        let instance = self.store.instances().next().unwrap_or_default();
        let state = self.store.manifest(instance, id).map_err(|error| unreadable(error.into()))?;
        let chunks = self.store.chunks(instance);
        let newer = log.map(|log| WithTail::of(&state, &chunks, log));
        match &newer {
            Some(Ok(newer)) => write(&mut Whole::new(&newer.state, &newer.chunks()))?,
            _ => write(&mut Whole::new(&state, &chunks))?,
        }
        Ok(newer.and_then(Result::err))
    }
}

/// Delays the changes of the service, if it runs, and finds those since the state `id`.
fn hold(log: &LogFolder, id: CkptId) -> io::Result<Option<Held>> {
    let Some(server) = log.control()? else { return Ok(None) };
    server.flush()?;
    let end = server.hold()?.end;

    let touched = end.and_then(|end| Touched::between(&log.segments(), Position::of(id), end));
    Ok(Some(Held { touched, release: Box::new(move || server.release()) }))
}

/// When the newest state came into the store in this folder.
#[expect(clippy::disallowed_methods, reason = "no service can reach a store")]
pub fn newest_at(store: &Path) -> Option<SystemTime> {
    let index = home(store).join(INDEX);
    // That time was rounded up, and this one must not be in the future.
    let kept = Offline::last_kept_at(&index)
        .ok()
        .flatten()
        .and_then(|at| UNIX_EPOCH.checked_add(Duration::from_secs(at.checked_sub(1)?)));
    let files = fs::read_dir(manifests_folder(store).join(STATES)).into_iter().flatten().flatten();
    let states = files.filter(|file| file.path().extension().is_some_and(|end| end == "pack"));
    states.filter_map(|file| file.metadata().ok()?.modified().ok()).chain(kept).max()
}
