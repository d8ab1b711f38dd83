//! Changes the [list of the undo states](crate::kept::undo_list), and repairs it.

use std::fs;
use std::io::ErrorKind;

use hedgerow_core::base::id::{Digest16, Epoch};
use hedgerow_core::state::table::CheckpointId;
use serde::Serialize;

use crate::error::StorageError;
use crate::kept::undo_list::{FILE, SPARE, UNKNOWN, UndoList, UndoState, WRITER, write_json};
use crate::storage::Storage;

impl Storage {
    /// The ids of the undo states. If the catalog cannot be read, any state with a given id may be one.
    pub(crate) fn undo_ids(&mut self) -> Result<Vec<CheckpointId>, StorageError> {
        if let Ok(catalog) = UndoList::try_read(self.site.folder()) {
            return Ok(catalog.all().map(|state| state.id).collect());
        }
        Ok(self.all_states()?.into_iter().filter(|id| id.is_given()).collect())
    }

    /// Removes the catalog of a removed service that has no undo state, and its folder if nothing else is in it.
    pub(crate) fn remove_undo_list(&mut self) {
        // What stays does no harm: a new service of this name has other epochs.
        let _ = self.expire_undo_states(0, 0, None);
        for name in [SPARE, FILE, WRITER] {
            let _ = fs::remove_file(self.site.folder().join(name));
        }
        if fs::remove_dir(self.site.folder()).is_ok() {
            self.manifests.store = None;
        }
    }

    /// Changes the catalog durably. Nothing is written if it stays the same.
    pub fn change_undo_list(
        &mut self,
        change: impl FnOnce(&mut UndoList),
    ) -> Result<(), StorageError> {
        let before = self.repaired_undo_list()?;
        let mut catalog = before.clone();
        change(&mut catalog);
        if catalog == before {
            return Ok(());
        }
        [SPARE, FILE].into_iter().try_for_each(|name| self.write_json(name, &catalog))
    }

    /// Reads the catalog, and writes each copy again that is damaged or differs.
    pub(crate) fn repaired_undo_list(&mut self) -> Result<UndoList, StorageError> {
        let catalog = match UndoList::try_read(self.site.folder()) {
            Err(StorageError::Io { source, .. }) if source.kind() == ErrorKind::InvalidData => {
                self.rebuild_undo_list()?
            }
            read => read?,
        };

        for name in [SPARE, FILE] {
            let copy = UndoList::read_copy(self.site.folder(), name);
            if !copy.is_ok_and(|list| list.unwrap_or_default() == catalog) {
                // On a full disk, the caller may be about to free the space for this.
                let result = self.write_json(name, &catalog);
                tracing::warn!(instance = %self.site.instance, ?result, "repairing its file {name}");
            }
        }
        Ok(catalog)
    }

    /// Lists each state that may be an undo state. The other board of the instance may still know their versions.
    fn rebuild_undo_list(&mut self) -> Result<UndoList, StorageError> {
        let dates = self.dates();
        let mut catalog = UndoList::default();
        for id in self.undo_ids()? {
            let at = dates.iter().find(|(of, _)| *of == id).map_or(0, |(_, at)| *at);
            catalog.add(UndoState {
                id,
                version: UNKNOWN,
                revision: None,
                epoch: Epoch::default(),
                at,
                age_s: 0,
                is_empty: false,
            });
        }
        Ok(catalog)
    }

    /// Sets [`Catalog::writer`](crate::kept::Catalog::writer). A failure must not keep the service from running.
    pub(crate) fn record_writer(&mut self, writer: Option<(Digest16, Epoch)>) {
        if self.catalog.writer() != writer
            && let Err(error) = self.write_json(WRITER, &writer)
        {
            tracing::warn!(instance = %self.site.instance, %error, "cannot record the version of its data");
            // New data must not count as that of the old version. This works on a full disk.
            let _ = fs::remove_file(self.site.folder().join(WRITER));
        }
    }

    fn write_json(&mut self, name: &str, value: &impl Serialize) -> Result<(), StorageError> {
        self.manifests.make()?;
        write_json(self.site.folder(), name, value)
    }
}
