//! The bytes of a record: length, body, checksum. `docs/design/log-format.md` has the tables.

use super::{Change, LogError, NewEntry, Position, RECORD_BYTES_MAX, Stamp};
use crate::manifest::CkptId;

/// The upper bits of the inode number in a [`Record::Time`]. No file system gives out such numbers.
const TIME_PREFIX: u64 = 0xf7_1ed0 << 40;
const TIME_MASK: u64 = (1 << 40) - 1;

/// One record of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Record<'a> {
    /// Always and only the first record of a segment. It contains the format version.
    Begin,
    Change(Change<'a>),
    /// The following changes were made in this unix second. It is stored as a `Touch`, which earlier releases skip.
    Time(u64),
    /// The last record of a segment: this state was captured here.
    Next(CkptId),
}

/// Appends the record for the position `at`.
pub(super) fn encode(record: &Record<'_>, at: Position, into: &mut Vec<u8>) {
    encode_with(at, into, |body| {
        match record {
            Record::Begin => body.tag(BEGIN).number(FORMAT),
            Record::Next(id) => body.tag(NEXT).number(id.epoch).number(id.seq),
            Record::Change(change) => body.change(change),
            Record::Time(unix) => {
                body.change(&Change::Touch { inode: TIME_PREFIX | unix & TIME_MASK })
            }
        };
    });
}

/// The first record of a file that has another format.
pub(super) fn begin_of_format(format: u64, at: Position) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_with(at, &mut bytes, |body| _ = body.tag(BEGIN).number(format));
    bytes
}

fn encode_with(at: Position, into: &mut Vec<u8>, write_body: impl FnOnce(&mut BodyWriter<'_>)) {
    // The length is known only after the body, so it is filled in later.
    let start = into.len();
    into.extend([0; LENGTH_BYTES]);
    write_body(&mut BodyWriter(into));

    let length = (into.len() - start - LENGTH_BYTES) as u32;
    into[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
    let sum = checksum(at, &into[start..]);
    into.extend(sum);
}

/// The total length of the first record in `bytes`. `None` if the length prefix is missing or invalid.
pub(super) fn length(bytes: &[u8]) -> Option<usize> {
    let body = u32::from_le_bytes(*bytes.first_chunk()?) as usize;
    (1..=RECORD_BYTES_MAX - FRAME_BYTES).contains(&body).then(|| body + FRAME_BYTES)
}

/// The first record in `bytes`, if it is complete. The record is not verified.
pub(super) fn first(bytes: &[u8]) -> Option<&[u8]> {
    bytes.get(..length(bytes)?)
}

/// Whether `bytes` are complete records, without a hole. They are not verified.
#[doc(hidden)]
pub fn are_whole(mut bytes: &[u8]) -> bool {
    while let Some(encoded) = first(bytes) {
        bytes = &bytes[encoded.len()..];
    }
    bytes.is_empty()
}

/// Whether an encoded record was written for the position `at`, and is undamaged.
pub(super) fn verifies(encoded: &[u8], at: Position) -> bool {
    encoded.split_last_chunk().is_some_and(|(rest, sum)| checksum(at, rest) == *sum)
}

/// The state in an encoded record, if that is a [`Record::Next`].
pub(super) fn next_of(encoded: &[u8]) -> Option<CkptId> {
    let mut body = BodyReader::body_of(encoded);
    (body.byte()? == NEXT).then(|| body.id())?
}

/// Whether an encoded record is a [`Change::Omitted`].
pub(super) fn is_omitted(encoded: &[u8]) -> bool {
    BodyReader::body_of(encoded).byte() == Some(OMITTED)
}

/// The changes in records that begin at `at`, each with the offset of its record in `records`. It verifies no checksum,
/// and skips what it cannot decode.
#[doc(hidden)]
pub fn changes_in(records: &[u8], at: Position) -> impl Iterator<Item = (usize, Change<'_>)> {
    let mut end = 0;
    std::iter::from_fn(move || {
        loop {
            let (start, encoded) = (end, first(&records[end..])?);
            end += encoded.len();
            if let Ok(Record::Change(change)) = decode(encoded, at.after(start)) {
                return Some((start, change));
            }
        }
    })
}

impl Change<'_> {
    /// For a write whose record begins at `at`: where a [`Writer`](super::Writer) has put its bytes.
    #[doc(hidden)]
    pub fn position_of_bytes(&self, at: Position) -> Option<Position> {
        let Self::Write { path, inode, offset, bytes, .. } = *self else { return None };
        let numbers = [path.len() as u64, inode, offset, bytes.len() as u64];
        let leb128_bytes = |number: u64| ((number | 1).ilog2() / 7 + 1) as usize;
        let number_bytes: usize = numbers.into_iter().map(leb128_bytes).sum();

        // The length of the record, its tag, the path and those numbers come before the bytes.
        Some(at.after(LENGTH_BYTES + 1 + path.len() + number_bytes))
    }
}

impl Position {
    /// The record of a change at this position, as a [`Writer`](super::Writer) appends it. For a log in memory.
    #[doc(hidden)]
    pub fn record_of_change(self, change: Change<'_>) -> Vec<u8> {
        self.record(&Record::Change(change))
    }

    /// The same for the record that ends a segment at the state `next`.
    #[doc(hidden)]
    pub fn record_of_cut(self, next: CkptId) -> Vec<u8> {
        self.record(&Record::Next(next))
    }

    fn record(self, record: &Record<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        if self.offset == 0 {
            encode(&Record::Begin, self, &mut bytes);
        }
        encode(record, self.after(bytes.len()), &mut bytes);
        bytes
    }
}

/// Decodes and validates a record that has passed [`verifies`].
pub(super) fn decode(encoded: &[u8], at: Position) -> Result<Record<'_>, LogError> {
    let damaged = |why| Err(LogError::Damaged { at, why });

    let mut body = BodyReader::body_of(encoded);
    let record = match body.byte() {
        Some(BEGIN) => match body.number() {
            Some(FORMAT) => Some(Record::Begin),
            Some(format) => return Err(LogError::Format { segment: at.state, format }),
            None => None,
        },
        Some(NEXT) => body.id().map(Record::Next),
        tag => tag.and_then(|tag| body.change(tag)).map(|change| match change {
            Change::Touch { inode } if inode & !TIME_MASK == TIME_PREFIX => {
                Record::Time(inode & TIME_MASK)
            }
            change => Record::Change(change),
        }),
    };
    // The record must fill its body.
    let Some(record) = record.filter(|_| body.0.is_empty()) else {
        return damaged("cannot be decoded");
    };

    let is_first = at.offset == 0;
    match record {
        _ if (record == Record::Begin) != is_first => damaged("is out of place"),
        // This check rules out a cycle of segments.
        Record::Next(id) if id <= at.state => damaged("leads back to an earlier snapshot"),
        Record::Change(change) => change.defect().map_or(Ok(record), damaged),
        Record::Begin | Record::Time(_) | Record::Next(_) => Ok(record),
    }
}

/// It covers the position too, so a record is valid only where it was written.
pub(super) fn checksum(at: Position, length_and_body: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let position = [at.state.epoch, at.state.seq, at.offset].map(u64::to_le_bytes);
    let mut hasher = blake3::Hasher::new();
    // The body is first, since BLAKE3 is fastest on input that begins at one of its own chunks.
    let hash = hasher.update(length_and_body).update(position.as_flattened()).finalize();
    core::array::from_fn(|index| hash.as_bytes()[index])
}

struct BodyWriter<'a>(&'a mut Vec<u8>);

impl BodyWriter<'_> {
    fn change(&mut self, change: &Change<'_>) -> &mut Self {
        match *change {
            Change::Write { path, inode, offset, bytes, mtime_ns } => {
                self.tag(WRITE).bytes(path).number(inode).number(offset).bytes(bytes).time(mtime_ns)
            }
            Change::Resize { path, inode, size, mtime_ns } => {
                self.tag(RESIZE).bytes(path).number(inode).number(size).time(mtime_ns)
            }
            Change::Hole { path, inode, offset, length, mtime_ns } => self
                .tag(HOLE)
                .bytes(path)
                .number(inode)
                .number(offset)
                .number(length)
                .time(mtime_ns),
            Change::Create { path, inode, entry, stamp } => {
                self.tag(CREATE).bytes(path).number(inode);
                match entry {
                    NewEntry::File => self.tag(0),
                    NewEntry::Folder => self.tag(1),
                    NewEntry::Symlink(text) => self.tag(2).bytes(text),
                    NewEntry::Whiteout => self.tag(3),
                }
                .stamp(stamp)
            }
            Change::Link { from, to } => self.tag(LINK).bytes(from).bytes(to),
            Change::Rename { from, to, exchange } => {
                self.tag(RENAME).bytes(from).bytes(to).tag(exchange.into())
            }
            Change::Remove { path } => self.tag(REMOVE).bytes(path),
            Change::Stamp { path, stamp } => self.tag(STAMP).bytes(path).stamp(stamp),
            Change::Xattr { path, name, value } => {
                self.tag(XATTR).bytes(path).bytes(name);
                match value {
                    Some(value) => self.tag(1).bytes(value),
                    None => self.tag(0),
                }
            }
            Change::Touch { inode } => self.tag(TOUCH).number(inode),
            Change::Omitted { path, inode, offset, length } => {
                self.tag(OMITTED).bytes(path).number(inode).number(offset).number(length)
            }
        }
    }

    fn stamp(&mut self, Stamp { mode, uid, gid, mtime_ns }: Stamp) -> &mut Self {
        self.number((mode & MODE_BITS).into()).number(uid.into()).number(gid.into()).time(mtime_ns)
    }

    fn tag(&mut self, tag: u8) -> &mut Self {
        self.0.push(tag);
        self
    }

    /// LEB128.
    fn number(&mut self, mut number: u64) -> &mut Self {
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.tag(number as u8)
    }

    fn time(&mut self, ns: i64) -> &mut Self {
        self.0.extend(ns.to_le_bytes());
        self
    }

    fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.number(bytes.len() as u64).0.extend_from_slice(bytes);
        self
    }
}

/// The unread part of a record's body.
struct BodyReader<'a>(&'a [u8]);

impl<'a> BodyReader<'a> {
    fn body_of(encoded: &'a [u8]) -> Self {
        let end = encoded.len().saturating_sub(CHECKSUM_BYTES);
        Self(encoded.get(LENGTH_BYTES..end).unwrap_or_default())
    }

    fn change(&mut self, tag: u8) -> Option<Change<'a>> {
        if tag == TOUCH {
            return Some(Change::Touch { inode: self.number()? });
        }

        // All other changes begin with a path.
        let path = self.bytes()?;
        Some(match tag {
            WRITE => {
                let (inode, offset, bytes) = (self.number()?, self.number()?, self.bytes()?);
                Change::Write { path, inode, offset, bytes, mtime_ns: self.time()? }
            }
            RESIZE => {
                let (inode, size) = (self.number()?, self.number()?);
                Change::Resize { path, inode, size, mtime_ns: self.time()? }
            }
            HOLE => {
                let (inode, offset, length) = (self.number()?, self.number()?, self.number()?);
                Change::Hole { path, inode, offset, length, mtime_ns: self.time()? }
            }
            OMITTED => {
                let (inode, offset, length) = (self.number()?, self.number()?, self.number()?);
                Change::Omitted { path, inode, offset, length }
            }
            CREATE => {
                let inode = self.number()?;
                let entry = match self.byte()? {
                    0 => NewEntry::File,
                    1 => NewEntry::Folder,
                    2 => NewEntry::Symlink(self.bytes()?),
                    3 => NewEntry::Whiteout,
                    _ => return None,
                };
                Change::Create { path, inode, entry, stamp: self.stamp()? }
            }
            LINK => Change::Link { from: path, to: self.bytes()? },
            RENAME => Change::Rename { from: path, to: self.bytes()?, exchange: self.flag()? },
            REMOVE => Change::Remove { path },
            STAMP => Change::Stamp { path, stamp: self.stamp()? },
            XATTR => {
                let name = self.bytes()?;
                let value = if self.flag()? { Some(self.bytes()?) } else { None };
                Change::Xattr { path, name, value }
            }
            _ => return None,
        })
    }

    fn stamp(&mut self) -> Option<Stamp> {
        let mut read_u32 = || u32::try_from(self.number()?).ok();
        let mode = read_u32().filter(|mode| *mode <= MODE_BITS)?;
        let (uid, gid) = (read_u32()?, read_u32()?);
        Some(Stamp { mode, uid, gid, mtime_ns: self.time()? })
    }

    fn id(&mut self) -> Option<CkptId> {
        Some(CkptId { epoch: self.number()?, seq: self.number()? })
    }

    fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    fn flag(&mut self) -> Option<bool> {
        self.byte().filter(|byte| *byte <= 1).map(|byte| byte == 1)
    }

    /// LEB128. `None` if it does not fit into 64 bits.
    fn number(&mut self) -> Option<u64> {
        let mut number = 0u128;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.byte()?;
            number |= u128::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return number.try_into().ok();
            }
        }
        None
    }

    fn time(&mut self) -> Option<i64> {
        Some(i64::from_le_bytes(self.0.split_off(..8)?.try_into().ok()?))
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = usize::try_from(self.number()?).ok()?;
        self.0.split_off(..len)
    }
}

const FORMAT: u64 = 1;
pub(super) const LENGTH_BYTES: usize = 4;
const CHECKSUM_BYTES: usize = 8;
const FRAME_BYTES: usize = LENGTH_BYTES + CHECKSUM_BYTES;
const MODE_BITS: u32 = 0o7777;

const BEGIN: u8 = 1;
const NEXT: u8 = 2;
const WRITE: u8 = 3;
const RESIZE: u8 = 4;
const HOLE: u8 = 5;
const CREATE: u8 = 6;
const LINK: u8 = 7;
const RENAME: u8 = 8;
const REMOVE: u8 = 9;
const STAMP: u8 = 10;
const XATTR: u8 = 11;
const TOUCH: u8 = 12;
const OMITTED: u8 = 13;
