//! The inventory lists the files that should exist. So a check can report a missing file, and a prune keeps that file's
//! data.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::key::random_name;
use crate::marker::Marker;
use crate::pack::Pack;
use crate::store::{READS_AT_ONCE, in_parallel};
use crate::{Backup, Error, Repository, Result};

pub(crate) const INVENTORY: &str = "inventory";
/// The most packs that an inventory names: about 6 TiB. Each takes 73 bytes of the 32 MiB that its file may have. A check
/// notices the loss of any other pack too, but can name only its folder.
const PACKS_MAX: usize = 400_000;

/// The merged content of the files in `inventory/`. Concurrent runs leave several files.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Inventory {
    /// The services of each backup.
    pub(crate) backups: BTreeMap<String, Vec<String>>,
    pub(crate) packs: BTreeSet<String>,
    /// The highest backup number so far. A new backup must also be newer than a backup whose missing file is restored
    /// later.
    #[serde(default)]
    pub(crate) number: u64,
    /// The files that were read.
    #[serde(skip)]
    pub(crate) files: Vec<String>,
    #[serde(skip)]
    pub(crate) damaged: Vec<String>,
}

impl Inventory {
    pub(crate) fn read(repository: &Repository) -> Result<Self> {
        let mut all = Self::default();
        let files = repository.target().own_entries(INVENTORY)?;
        for (name, read) in repository.read_documents::<Self>(INVENTORY, &files) {
            let file = format!("{INVENTORY}/{name}");
            match read {
                Ok(one) => {
                    all.backups.extend(one.backups);
                    all.packs.extend(one.packs);
                    all.number = all.number.max(one.number);
                }
                Err(Error::Damaged(_)) => all.damaged.push(file.clone()),
                Err(Error::Missing(_)) => {}
                Err(error) => return Err(error),
            }
            all.files.push(file);
        }
        Ok(all)
    }

    pub(crate) fn add(&mut self, backup: &Backup) {
        let names = backup.services.iter().map(|it| it.name.clone()).collect();
        self.backups.insert(backup.id.clone(), names);
        self.number = self.number.max(backup.number);
    }

    /// Adds the packs that exist, and replaces the files that were read. Returns the size of the new file.
    pub(crate) fn write(&mut self, repository: &Repository, marker: &Marker) -> Result<u64> {
        for pack_sets in repository.pack_set_folders()?.chunks(READS_AT_ONCE) {
            for packs in in_parallel(pack_sets, |pack_set| Pack::list(repository, pack_set)) {
                self.packs.extend(packs?.into_iter().map(|it| it.name));
            }
        }
        while self.packs.len() > PACKS_MAX {
            self.packs.pop_last();
        }

        let file = format!("{INVENTORY}/{}", random_name());
        let bytes = repository.write_document(marker, &file, self)?;
        self.remove_files(repository)?;
        self.files.push(file);
        Ok(bytes)
    }

    pub(crate) fn remove_files(&mut self, repository: &Repository) -> Result<()> {
        self.files.drain(..).try_for_each(|it| repository.target().remove(&it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inventory_of_8_tib_can_be_written() {
        let folder = hedgerow_testkit::temp_dir();
        let repository = Repository::create(folder.path(), "a passphrase").unwrap();
        let (marker, pack_set) = (Marker::set(&repository).unwrap(), random_name());
        let packs = (0..1u32 << 19).map(|pack| format!("data/{pack_set}/{pack:032x}")).collect();
        let mut inventory = Inventory { packs, number: 7, ..Inventory::default() };

        inventory.write(&repository, &marker).unwrap();

        let read = Inventory::read(&repository).unwrap();
        assert_eq!((read.number, read.packs.len()), (7, PACKS_MAX));
    }
}
