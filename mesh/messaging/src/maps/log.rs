//! The files of the maps: a log in segments, which is cleaned from its old end.
//!
//! Each commit appends one frame to the newest segment, `log-N`. When the log is twice as large as the maps, the next commits
//! also carry the entries of the oldest segment that are still current, and that segment is then removed. So no commit rewrites all
//! maps, and a closed segment never changes. The idea is from Rosenblum and Ousterhout, "The Design and Implementation of a
//! Log-Structured File System", section 3.3.
//!
//! A process never appends to the segment of an earlier one, whose end may be torn. The first frame of a segment says where
//! the segment before it ends, and the file `newest` names the last segment. The file `synced` says how much of that segment is
//! certainly durable. Only a frame behind that can count as a torn write.

use std::collections::BTreeMap;
use std::io;

use serde::{Deserialize, Serialize};

use super::table::Change;
use super::{BYTES_MAX, Record, State, cost, legacy};
use crate::disk::{Disk, numbered, unless_missing};
use crate::frames;

/// A segment is closed when it has this length.
pub const SEGMENT_BYTES: u64 = 1 << 20;
/// One commit may carry all maps.
const SEGMENT_BYTES_MAX: u64 = 2 * BYTES_MAX as u64;
/// The log may have this many segments more than its content needs.
const SPARE_SEGMENTS: u64 = 4;
const PREFIX: &str = "log-";
const NEWEST: &str = "newest";
/// A frame with the number and the length of a segment. It follows each sync of the log, and needs no sync itself: an older
/// content is still true, and a torn one is ignored.
const SYNCED: &str = "synced";
const SYNCED_BYTES_MAX: u64 = 64;
/// The file with the version of a hosted state. Release 0.4.0 refuses to start from a version above 0.
const VERSION: &str = ".version";

#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("the files of the maps cannot be used: {0}")]
    Io(#[from] io::Error),
    #[error("the file `{0}` of the maps is damaged or missing")]
    Damaged(String),
}

#[derive(Debug)]
pub struct Log {
    segment_bytes: u64,
    /// The length of the intact frames of each segment.
    segments: BTreeMap<u64, u64>,
    /// Whether this process has begun the newest segment.
    is_open: bool,
    /// The files that the last frame has replaced. They stay until another frame follows it, because after a power cut,
    /// [`SYNCED`] may not cover that frame.
    obsolete: Vec<String>,
    /// The changes of the oldest segment that no commit has looked at yet.
    unmoved: Vec<Change>,
    /// What the last commit has written beside moved changes. The cleaning must keep up with that.
    last_new_bytes: u64,
}

/// What the log needs in the next record, beside the new changes.
#[derive(Debug, Default)]
pub struct Extras {
    pub(super) all_results: bool,
    pub(super) all_entries: bool,
    /// Those of these changes that are still current.
    pub(super) old_changes: Vec<Change>,
}

#[derive(Serialize, Deserialize)]
struct Frame {
    /// The oldest segment that the log needs after this frame.
    oldest: u64,
    /// The length of the segment before this one.
    previous_bytes: u64,
    record: Record,
}

impl Log {
    /// Reads the state. A folder without a log may have one of release 0.4.0. Nothing is written.
    pub fn open(disk: &dyn Disk, segment_bytes: u64) -> Result<(Self, State), LogError> {
        let mut segments = numbered(&disk.list()?, PREFIX);
        let (is_open, obsolete, unmoved, last_new_bytes) = Default::default();
        let mut log = Self {
            segment_bytes,
            segments: BTreeMap::new(),
            is_open,
            obsolete,
            unmoved,
            last_new_bytes,
        };

        // The last frame says which segments count. A newest segment without one was being created.
        let mut newest = read_newest(disk, &segments)?;
        if let Some(unfinished) = newest.take_if(|(_, frames)| frames.is_empty()) {
            segments.remove(&unfinished.0);
            newest = read_newest(disk, &segments)?;
        }
        if let Some(named) = unless_missing(disk.read(NEWEST, size_of::<u64>() as u64))? {
            let named = named.try_into().map_or(u64::MAX, u64::from_le_bytes);
            if newest.as_ref().is_none_or(|(found, _)| *found < named) {
                return Err(damaged(named));
            }
        }

        let synced = read_synced(disk);
        let Some((last, frames)) = newest else {
            return match synced {
                Some((number, _)) => Err(damaged(number)),
                None => Ok((log, legacy::read(disk)?)),
            };
        };
        let oldest = frames.last().ok_or_else(|| damaged(last))?.oldest;
        drop(frames);

        log.obsolete = obsolete_files(disk, oldest)?;
        let mut state = State::default();
        for number in oldest..=last {
            let Some((frames, length)) = unless_missing(read_segment(disk, number))? else {
                return Err(damaged(number));
            };
            let previous_bytes = frames.first().ok_or_else(|| damaged(number))?.previous_bytes;
            if log.segments.last_key_value().is_some_and(|(_, known)| *known != previous_bytes) {
                return Err(damaged(number - 1));
            }

            frames.into_iter().for_each(|frame| state.apply(frame.record));
            log.segments.insert(number, length);
        }

        match synced {
            Some(synced) if synced > (last, log.segments[&last]) => Err(damaged(synced.0)),
            _ => Ok((log, state)),
        }
    }

    /// Makes the next record durable, and returns its version. `live_bytes` is the cost of all entries. After an error, open
    /// the log again.
    pub fn commit(
        &mut self,
        disk: &mut dyn Disk,
        live_bytes: usize,
        take_record: impl FnOnce(Extras) -> Record,
    ) -> io::Result<u64> {
        let (mut extras, moved_bytes) = self.plan_cleaning(disk, live_bytes);
        let frees_oldest = moved_bytes.is_some() && self.unmoved.is_empty();

        let newest = self.segments.last_key_value().map(|(number, length)| (*number, *length));
        let open = newest.filter(|(_, length)| self.is_open && *length < self.segment_bytes);
        let (number, offset) = match open.filter(|_| !extras.all_entries) {
            Some(open) => open,
            None => (self.begin_segment(disk, newest)?, 0),
        };
        extras.all_results = offset == 0;

        let oldest = match self.segments.first_key_value() {
            Some((first, _)) if !extras.all_entries => first + u64::from(frees_oldest),
            _ => number,
        };
        let previous_bytes = self.segments.range(..number).next_back().map_or(0, |it| *it.1);
        let frees_files = frees_oldest || extras.all_entries;
        let frame = Frame { oldest, previous_bytes, record: take_record(extras) };

        let (name, bytes) = (name_of(number), frames::encode(offset, &frame));
        disk.write_at(&name, offset, &bytes)?;
        disk.sync(&name)?;
        if offset == 0 {
            disk.sync_folder()?;
            disk.replace(NEWEST, &number.to_le_bytes())?;
        }
        let length = offset + bytes.len() as u64;
        disk.write_at(SYNCED, 0, &frames::encode(0, &(number, length)))?;
        self.segments.insert(number, length);
        self.last_new_bytes = (bytes.len() as u64).saturating_sub(moved_bytes.unwrap_or(0));

        for name in self.obsolete.drain(..) {
            unless_missing(disk.remove(&name))?;
        }
        if frees_files {
            self.segments = self.segments.split_off(&oldest);
            self.obsolete = obsolete_files(disk, oldest)?;
        }
        Ok(frame.record.version)
    }

    /// Chooses the old changes for the next commit. Returns their cost, if the log is being cleaned.
    fn plan_cleaning(&mut self, disk: &dyn Disk, live_bytes: usize) -> (Extras, Option<u64>) {
        let all = || (Extras { all_entries: true, ..Extras::default() }, None);
        if self.segments.is_empty() {
            return all();
        }
        if self.unmoved.is_empty() {
            if !self.is_too_long(live_bytes) {
                return (Extras::default(), None);
            }
            // If that segment is damaged, the table in memory is still intact.
            let Some(changes) = self.changes_of_oldest(disk) else { return all() };
            self.unmoved = changes;
        }

        let (mut old_changes, mut bytes) = (Vec::new(), 0);
        while bytes < self.segment_bytes + 4 * self.last_new_bytes
            && let Some(change) = self.unmoved.pop()
        {
            bytes += cost(&change.key, change.json.as_deref()) as u64;
            old_changes.push(change);
        }
        (Extras { old_changes, ..Extras::default() }, Some(bytes))
    }

    /// Each segment counts as a full one, because each start begins a short one.
    fn is_too_long(&self, live_bytes: usize) -> bool {
        let bytes: u64 = self.segments.values().map(|it| self.segment_bytes.max(*it)).sum();
        let allowed = 2 * live_bytes as u64 + SPARE_SEGMENTS * self.segment_bytes;
        self.segments.len() > 1 && bytes > allowed
    }

    /// None: that segment cannot be read any more.
    fn changes_of_oldest(&self, disk: &dyn Disk) -> Option<Vec<Change>> {
        let (number, length) = self.segments.first_key_value()?;
        let (frames, _) = read_segment(disk, *number).ok().filter(|(_, read)| read == length)?;
        Some(frames.into_iter().flat_map(|frame| frame.record.changes).collect())
    }

    /// Prepares the segment after `newest`, and returns its number.
    fn begin_segment(
        &mut self,
        disk: &mut dyn Disk,
        newest: Option<(u64, u64)>,
    ) -> io::Result<u64> {
        let number = newest.map_or(1, |(newest, _)| newest + 1);
        if std::mem::replace(&mut self.is_open, true) {
            return Ok(number);
        }

        // An earlier process may have ended before a sync, and may have begun the new segment.
        match newest {
            Some((newest, _)) => disk.sync(&name_of(newest))?,
            None => disk.replace(VERSION, b"1\n")?,
        }
        unless_missing(disk.remove(&name_of(number)))?;
        disk.sync_folder().map(|()| number)
    }
}

/// The files that a log does not need if it begins with the segment `oldest`.
fn obsolete_files(disk: &dyn Disk, oldest: u64) -> io::Result<Vec<String>> {
    let files = disk.list()?;
    let older = numbered(&files, PREFIX).into_keys().filter(|number| *number < oldest).map(name_of);
    Ok(older.chain(files.into_keys().filter(|name| legacy::is_file(name))).collect())
}

/// The number and the frames of the newest segment.
fn read_newest(
    disk: &dyn Disk,
    segments: &BTreeMap<u64, u64>,
) -> Result<Option<(u64, Vec<Frame>)>, LogError> {
    let Some((&number, _)) = segments.last_key_value() else { return Ok(None) };
    let bytes = disk.read(&name_of(number), SEGMENT_BYTES_MAX)?;
    let (frames, length) = decode_segment(&bytes);

    // A frame is written only when the one before it is synced. So a power cut tears only the last one.
    if !frames::may_be_torn(&bytes, length as usize) {
        return Err(damaged(number));
    }
    Ok(Some((number, frames)))
}

/// The number of a segment, and a length that it has had after a sync.
fn read_synced(disk: &dyn Disk) -> Option<(u64, u64)> {
    let (synced, _) = frames::decode(&disk.read(SYNCED, SYNCED_BYTES_MAX).ok()?, 0)?;
    Some(synced)
}

/// The frames before the first damaged one, and their length.
fn read_segment(disk: &dyn Disk, number: u64) -> io::Result<(Vec<Frame>, u64)> {
    Ok(decode_segment(&disk.read(&name_of(number), SEGMENT_BYTES_MAX)?))
}

fn decode_segment(bytes: &[u8]) -> (Vec<Frame>, u64) {
    let (mut all, mut offset) = (Vec::new(), 0);
    while let Some((frame, end)) = frames::decode(bytes, offset) {
        all.push(frame);
        offset = end;
    }
    (all, offset as u64)
}

fn name_of(segment: u64) -> String {
    format!("{PREFIX}{segment}")
}

fn damaged(segment: u64) -> LogError {
    LogError::Damaged(name_of(segment))
}
