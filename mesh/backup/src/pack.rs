//! Packs: files of blobs, with their index at the end.
//!
//! ```text
//! pack  = blob… index length-of-index(u32)
//! blob  = encrypted(0 bytes | 1 zstd(bytes))      label: the name of the blob
//! index = encrypted((name(16) length(u32))…)      label: "index"
//! ```

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use crate::folder::{self, NewFile};
use crate::key::{BlobId, FileKey, NAME_DIGITS, random_name};
use crate::marker::Marker;
use crate::{Error, Repository, Result};

/// The folder with the pack sets.
pub(crate) const DATA: &str = "data";
/// A pack is closed when it has this size.
pub(crate) const PACK_BYTES: u32 = 16 << 20;
/// The longest content of a blob.
pub(crate) const BLOB_BYTES_MAX: usize = 1 << 20;
/// What encryption and the first byte add to a blob, at most.
const OVERHEAD_BYTES: usize = 17;
const PACK_BLOBS_MAX: usize = 1 << 16;
const ROW_BYTES: usize = 20;
const INDEX: &[u8] = b"index";
const RETIRED: &str = ".retired";
const BUFFER_BYTES: usize = 1 << 20;

/// One entry of a pack's index: a blob and its position.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    pub(crate) id: BlobId,
    pub(crate) offset: u32,
    pub(crate) length: u32,
}

/// A pack in a pack set.
#[derive(Clone, Debug)]
pub(crate) struct Pack {
    /// `data/PACK_SET/NAME`.
    pub(crate) name: String,
    pub(crate) is_retired: bool,
}

/// A pack that is open to be read.
#[derive(Debug)]
pub(crate) struct PackReader {
    file: File,
    path: PathBuf,
    key: FileKey,
}

/// Writes blobs into new packs of one pack set.
pub(crate) struct PackWriter<'a> {
    repository: &'a Repository,
    marker: &'a Marker,
    pack_set: String,
    compressor: zstd::bulk::Compressor<'static>,
    open: Option<OpenPack>,
    /// The names of the finished packs.
    pub(crate) written: Vec<String>,
    /// The total size of the finished packs.
    pub(crate) bytes: u64,
}

struct OpenPack {
    name: String,
    file: NewFile,
    key: FileKey,
    buffer: Vec<u8>,
    index: Vec<u8>,
    offset: u32,
}

impl Pack {
    /// The packs in the folder of a pack set.
    pub(crate) fn list(repository: &Repository, pack_set: &str) -> Result<Vec<Self>> {
        let names = folder::names(&repository.path().join(DATA).join(pack_set))?;
        let packs = names.iter().filter_map(|file| {
            let name = file.strip_suffix(RETIRED).unwrap_or(file);
            let pack = Self { name: format!("{DATA}/{pack_set}/{name}"), is_retired: name != file };
            folder::is_hex(name, NAME_DIGITS).then_some(pack)
        });
        Ok(packs.collect())
    }

    /// The path of the pack in the repository.
    pub(crate) fn file(&self) -> String {
        format!("{}{}", self.name, if self.is_retired { RETIRED } else { "" })
    }

    /// Renames the pack, so that later backups do not reuse its blobs. This needs no free space, and is never undone.
    pub(crate) fn retire(&mut self, repository: &Repository) -> Result<()> {
        let from = repository.path().join(&self.name);
        if !self.is_retired {
            match fs::rename(&from, repository.path().join(self.name.clone() + RETIRED)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                renamed => renamed.map_err(Error::io("rename", &from))?,
            }
            self.is_retired = true;
        }
        Ok(())
    }

    /// Also tries the retired name: another process may have retired the pack since it was listed.
    pub(crate) fn open(&self, repository: &Repository) -> Result<PackReader> {
        let mut path = repository.path().join(self.file());
        let mut file = File::open(&path);
        if file.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            path = repository.path().join(self.name.clone() + RETIRED);
            file = File::open(&path);
        }
        let file = file.map_err(Error::reading(&path))?;
        Ok(PackReader { file, path, key: repository.key().of_file(&self.name) })
    }
}

impl PackReader {
    /// Reads every blob of `path`, as the pack whose path in the repository is `name`.
    pub(crate) fn verify(repository: &Repository, name: &str, path: &Path) -> Result<()> {
        let file = File::open(path).map_err(Error::reading(path))?;
        let key = repository.key().of_file(name.strip_suffix(RETIRED).unwrap_or(name));
        let mut pack = Self { file, path: path.to_owned(), key };
        pack.index()?.into_iter().try_for_each(|row| pack.blob(repository, row).map(drop))
    }

    pub(crate) fn index(&mut self) -> Result<Vec<Row>> {
        let size = self.file.metadata().map_err(Error::reading(&self.path))?.len();
        let end = u32::try_from(size).ok().and_then(|it| it.checked_sub(4));
        let end = end.ok_or_else(|| self.damaged())?;
        let length =
            u32::from_le_bytes(self.read_at(end, 4)?.try_into().expect("4 bytes were read"));
        let is_within_limits = length as usize <= PACK_BLOBS_MAX * ROW_BYTES + OVERHEAD_BYTES;
        let start =
            end.checked_sub(length).filter(|_| is_within_limits).ok_or_else(|| self.damaged())?;
        let mut sealed = self.read_at(start, length)?;
        let index = self.key.open(start, INDEX, &mut sealed).ok_or_else(|| self.damaged())?;
        let mut next = 0u32;
        let rows = index.as_chunks::<ROW_BYTES>().0.iter().map(|[id @ .., a, b, c, d]| {
            let (offset, length) = (next, u32::from_le_bytes([*a, *b, *c, *d]));
            next = next.saturating_add(length);
            Row { id: *id, offset, length }
        });
        Ok(rows.collect())
    }

    /// The content of a blob, verified by its authentication tag and by its id.
    pub(crate) fn blob(&mut self, repository: &Repository, row: Row) -> Result<Vec<u8>> {
        if row.length as usize > BLOB_BYTES_MAX + OVERHEAD_BYTES {
            return Err(self.damaged());
        }
        let mut sealed = self.read_at(row.offset, row.length)?;
        let content = match self.key.open(row.offset, &row.id, &mut sealed) {
            Some([0, plain @ ..]) => Some(plain.to_vec()),
            Some([1, packed @ ..]) => decompress(packed, BLOB_BYTES_MAX),
            _ => None,
        };
        content.filter(|it| repository.blob_id_of(it) == row.id).ok_or_else(|| self.damaged())
    }

    fn read_at(&mut self, offset: u32, length: u32) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length as usize];
        let found = self.file.seek(SeekFrom::Start(offset.into()));
        found.and_then(|_| self.file.read_exact(&mut bytes)).map_err(Error::reading(&self.path))?;
        Ok(bytes)
    }

    fn damaged(&self) -> Error {
        Error::Damaged(self.path.clone())
    }
}

impl<'a> PackWriter<'a> {
    pub(crate) fn new(repository: &'a Repository, marker: &'a Marker, pack_set: &str) -> Self {
        let compressor = zstd::bulk::Compressor::new(3).expect("zstd has this level");
        let pack_set = pack_set.to_owned();
        Self { repository, marker, pack_set, compressor, open: None, written: Vec::new(), bytes: 0 }
    }

    /// After an error, the blobs since the last finished pack are lost.
    pub(crate) fn put(&mut self, id: BlobId, content: &[u8]) -> Result<()> {
        if content.len() > BLOB_BYTES_MAX {
            return Err(Error::TooLarge("a blob has more than 1 MiB"));
        }
        let packed = self.compressor.compress(content).ok().filter(|it| it.len() < content.len());
        let mut blob = Vec::with_capacity(content.len() + OVERHEAD_BYTES);
        blob.push(u8::from(packed.is_some()));
        blob.extend_from_slice(packed.as_deref().unwrap_or(content));
        let mut pack = self.open.take().map_or_else(|| self.begin(), Ok)?;
        pack.key.seal(pack.offset, &id, &mut blob);
        let length = u32::try_from(blob.len()).expect("a blob is short");
        pack.index.extend(id.into_iter().chain(length.to_le_bytes()));
        pack.offset += length;
        pack.buffer.extend_from_slice(&blob);
        if pack.buffer.len() >= BUFFER_BYTES {
            pack.file.write(&pack.buffer)?;
            pack.buffer.clear();
        }
        let is_full = pack.offset >= PACK_BYTES || pack.index.len() >= PACK_BLOBS_MAX * ROW_BYTES;
        self.open = Some(pack);
        if is_full { self.flush() } else { Ok(()) }
    }

    /// Makes all blobs durable.
    pub(crate) fn flush(&mut self) -> Result<()> {
        let Some(mut pack) = self.open.take() else { return Ok(()) };
        pack.key.seal(pack.offset, INDEX, &mut pack.index);
        let length = u32::try_from(pack.index.len()).expect("an index is short");
        pack.buffer.extend_from_slice(&pack.index);
        pack.buffer.extend_from_slice(&length.to_le_bytes());
        pack.file.write(&pack.buffer)?;
        folder::create(&self.repository.path().join(DATA))?;
        pack.file.finish(&self.repository.path().join(&pack.name))?;
        self.bytes += u64::from(pack.offset + length + 4);
        self.written.push(pack.name);
        Ok(())
    }

    fn begin(&self) -> Result<OpenPack> {
        let name = format!("{DATA}/{}/{}", self.pack_set, random_name());
        let (file, key) = (self.marker.new_file()?, self.repository.key().of_file(&name));
        Ok(OpenPack { name, file, key, buffer: Vec::new(), index: Vec::new(), offset: 0 })
    }
}

impl fmt::Debug for PackWriter<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PackWriter").field("shelf", &self.pack_set).finish_non_exhaustive()
    }
}

/// Decompresses a zstd frame. The frame must declare its content size.
pub(crate) fn decompress(packed: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let size = usize::try_from(zstd::zstd_safe::get_frame_content_size(packed).ok()??).ok()?;
    zstd::bulk::decompress(packed, Some(size).filter(|size| *size <= bytes_max)?).ok()
}
