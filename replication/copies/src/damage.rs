//! What scrubs, reads and takeovers have found of damage in a store, and the note that remembers it.
//!
//! The schedule and the other board are in `agent::services::scrub`.

pub(crate) mod confirmed;

use std::fs;
use std::path::Path;

use hedgerow_replication::log::{Position as LogPosition, Replayed, segments};
use hedgerow_replication::store::{Slice, SliceStart};
use hedgerow_replication::{ChunkId, Store};
use hedgerow_sys::files::write_durably;
use hedgerow_volume::volume::{Chunk, ScrubCursor, Slot};
use serde::{Deserialize, Serialize};

use crate::damage::confirmed::Confirmed;
use crate::error::StorageError;
use crate::layout::{STATES, store_root};
use crate::site::Site;

/// What one job reads. An SD card needs about 50 ms for it.
pub(crate) const SLICE_BYTES: u64 = 1 << 20;
/// The name of the [`Note`] in the folder of the store.
const NOTE: &str = ".scrub";
/// The time between two passes.
const PERIOD_S: u64 = 30 * 24 * 3600;
/// How many damaged chunks a [`Note`] names.
const UNREPAIRED_MAX: usize = 1024;
const LOST_WRITES: &str = "the write log on this board was damaged, so the service has lost its last synced writes from before the failover";
const DAMAGED_LOG: &str = "the write log on this board had a damaged record at the failover, so the service may have lost its last synced writes";

type Result<T> = std::result::Result<T, StorageError>;

/// What a scrub of one instance has found on one board.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Scrubbed {
    /// The verified bytes of stored states.
    pub stored_bytes: u64,
    /// The damaged pieces: chunks, manifests and footers.
    pub damaged: u64,
    /// Those of them that were replaced, or that no state needs.
    pub repaired: u64,
    /// The states that this board no longer has.
    pub lost_states: u64,
    /// Whether the service has a file that differs from its checksums: by an edit, or by damage. `status` names the file.
    pub has_differing_file: bool,
}

/// A message from the board that scrubs to the command.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Message {
    Progress { bytes: u64, of: u64 },
    Done(Scrubbed),
}

/// The details of a `GetUpload` that asks for chunks of states in place: file number, index and hash. The answer is one
/// message for each. It is empty if the board has no intact copy.
#[derive(Serialize, Deserialize)]
pub struct WantedChunks {
    pub chunks: Vec<(u64, u64, [u8; 32])>,
}

/// Where the next job reads.
#[derive(Clone)]
pub enum Position {
    States(SliceStart),
    Volume(ScrubCursor),
}

/// The result of one job.
#[derive(Default)]
pub struct Step {
    pub found: Scrubbed,
    pub left_bytes: u64,
    /// The size of the data in place.
    pub volume_bytes: u64,
    /// Damage for [`Storage::repair_chunks`](crate::storage::Storage::repair_chunks).
    pub chunks: Vec<Chunk>,
    /// Damage for [`Storage::repair_slice`](crate::storage::Storage::repair_slice).
    pub damage: Option<Slice>,
    /// None: the pass is complete.
    pub next: Option<Position>,
}

/// What a board remembers about the scrubs of one store.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Note {
    /// When the last pass ended, unix seconds.
    ended_at: Option<u64>,
    /// Where the pass in the background continues after a restart.
    resume: Option<SliceStart>,
    /// The same in the head of the volume, as file number and index. It goes before `resume`.
    resume_head: Option<(u64, u64)>,
    /// The chunks of the head whose repair must not wait for a pass.
    suspects: Vec<(u64, u64)>,
    /// Says which damaged file the service has got. It lasts as long as `found`.
    damage_in_use: Option<String>,
    /// Whether a takeover has found its write log damaged. It lasts as long as `found`.
    has_lost_writes: bool,
    /// Whether the log of a takeover had damage after its confirmed position. It lasts as long as `found`.
    has_damaged_log: bool,
    /// The damage since the last pass that found none.
    found: Scrubbed,
    /// Whether some of it was found after `ended_at`.
    is_recent: bool,
    /// The chunks that got no intact copy, latest first. The footers of their packs still list them.
    unrepaired: Vec<[u8; 32]>,
}

impl Scrubbed {
    pub fn include(&mut self, step: Self) {
        self.stored_bytes += step.stored_bytes;
        self.damaged += step.damaged;
        self.repaired += step.repaired;
        self.lost_states += step.lost_states;
    }
}

impl Note {
    /// A note that cannot be read only causes an early pass.
    pub fn read(store: &Path) -> Self {
        serde_json::from_slice(&fs::read(store.join(NOTE)).unwrap_or_default()).unwrap_or_default()
    }

    /// A date in the future comes from a wrong clock, and must not postpone the pass.
    pub fn is_due(&self, now: u64) -> bool {
        let age_s = self.ended_at.and_then(|at| now.checked_sub(at));
        self.resume.is_some() || age_s.is_none_or(|it| it >= PERIOD_S)
    }

    pub fn end_pass(&mut self, now: u64) {
        let found = if self.is_recent { self.found } else { Scrubbed::default() };
        let unrepaired = std::mem::take(&mut self.unrepaired);
        *self = Self {
            ended_at: Some(now),
            found,
            unrepaired,
            suspects: std::mem::take(&mut self.suspects),
            damage_in_use: self.damage_in_use.take().filter(|_| self.is_recent),
            has_lost_writes: self.has_lost_writes && self.is_recent,
            has_damaged_log: self.has_damaged_log && self.is_recent,
            ..Self::default()
        };
    }

    /// Where the pass in the background continues.
    pub fn position(&self) -> Position {
        self.resume_head.map_or(Position::States(self.resume.unwrap_or_default()), in_head)
    }

    /// The short parts of a pass are repeated after a restart.
    pub fn set_position(&mut self, at: &Position) {
        match at {
            Position::States(at) => (self.resume, self.resume_head) = (Some(*at), None),
            Position::Volume(ScrubCursor::Head(at)) => {
                self.resume_head = Some((at.number, at.index))
            }
            Position::Volume(_) => {}
        }
    }

    pub fn suspect(&self) -> Option<Position> {
        self.suspects.first().copied().map(in_head)
    }

    pub(crate) fn suspects(&self) -> Vec<Slot> {
        self.suspects.iter().map(|it| Slot::new(it.0, it.1)).collect()
    }

    /// There may be more damage, so a whole pass becomes due.
    pub(crate) fn set_suspects(&mut self, slots: &[Slot]) {
        self.suspects = slots.iter().map(|it| (it.number, it.index)).collect();
        self.ended_at = None;
    }

    /// Ends the warning about a file of the service, if it begins with these words.
    pub(crate) fn end_damage_in_use(&mut self, words: &str) {
        self.damage_in_use.take_if(|text| text.starts_with(words));
    }

    /// Removes the chunks that are still damaged from a store that was just opened. It would list lost states again.
    pub(crate) fn remove_damage(self, store: &mut Store) -> Result<()> {
        let mut slice = Slice::default();
        slice.damaged.extend(self.unrepaired.into_iter().map(ChunkId));
        Ok(store.remove_damage(STATES, &slice)?)
    }

    /// The sentence for `status`. Repaired damage counts too: the disk may be failing.
    pub fn warning(&self, program: &str, instance: &str) -> Option<String> {
        let Scrubbed { damaged, repaired, lost_states, .. } = self.found;
        let found = (damaged > 0).then(|| {
            format!(
                "damage was found in its data on this board (pieces: {damaged}, repaired: {repaired}, snapshots \
                 lost: {lost_states})"
            )
        });
        let waiting = (!self.suspects.is_empty()).then(|| {
            "a part of its data on this board cannot be read until the other board repairs it. That board may have the \
             only intact copy, so do not `forget` it".to_owned()
        });
        let what = self
            .damage_in_use
            .clone()
            .into_iter()
            .chain(self.has_lost_writes.then(|| LOST_WRITES.to_owned()))
            .chain(self.has_damaged_log.then(|| DAMAGED_LOG.to_owned()))
            .chain(found)
            .chain(waiting)
            .reduce(|a, b| format!("{a}; {b}"))?;
        Some(format!(
            "{what}. Check the disk. This message ends when `{program} scrub {instance}` finds no more damage"
        ))
    }
}

/// Whether the received log is applied to a state, and why.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Replay {
    No,
    /// The service continues with the result, so it lacks what the log has lost.
    ForStart,
    /// The result is set aside.
    ForCopy,
}

/// The record of the damage in one store.
pub struct DamageLog<'a>(pub &'a Site);

impl DamageLog<'_> {
    /// See [`Scrubbed::has_differing_file`].
    pub fn has_differing_file(&self) -> bool {
        Note::read(self.0.folder()).damage_in_use.is_some()
    }

    /// Changes the note. A store that never had a state gets none, so that its folder can be removed.
    pub fn change_scrub_note(&self, change: impl FnOnce(&mut Note)) -> Result<()> {
        if !store_root(self.0.folder()).join(STATES).exists() && !self.0.has_volume() {
            return Ok(());
        }
        let (mut note, path) = (Note::read(self.0.folder()), self.0.folder().join(NOTE));
        change(&mut note);
        let json = serde_json::to_vec(&note).expect("it has no map");
        write_durably(&path, &json).map_err(|source| StorageError::Io { path, source })
    }

    /// Asks for an early scrub from this chunk of the volume on.
    pub fn suspect(&self, slot: Slot) {
        let known = Note::read(self.0.folder()).suspects();
        if known.len() < UNREPAIRED_MAX
            && !known.contains(&slot)
            && let Err(error) =
                self.change_scrub_note(|it| it.suspects.push((slot.number, slot.index)))
        {
            tracing::error!(instance = %self.0.instance, %error, "damage waits for the next scrub");
        }
    }

    /// Tells the operator that the service has a damaged file, which a scrub may be unable to repair.
    pub(crate) fn record_damage_in_use(&self, what: &str) {
        let text = format!("{what}: compare that file with a backup");
        tracing::error!(instance = %self.0.instance, "{text}");
        self.note_damage(|note| note.damage_in_use = Some(text));
    }

    /// Tells the operator if a replay has ended early.
    pub(crate) fn check_replay(&self, replayed: &Replayed, replay: Replay) {
        tracing::debug!(instance = %self.0.instance, ?replayed, "replayed the write log");

        // A power cut can tear only records that were never confirmed. A segment begins only when all before it is durable.
        let (end, log) = (replayed.end, self.0.log_folder());
        let begun = segments(&log.inbox()).unwrap_or_default().into_iter();
        let mut confirmed =
            begun.map(|(id, _)| LogPosition::of(id)).chain(Confirmed::open(&log).position());
        let lacks_confirmed = confirmed.any(|it| it.state.epoch == end.state.epoch && end < it);
        if replay == Replay::ForStart && lacks_confirmed {
            return self.record_lost_writes();
        }

        // But it can also lower the confirmed position, so damage after that position may be a loss, too.
        if replayed.is_end_damaged {
            tracing::error!(instance = %self.0.instance, replayed.dropped_bytes, "{DAMAGED_LOG}: check the disk");
            if replay == Replay::ForStart {
                self.note_damage(|note| note.has_damaged_log = true);
            }
        }
    }

    /// Tells the operator that damage in the received log has cost writes which this board had confirmed.
    pub(crate) fn record_lost_writes(&self) {
        tracing::error!(instance = %self.0.instance, "{LOST_WRITES}: check the disk");
        self.note_damage(|note| note.has_lost_writes = true);
    }

    pub(crate) fn record_damage(&self, found: Scrubbed, unrepaired: &[ChunkId]) {
        let Scrubbed { damaged: damaged @ 1.., repaired, lost_states, .. } = found else { return };
        tracing::error!(instance = %self.0.instance, damaged, repaired, lost_states, "a scrub found damage: check the disk");
        self.note_damage(|note| {
            note.found.include(found);
            let all = unrepaired.iter().map(|id| id.0).chain(std::mem::take(&mut note.unrepaired));
            note.unrepaired = all.take(UNREPAIRED_MAX).collect();
        });
    }

    /// Adds damage to the note that `status` reads.
    fn note_damage(&self, add: impl FnOnce(&mut Note)) {
        let noted = self.change_scrub_note(|note| {
            add(note);
            note.is_recent = true;
        });
        if let Err(error) = noted {
            tracing::error!(instance = %self.0.instance, %error, "`status` will not show that damage");
        }
    }
}

pub fn in_head((number, index): (u64, u64)) -> Position {
    Position::Volume(ScrubCursor::Head(Slot::new(number, index)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_is_due_monthly_and_after_an_interruption_or_a_wrong_clock() {
        let mut note = Note::default();
        assert!(note.is_due(0));
        note.end_pass(100);
        let due = [99, 100, 99 + PERIOD_S, 100 + PERIOD_S].map(|now| note.is_due(now));
        assert_eq!(due, [true, false, false, true]);
        note.resume = Some(SliceStart::default());
        let read: Note = serde_json::from_slice(&serde_json::to_vec(&note).unwrap()).unwrap();
        assert!(read.is_due(100));
    }

    #[test]
    fn the_warning_lasts_until_a_pass_finds_nothing() {
        let found = Scrubbed { damaged: 1, ..Scrubbed::default() };
        let mut note = Note { found, is_recent: true, ..Note::default() };
        for warns in [true, false] {
            note.end_pass(0);
            assert_eq!(note.warning("hedgerow", "db").is_some(), warns);
        }
    }
}
