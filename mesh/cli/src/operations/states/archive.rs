//! Writes a state as a tar archive, in the format of POSIX with the extensions of GNU tar.
//!
//! Extended attributes need `tar --xattrs` when the archive is unpacked. Large holes of files stay holes.

#[cfg(test)]
mod tests;

use std::io::{self, Read, Write};

use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::manifest::{Entry, FileBody, Kind, Meta, SealedManifest};
use tar::{Builder, EntryType, Header};

/// A file with fewer bytes of holes is written with its zeros, so that programs without support for sparse files can
/// unpack it.
const HOLES_MIN: u64 = 1 << 20;
/// Zeros that are written at once.
const ZEROS: usize = 16 << 10;
/// The size of a block of an archive.
const BLOCK: usize = 512;

/// The PAX extension headers of an entry.
type Extensions = Vec<(String, Vec<u8>)>;

/// Writes all files of a state. The names are relative to its folder.
///
/// # Errors
/// A part of the state cannot be read, or the archive cannot be written.
pub(super) fn write(
    state: &SealedManifest,
    chunks: &dyn ChunkSource,
    to: impl Write,
) -> io::Result<()> {
    let mut archive = Builder::new(to);
    let root = header(EntryType::Directory, &state.root);
    put(&mut archive, root, b"./", extensions(&state.root), io::empty())?;
    for Entry { path, meta, kind } in &state.entries {
        let (name, mut pax) = (path.as_bytes(), extensions(meta));
        match kind {
            Kind::File(body) => file(&mut archive, (name, meta), body, state.chunk_bytes, chunks)?,
            Kind::Folder => {
                let name = [name, b"/"].concat();
                put(&mut archive, header(EntryType::Directory, meta), &name, pax, io::empty())?;
            }
            Kind::Symlink(text) => {
                let mut header = header(EntryType::Symlink, meta);
                link(&mut header, &mut pax, &text.0);
                put(&mut archive, header, name, pax, io::empty())?;
            }
            Kind::HardLink(target) => {
                // A hard link has no metadata of its own. That of its target counts.
                let target_meta = state.entry(target).map_or(meta, |entry| &entry.meta);
                let (mut header, mut pax) = (header(EntryType::Link, target_meta), Vec::new());
                link(&mut header, &mut pax, target.as_bytes());
                put(&mut archive, header, name, pax, io::empty())?;
            }
            Kind::Whiteout => {
                let mut header = header(EntryType::Char, meta);
                header.set_device_major(0)?;
                header.set_device_minor(0)?;
                put(&mut archive, header, name, pax, io::empty())?;
            }
            _ => {
                let what =
                    format!("{path} is of a kind that this program does not know: update it");
                return Err(io::Error::other(what));
            }
        }
    }
    archive.into_inner()?.flush()
}

fn file(
    archive: &mut Builder<impl Write>,
    (name, meta): (&[u8], &Meta),
    body: &FileBody,
    chunk_bytes: u32,
    chunks: &dyn ChunkSource,
) -> io::Result<()> {
    let (mut header, mut pax) = (header(EntryType::Regular, meta), extensions(meta));
    let runs = runs(body, chunk_bytes);
    let data: u64 = runs.iter().map(|(_, length)| length).sum();
    if body.size - data < HOLES_MIN {
        header.set_size(body.size);
        let content = Content::new(body, chunk_bytes, chunks, true);
        return put(archive, header, name, pax, content);
    }
    // GNU tar's format 1.0 for sparse files: a list of the runs precedes the data.
    let end = Some((body.size, 0)).filter(|_| runs.last().is_none_or(|(at, l)| at + l < body.size));
    let runs: Vec<(u64, u64)> = runs.into_iter().chain(end).collect();
    let listed = runs.iter().map(|(at, length)| format!("{at}\n{length}\n"));
    let mut list = format!("{}\n{}", runs.len(), listed.collect::<String>()).into_bytes();
    list.resize(list.len().next_multiple_of(BLOCK), 0);
    header.set_size(list.len() as u64 + data);
    let key = |key: &str| format!("GNU.sparse.{key}");
    pax.push((key("major"), b"1".to_vec()));
    pax.push((key("minor"), b"0".to_vec()));
    pax.push((key("name"), name.to_vec()));
    pax.push((key("realsize"), body.size.to_string().into_bytes()));
    let content = list.chain(Content::new(body, chunk_bytes, chunks, false));
    put(archive, header, name, pax, content)
}

/// Offset and length of each part of a file that is not a hole.
fn runs(body: &FileBody, chunk_bytes: u32) -> Vec<(u64, u64)> {
    let mut runs: Vec<(u64, u64)> = Vec::new();
    for chunk in body.chunks(chunk_bytes) {
        let (at, length) = (chunk.index * u64::from(chunk_bytes), u64::from(chunk.len));
        match runs.last_mut() {
            Some((begin, so_far)) if *begin + *so_far == at => *so_far += length,
            _ => runs.push((at, length)),
        }
    }
    runs
}

fn header(kind: EntryType, meta: &Meta) -> Header {
    // GNU tar reads the list of a sparse file only in this format.
    let mut header = Header::new_ustar();
    header.set_entry_type(kind);
    header.set_size(0);
    header.set_mode(meta.mode);
    header.set_uid(u64::from(meta.uid));
    header.set_gid(u64::from(meta.gid));
    header.set_mtime(u64::try_from(meta.mtime_ns.div_euclid(1_000_000_000)).unwrap_or(0));
    header
}

/// The values that do not fit into the header of an entry: the exact time and the extended attributes.
fn extensions(meta: &Meta) -> Extensions {
    let (sign, ns) = (if meta.mtime_ns < 0 { "-" } else { "" }, meta.mtime_ns.unsigned_abs());
    let time = format!("{sign}{}.{:09}", ns / 1_000_000_000, ns % 1_000_000_000);
    let xattrs = meta.xattrs.iter().filter_map(|xattr| {
        let name = std::str::from_utf8(&xattr.name.0).ok()?;
        Some((format!("SCHILY.xattr.{name}"), xattr.value.0.clone()))
    });
    [("mtime".to_owned(), time.into_bytes())].into_iter().chain(xattrs).collect()
}

fn link(header: &mut Header, pax: &mut Extensions, target: &[u8]) {
    let field = &mut header.as_old_mut().linkname;
    if !copy_truncated(field, target) {
        pax.push(("linkpath".to_owned(), target.to_vec()));
    }
}

fn put(
    archive: &mut Builder<impl Write>,
    mut header: Header,
    name: &[u8],
    mut pax: Extensions,
    content: impl Read,
) -> io::Result<()> {
    if !copy_truncated(&mut header.as_old_mut().name, name) {
        pax.push(("path".to_owned(), name.to_vec()));
    }
    header.set_cksum();
    archive.append_pax_extensions(pax.iter().map(|(key, value)| (&**key, &**value)))?;
    archive.append(&header, content)
}

/// Writes as much of `bytes` as fits. Returns whether all of it did.
fn copy_truncated(field: &mut [u8], bytes: &[u8]) -> bool {
    let length = bytes.len().min(field.len());
    field[..length].copy_from_slice(&bytes[..length]);
    length == bytes.len()
}

/// The bytes of a file, with or without the zeros of its holes.
struct Content<'a> {
    chunks: &'a dyn ChunkSource,
    /// The pieces that are not read yet.
    pieces: Box<dyn Iterator<Item = Piece> + 'a>,
    piece: Vec<u8>,
    taken: usize,
}

enum Piece {
    Zeros(usize),
    Chunk(hedgerow_replication::ChunkId),
}

impl<'a> Content<'a> {
    fn new(
        body: &'a FileBody,
        chunk_bytes: u32,
        chunks: &'a dyn ChunkSource,
        with_holes: bool,
    ) -> Self {
        let mut end = 0;
        let ends = body.chunks(chunk_bytes).map(move |chunk| {
            let begin = chunk.index * u64::from(chunk_bytes);
            (begin, Some(chunk.id), begin + u64::from(chunk.len))
        });
        let pieces = ends.chain([(body.size, None, body.size)]).flat_map(move |(at, id, next)| {
            let hole = if with_holes { at - end } else { 0 };
            end = next;
            let whole = (0..hole / ZEROS as u64).map(|_| ZEROS);
            let rest = Some((hole % ZEROS as u64) as usize).filter(|rest| *rest > 0);
            whole.chain(rest).map(Piece::Zeros).chain(id.map(Piece::Chunk))
        });
        Self { chunks, pieces: Box::new(pieces), piece: Vec::new(), taken: 0 }
    }
}

impl Read for Content<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.taken == self.piece.len() {
            self.taken = 0;
            self.piece = match self.pieces.next() {
                None => return Ok(0),
                Some(Piece::Zeros(count)) => vec![0; count],
                Some(Piece::Chunk(id)) => self.chunks.read_chunk(&id).map_err(io::Error::other)?,
            };
        }
        let length = into.len().min(self.piece.len() - self.taken);
        into[..length].copy_from_slice(&self.piece[self.taken..self.taken + length]);
        self.taken += length;
        Ok(length)
    }
}
