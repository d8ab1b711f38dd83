//! Packs: files of blobs, with their index at the end.
//!
//! ```text
//! pack  = blob… index length-of-index(u32)
//! blob  = encrypted(0 bytes | 1 zstd(bytes))      label: the name of the blob
//! index = encrypted((name(16) length(u32))…)      label: "index"
//! ```

use std::fmt;
use std::thread::{self, JoinHandle};
use std::time::SystemTime;

use crate::cache::stamp;
use crate::error::if_intact;
use crate::key::{BlobId, FileKey, is_name, random_name};
use crate::marker::Marker;
use crate::{Error, Repository, Result, Target};

/// The folder with the pack sets.
pub(crate) const DATA: &str = "data";
/// A pack is closed when it has this size.
pub(crate) const PACK_BYTES: u32 = 16 << 20;
/// The longest content of a blob.
pub(crate) const BLOB_BYTES_MAX: usize = 1 << 20;
/// No pack is longer, with its last blob and its index.
pub(crate) const FILE_BYTES_MAX: usize = PACK_BYTES as usize + 3 * BLOB_BYTES_MAX;
/// What encryption and the first byte add to a blob, at most.
const OVERHEAD_BYTES: usize = 17;
const PACK_BLOBS_MAX: usize = 1 << 16;
const ROW_BYTES: usize = 20;
const INDEX: &[u8] = b"index";
const RETIRED: &str = ".retired";
/// The index of a pack with chunks that cannot be compressed fits into one read of this size.
const TAIL_BYTES: u32 = 21 << 10;
/// Each read that continues the last one is twice as long, up to this size.
const READ_AHEAD_BYTES_MAX: usize = 4 << 20;
/// A read still continues the last one after this gap: later backups replace single chunks of a file.
const GAP_BYTES_MAX: usize = 64 << 10;

/// One entry of a pack's index: a blob and its position.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    pub(crate) id: BlobId,
    pub(crate) offset: u32,
    pub(crate) length: u32,
}

impl Row {
    pub(crate) fn end(&self) -> usize {
        self.offset.saturating_add(self.length) as usize
    }
}

/// A pack in a pack set.
#[derive(Clone, Debug)]
pub(crate) struct Pack {
    /// `data/PACK_SET/NAME`.
    pub(crate) name: String,
    pub(crate) is_retired: bool,
    pub(crate) bytes: Option<u64>,
    pub(crate) modified: Option<SystemTime>,
}

/// A pack that is open to be read.
#[derive(Debug)]
pub(crate) struct PackReader {
    target: Target,
    file: String,
    bytes: Option<u64>,
    key: FileKey,
    /// The offset and the bytes of the last read.
    buffer: (usize, Vec<u8>),
    /// It reads no further ahead than the caller expects to read.
    pub(crate) expected_bytes: usize,
}

/// Writes blobs into new packs of one pack set.
pub(crate) struct PackWriter<'a> {
    repository: &'a Repository,
    marker: &'a Marker,
    pack_set: String,
    compressor: zstd::bulk::Compressor<'static>,
    open: Option<OpenPack>,
    /// Stores one pack while the next one is filled.
    upload: Upload,
    /// The names of the finished packs.
    pub(crate) written: Vec<String>,
    /// The total size of the finished packs.
    pub(crate) bytes: u64,
}

struct Upload(Option<JoinHandle<Result<()>>>);

impl Upload {
    fn wait(&mut self) -> Result<()> {
        self.0.take().map_or(Ok(()), |it| it.join().expect("a write does not panic"))
    }
}

impl Drop for Upload {
    /// No write may outlive its marker.
    fn drop(&mut self) {
        let _ = self.wait();
    }
}

struct OpenPack {
    name: String,
    key: FileKey,
    buffer: Vec<u8>,
    index: Vec<u8>,
    offset: u32,
}

impl Pack {
    /// The packs in the folder of a pack set.
    pub(crate) fn list(repository: &Repository, pack_set: &str) -> Result<Vec<Self>> {
        let entries = repository.target().entries(&format!("{DATA}/{pack_set}"))?;
        let mut packs = Vec::from_iter(entries.iter().filter_map(|file| {
            let name = file.name.strip_suffix(RETIRED).unwrap_or(&file.name);
            let (is_retired, bytes) = (name != file.name, file.bytes);
            is_name(name).then(|| Self {
                name: format!("{DATA}/{pack_set}/{name}"),
                is_retired,
                bytes,
                modified: file.modified,
            })
        }));
        // After an interrupted rename, the pack is not retired yet, and its second name is no second copy.
        packs.dedup_by(|a, b| a.name == b.name);
        Ok(packs)
    }

    /// The path of the pack in the repository.
    pub(crate) fn file(&self) -> String {
        format!("{}{}", self.name, if self.is_retired { RETIRED } else { "" })
    }

    /// Renames the pack, so that later backups do not reuse its blobs. This is never undone. Only S3 needs free space for it.
    pub(crate) fn retire(&mut self, repository: &Repository) -> Result<()> {
        if !self.is_retired {
            let (target, retired) = (repository.target(), self.name.clone() + RETIRED);
            target.using_reserve(|| target.rename(&self.name, &retired))?;
            self.is_retired = true;
        }
        Ok(())
    }

    /// Its index, from the cache if possible.
    pub(crate) fn index(&self, repository: &Repository) -> Result<Vec<Row>> {
        let (mut reader, key) = (self.open(repository), repository.key().of_file(&self.name));
        let rows = repository.target().cache.read_through(
            (&self.file(), &stamp(self.bytes, self.modified)),
            || reader.sealed_index(),
            |sealed| open_index(&key, sealed),
        );
        rows?.ok_or_else(|| reader.damaged())
    }

    pub(crate) fn open(&self, repository: &Repository) -> PackReader {
        let (target, key) = (repository.target().clone(), repository.key().of_file(&self.name));
        PackReader {
            target,
            file: self.file(),
            bytes: self.bytes,
            key,
            buffer: Default::default(),
            expected_bytes: usize::MAX,
        }
    }
}

impl PackReader {
    /// Reads every blob of `file` in a local `folder`, as the pack whose path in the repository is `name`.
    pub(crate) fn verify(
        repository: &Repository,
        name: &str,
        (folder, file): (&Target, &str),
    ) -> Result<()> {
        let bytes = folder.path().join(file).metadata().ok().map(|it| it.len());
        let key = repository.key().of_file(name.strip_suffix(RETIRED).unwrap_or(name));
        let mut pack = Self {
            target: folder.clone(),
            file: file.to_owned(),
            bytes,
            key,
            buffer: Default::default(),
            expected_bytes: usize::MAX,
        };
        pack.index()?.into_iter().try_for_each(|row| pack.blob(repository, row).map(drop))
    }

    /// The index as the target has it now.
    pub(crate) fn index(&mut self) -> Result<Vec<Row>> {
        let sealed = self.sealed_index()?;
        open_index(&self.key, sealed).ok_or_else(|| self.damaged())
    }

    /// The offset of the index, which is its nonce, and then the encrypted index.
    fn sealed_index(&mut self) -> Result<Vec<u8>> {
        let size = match self.bytes {
            Some(size) => size,
            None => self.fill(0, FILE_BYTES_MAX).map(|()| self.buffer.1.len() as u64)?,
        };
        let end = u32::try_from(size).ok().and_then(|it| it.checked_sub(4));
        let end = end.ok_or_else(|| self.damaged())?;
        let tail = end.saturating_sub(TAIL_BYTES);
        if_intact(self.fill(tail as usize, (end - tail) as usize + 4))?;
        let length =
            u32::from_le_bytes(self.read_at(end, 4)?.try_into().expect("4 bytes were read"));
        let is_within_limits = length as usize <= PACK_BLOBS_MAX * ROW_BYTES + OVERHEAD_BYTES;
        let start =
            end.checked_sub(length).filter(|_| is_within_limits).ok_or_else(|| self.damaged())?;
        Ok([&start.to_le_bytes()[..], &self.read_at(start, length)?].concat())
    }

    /// The content of a blob, verified by its authentication tag and by its id.
    pub(crate) fn blob(&mut self, repository: &Repository, row: Row) -> Result<Vec<u8>> {
        if row.length as usize > BLOB_BYTES_MAX + OVERHEAD_BYTES {
            return Err(self.damaged());
        }
        let sealed = self.read_at(row.offset, row.length)?;
        self.unseal(repository, row, sealed).ok_or_else(|| self.damaged())
    }

    /// As [`Self::blob`], for bytes that have been read.
    pub(crate) fn unseal(
        &self,
        repository: &Repository,
        row: Row,
        mut sealed: Vec<u8>,
    ) -> Option<Vec<u8>> {
        let content = match self.key.open(row.offset, &row.id, &mut sealed) {
            Some([0, plain @ ..]) => Some(plain.to_vec()),
            Some([1, packed @ ..]) => decompress(packed, BLOB_BYTES_MAX),
            _ => None,
        };
        content.filter(|it| repository.blob_id_of(it) == row.id)
    }

    /// Reads at most `length` bytes with one request.
    pub(crate) fn span(mut self, offset: usize, length: usize) -> Result<Vec<u8>> {
        self.fill(offset, length).map(|()| self.buffer.1)
    }

    fn read_at(&mut self, offset: u32, length: u32) -> Result<Vec<u8>> {
        let (offset, length) = (offset as usize, length as usize);
        if self.buffered(offset, length).is_none() {
            let (start, last) = (self.buffer.0, self.buffer.1.len());
            let continues = (start..=start + last + GAP_BYTES_MAX).contains(&offset);
            let ahead = if continues { READ_AHEAD_BYTES_MAX.min(2 * last) } else { 0 };
            let ahead = ahead.min(self.expected_bytes);
            // A bad sector further on says nothing about these bytes.
            if ahead <= length || if_intact(self.fill(offset, ahead))?.is_none() {
                self.fill(offset, length)?;
            }
        }
        self.buffered(offset, length).map(<[u8]>::to_vec).ok_or_else(|| self.damaged())
    }

    fn buffered(&self, offset: usize, length: usize) -> Option<&[u8]> {
        self.buffer.1.get(offset.checked_sub(self.buffer.0)?..)?.get(..length)
    }

    /// Also tries the retired name: another process may have retired the pack since it was listed.
    fn fill(&mut self, offset: usize, length: usize) -> Result<()> {
        match self.target.read(&self.file, offset as u64, length) {
            Err(Error::Missing(_)) if !self.file.ends_with(RETIRED) => {
                self.file += RETIRED;
                self.fill(offset, length)
            }
            read => read.map(|bytes| self.buffer = (offset, bytes)),
        }
    }

    fn damaged(&self) -> Error {
        Error::Damaged(self.target.path().join(&self.file))
    }
}

impl<'a> PackWriter<'a> {
    pub(crate) fn new(repository: &'a Repository, marker: &'a Marker, pack_set: &str) -> Self {
        let compressor = zstd::bulk::Compressor::new(3).expect("zstd has this level");
        let pack_set = pack_set.to_owned();
        Self {
            repository,
            marker,
            pack_set,
            compressor,
            open: None,
            upload: Upload(None),
            written: Vec::new(),
            bytes: 0,
        }
    }

    /// After an error, the blobs since the last flush are lost.
    pub(crate) fn put(&mut self, id: BlobId, content: &[u8]) -> Result<()> {
        if content.len() > BLOB_BYTES_MAX {
            return Err(Error::TooLarge("a blob has more than 1 MiB"));
        }
        let packed = self.compressor.compress(content).ok().filter(|it| it.len() < content.len());
        let mut blob = Vec::with_capacity(content.len() + OVERHEAD_BYTES);
        blob.push(u8::from(packed.is_some()));
        blob.extend_from_slice(packed.as_deref().unwrap_or(content));
        let mut pack = self.open.take().unwrap_or_else(|| self.begin());
        pack.key.seal(pack.offset, &id, &mut blob);
        let length = u32::try_from(blob.len()).expect("a blob is short");
        pack.index.extend(id.into_iter().chain(length.to_le_bytes()));
        pack.offset += length;
        pack.buffer.extend_from_slice(&blob);
        let is_full = pack.offset >= PACK_BYTES || pack.index.len() >= PACK_BLOBS_MAX * ROW_BYTES;
        self.open = Some(pack);
        if is_full { self.close() } else { Ok(()) }
    }

    /// The name of the pack that this writer has begun after so many others.
    pub(crate) fn name(&self, index: usize) -> Option<&String> {
        self.written.get(index).or(self.open.as_ref().map(|it| &it.name))
    }

    /// Makes all blobs durable.
    pub(crate) fn flush(&mut self) -> Result<()> {
        self.close()?;
        self.upload.wait()
    }

    fn close(&mut self) -> Result<()> {
        let Some(mut pack) = self.open.take() else { return Ok(()) };
        pack.key.seal(pack.offset, INDEX, &mut pack.index);
        let length = u32::try_from(pack.index.len()).expect("an index is short");
        pack.buffer.extend_from_slice(&pack.index);
        pack.buffer.extend_from_slice(&length.to_le_bytes());
        self.upload.wait()?;
        let (target, draft, name) =
            (self.repository.target().clone(), self.marker.draft(), pack.name.clone());
        let upload = thread::Builder::new().spawn(move || target.write(&draft, &name, pack.buffer));
        self.upload.0 = Some(upload.map_err(Error::io("write", self.repository.path()))?);
        self.bytes += u64::from(pack.offset + length + 4);
        self.written.push(pack.name);
        Ok(())
    }

    fn begin(&self) -> OpenPack {
        let name = format!("{DATA}/{}/{}", self.pack_set, random_name());
        let buffer = Vec::with_capacity(FILE_BYTES_MAX);
        OpenPack {
            key: self.repository.key().of_file(&name),
            name,
            buffer,
            index: Vec::new(),
            offset: 0,
        }
    }
}

impl fmt::Debug for PackWriter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PackWriter").field("shelf", &self.pack_set).finish_non_exhaustive()
    }
}

/// Decodes the result of [`PackReader::sealed_index`].
fn open_index(key: &FileKey, mut bytes: Vec<u8>) -> Option<Vec<Row>> {
    let (start, sealed) = bytes.split_first_chunk_mut()?;
    let index = key.open(u32::from_le_bytes(*start), INDEX, sealed)?;
    let mut next = 0u32;
    let rows = index.as_chunks::<ROW_BYTES>().0.iter().map(|[id @ .., a, b, c, d]| {
        let (offset, length) = (next, u32::from_le_bytes([*a, *b, *c, *d]));
        next = next.saturating_add(length);
        Row { id: *id, offset, length }
    });
    Some(rows.collect())
}

/// The name of a pack without its folder.
pub(crate) fn base_name(name: &str) -> &str {
    name.rsplit('/').next().unwrap_or(name)
}

/// Decompresses a zstd frame. The frame must declare its content size.
pub(crate) fn decompress(packed: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let size = usize::try_from(zstd::zstd_safe::get_frame_content_size(packed).ok()??).ok()?;
    zstd::bulk::decompress(packed, Some(size).filter(|size| *size <= bytes_max)?).ok()
}
