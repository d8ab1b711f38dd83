//! The history on the disk: a ring of files, one for each hour of seven days.
//!
//! Records are appended without a sync, and a file is emptied when its hour comes round again. So nothing is ever rewritten, the
//! size is bounded, and a wrong clock destroys only one hour for each hour in which it is wrong.
//!
//! A record has the cells of one subject: [`MAGIC`], the hour and the length of the body (u32, little endian), 8 bytes of
//! the hash of the subject, 8 bytes of the hash of the body, and the body. After damage, a reader continues at the next
//! [`MAGIC`].

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use hedgerow_core::base::codec;

use super::{Cell, Cells, SECONDS_MAX, Subject};

/// The name in the data folder. It begins with [`RESERVED`](hedgerow_sys::files::RESERVED), so services do not see the folder.
pub(super) const NAME: &str = ".hedgerow-telemetry";
/// The largest file, bytes.
pub(super) const FILE_BYTES_MAX: usize = 6 * WRITE_BYTES_MAX;
/// The maximum number of bytes that one write adds to a file: about 100 services with a container each. So the whole hour
/// fits.
const WRITE_BYTES_MAX: usize = 64 << 10;
const HOUR: u64 = 3600;
pub(super) const FILES: u64 = SECONDS_MAX / HOUR + 1;
const MAGIC: [u8; 4] = *b"hrt1";

/// For each metric, its cells: the first second within the hour, the length in seconds, and the mean.
type Body = BTreeMap<String, Vec<(u16, u8, f32)>>;

/// The ring of hourly files.
#[derive(Debug)]
pub(super) struct Ring(PathBuf);

/// A record whose body may be damaged.
struct Record<'a> {
    hour: u64,
    subject: [u8; 8],
    hash: [u8; 8],
    body: &'a [u8],
}

impl Ring {
    pub(super) fn new(home: &Path) -> Self {
        Self(home.join(NAME))
    }

    pub(super) fn write(&self, cells: &Cells) -> io::Result<()> {
        let mut hours = BTreeMap::<u64, Vec<u8>>::new();
        for (subject, metrics) in cells {
            let mut bodies = BTreeMap::<u64, Body>::new();
            for (metric, cells) in metrics {
                for it in cells.iter().flat_map(|cell| cell.split(HOUR)) {
                    let cells = bodies.entry(it.from / HOUR).or_default().entry(metric.clone());
                    cells.or_default().push(((it.from % HOUR) as u16, it.seconds() as u8, it.mean));
                }
            }
            for (hour, body) in bodies {
                let (bytes, record) =
                    (hours.entry(hour).or_default(), record(hour, subject, &body)?);
                if bytes.len() + record.len() <= WRITE_BYTES_MAX {
                    bytes.extend(record);
                }
            }
        }
        hours.into_iter().try_for_each(|(hour, bytes)| self.append(hour, &bytes))
    }

    /// Gives each cell of a subject in the hours that touch these unix seconds.
    pub(super) fn read(
        &self,
        subject: &Subject,
        time: Range<u64>,
        mut take: impl FnMut(&str, Cell),
    ) {
        let subject = tag(subject);
        for hour in time.start / HOUR..time.end.div_ceil(HOUR) {
            let bytes = self.bytes(hour);
            let wanted = records(&bytes).filter(|it| it.hour == hour && it.subject == subject);
            let bodies =
                wanted.filter(Record::is_intact).flat_map(|it| codec::decode::<Body>(it.body));
            for (metric, cells) in bodies.flatten() {
                for (second, seconds, mean) in cells {
                    let from = hour * HOUR + u64::from(second);
                    take(&metric, Cell { from, to: from + u64::from(seconds), mean });
                }
            }
        }
    }

    fn append(&self, hour: u64, new: &[u8]) -> io::Result<()> {
        // The data folder itself is not made again if somebody has removed it.
        match DirBuilder::new().mode(0o700).create(&self.0) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        let old = self.bytes(hour);
        let mut file =
            OpenOptions::new().append(true).create(true).mode(0o600).open(self.path(hour))?;
        if !records(&old).any(|it| it.hour == hour) {
            file.set_len(0)?;
        } else if old.len() + new.len() > FILE_BYTES_MAX {
            return Ok(());
        }
        file.write_all(new)
    }

    /// After an error, the bytes that were read before it still count.
    fn bytes(&self, hour: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        let file = File::open(self.path(hour));
        let _ = file.and_then(|file| file.take(FILE_BYTES_MAX as u64).read_to_end(&mut bytes));
        bytes
    }

    fn path(&self, hour: u64) -> PathBuf {
        self.0.join(format!("{:03}", hour % FILES))
    }
}

impl<'a> Record<'a> {
    /// The record at the start of `bytes`, and what follows it.
    fn parse(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (hour, rest) = bytes.strip_prefix(&MAGIC)?.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let (subject, rest) = rest.split_first_chunk()?;
        let (hash, rest) = rest.split_first_chunk()?;
        let (body, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        let hour = u32::from_le_bytes(*hour).into();
        Some((Self { hour, subject: *subject, hash: *hash, body }, rest))
    }

    fn is_intact(&self) -> bool {
        hash(self.body) == self.hash
    }
}

fn records(mut bytes: &[u8]) -> impl Iterator<Item = Record<'_>> {
    std::iter::from_fn(move || {
        while !bytes.is_empty() {
            // A partly written record would take the start of the next one for its own end.
            let ends_well =
                |(it, rest): &(Record, &[u8])| rest.starts_with(&MAGIC) || it.is_intact();
            if let Some((record, rest)) = Record::parse(bytes).filter(ends_well) {
                bytes = rest;
                return Some(record);
            }
            bytes = &bytes[1..];
        }
        None
    })
}

fn record(hour: u64, subject: &Subject, body: &Body) -> io::Result<Vec<u8>> {
    let body = codec::encode(body).map_err(io::Error::other)?;
    let (hour, length) = ((hour as u32).to_le_bytes(), (body.len() as u32).to_le_bytes());
    Ok([&MAGIC[..], &hour, &length, &tag(subject), &hash(&body), &body].concat())
}

fn tag(subject: &Subject) -> [u8; 8] {
    match subject {
        Subject::Board => hash(b""),
        Subject::Service(service) => hash(service.as_bytes()),
        Subject::Container(service, name) => hash(format!("{service}/{name}").as_bytes()),
    }
}

fn hash(bytes: &[u8]) -> [u8; 8] {
    *blake3::hash(bytes).as_bytes().first_chunk().expect("a hash has 32 bytes")
}
