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
use std::io::{self, ErrorKind};
use std::time::Duration;

use hedgerow_core::base::machine::Time;

use super::ids::{SEGMENT_IDS, id_of_clock};
use crate::disk::{Disk, numbered, unless_missing};
use crate::maps::VALUE_BYTES_MAX;

/// A message: its id and its JSON.
pub type Record = (u64, String);
/// A segment, and an offset in it.
pub type Position = (u64, u64);

/// A segment is closed when it has this length.
pub const SEGMENT_BYTES: u64 = 1 << 20;
/// What a message takes beside its JSON.
pub const LINE_OVERHEAD_BYTES: usize = 35;
const SENT: &str = "sent";
const NUMBERED: &str = "numbered";
const PAIR_BYTES_MAX: u64 = 128;
const BLOCK_BYTES: usize = 512;
const UNREADABLE_MAX: Duration = Duration::from_secs(60);
/// The longest line fits.
const BATCH_BYTES: usize = VALUE_BYTES_MAX + LINE_OVERHEAD_BYTES;

/// The sender's side of a queue. Only one batch is on its way at a time, so the order holds across receivers.
#[derive(Debug)]
pub struct Outbox<D> {
    pub disk: D,
    segment_bytes: u64,
    /// The durable length of each segment. The newest one is never removed, because its name keeps the ids rising.
    segments: BTreeMap<u64, u64>,
    /// The segment that takes new messages.
    open: Option<u64>,
    sent: Position,
    numbered: Numbered,
    next_id: u64,
    unreadable_since: Option<Time>,
}

/// What the sender has to do next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Let the receiver [reserve](super::reserve_ids) ids from `lowest` on, and call [`Outbox::set_first_id`].
    ReserveIds { segment: u64, lowest: u64 },
    /// Deliver these messages, and call [`Outbox::acknowledge`].
    Deliver { records: Vec<Record>, end: Position },
}

/// The last segment that has got its final ids.
#[derive(Clone, Copy, Debug)]
struct Numbered {
    segment: u64,
    first_id: u64,
}

impl<D: Disk> Outbox<D> {
    /// It writes nothing.
    pub fn open(disk: D, segment_bytes: u64, unix_seconds: u64) -> io::Result<Self> {
        let files = disk.list()?;
        let segments = numbered(&files, "");
        let sent = read_pair(&disk, SENT).unwrap_or_default();
        let numbered = read_pair(&disk, NUMBERED);

        // A segment gets other ids only when all earlier ones are acknowledged.
        let renumbered = numbered.filter(|(segment, first_id)| segment != first_id);
        let sent = renumbered.map_or(sent, |(segment, _)| sent.max((segment, 0)));
        let newest = segments.keys().copied().fold(sent.0, u64::max);
        let next_id = newest.saturating_add(SEGMENT_IDS).max(id_of_clock(unix_seconds));

        // An earlier release may have delivered messages with their stored ids.
        // After damage, the messages get new ids: a repeat is better than a loss.
        let last_final = if files.contains_key(NUMBERED) { 0 } else { newest };
        let (segment, first_id) = numbered.unwrap_or((last_final, last_final));
        let numbered = Numbered { segment, first_id };

        let (open, unreadable_since) = (None, None);
        Ok(Self { disk, segment_bytes, segments, open, sent, numbered, next_id, unreadable_since })
    }

    pub fn pending_bytes(&self) -> u64 {
        self.unsent().map(|(_, range)| range.end - range.start).sum()
    }

    /// Stores messages durably, with one sync for each segment that they reach.
    pub fn append(&mut self, messages: &[String]) -> io::Result<()> {
        let mut rest = messages.iter().peekable();
        while rest.peek().is_some() {
            // After an error, the segment stays closed: a failed sync may have lost bytes.
            let first = self.open.take().map_or_else(|| self.begin_segment(), Ok)?;
            let (name, start) = (first.to_string(), self.segments[&first]);

            let mut lines = String::new();
            while let Some(json) =
                rest.next_if(|_| start + (lines.len() as u64) < self.segment_bytes)
            {
                lines += &encode(self.next_id, json);
                self.next_id += 1;
            }
            self.disk.write_at(&name, start, lines.as_bytes())?;
            self.disk.sync(&name)?;

            let end = start + lines.len() as u64;
            self.segments.insert(first, end);
            self.open = (end < self.segment_bytes).then_some(first);
        }
        Ok(())
    }

    /// None: all messages are acknowledged.
    pub fn next_step(&mut self, now: Time, unix_seconds: u64) -> io::Result<Option<Step>> {
        let Some((mut records, end)) = self.next_batch(now)? else { return Ok(None) };
        let (segment, _) = end;

        if segment > self.numbered.segment {
            let after_last = self.numbered.first_id.saturating_add(SEGMENT_IDS);
            let lowest = after_last.max(segment.saturating_add(1)).max(id_of_clock(unix_seconds));
            return Ok(Some(Step::ReserveIds { segment, lowest }));
        }

        let offset = self.numbered.first_id.saturating_sub(self.numbered.segment);
        records.iter_mut().for_each(|(id, _)| *id = id.saturating_add(offset));
        Ok(Some(Step::Deliver { records, end }))
    }

    pub fn set_first_id(&mut self, segment: u64, first_id: u64) {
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

    pub fn acknowledge(&mut self, end: Position) -> io::Result<()> {
        self.sent = end;
        let (segment, offset) = end;
        while let Some((&oldest, _)) = self.segments.range(..segment).next() {
            unless_missing(self.disk.remove(&oldest.to_string()))?;
            self.segments.remove(&oldest);
        }

        // The line has a fixed length, because ext4 writes a truncated file at once. A full disk must not stop the queue.
        let _ = self.disk.write_at(SENT, 0, encode(segment, &format!("{offset:020}")).as_bytes());
        Ok(())
    }

    /// The oldest messages without an acknowledgement, with their stored ids, and the position behind them.
    pub fn next_batch(&mut self, now: Time) -> io::Result<Option<(Vec<Record>, Position)>> {
        loop {
            let Some((first, range)) = self.unsent().next() else { return Ok(None) };
            let length = (range.end - range.start).min(BATCH_BYTES as u64);
            let mut bytes = vec![0; length as usize];
            self.read(now, &first.to_string(), range.start, &mut bytes)?;

            // A line that the end of the batch has cut is left for the next one.
            let last_break = bytes.iter().rposition(|byte| *byte == b'\n');
            bytes.truncate(last_break.map_or(bytes.len(), |last| last + 1));
            let lines = bytes.split_inclusive(|byte| *byte == b'\n');
            let records: Vec<_> = lines.clone().filter_map(decode).collect();
            if records.len() < lines.count() {
                tracing::error!(
                    segment = first,
                    "a queue skips messages that a crash has torn, or the disk has damaged"
                );
            }

            let end = (first, range.start + bytes.len() as u64);
            if !records.is_empty() {
                return Ok(Some((records, end)));
            }
            self.sent = end;
        }
    }

    fn store_numbered(&mut self) -> io::Result<()> {
        let Numbered { segment, first_id } = self.numbered;
        self.disk.replace(NUMBERED, encode(segment, &first_id.to_string()).as_bytes())
    }

    /// Leaves zeros for a missing file or end, and for blocks that have failed for a minute.
    fn read(&mut self, now: Time, name: &str, start: u64, bytes: &mut [u8]) -> io::Result<()> {
        if let Err(error) = self.disk.read_at(name, start, bytes) {
            let since = *self.unreadable_since.get_or_insert(now);
            let is_disk_error =
                !matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::NotFound);
            if is_disk_error && now.since(since) < UNREADABLE_MAX {
                return Err(error);
            }

            let blocks = bytes.chunks_mut(BLOCK_BYTES).zip((start..).step_by(BLOCK_BYTES));
            blocks.for_each(|(block, offset)| drop(self.disk.read_at(name, offset, block)));

            // A disk that is gone must not cost messages that it still has.
            if is_disk_error {
                self.disk.replace("probe", b"1")?;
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

    fn begin_segment(&mut self) -> io::Result<u64> {
        // Each failed write on a full disk would otherwise leave a file.
        let newest = self.segments.last_key_value();
        let empty = newest.filter(|(_, length)| **length == 0).map(|(first, _)| *first);

        if !self.disk.list()?.contains_key(NUMBERED) {
            // Otherwise the next process would take the new segment for one of an earlier release.
            self.store_numbered()?;
        }

        self.disk.write_at(&self.next_id.to_string(), 0, &[])?;
        self.disk.sync_folder()?;
        self.segments.insert(self.next_id, 0);

        if let Some(empty) = empty
            && self.disk.remove(&empty.to_string()).is_ok()
        {
            self.segments.remove(&empty);
        }
        Ok(self.next_id)
    }
}

fn read_pair(disk: &impl Disk, name: &str) -> Option<(u64, u64)> {
    let (first, second) = decode(&disk.read(name, PAIR_BYTES_MAX).ok()?)?;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::MemoryDisk;

    const NOW: u64 = 1_800_000_000;

    fn open(disk: MemoryDisk) -> Outbox<MemoryDisk> {
        Outbox::open(disk, 100, NOW).unwrap()
    }

    fn next_step(outbox: &mut Outbox<MemoryDisk>) -> Step {
        outbox.next_step(Time(0), NOW).unwrap().unwrap()
    }

    fn drain(outbox: &mut Outbox<MemoryDisk>) -> Vec<Record> {
        let mut all = Vec::new();
        while let Some((records, end)) = outbox.next_batch(Time(0)).unwrap() {
            all.extend(records);
            outbox.acknowledge(end).unwrap();
        }
        all
    }

    fn segment(outbox: &mut Outbox<MemoryDisk>, index: usize) -> &mut Vec<u8> {
        let name = outbox.segments.keys().nth(index).unwrap().to_string();
        outbox.disk.files.get_mut(&name).unwrap()
    }

    #[test]
    fn a_missing_or_short_segment_does_not_stop_the_queue() {
        let mut outbox = open(MemoryDisk::default());
        outbox.append(&Vec::from_iter((1..=7).map(|it| it.to_string()))).unwrap();
        segment(&mut outbox, 1).truncate(50);
        outbox.disk.files.pop_first();
        assert!(drain(&mut outbox).iter().map(|it| &it.1).eq(["4", "7"]));
    }

    #[test]
    fn a_repeat_keeps_its_id_across_a_restart_and_an_upgrade() {
        let append = |disk| {
            let mut outbox = open(disk);
            outbox.append(&["1".to_owned()]).map(|()| outbox.disk).unwrap()
        };

        // Two segments of an earlier release keep their ids, and the third one gets new ids.
        let mut disk = append(append(MemoryDisk::default()));
        disk.remove(NUMBERED).unwrap();
        let mut outbox = open(append(disk));
        for _ in 0..2 {
            let Step::Deliver { records, end } = next_step(&mut outbox) else { panic!() };
            assert_eq!(records[0].0, end.0);
            outbox.acknowledge(end).unwrap();
            outbox = open(outbox.disk);
        }
        let Step::ReserveIds { segment, lowest } = next_step(&mut outbox) else { panic!() };
        assert!(lowest > segment);
        outbox.set_first_id(segment, 2 * segment);

        // A power cut loses the position.
        outbox.disk.remove(SENT).unwrap();
        let mut outbox = open(outbox.disk);
        let Step::Deliver { records, .. } = next_step(&mut outbox) else { panic!() };
        assert_eq!(records[0].0, 2 * segment);

        outbox.disk.replace(NUMBERED, b"damaged").unwrap();
        assert!(matches!(next_step(&mut open(outbox.disk)), Step::ReserveIds { .. }));
    }

    #[test]
    fn damage_and_a_torn_end_cost_only_their_messages_and_ids_keep_rising() {
        // The clock is set back after this process.
        let mut outbox = Outbox::open(MemoryDisk::default(), 100, 2 * NOW).unwrap();
        outbox.append(&["1", "2", "3", "4", "5"].map(String::from)).unwrap();
        segment(&mut outbox, 0)[70] = b'7';
        segment(&mut outbox, 1).truncate(50);

        let (mut outbox, large) = (open(outbox.disk), "6".repeat(VALUE_BYTES_MAX));
        let mut all = drain(&mut outbox);
        outbox.append(std::slice::from_ref(&large)).unwrap();
        let mut outbox = open(outbox.disk);
        all.extend(drain(&mut outbox));

        assert!(all.iter().map(|it| &it.1).eq(["1", "3", "4", &large]));
        assert!(all.is_sorted_by(|a, b| a.0 < b.0));
        assert_eq!((outbox.pending_bytes(), outbox.segments.len()), (0, 1));
    }
}
