//! The jobs of a [scrub](crate::storage::scrub) for states in place, and the reads that hand damage over to it.
//!
//! A scan takes damaged bytes in a live folder for a change, and the next state then replaces the intact bytes on the
//! standby. So such a chunk keeps its hash in the head until it is known that no other board has it. A standby waits
//! for that too: while the active is down, its states are the only ones.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use hedgerow_replication::ChunkId;
use hedgerow_replication::chunk::ChunkSource as _;
use hedgerow_replication::log::{self, Touched};
use hedgerow_sys::beneath::Folder;
use hedgerow_volume::Error;
use hedgerow_volume::scan::Scan;
use hedgerow_volume::state::{CHUNK, Difference, Number, View as _, diff_from};
use hedgerow_volume::tree::Root;
use hedgerow_volume::volume::{
    Chunk, HotList, Replaced, ScrubCursor, Slot, Verdict, Verifier, Volume,
};
use rustix::fs::{Advice, fadvise};

use super::open::Doubt;
use super::replaced;
use crate::damage::{DamageLog, Note, Position, SLICE_BYTES, Scrubbed, Step};
use crate::error::StorageError;
use crate::in_place::InPlace;
use crate::layout::{GUARD, STATES, home};
use crate::state::to_checkpoint_id;

type Result<T> = std::result::Result<T, StorageError>;
pub(crate) type Copies = [(ChunkId, Vec<u8>)];
type MayReplace<'a> = &'a dyn Fn(&Replaced<'_>) -> bool;

/// No repair is written later than this after its catch-up began. A file server ends a hold after ten minutes.
const HOLD_TRUSTED: Duration = Duration::from_secs(300);

impl InPlace<'_> {
    /// Verifies one slice, and repairs what needs no other board.
    pub(crate) fn scrub_volume(&mut self, from: &ScrubCursor) -> Result<Step> {
        let mut step = Step::default();
        let kept = self.kept_ids()?.len() as u64;
        if kept == 0 {
            return Ok(step);
        }
        match self.volume()?.check_slice(from, SLICE_BYTES) {
            Ok(slice) => {
                step.volume_bytes = self.volume()?.head().totals()?.bytes;
                (step.found, step.chunks) = self.try_repairs(&slice.suspects, &[])?;
                step.found.stored_bytes = slice.read_bytes;
                // An edit behind the mount is no damage, but it costs the states with the old content.
                step.found.lost_states = kept.saturating_sub(self.kept_ids()?.len() as u64);
                step.next = slice.next.map(Position::Volume);
            }
            Err(error) => {
                self.check_index()?;
                if !self.kept_ids()?.is_empty() {
                    return Err(error.into());
                }
                (step.found.damaged, step.found.lost_states) = (1, kept);
            }
        }
        DamageLog(self.site).record_damage(step.found, &[]);
        Ok(step)
    }

    /// Stores the `copies` of damaged chunks. `is_final`: no other board has further copies.
    pub(crate) fn repair_chunks(
        &mut self,
        chunks: &[Chunk],
        copies: &Copies,
        is_final: bool,
    ) -> Result<Scrubbed> {
        let before = self.kept_ids()?;
        if before.is_empty() {
            return Ok(Scrubbed::default());
        }
        let mut found = Scrubbed { damaged: chunks.len() as u64, ..Scrubbed::default() };
        let handled = self.try_repairs(chunks, copies).and_then(|(_, left)| {
            found.repaired = found.damaged - left.len() as u64;
            // If the copy cannot be written, a standby fetches a new state. The active can only try again.
            let is_live = self.site.is_live();
            self.give_up(&left, |chunk| is_final && (!is_live || copy_of(chunk, copies).is_none()))
        });
        found.lost_states =
            self.kept_ids().map_or(0, |left| before.len().saturating_sub(left.len())) as u64;
        // A chunk that still waits is counted once, when its wait ends.
        let (known, waiting) = (
            Note::read(self.site.folder()).suspects(),
            self.damaged_suspects().unwrap_or_default(),
        );
        let damaged = chunks.iter().filter(|it| !waiting.contains(&it.slot)).count() as u64;
        DamageLog(self.site).record_damage(Scrubbed { damaged, ..found }, &[]);
        if known != waiting {
            self.forget_repaired()?;
        }
        handled.map(|()| found)
    }

    /// Returns what was repaired, and the chunks that stay damaged.
    fn try_repairs(&mut self, chunks: &[Chunk], copies: &Copies) -> Result<(Scrubbed, Vec<Chunk>)> {
        let (mut found, mut left, mut edited) = (Scrubbed::default(), Vec::new(), Vec::new());
        if chunks.is_empty() {
            return Ok((found, left));
        }
        for (chunk, in_file) in chunks.iter().zip(self.repair_files(chunks, copies)?) {
            let packed = self.volume()?.repair_packed(chunk, copy_of(chunk, copies));
            match in_file.max(or_damaged(packed)) {
                Verdict::Intact => {}
                Verdict::Edited => edited.push(*chunk),
                Verdict::Repaired => {
                    (found.damaged, found.repaired) = (found.damaged + 1, found.repaired + 1);
                    self.log_damage(chunk, "a damaged chunk is repaired");
                    self.evict_from_mount(chunk);
                }
                _ => left.push(*chunk),
            }
        }
        if found.repaired > 0 {
            self.volume()?.save()?;
        }
        // The scan records the new times, and the rest of an edit would count as damage then.
        self.read_again(edited.iter().map(|it| (it.slot.number, 0..u64::MAX)).collect())?;
        Ok((found, left))
    }

    fn repair_files(&mut self, chunks: &[Chunk], copies: &Copies) -> Result<Vec<Verdict>> {
        let repair = |volume: &mut Volume, may_replace: Option<MayReplace<'_>>| -> Vec<_> {
            let each = |it| or_damaged(volume.repair_file(it, copy_of(it, copies), may_replace));
            chunks.iter().map(each).collect()
        };
        if !self.site.is_live() {
            return Ok(repair(self.volume()?, None));
        }
        self.repair_live(&|volume, may_replace| repair(volume, Some(may_replace)))
    }

    /// Runs `repair` while the live folder is as the last scan has found it.
    pub(super) fn repair_live(
        &mut self,
        repair: &dyn Fn(&mut Volume, MayReplace<'_>) -> Vec<Verdict>,
    ) -> Result<Vec<Verdict>> {
        let (began, log, mut verdicts) = (Instant::now(), self.site.log_folder(), Vec::new());
        let is_unguarded = self.own.unguarded_since.is_some();
        let service = self.site.service.clone();
        self.catch_up_with(&[], &mut |volume, has_server| {
            let is_still = || match has_server {
                true => began.elapsed() < HOLD_TRUSTED,
                // A file server starts before its service.
                false => !is_unguarded && matches!(log.control(), Ok(None)),
            };
            verdicts = repair(volume, &|old| replaced::set_aside(&service, old) && is_still());
        })?;
        Ok(verdicts)
    }

    /// Drops the states that need these chunks (rule `rot-is-told`). A chunk of the head waits, unless it `is_gone`.
    fn give_up(&mut self, chunks: &[Chunk], is_gone: impl Fn(&Chunk) -> bool) -> Result<()> {
        let mut in_folder = Vec::new();
        for chunk in chunks {
            let in_head = chunk.is_in(self.volume()?.head())?;
            if in_head && !is_gone(chunk) {
                self.log_damage(chunk, "a damaged chunk waits for its repair from the other board");
                DamageLog(self.site).suspect(chunk.slot);
                continue;
            }
            self.log_damage(chunk, "a damaged chunk cannot be repaired");
            let Slot { number, index, .. } = chunk.slot;
            in_folder.extend(in_head.then_some((number, index * CHUNK..(index + 1) * CHUNK)));
        }
        // The head comes first: a later state must not rely on its damaged chunks, also after a crash.
        self.read_again(in_folder)?;
        for chunk in chunks {
            let volume = self.volume()?;
            let lost = volume.states_without(chunk)?;
            if !lost.is_empty() && !chunk.is_in(volume.head())? {
                let dropped = volume.drop_states(&lost);
                self.report_dropped(lost);
                dropped?;
            }
        }
        Ok(())
    }

    /// Makes the head what the folder holds in these ranges.
    fn read_again(&mut self, hot: HotList) -> Result<()> {
        if hot.is_empty() {
            return Ok(());
        }
        if self.site.is_live() {
            return self.catch_up_with(&hot, &mut |_, _| {});
        }
        let mut scan = Scan::default();
        scan.hot = &hot;
        self.rescan_private(&scan)
    }

    /// Makes the head what the private folder holds, and reports the states that are lost.
    pub(super) fn rescan_private(&mut self, scan: &Scan<'_>) -> Result<()> {
        let Ok(found) = self.volume()?.rescan(scan) else {
            // That handles a bad sector too.
            self.doubt_head()?;
            return self.volume().map(drop);
        };
        self.report_dropped(found.lost);
        Ok(())
    }

    /// The mount of the file server has its own page cache, which may hold the damaged bytes.
    pub(super) fn evict_from_mount(&mut self, chunk: &Chunk) {
        if let Some((state, path)) = self.site.live_state().zip(self.path_in_head(chunk))
            && let Ok(folder) = Folder::open(self.site.service.join(state))
            && let Ok(file) = folder.file(Path::new(OsStr::from_bytes(&path)))
        {
            let _ = fadvise(&file, 0, None, Advice::DontNeed);
        }
    }

    pub(super) fn log_damage(&mut self, chunk: &Chunk, what: &str) {
        let path = self.path_in_head(chunk).unwrap_or_else(|| b"(removed)".to_vec());
        let (file, offset) = (String::from_utf8_lossy(&path), chunk.slot.index * CHUNK);
        tracing::error!(instance = %self.site.instance, ?file, offset, "{what}");
    }

    fn path_in_head(&mut self, chunk: &Chunk) -> Option<Vec<u8>> {
        self.volume_index().ok()?.head().path(chunk.slot.number).ok()?
    }

    /// Names a file of the head whose damage is known, and not repaired yet.
    pub(crate) fn damaged_file(&mut self) -> Option<String> {
        let number = self.damaged_suspects().ok()?.first()?.number;
        Some(shown_path(self.volume_index().ok()?.head(), number))
    }

    /// Call it after a repair. The first suspect goes last, so that it cannot block the others.
    pub(crate) fn forget_repaired(&mut self) -> Result<()> {
        let mut left = self.damaged_suspects()?;
        if !left.is_empty() {
            left.rotate_left(1);
        }
        DamageLog(self.site).change_scrub_note(|note| note.set_suspects(&left))
    }

    fn damaged_suspects(&mut self) -> Result<Vec<Slot>> {
        let mut slots = Note::read(self.site.folder()).suspects();
        if slots.is_empty() || self.kept_ids()?.is_empty() {
            return Ok(Vec::new());
        }
        let volume = self.volume()?;
        slots.retain(|it| matches!(volume.read(volume.head(), *it), Err(Error::Damaged(_))));
        Ok(slots)
    }

    /// Reports the first file in which a read of all files has found other bytes, but the same size and time.
    ///
    /// The new bytes count all the same: without the hot list, they may be the last write before a power cut.
    pub(super) fn report_silent_change(&mut self) -> Result<()> {
        let volume = self.volume()?;
        let (old, new, mut after) = (volume.head().clone(), volume.tracked().clone(), 0);
        let end = if old.is_empty() { 0 } else { old.totals()?.next };
        while after < end
            && let Some(row) = diff_from(&old, &new, after, u64::MAX).next()
        {
            // A difference of size or time would come first.
            let (number, first) = row?;
            if matches!(first, Difference::Chunk { .. }) {
                let file = shown_path(&new, number);
                DamageLog(self.site).record_damage_in_use(&format!(
                    "{file} has other content but the same size and time, and new snapshots have that content"
                ));
                break;
            }
            after = number;
        }
        Ok(())
    }

    /// Reports a change that the service has not made. The last scan has seen the log up to `end`.
    pub(super) fn report_foreign_change(&mut self, end: Option<log::Position>) -> Result<()> {
        // After a power cut, the log may lack writes that the files have.
        let (segments, is_sure) =
            (self.site.log_folder().segments(), self.doubt()? == Doubt::Nothing);
        let has_server = end.is_some() || matches!(self.site.log_folder().control(), Ok(Some(_)));
        let has_lost_notes =
            Verifier::has_lost_notes(&home(self.site.folder()).join(GUARD), has_server);
        let volume = self.volume()?;
        let from: Option<log::Position> = serde_json::from_slice(volume.label()).ok();
        let written = || Touched::exactly_between(&segments, from.filter(|_| is_sure)?, end?);
        // A head without a position was read while the service was stopped. Operators edit files then, and only the
        // notes of the verifier tell such an edit from damage.
        let changed = volume.foreign_change(from.is_some() || has_lost_notes, written)?;
        if let Some(file) = changed.map(|it| shown_path(volume.tracked(), it)) {
            DamageLog(self.site).record_damage_in_use(&format!(
                "{file} differs from its checksums where the service has not written. Unless you have edited the file, new snapshots have that damage"
            ));
        }
        Ok(())
    }

    /// An intact copy for the repair of another board. None: this board has none.
    pub(crate) fn find_chunk(&mut self, slot: Slot, id: ChunkId) -> Result<Option<Vec<u8>>> {
        for state in self.kept_ids()?.into_iter().rev() {
            let Some(root) = self.kept_root(to_checkpoint_id(state))? else { continue };
            if root.chunk(slot.number, slot.index)? == Some(id) {
                match self.read_slots(&root, &[slot]) {
                    Err(error) if error.is_loss() => DamageLog(self.site).suspect(slot),
                    read => return Ok(read?.pop()),
                }
                break;
            }
        }
        // A former active may have dropped the state from which its successor has started.
        if self.site.has_volume()
            && let Some(bytes) = self.volume_index()?.packed(&id)?
        {
            return Ok(Some(bytes));
        }
        // A standby may still have only manifests.
        let store = self.site.folder().exists().then(|| self.manifests.store()).transpose()?;
        Ok(store.and_then(|it| it.chunks(STATES).read_chunk(&id).ok()))
    }

    /// As [`Self::read_slots`], for a reader that can try again. Damage in the folder is no loss yet: a scrub decides.
    pub(crate) fn read_to_send(&mut self, root: &Root, slots: &[Slot]) -> Result<Vec<Vec<u8>>> {
        let error = match self.read_slots(root, slots) {
            Err(error) if error.is_loss() => error,
            read => return read,
        };
        let volume = self.volume()?;
        let Some(&slot) = slots.iter().find(|it| volume.read(root, **it).is_err()) else {
            return Err(error);
        };
        if root.chunk(slot.number, slot.index)? != volume.head().chunk(slot.number, slot.index)? {
            return Err(error);
        }
        DamageLog(self.site).suspect(slot);
        let why =
            format!("{error}. This board asks the other one for a repair: try again in a minute");
        Err(Error::Io(io::Error::other(why)).into())
    }
}

pub(super) fn shown_path(state: &Root, number: Number) -> String {
    let path = state.path(number).ok().flatten().unwrap_or_default();
    format!("./{}", String::from_utf8_lossy(&path).escape_debug())
}

pub(super) fn copy_of<'a>(chunk: &Chunk, copies: &'a Copies) -> Option<&'a [u8]> {
    copies.iter().find(|(id, _)| *id == chunk.id).map(|(_, bytes)| &bytes[..])
}

pub(super) fn or_damaged(repair: hedgerow_volume::Result<Verdict>) -> Verdict {
    repair
        .inspect_err(|error| tracing::error!(%error, "a repair cannot be written"))
        .unwrap_or(Verdict::Damaged)
}
