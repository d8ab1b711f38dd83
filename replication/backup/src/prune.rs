//! Removes backups, and the data that no backup needs.
//!
//! A pack is removed in two steps:
//!
//! 1. The prune retires (renames) the pack, so that no later backup reuses it.
//! 2. The prune deletes the pack if no other process has a marker, no backup is new, and no pack that the prune relies
//!    on is retired.
//!
//! A backup sets its marker before it lists the packs. So either the backup sees the retired pack, or the prune sees
//! the backup. A retired pack is still readable, and the next prune continues its removal.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::error::if_intact;
use crate::inventory::{INVENTORY, Inventory};
use crate::key::BlobId;
use crate::marker::Marker;
use crate::pack::{PACK_BYTES, Pack, PackWriter};
use crate::pack_set::Health;
use crate::record::short;
use crate::repository::BACKUPS;
use crate::{Backup, Error, Fault, Item, Keep, PackSet, Repository, Result};

/// A pack is rewritten if less than this percentage of it is needed.
const NEEDED_PERCENT_MIN: u64 = 80;
/// Packs below this size are merged when a pack set has more than [`SMALL_PACKS_MAX`] of them.
const SMALL_PACK_BYTES: u64 = PACK_BYTES as u64 / 8;
const SMALL_PACKS_MAX: usize = 16;
/// Old packs are deleted each time that this many bytes were copied. This limits the free space that a prune needs.
const BATCH_BYTES: u64 = 2 * PACK_BYTES as u64;

/// What a prune has done.
#[derive(Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Pruned {
    /// The short ids of the backups that the prune has removed.
    pub removed: Vec<String>,
    /// The size of the removed files.
    pub removed_bytes: u64,
    /// The bytes that were copied into new packs.
    pub written_bytes: u64,
    /// Why some work was left for a later prune.
    pub postponed: Option<String>,
    /// Whether the bucket keeps the removed files as old versions. Only its lifecycle rules free their space.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_versions: bool,
}

struct Prune<'a> {
    repository: &'a Repository,
    marker: &'a Marker,
    /// The backups that the prune has taken into account.
    known: BTreeSet<String>,
    inventory: Inventory,
    done: Pruned,
}

const IN_USE: &str = "another command uses these backups";

impl Repository {
    /// Removes the backups that `keep` does not keep and those with the ids in `remove`, and frees their space. It does
    /// nothing while the file of a backup is missing or damaged, unless `remove` names that backup.
    pub fn prune(&self, keep: Keep, remove: &[String]) -> Result<Pruned> {
        self.prune_watched(keep, remove, &mut || {})
    }

    /// As [`Repository::prune`], but `keep` removes only backups for which `may_expire` is true. The others still count
    /// as copies.
    pub fn prune_among(
        &self,
        keep: Keep,
        may_expire: &dyn Fn(&Backup) -> bool,
        remove: &[String],
    ) -> Result<Pruned> {
        self.run_prune(keep, may_expire, remove, &mut || {})
    }

    /// As [`Repository::prune`]. `before_retiring` lets a test act at the worst moment.
    #[doc(hidden)]
    pub fn prune_watched(
        &self,
        keep: Keep,
        remove: &[String],
        before_retiring: &mut dyn FnMut(),
    ) -> Result<Pruned> {
        self.run_prune(keep, &|_| true, remove, before_retiring)
    }

    fn run_prune(
        &self,
        keep: Keep,
        may_expire: &dyn Fn(&Backup) -> bool,
        remove: &[String],
        before_retiring: &mut dyn FnMut(),
    ) -> Result<Pruned> {
        let marker = self.target().using_reserve(|| Marker::set(self))?;
        let postponed = |why: String| Ok(Pruned { postponed: Some(why), ..Pruned::default() });
        if !marker.is_only_user()? {
            return postponed(IN_USE.to_owned());
        }
        let listing = self.list()?;
        // The data that these backups need is unknown, and the user may still restore their files.
        let lost: Vec<_> = listing.faults.iter().filter_map(Fault::backup).collect();
        if lost.iter().any(|id| !remove.iter().any(|it| it == id)) {
            let flags: String = lost.iter().map(|id| format!(" --remove {}", short(id))).collect();
            let dir = self.path().display();
            return postponed(format!(
                "files in {dir}/{BACKUPS} are missing or damaged. Restore them, or remove these backups with \
                 `hedgerow backup prune {dir}{flags}`"
            ));
        }
        let (mut to_remove, mut kept): (Vec<_>, Vec<_>) =
            listing.backups.into_iter().partition(|it| remove.contains(&it.id));
        if !keep.is_all() {
            let intact = self.intact_items(&kept)?;
            let chosen =
                keep.choose(&kept, |it| intact.contains(&(&it.shelf, it.content, it.chunks)));
            let chosen: BTreeSet<_> = chosen.into_iter().map(str::to_owned).collect();
            to_remove.extend(kept.extract_if(.., |it| may_expire(it) && !chosen.contains(&it.id)));
        }
        let known = kept.iter().map(|it| it.id.clone()).collect();
        let (inventory, done) = (Inventory::read(self)?, Pruned::default());
        let mut prune = Prune { repository: self, marker: &marker, known, inventory, done };
        prune.remove_backups(&Vec::from_iter(to_remove.iter().map(|it| &*it.id).chain(lost)))?;
        let needs = self.items_by_pack_set(&kept);
        for folder in self.pack_set_folders()? {
            let items = needs.get(&folder).map_or(&[][..], Vec::as_slice);
            match prune.pack_set(&folder, items, before_retiring) {
                Ok(true) => {}
                Ok(false) => prune.done.postponed = Some(IN_USE.to_owned()),
                // Another pack set may have packs that can be deleted without copying.
                Err(Error::Full(_)) => {
                    prune.done.postponed = Some("the disk is too full".to_owned())
                }
                Err(error) => return Err(error),
            }
        }
        if prune.done.removed_bytes > 0 {
            prune.done.keeps_versions = self.target().store.keeps_versions();
            prune.write_inventory()?;
            // After an error, the next backup writes the reserve.
            let _ = self.target().ensure_reserve(&marker);
        }
        Ok(prune.done)
    }

    /// The items of these backups by the folder of their pack set.
    pub(crate) fn items_by_pack_set<'a>(
        &self,
        backups: &'a [Backup],
    ) -> BTreeMap<String, Vec<&'a Item>> {
        let mut pack_sets: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (_, item) in backups.iter().flat_map(Backup::items) {
            pack_sets.entry(self.key().pack_set_folder(&item.shelf)).or_default().push(item);
        }
        pack_sets
    }

    fn intact_items<'a>(
        &self,
        backups: &'a [Backup],
    ) -> Result<BTreeSet<(&'a String, BlobId, Option<BlobId>)>> {
        let mut intact = BTreeSet::new();
        for (folder, items) in self.items_by_pack_set(backups) {
            let mut pack_set = PackSet::load(self, &folder, |_| true)?;
            for item in items {
                if pack_set.mark_needed(item)? == Health::Complete {
                    intact.insert((&item.shelf, item.content, item.chunks));
                }
            }
        }
        Ok(intact)
    }
}

impl Prune<'_> {
    fn remove_backups(&mut self, to_remove: &[&str]) -> Result<()> {
        if to_remove.is_empty() {
            return Ok(());
        }
        let target = self.repository.target();
        self.inventory.backups.retain(|id, _| !to_remove.contains(&id.as_str()));
        self.write_inventory()?;
        // If the old inventory reappeared after a power cut, it would report these backups as missing.
        target.sync(INVENTORY)?;
        let files = target.entries(BACKUPS)?;
        for id in to_remove {
            target.remove(&format!("{BACKUPS}/{id}"))?;
            self.done.removed_bytes +=
                files.iter().find(|it| it.name == *id).and_then(|it| it.bytes).unwrap_or(0);
            self.done.removed.push(short(id).to_owned());
        }
        // A backup must not reappear without its data after a power cut.
        target.sync(BACKUPS)
    }

    /// If the disk is full, this removes the inventory: a wrong inventory is worse than none.
    fn write_inventory(&mut self) -> Result<()> {
        let write = || self.inventory.write(self.repository, self.marker);
        match self.repository.target().using_reserve(write) {
            Err(Error::Full(_)) => self.inventory.remove_files(self.repository),
            written => written.map(drop),
        }
    }

    /// Returns false if another process prevents the deletion.
    fn pack_set(
        &mut self,
        folder: &str,
        items: &[&Item],
        before_retiring: &mut dyn FnMut(),
    ) -> Result<bool> {
        let mut pack_set = PackSet::load(self.repository, folder, |_| true)?;
        let health = pack_set.mark_all_needed(items)?;
        if health == Health::Unknown {
            self.done.postponed = Some("a backup is damaged. `backup check` names it".to_owned());
            return Ok(true);
        }
        let (unused, sparse) = classify_packs(&pack_set);
        let mut to_remove: Vec<_> = unused.iter().map(|at| pack_set.packs[*at].clone()).collect();
        if health == Health::Complete {
            to_remove.append(&mut pack_set.unreadable);
            self.inventory.packs.retain(|name| !name.contains(folder));
        }
        before_retiring();
        if !self.delete(folder, to_remove, &[])? {
            return Ok(false);
        }
        if items.is_empty() {
            // A folder that is not empty stays.
            let _ = self.repository.target().store.remove_folder(&pack_set.name());
        }
        self.repack(&mut pack_set, &sparse)
    }

    /// Copies the needed blobs out of the `sparse` packs, and deletes those packs.
    fn repack(&mut self, pack_set: &mut PackSet, sparse: &BTreeSet<usize>) -> Result<bool> {
        let mut writer = PackWriter::new(self.repository, self.marker, &pack_set.folder);
        let (mut copied, mut relied_on) = (BTreeSet::new(), BTreeSet::new());
        let (mut to_remove, mut pending_bytes) = (Vec::new(), 0);
        for (index, at) in sparse.iter().enumerate() {
            let mut is_saved = true;
            for row in pack_set.packs[*at].index(self.repository)? {
                let copies = pack_set.copies(row.id);
                if !pack_set.entries[copies.clone()].iter().any(|it| it.is_needed)
                    || copied.contains(&row.id)
                {
                    continue;
                }
                if let Some(pack) = intact_copy(pack_set, row.id, sparse, &relied_on)? {
                    relied_on.insert(pack);
                } else if let Some(content) = if_intact(pack_set.read(row.id))? {
                    if pending_bytes == 0 {
                        // New packs must leave the space to retire the old ones.
                        self.repository.target().ensure_reserve(self.marker)?;
                    }
                    writer.put(row.id, &content)?;
                    pending_bytes += u64::from(row.length);
                    // A blob can only occur twice if several packs have it.
                    copied.extend((copies.len() > 1).then_some(row.id));
                } else {
                    is_saved = false;
                }
            }
            to_remove.extend(is_saved.then(|| pack_set.packs[*at].clone()));
            if pending_bytes >= BATCH_BYTES || index + 1 == sparse.len() {
                writer.flush()?;
                self.done.written_bytes += std::mem::take(&mut writer.bytes);
                let needed: Vec<_> = relied_on.iter().chain(&writer.written).collect();
                if !self.delete(&pack_set.folder, std::mem::take(&mut to_remove), &needed)? {
                    return Ok(false);
                }
                pending_bytes = 0;
            }
        }
        Ok(true)
    }

    /// Retires the packs, then deletes them. Returns false if they are only retired.
    fn delete(
        &mut self,
        pack_set: &str,
        mut to_remove: Vec<Pack>,
        relied_on: &[&String],
    ) -> Result<bool> {
        if to_remove.is_empty() {
            return Ok(true);
        }
        to_remove.iter_mut().try_for_each(|pack| pack.retire(self.repository))?;
        // Check the markers first: a backup writes its file before it removes its marker.
        if !self.marker.is_only_user()?
            || self.repository.backup_ids()?.iter().any(|id| !self.known.contains(id))
        {
            return Ok(false);
        }
        let intact = Pack::list(self.repository, pack_set)?.into_iter().filter(|it| !it.is_retired);
        let intact: BTreeSet<_> = intact.map(|it| it.name).collect();
        if relied_on.iter().any(|name| !intact.contains(*name)) {
            return Ok(false);
        }
        for pack in to_remove {
            self.repository.target().remove(&pack.file())?;
            self.done.removed_bytes += pack.bytes.unwrap_or(0);
            self.inventory.packs.remove(&pack.name);
        }
        Ok(true)
    }
}

/// Returns the packs without a needed blob, and the packs that are worth rewriting.
fn classify_packs(pack_set: &PackSet) -> (Vec<usize>, BTreeSet<usize>) {
    #[derive(Clone, Copy, Default)]
    struct Use {
        bytes: u64,
        /// Of several copies, only the first one counts.
        needed_bytes: u64,
        is_needed: bool,
    }
    let (mut uses, mut last) = (vec![Use::default(); pack_set.packs.len()], None);
    for entry in &pack_set.entries {
        let (of_pack, bytes) = (&mut uses[entry.pack as usize], u64::from(entry.row.length));
        let is_first = last.replace(entry.row.id) != Some(entry.row.id);
        of_pack.bytes += bytes;
        of_pack.needed_bytes += if entry.is_needed && is_first { bytes } else { 0 };
        of_pack.is_needed |= entry.is_needed;
    }
    let (used, unused): (Vec<_>, Vec<_>) = (0..uses.len()).partition(|at| uses[*at].is_needed);
    let is_small = |at: usize| uses[at].bytes < SMALL_PACK_BYTES;
    let merges = used.iter().filter(|at| is_small(**at)).count() > SMALL_PACKS_MAX;
    let is_sparse = |at: &usize| {
        pack_set.packs[*at].is_retired
            || uses[*at].needed_bytes * 100 < uses[*at].bytes * NEEDED_PERCENT_MIN
            || (merges && is_small(*at))
    };
    (unused, used.into_iter().filter(is_sparse).collect())
}

/// The pack that stays and has a verified copy of this blob. The cache may hide that its index is damaged, so the index
/// is read again unless the pack is among the `verified` ones.
fn intact_copy(
    pack_set: &mut PackSet,
    id: BlobId,
    to_remove: &BTreeSet<usize>,
    verified: &BTreeSet<String>,
) -> Result<Option<String>> {
    for at in pack_set.copies(id) {
        let pack = pack_set.entries[at].pack as usize;
        if !to_remove.contains(&pack)
            && !pack_set.packs[pack].is_retired
            && if_intact(pack_set.read_entry(at))?.is_some()
        {
            let pack = &mut pack_set.packs[pack];
            if verified.contains(&pack.name)
                || if_intact(pack.open(&pack_set.repository).index())?.is_some()
            {
                return Ok(Some(pack.name.clone()));
            }
            pack.retire(&pack_set.repository)?;
        }
    }
    Ok(None)
}
