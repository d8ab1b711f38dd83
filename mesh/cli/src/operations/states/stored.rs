//! Reads the states of both kinds from the data folder, with or without a running agent.

#![warn(clippy::disallowed_methods)]

use std::error::Error;
use std::fmt::Display;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use hedgerow::net::Home;
use hedgerow_replication::store::StoreError;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_replication::{CkptId, Store};
use hedgerow_volume::parts::{Kept, Parts, Source, Whole};
use hedgerow_volume::volume::Offline;

use super::tail::{WithTail, scratch};
use crate::base::exit::{self, Exit, Failure, Outcome};

/// What this board has of one instance.
pub(super) struct Stored {
    store: Store,
    volume: Option<Offline>,
}

impl Stored {
    /// None: this board has no store for the instance.
    pub(super) fn open(home: &Home, name: &str) -> Outcome<Option<Self>> {
        let folder = home.manifests_of(name);
        let store = match Store::open_to_read(&folder) {
            Err(StoreError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {
                return Ok(None);
            }
            Err(StoreError::Io { source, .. }) => {
                return Err(exit::fault("read", &folder, &source));
            }
            opened => opened.map_err(unreadable)?,
        };
        Ok(Some(Self { store, volume: home.volume_of(name).map_err(unreadable)? }))
    }

    /// The complete states in the order of their ids, and when this board stored them.
    pub(super) fn states(&self) -> Vec<(CkptId, Option<u64>)> {
        let instance = self.store.instances().next().unwrap_or_default();
        let listed = self.store.states(instance).into_iter().filter_map(|state| {
            let arrived = self.store.arrived(instance, state.ckpt)?.duration_since(UNIX_EPOCH).ok();
            Some((state.ckpt, arrived.map(|it| it.as_secs() + u64::from(it.subsec_nanos() > 0))))
        });
        let kept =
            self.volume.iter().flat_map(|it| it.kept().keys().map(|id| (*id, it.kept_at(*id))));
        let mut all: Vec<_> = listed.chain(kept).collect();
        all.sort_unstable();
        all
    }

    /// Gives `write` a state with the changes of `log`. If those cannot be applied, it gets the state alone, and the
    /// result says why.
    pub(super) fn read(
        self,
        id: CkptId,
        log: Option<&Path>,
        write: impl FnOnce(&mut dyn Source) -> Outcome,
    ) -> Outcome<Option<Box<dyn Error>>> {
        if let Some(mut volume) = self.volume.filter(|it| it.kept().contains_key(&id)) {
            let newer = log.map(|log| -> Result<_, Box<dyn Error>> {
                let folder = scratch()?;
                Ok((volume.with_tail(id, log, Arc::new(OsVfs::new(folder.path())?))?, folder))
            });
            let root =
                if let Some(Ok((root, _))) = &newer { root } else { &volume.kept()[&id] }.clone();
            let parts = Parts::new(&root, id, b"").map_err(unreadable)?;
            write(&mut Kept::new(parts, |slot| volume.read(&root, slot)))?;
            return Ok(newer.and_then(Result::err));
        }
        let instance = self.store.instances().next().unwrap_or_default();
        let state = self.store.manifest(instance, id).map_err(unreadable)?;
        let chunks = self.store.chunks(instance);
        let newer = log.map(|log| WithTail::of(&state, &chunks, log));
        match &newer {
            Some(Ok(newer)) => write(&mut Whole::new(&newer.state, &newer.chunks()))?,
            _ => write(&mut Whole::new(&state, &chunks))?,
        }
        Ok(newer.and_then(Result::err))
    }
}

fn unreadable(error: impl Display) -> Failure {
    Failure::new(Exit::Folder, "unreadable", format!("the state cannot be read: {error}"))
}
