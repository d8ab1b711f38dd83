//! Verifies a repository, and reports each damaged or missing file with the backups and services that it affects.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use serde::Serialize;
use serde::de::IgnoredAny;

use crate::error::if_intact;
use crate::inventory::{INVENTORY, Inventory};
use crate::key::{KEYS, KeyFiles};
use crate::pack::{DATA, Pack, PackReader};
use crate::pack_set::Health;
use crate::repository::BACKUPS;
use crate::{Backup, PackSet, Repository, Result, Target};

/// The result of a check.
#[derive(Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Checked {
    /// The backups that were read.
    pub backups: usize,
    /// The bytes of the blobs that were read.
    pub bytes: u64,
    /// The damaged and missing files.
    pub faults: Vec<Fault>,
}

/// A damaged or missing file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct Fault {
    /// The path of the file in the repository.
    pub file: String,
    /// Whether the file is damaged or missing.
    pub kind: FaultKind,
    /// What cannot be restored. Several faults in one pack set share this list.
    pub affected: Vec<Affected>,
}

/// What is wrong with a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum FaultKind {
    /// The content of the file has changed, or cannot be read.
    Damaged,
    /// The file does not exist.
    Missing,
}

/// The services that cannot be restored from one backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct Affected {
    /// The short id of the backup.
    pub backup: String,
    /// The services.
    pub services: Vec<String>,
}

impl Repository {
    /// Verifies every file, and marks damaged packs so that no new backup uses them. `progress` gets the bytes read and
    /// the total.
    pub fn check(&self, progress: &mut dyn FnMut(u64, u64)) -> Result<Checked> {
        let checked = self.without_cache().check_all(progress)?;
        self.forget_after(&checked.faults);
        Ok(checked)
    }

    /// The cache must not hide these faults from the next backup.
    fn forget_after(&self, faults: &[Fault]) {
        if !faults.is_empty() {
            self.target().cache.clear();
        }
    }

    fn check_all(&self, progress: &mut dyn FnMut(u64, u64)) -> Result<Checked> {
        let _marker = self.hold();
        let (listing, inventory) = (self.list()?, Inventory::read(self)?);
        let mut faults = listing.faults;
        let mut add_fault = |file, kind| faults.push(Fault { file, kind, affected: Vec::new() });
        let keys = KeyFiles::read(self.target())?;
        keys.damaged.iter().for_each(|it| add_fault(format!("{KEYS}/{it}"), FaultKind::Damaged));
        keys.missing.iter().for_each(|it| add_fault(format!("{KEYS}/{it}"), FaultKind::Missing));
        inventory.damaged.iter().for_each(|it| add_fault(it.clone(), FaultKind::Damaged));
        if inventory.files.is_empty() && !listing.backups.is_empty() {
            add_fault(INVENTORY.to_owned(), FaultKind::Missing);
        }
        let mut folders: BTreeSet<_> =
            self.items_by_pack_set(&listing.backups).into_keys().collect();
        folders.extend(self.pack_set_folders()?);
        let (mut bytes, mut total) = (0, 0);
        for folder in &folders {
            total += Pack::list(self, folder)?.iter().filter_map(|it| it.bytes).sum::<u64>();
        }
        for folder in &folders {
            faults.extend(self.check_folder(
                folder,
                &listing.backups,
                &inventory,
                &mut |more| {
                    bytes += more;
                    progress(bytes, total);
                },
            )?);
        }
        Ok(Checked { backups: listing.backups.len(), bytes, faults })
    }

    /// The faults that affect a backup, as far as they show without reading all data: missing and truncated files, and
    /// damage that an earlier command has found.
    pub fn known_faults(&self) -> Result<Vec<Fault>> {
        let (listing, inventory) = (self.list()?, Inventory::read(self)?);
        let mut faults = listing.faults;
        for (folder, items) in self.items_by_pack_set(&listing.backups) {
            if PackSet::load(self, &folder, |_| true)?.mark_all_needed(&items)? != Health::Complete
            {
                faults.extend(self.check_folder(
                    &folder,
                    &listing.backups,
                    &inventory,
                    &mut |_| {},
                )?);
            }
        }
        Ok(faults)
    }

    /// Whether `path` has the intact content of `file`, which is a path in the repository. A key file is verified in
    /// its place.
    pub fn is_intact(&self, file: &str, path: &Path) -> Result<bool> {
        let folder = Target::folder(path.parent().unwrap_or(path));
        let place = (&folder, &*path.file_name().unwrap_or_default().to_string_lossy());
        let read = match file.split_once('/') {
            Some((KEYS, name)) => {
                return Ok(KeyFiles::read(self.target())?.damaged.iter().all(|it| it != name));
            }
            Some((DATA, _)) => PackReader::verify(self, file, place),
            _ => self.read_document_at(file, place).map(|_: IgnoredAny| ()),
        };
        Ok(if_intact(read)?.is_some())
    }

    /// Like `check`, for the packs of one pack set only.
    pub fn check_pack_set(&self, name: &str) -> Result<Vec<Fault>> {
        let (folder, backups) = (self.key().pack_set_folder(name), self.list()?.backups);
        let inventory = Inventory::read(self)?;
        let faults =
            self.without_cache().check_folder(&folder, &backups, &inventory, &mut |_| {})?;
        self.forget_after(&faults);
        Ok(faults)
    }

    /// The name of [`Self::check_pack_set`] in earlier releases.
    #[doc(hidden)]
    pub fn check_shelf(&self, name: &str) -> Result<Vec<Fault>> {
        self.check_pack_set(name)
    }

    fn check_folder(
        &self,
        folder: &str,
        backups: &[Backup],
        inventory: &Inventory,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Vec<Fault>> {
        let mut pack_set = PackSet::load(self, folder, |_| true)?;
        if !self.target().is_folder() {
            // Another computer may have these indexes in its cache. After an error, the fault is still reported.
            pack_set.unreadable.iter_mut().for_each(|pack| drop(pack.retire(self)));
        }
        let mut order: Vec<u32> = (0..).take(pack_set.entries.len()).collect();
        order.sort_unstable_by_key(|at| {
            let entry = &pack_set.entries[*at as usize];
            (entry.pack, entry.row.offset)
        });
        for at in order {
            if_intact(pack_set.read_entry(at as usize))?;
            progress(pack_set.entries[at as usize].row.length.into());
        }
        let mut affected = Vec::new();
        for backup in backups {
            let mut services = BTreeSet::new();
            for (service, item) in backup.items() {
                if self.key().pack_set_folder(&item.shelf) == folder
                    && pack_set.mark_needed(item)? != Health::Complete
                {
                    services.insert(service.to_owned());
                }
            }
            let (backup, services) = (backup.short_id().to_owned(), Vec::from_iter(services));
            affected.extend((!services.is_empty()).then_some(Affected { backup, services }));
        }
        let damaged: BTreeSet<_> =
            pack_set.entries.iter().filter(|it| it.is_damaged).map(|it| it.pack).collect();
        let damaged =
            damaged.iter().map(|at| &pack_set.packs[*at as usize]).chain(&pack_set.unreadable);
        let mut files: Vec<_> = damaged.map(|it| (it.file(), FaultKind::Damaged)).collect();
        if !affected.is_empty() {
            let present: BTreeSet<_> =
                pack_set.packs.iter().chain(&pack_set.unreadable).map(|it| &it.name).collect();
            let missing =
                inventory.packs.iter().filter(|it| it.contains(folder) && !present.contains(it));
            files.extend(missing.map(|name| (name.clone(), FaultKind::Missing)));
            if files.is_empty() {
                files.push((format!("{DATA}/{folder}/*"), FaultKind::Missing));
            }
        }
        Ok(files
            .into_iter()
            .map(|(file, kind)| Fault { file, kind, affected: affected.clone() })
            .collect())
    }
}

impl Fault {
    /// The id of the backup, if the faulty file is the record of a backup.
    pub fn backup(&self) -> Option<&str> {
        self.file.strip_prefix(BACKUPS)?.strip_prefix('/')
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            FaultKind::Damaged => "damaged",
            FaultKind::Missing => "missing",
        };
        write!(f, "{} is {kind}. That affects ", self.file)?;
        let mut groups: Vec<(&[String], Vec<&str>)> = Vec::new();
        for Affected { backup, services } in &self.affected {
            match groups.iter_mut().find(|(known, _)| known == services) {
                Some((_, backups)) => backups.push(backup),
                None => groups.push((services, vec![backup])),
            }
        }
        let groups = groups.iter().map(|(services, backups)| {
            let services =
                if services.is_empty() { "all services".to_owned() } else { services.join(", ") };
            let plural = if backups.len() == 1 { "" } else { "s" };
            format!("{services} in the backup{plural} {}", backups.join(", "))
        });
        match groups.collect::<Vec<_>>().join("; ") {
            none if none.is_empty() => f.write_str("no backup."),
            some => write!(f, "{some}."),
        }
    }
}
