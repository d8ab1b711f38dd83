//! Reads tar archives entry by entry.
//!
//! The `tar` crate splits extended headers at newlines, but the binary value of `security.capability` can contain a
//! newline. This reader uses the lengths in the headers, and limits the memory for the headers of an entry.

use std::io::{self, ErrorKind, Read};

use tar::{EntryType, Header};

/// The maximum number of bytes of all extended headers of one entry. They have long names and extended attributes.
pub const HEADER_BYTES_MAX: u64 = 1024 * 1024;
/// No system has longer names.
const NAME_BYTES_MAX: usize = 4096;
pub(crate) const BLOCK: u64 = 512;

/// The metadata of an entry. The content is read from [`Entries`].
pub(crate) struct Entry {
    pub(crate) name: Vec<u8>,
    pub(crate) link: Vec<u8>,
    pub(crate) kind: EntryType,
    pub(crate) size: u64,
    /// The real size of a sparse file. The content of such an entry is a list of the data ranges, followed by their
    /// data.
    pub(crate) sparse_size: Option<u64>,
    pub(crate) owner: u32,
    pub(crate) group: u32,
    pub(crate) mode: u32,
    /// The modification time: seconds since 1970, and nanoseconds.
    pub(crate) time: (i64, u32),
    /// Major and minor number.
    pub(crate) device: (u32, u32),
    pub(crate) xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// The entries of an archive. `Read` returns the content of the current entry.
pub(crate) struct Entries<R> {
    archive: R,
    content: u64,
    padding: u64,
    needs_padding: bool,
    allows_sparse: bool,
    has_end_mark: bool,
}

impl<R: Read> Entries<R> {
    pub(crate) fn new(archive: R) -> Entries<R> {
        Entries {
            archive,
            content: 0,
            padding: 0,
            needs_padding: true,
            allows_sparse: false,
            has_end_mark: false,
        }
    }

    /// Lets the archive end directly after the content of a file, as the layers of `umoci insert` do. The caller must check by a
    /// digest that nothing is missing.
    pub(crate) fn with_open_end(self) -> Entries<R> {
        Entries { needs_padding: false, ..self }
    }

    /// Accepts sparse files in GNU tar's format 1.0, which `export` writes. The caller must handle
    /// [`Entry::sparse_size`].
    pub(crate) fn with_sparse_files(self) -> Entries<R> {
        Entries { allows_sparse: true, ..self }
    }

    /// The next entry. The unread content of the current entry is skipped.
    pub(crate) fn next(&mut self) -> io::Result<Option<Entry>> {
        let (mut extended, mut left) = (Extended::default(), HEADER_BYTES_MAX);
        loop {
            self.skip()?;
            let Some(header) = self.header()? else { return Ok(None) };
            self.expect(header.entry_size()?);
            match header.entry_type() {
                EntryType::GNULongName => {
                    extended.name = Some(until_zero(self.extension(&mut left)?))
                }
                EntryType::GNULongLink => {
                    extended.link = Some(until_zero(self.extension(&mut left)?))
                }
                EntryType::XHeader => extended.read(&self.extension(&mut left)?)?,
                EntryType::XGlobalHeader => drop(self.extension(&mut left)?),
                _ => {
                    let entry = extended.complete(&header)?;
                    if entry.sparse_size.is_some() && !self.allows_sparse {
                        return Err(sparse());
                    }
                    self.expect(entry.size);
                    return Ok(Some(entry));
                }
            }
        }
    }

    /// Whether the archive has ended as it should. Otherwise its sender may have failed between two entries.
    pub(crate) fn has_end_mark(&self) -> bool {
        self.has_end_mark
    }

    /// The rest of the archive, for its digest.
    pub(crate) fn into_inner(self) -> R {
        self.archive
    }

    fn expect(&mut self, size: u64) {
        self.content = size;
        self.padding = (BLOCK - size % BLOCK) % BLOCK;
    }

    fn skip(&mut self) -> io::Result<()> {
        let rest = self.content.saturating_add(self.padding);
        let needed = if self.needs_padding { rest } else { self.content };
        if io::copy(&mut (&mut self.archive).take(rest), &mut io::sink())? < needed {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.expect(0);
        Ok(())
    }

    fn header(&mut self) -> io::Result<Option<Header>> {
        let mut header = Header::new_old();
        let mut block = Vec::with_capacity(BLOCK as usize);
        (&mut self.archive).take(BLOCK).read_to_end(&mut block)?;
        match block.len() {
            0 => return Ok(None),
            512 => header.as_mut_bytes().copy_from_slice(&block),
            _ => return Err(ErrorKind::UnexpectedEof.into()),
        }
        if block.iter().all(|byte| *byte == 0) {
            self.has_end_mark = true;
            return Ok(None);
        }
        // The checksum counts its own eight bytes as spaces.
        let sum = |bytes: &[u8]| bytes.iter().map(|byte| u32::from(*byte)).sum::<u32>();
        if header.cksum().ok() != Some(sum(&block[..148]) + 8 * 32 + sum(&block[156..])) {
            return Err(invalid("it is not a tar archive"));
        }
        Ok(Some(header))
    }

    /// Reads an extended header. `left` is the remaining header budget of this entry, in bytes. An empty header also
    /// counts.
    fn extension(&mut self, left: &mut u64) -> io::Result<Vec<u8>> {
        let rest = left.checked_sub(self.content.max(BLOCK));
        *left = rest.ok_or_else(|| invalid("the headers of a file are too long"))?;
        let mut bytes = Vec::new();
        self.read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

impl<R: Read> Read for Entries<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let limit = usize::try_from(self.content).unwrap_or(usize::MAX).min(buffer.len());
        if limit == 0 {
            return Ok(0);
        }
        let read = self.archive.read(&mut buffer[..limit])?;
        if read == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.content -= read as u64;
        Ok(read)
    }
}

/// The values from the extended headers of the next entry.
#[derive(Default)]
struct Extended {
    name: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    size: Option<u64>,
    sparse_name: Option<Vec<u8>>,
    sparse_size: Option<u64>,
    owner: Option<u64>,
    group: Option<u64>,
    time: Option<(i64, u32)>,
    xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Extended {
    /// Reads records such as `16 path=a/b/c.d\n`. The number is the length of the whole record.
    fn read(&mut self, mut records: &[u8]) -> io::Result<()> {
        while !records.is_empty() {
            let (key, value, rest) =
                record(records).ok_or_else(|| invalid("a header is broken"))?;
            records = rest;
            match key {
                b"path" => self.name = Some(value.to_vec()),
                b"linkpath" => self.link = Some(value.to_vec()),
                b"size" => self.size = Some(number(value)?),
                b"uid" => self.owner = Some(number(value)?),
                b"gid" => self.group = Some(number(value)?),
                b"mtime" => self.time = Some(time(value)?),
                b"GNU.sparse.name" => self.sparse_name = Some(value.to_vec()),
                b"GNU.sparse.realsize" => self.sparse_size = Some(number(value)?),
                b"GNU.sparse.major" if value == b"1" => {}
                b"GNU.sparse.minor" if value == b"0" => {}
                _ if key.starts_with(b"GNU.sparse.") => return Err(sparse()),
                _ => {
                    if let Some(name) = key.strip_prefix(b"SCHILY.xattr.") {
                        self.xattrs.push((name.to_vec(), value.to_vec()));
                    }
                }
            }
        }
        Ok(())
    }

    fn complete(self, header: &Header) -> io::Result<Entry> {
        let name = self.sparse_name.filter(|_| self.sparse_size.is_some()).or(self.name);
        let name = name.unwrap_or_else(|| header.path_bytes().into_owned());
        let link =
            self.link.or_else(|| header.link_name_bytes().map(Into::into)).unwrap_or_default();
        if name.len().max(link.len()) > NAME_BYTES_MAX {
            return Err(invalid("a name is too long"));
        }
        let kind = match header.entry_type() {
            // The oldest format marks a folder only by a trailing slash.
            EntryType::Regular if name.ends_with(b"/") => EntryType::Directory,
            EntryType::GNUSparse => return Err(sparse()),
            kind => kind,
        };
        let id = |id: u64| match u32::try_from(id) {
            // To `chown`, the largest id means "no change".
            Ok(id) if id != u32::MAX => Ok(id),
            _ => Err(invalid("the number of an owner or group is too large")),
        };
        let device = |number: io::Result<Option<u32>>| number.ok().flatten().unwrap_or(0);
        Ok(Entry {
            kind,
            link,
            sparse_size: self.sparse_size,
            size: match (kind, self.size) {
                // These types have no content, even if the header has a size.
                (
                    EntryType::Link
                    | EntryType::Symlink
                    | EntryType::Char
                    | EntryType::Block
                    | EntryType::Directory
                    | EntryType::Fifo,
                    _,
                ) => 0,
                (_, Some(size)) => size,
                (_, None) => header.entry_size()?,
            },
            owner: id(self.owner.map_or_else(|| header.uid(), Ok)?)?,
            group: id(self.group.map_or_else(|| header.gid(), Ok)?)?,
            mode: header.mode()?,
            time: self.time.unwrap_or((i64::try_from(header.mtime()?).unwrap_or(0), 0)),
            device: (device(header.device_major()), device(header.device_minor())),
            xattrs: self.xattrs,
            name,
        })
    }
}

/// Key, value and what follows the first record.
fn record(records: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let space = records.iter().position(|byte| *byte == b' ')?;
    let length: usize = str::from_utf8(&records[..space]).ok()?.parse().ok()?;
    let text = records.get(space + 1..length)?.strip_suffix(b"\n")?;
    let equals = text.iter().position(|byte| *byte == b'=')?;
    Some((&text[..equals], &text[equals + 1..], &records[length..]))
}

fn number(text: &[u8]) -> io::Result<u64> {
    str::from_utf8(text)
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| invalid("a number is broken"))
}

/// Reads `1700000000.123`. A time before 1970 counts as 1970.
fn time(text: &[u8]) -> io::Result<(i64, u32)> {
    if text.starts_with(b"-") {
        return Ok((0, 0));
    }
    let dot = text.iter().position(|byte| *byte == b'.').unwrap_or(text.len());
    let seconds = i64::try_from(number(&text[..dot])?).unwrap_or(0);
    let digits = text[dot..].iter().skip(1).chain(std::iter::repeat(&b'0')).take(9);
    let nanoseconds = number(&digits.copied().collect::<Vec<u8>>())?;
    Ok((seconds, u32::try_from(nanoseconds).unwrap_or(0)))
}

fn until_zero(mut text: Vec<u8>) -> Vec<u8> {
    text.truncate(text.iter().position(|byte| *byte == 0).unwrap_or(text.len()));
    text
}

fn sparse() -> io::Error {
    invalid("it has a sparse file, which is not supported. Make the archive without `--sparse`")
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, text)
}
