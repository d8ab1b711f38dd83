//! The files of an outbox.
//!
//! ```text
//! segment = line*                  its name is the id of its first message
//! line    = checksum " " id " " JSON "\n"
//! ```
//!
//! Damage costs only its lines. A process never appends to the segment of an earlier one, whose end may be torn. The file
//! `sent` is one line with a [`Position`]. It is not synced: its loss only causes repeats.
//!
//! The stored ids come from this disk and this clock, so a segment gets its [final ids](super::ids) before its first
//! delivery. The file `numbered` is one line with the last such segment and its first final id.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use hedgerow_sys::clock::unix_now;
use hedgerow_sys::files::{sync_folder, write_durably};

use crate::agent::maps::VALUE_BYTES_MAX;

/// A message: its id and its JSON.
pub(super) type Record = (u64, String);
/// A segment, and an offset in it.
pub(super) type Position = (u64, u64);

const SENT: &str = "sent";
const NUMBERED: &str = "numbered";
const BLOCK_BYTES: usize = 512;
const UNREADABLE_MAX: Duration = Duration::from_secs(60);
const LINE_OVERHEAD_BYTES: usize = 35;
/// The longest line fits.
const BATCH_BYTES: usize = VALUE_BYTES_MAX + LINE_OVERHEAD_BYTES;
const SEGMENT_BYTES: u64 = if cfg!(test) { 100 } else { 1 << 20 };
/// More ids than a segment has.
pub(super) const SEGMENT_IDS: u64 = 1 << 16;
/// Ids also follow the clock, so they still rise after the loss of the folder. They stay exact as JSON numbers.
const IDS_PER_SECOND: u64 = 1_000_000;

#[derive(Debug)]
pub(crate) struct Outbox {
    folder: PathBuf,
    /// The durable length of each segment. The newest one is never removed, because its name keeps the ids rising.
    segments: BTreeMap<u64, u64>,
    /// The segment that takes new messages.
    open: Option<(u64, File)>,
    sent: Position,
    numbered: Numbered,
    next_id: u64,
    unreadable_since: Option<Instant>,
}

/// The last segment that has got its final ids.
#[derive(Clone, Copy, Debug)]
struct Numbered {
    segment: u64,
    first_id: u64,
}

impl Outbox {
    pub(crate) fn open(folder: PathBuf) -> io::Result<Self> {
        let mut segments = BTreeMap::new();
        for entry in unless_missing(fs::read_dir(&folder))?.into_iter().flatten() {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if let Some(first) = name.parse::<u64>().ok().filter(|id| id.to_string() == name) {
                segments.insert(first, entry.metadata()?.len());
            }
        }
        let sent = read_pair(&folder.join(SENT)).unwrap_or_default();
        let numbered = read_pair(&folder.join(NUMBERED));

        // A segment gets other ids only when all earlier ones are acknowledged.
        let renumbered = numbered.filter(|(segment, first_id)| segment != first_id);
        let sent = renumbered.map_or(sent, |(segment, _)| sent.max((segment, 0)));
        let newest = segments.keys().copied().fold(sent.0, u64::max);
        let next_id = newest.saturating_add(SEGMENT_IDS).max(id_of_clock());

        // An earlier release may have delivered messages with their stored ids.
        // After damage, the messages get new ids: a repeat is better than a loss.
        let last_final = if folder.join(NUMBERED).try_exists()? { 0 } else { newest };
        let (segment, first_id) = numbered.unwrap_or((last_final, last_final));
        let numbered = Numbered { segment, first_id };
        Ok(Self { folder, segments, open: None, sent, numbered, next_id, unreadable_since: None })
    }

    /// The lowest first id that this segment may get. None: it has its final ids.
    pub(super) fn needs_ids(&self, segment: u64) -> Option<u64> {
        let after_last = self.numbered.first_id.saturating_add(SEGMENT_IDS);
        (segment > self.numbered.segment)
            .then(|| after_last.max(segment.saturating_add(1)).max(id_of_clock()))
    }

    pub(super) fn set_first_id(&mut self, segment: u64, first_id: u64) {
        // The call of a cancelled attempt may come late.
        if segment <= self.numbered.segment {
            return;
        }
        self.numbered = Numbered { segment, first_id };
        // A full disk must not stop the queue.
        if let Err(error) = self.store_numbered() {
            tracing::warn!(%error, "after a crash, a queue may repeat messages with new ids");
        }
    }

    /// What is added to the stored ids of a segment that has its final ids.
    pub(super) fn id_offset(&self) -> u64 {
        self.numbered.first_id.saturating_sub(self.numbered.segment)
    }

    fn store_numbered(&self) -> io::Result<()> {
        let Numbered { segment, first_id } = self.numbered;
        let line = encode(segment, &first_id.to_string());
        write_durably(&self.folder.join(NUMBERED), line.as_bytes())
    }

    pub(super) fn pending_bytes(&self) -> u64 {
        self.unsent().map(|(_, range)| range.end - range.start).sum()
    }

    /// Stores messages durably. Returns false, and stores none, if they exceed the capacity.
    pub(super) fn append(&mut self, messages: &[String], capacity: u64) -> io::Result<bool> {
        let bytes: usize = messages.iter().map(|json| json.len() + LINE_OVERHEAD_BYTES).sum();
        if self.pending_bytes() + bytes as u64 > capacity {
            return Ok(false);
        }

        let mut rest = messages.iter().peekable();
        while rest.peek().is_some() {
            // After an error, the segment stays closed: a failed sync may have lost bytes.
            let (first, file) = self.open.take().map_or_else(|| self.begin_segment(), Ok)?;
            let start = self.segments[&first];

            let mut lines = String::new();
            while let Some(json) = rest.next_if(|_| start + (lines.len() as u64) < SEGMENT_BYTES) {
                lines += &encode(self.next_id, json);
                self.next_id += 1;
            }
            file.write_all_at(lines.as_bytes(), start).and_then(|()| file.sync_data())?;

            let end = start + lines.len() as u64;
            self.segments.insert(first, end);
            self.open = (end < SEGMENT_BYTES).then_some((first, file));
        }
        Ok(true)
    }

    /// The oldest messages without an acknowledgement, and the position behind them.
    pub(crate) fn next_batch(&mut self) -> io::Result<Option<(Vec<Record>, Position)>> {
        loop {
            let Some((first, range)) = self.unsent().next() else { return Ok(None) };
            let path = self.path(first);
            let length = (range.end - range.start).min(BATCH_BYTES as u64);
            let mut bytes = vec![0; length as usize];
            if let Some(file) = unless_missing(File::open(&path))? {
                self.read(&file, &mut bytes, range.start)?;
            }

            // A line that the end of the batch has cut is left for the next one.
            let last_break = bytes.iter().rposition(|byte| *byte == b'\n');
            bytes.truncate(last_break.map_or(bytes.len(), |last| last + 1));
            let lines = bytes.split_inclusive(|byte| *byte == b'\n');
            let records: Vec<_> = lines.clone().filter_map(decode).collect();
            if records.len() < lines.count() {
                tracing::error!(path = %path.display(), "a queue skips messages that a crash has torn, or the disk has damaged");
            }

            let end = (first, range.start + bytes.len() as u64);
            if !records.is_empty() {
                return Ok(Some((records, end)));
            }
            self.sent = end;
        }
    }

    pub(crate) fn acknowledge(&mut self, end: Position) -> io::Result<()> {
        self.sent = end;
        let (segment, offset) = end;
        while let Some((&oldest, _)) = self.segments.range(..segment).next() {
            unless_missing(fs::remove_file(self.path(oldest)))?;
            self.segments.remove(&oldest);
        }

        // The line has a fixed length, because ext4 writes a truncated file at once. A full disk must not stop the queue.
        let line = encode(segment, &format!("{offset:020}"));
        let file =
            File::options().create(true).write(true).truncate(false).open(self.folder.join(SENT));
        let _ = file.and_then(|file| file.write_all_at(line.as_bytes(), 0));
        Ok(())
    }

    /// Leaves zeros for a missing end, and for blocks that have failed for a minute.
    fn read(&mut self, file: &File, bytes: &mut [u8], start: u64) -> io::Result<()> {
        if let Err(error) = file.read_exact_at(bytes, start) {
            let since = self.unreadable_since.get_or_insert_with(Instant::now);
            let is_disk_error = error.kind() != ErrorKind::UnexpectedEof;
            if is_disk_error && since.elapsed() < UNREADABLE_MAX {
                return Err(error);
            }

            let blocks = bytes.chunks_mut(BLOCK_BYTES).zip((start..).step_by(BLOCK_BYTES));
            blocks.for_each(|(block, offset)| drop(file.read_at(block, offset)));

            // A disk that is gone must not cost messages that it still has.
            if is_disk_error {
                write_durably(&self.folder.join("probe"), b"1")?;
            }
        }
        self.unreadable_since = None;
        Ok(())
    }

    /// Each segment that has unsent bytes, with their range.
    fn unsent(&self) -> impl Iterator<Item = (u64, std::ops::Range<u64>)> {
        let (segment, offset) = self.sent;
        let start = move |first| if first == segment { offset } else { 0 };

        let later = self.segments.range(segment..);
        let ranges = later.map(move |(&first, &end)| (first, start(first)..end));
        ranges.filter(|(_, range)| !range.is_empty())
    }

    fn begin_segment(&mut self) -> io::Result<(u64, File)> {
        // Each failed write on a full disk would otherwise leave a file.
        let newest = self.segments.last_key_value();
        let empty = newest.filter(|(_, length)| **length == 0).map(|(first, _)| *first);

        fs::create_dir_all(&self.folder)?;
        if !self.folder.join(NUMBERED).exists() {
            // Otherwise the next process would take the new segment for one of an earlier release.
            self.store_numbered()?;
        }

        let file = File::create(self.path(self.next_id))?;
        // The three folders between the segment and the data folder may be new, too.
        self.path(self.next_id).ancestors().take(4).try_for_each(sync_folder)?;
        self.segments.insert(self.next_id, 0);

        if let Some(empty) = empty
            && fs::remove_file(self.path(empty)).is_ok()
        {
            self.segments.remove(&empty);
        }
        Ok((self.next_id, file))
    }

    fn path(&self, first: u64) -> PathBuf {
        self.folder.join(first.to_string())
    }
}

/// The lowest id that this clock allows now.
pub(super) fn id_of_clock() -> u64 {
    unix_now() * IDS_PER_SECOND
}

fn read_pair(path: &Path) -> Option<(u64, u64)> {
    let (first, second) = decode(&fs::read(path).ok()?)?;
    Some((first, second.parse().ok()?))
}

fn encode(id: u64, json: &str) -> String {
    // Raw JSON may have line breaks between its tokens.
    let rest = format!("{id:016x} {}", json.replace('\n', " "));
    format!("{} {rest}\n", checksum(&rest))
}

fn decode(line: &[u8]) -> Option<Record> {
    let (sum, rest) = str::from_utf8(line).ok()?.strip_suffix('\n')?.split_once(' ')?;
    let (id, json) = rest.split_once(' ').filter(|_| sum == checksum(rest))?;
    Some((u64::from_str_radix(id, 16).ok()?, json.to_owned()))
}

fn checksum(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..16].to_owned()
}

pub(super) fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(outbox: &mut Outbox) -> Vec<Record> {
        let next = || outbox.next_batch().unwrap().inspect(|it| outbox.acknowledge(it.1).unwrap());
        std::iter::from_fn(next).flat_map(|it| it.0).collect()
    }

    #[test]
    fn a_missing_or_short_segment_does_not_stop_the_queue() {
        let top = hedgerow_testkit::temp_dir();
        let mut outbox = Outbox::open(top.path().join("a/b/c")).unwrap();
        outbox.append(&Vec::from_iter((1..=7).map(|it| it.to_string())), u64::MAX).unwrap();
        let paths = Vec::from_iter(outbox.segments.keys().map(|it| outbox.path(*it)));
        fs::remove_file(&paths[0]).unwrap();
        File::options().write(true).open(&paths[1]).unwrap().set_len(50).unwrap();
        assert!(drain(&mut outbox).iter().map(|it| &it.1).eq(["4", "7"]));
    }

    #[test]
    fn a_repeat_keeps_its_id_across_a_restart_and_an_upgrade() {
        let top = hedgerow_testkit::temp_dir();
        let open = || Outbox::open(top.path().join("a/b/c")).unwrap();
        let append = || assert!(open().append(&["1".to_owned()], u64::MAX).unwrap());
        let next_segment = || open().next_batch().unwrap().unwrap().1.0;

        // Two segments of an earlier release keep their ids, and the third one gets new ids.
        append();
        append();
        fs::remove_file(open().folder.join(NUMBERED)).unwrap();
        append();
        for _ in 0..2 {
            let (_, end) = open().next_batch().unwrap().unwrap();
            assert_eq!((open().needs_ids(end.0), open().id_offset()), (None, 0));
            open().acknowledge(end).unwrap();
        }
        let segment = next_segment();
        assert!(open().needs_ids(segment) > Some(segment));
        open().set_first_id(segment, 2 * segment);

        // A power cut loses the position.
        fs::remove_file(open().folder.join(SENT)).unwrap();
        assert_eq!(next_segment(), segment);
        assert_eq!((open().needs_ids(segment), open().id_offset()), (None, segment));

        fs::write(open().folder.join(NUMBERED), "damaged").unwrap();
        assert!(open().needs_ids(segment).is_some());
    }

    #[test]
    fn damage_and_a_torn_end_cost_only_their_messages_and_ids_keep_rising() {
        let top = hedgerow_testkit::temp_dir();
        let open = || Outbox::open(top.path().join("a/b/c")).unwrap();
        let mut outbox = open();
        // The clock is set back after this process.
        outbox.next_id *= 2;
        assert!(outbox.append(&["1", "2", "3", "4", "5"].map(String::from), 180).unwrap());
        assert!(!outbox.append(&["9".to_owned()], 180).unwrap());
        let mut files = outbox
            .segments
            .keys()
            .map(|it| File::options().write(true).open(outbox.path(*it)).unwrap());
        files.next().unwrap().write_all_at(b"7", 70).unwrap();
        files.next().unwrap().set_len(50).unwrap();
        let (mut all, large) = (drain(&mut open()), "6".repeat(VALUE_BYTES_MAX));
        open().append(std::slice::from_ref(&large), u64::MAX).unwrap();
        all.extend(drain(&mut open()));
        assert!(all.iter().map(|it| &it.1).eq(["1", "3", "4", &large]));
        assert!(all.is_sorted_by(|a, b| a.0 < b.0));
        assert_eq!((open().pending_bytes(), open().segments.len()), (0, 1));
    }
}
