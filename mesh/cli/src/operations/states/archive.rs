//! Writes a state as a tar archive, in the format of POSIX with the extensions of GNU tar.
//!
//! Extended attributes need `tar --xattrs` when the archive is unpacked. Large holes of files stay holes.

#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, Read, Write};
use std::mem::ManuallyDrop;
use std::ops::Range;

use hedgerow_replication::chunk::ChunkSource;
use hedgerow_replication::manifest::{Entry, FileBody, Kind, Meta};
use hedgerow_replication::path::RelPath;
use hedgerow_volume::parts::{Part, Piece, Source, for_each};
use tar::{Builder, EntryType, Header};

/// A file with fewer bytes of holes is written with its zeros, so that programs without support for sparse files can
/// unpack it.
const HOLES_MIN: u64 = 1 << 20;
/// The size of a block of an archive.
const BLOCK: usize = 512;

/// The PAX extension headers of an entry.
type Extensions = Vec<(String, Vec<u8>)>;

/// An archive between two parts of its state.
pub(super) struct Archive<W: Write> {
    /// Its `drop` writes the end of an archive. After an error, `tar` would take those zeros for the rest of a file.
    tar: ManuallyDrop<Builder<W>>,
    /// The ranges of the current file that its header has promised, and that are not written yet.
    runs: VecDeque<Range<u64>>,
    /// The zeros that fill the last block of that file.
    padding: u64,
    /// No later part may use one of them as a folder: `tar` could write through it.
    symlinks: BTreeSet<RelPath>,
    holes_min: u64,
}

/// Writes all files of a state. The names are relative to its folder.
///
/// # Errors
/// A part of the state cannot be read, or the archive cannot be written.
pub(super) fn write(state: &mut dyn Source, to: impl Write) -> io::Result<()> {
    build(to, HOLES_MIN, |archive| {
        for_each(state, |part, chunks| {
            if part.repeated().iter().any(|it| archive.symlinks.contains(&it.path)) {
                return Err(inconsistent());
            }
            archive.add(part, part.pieces(), chunks)
        })
    })
}

/// Writes the archive that `fill` makes. A file with `holes_min` bytes of holes stays sparse.
pub(super) fn build<W: Write>(
    mut to: W,
    holes_min: u64,
    fill: impl FnOnce(&mut Archive<&mut W>) -> io::Result<()>,
) -> io::Result<()> {
    let (tar, symlinks) = (ManuallyDrop::new(Builder::new(&mut to)), BTreeSet::new());
    let mut archive = Archive { tar, runs: VecDeque::new(), padding: 0, symlinks, holes_min };
    if let Err(error) = fill(&mut archive) {
        if archive.runs.is_empty() {
            // Between two entries, the reader of a pipe would take the archive as complete. This is an invalid header.
            let _ = archive.tar.get_mut().write_all(&[b'!'; BLOCK]);
        }
        return Err(error);
    }
    archive.tar.finish()?;
    archive.tar.get_mut().flush()
}

impl<W: Write> Archive<W> {
    pub(super) fn add<'a>(
        &mut self,
        part: &Part,
        pieces: impl Iterator<Item = Piece<'a>>,
        chunks: &dyn ChunkSource,
    ) -> io::Result<()> {
        let state = &part.manifest;
        if part.index == 0 {
            let root = header(EntryType::Directory, &state.root);
            put(&mut self.tar, root, b"./", extensions(&state.root), io::empty())?;
        }
        let offset = |index: u64| index * u64::from(state.chunk_bytes);
        for Piece { entry, begins, ends, .. } in pieces {
            let Kind::File(body) = &entry.kind else {
                self.put_other(part, entry)?;
                continue;
            };
            if begins {
                let runs = if ends { runs(body, state.chunk_bytes) } else { part.runs.clone() };
                let byte = |index| offset(index).min(body.size);
                self.runs = runs.iter().map(|run| byte(run.start)..byte(run.end)).collect();
                self.begin_file(entry, body.size)?;
            }
            for chunk in body.chunks(state.chunk_bytes) {
                let bytes = chunks.read_chunk(&chunk.id).map_err(io::Error::other)?;
                self.put_data(offset(chunk.index), &bytes)?;
            }
            if ends {
                self.fill_until(body.size)?;
                zeros(self.tar.get_mut(), self.padding)?;
            }
        }
        Ok(())
    }

    /// Writes an entry that is not a plain file.
    fn put_other(&mut self, part: &Part, Entry { path, meta, kind }: &Entry) -> io::Result<()> {
        let (archive, name, mut pax) = (&mut *self.tar, path.as_bytes(), extensions(meta));
        match kind {
            Kind::Folder => {
                let name = [name, b"/"].concat();
                put(archive, header(EntryType::Directory, meta), &name, pax, io::empty())
            }
            Kind::Symlink(text) => {
                self.symlinks.insert(path.clone());
                let mut header = header(EntryType::Symlink, meta);
                link(&mut header, &mut pax, &text.0);
                put(archive, header, name, pax, io::empty())
            }
            Kind::HardLink(target) => {
                // A hard link has no metadata of its own. That of its target counts.
                let target_meta = part.manifest.entry(target).map_or(meta, |entry| &entry.meta);
                let (mut header, mut pax) = (header(EntryType::Link, target_meta), Vec::new());
                link(&mut header, &mut pax, target.as_bytes());
                put(archive, header, name, pax, io::empty())
            }
            Kind::Whiteout => {
                let mut header = header(EntryType::Char, meta);
                header.set_device_major(0)?;
                header.set_device_minor(0)?;
                put(archive, header, name, pax, io::empty())
            }
            _ => Err(io::Error::other(format!(
                "{path} is of a kind that this program does not know: update it"
            ))),
        }
    }

    /// Writes all that precedes the data of a file with `self.runs`.
    fn begin_file(&mut self, Entry { path, meta, .. }: &Entry, size: u64) -> io::Result<()> {
        let (mut header, mut pax) = (header(EntryType::Regular, meta), extensions(meta));
        let mut data: u64 = self.runs.iter().map(|run| run.end - run.start).sum();
        let mut list = Vec::new();
        if size - data < self.holes_min {
            self.runs.clear();
            self.runs.push_back(0..size);
            data = size;
        } else {
            // GNU tar's format 1.0 for sparse files: a list of the runs precedes the data.
            if self.runs.back().is_none_or(|run| run.end < size) {
                self.runs.push_back(size..size);
            }
            writeln!(list, "{}", self.runs.len())?;
            for run in &self.runs {
                writeln!(list, "{}\n{}", run.start, run.end - run.start)?;
            }
            list.resize(list.len().next_multiple_of(BLOCK), 0);
            let key = |key: &str| format!("GNU.sparse.{key}");
            pax.push((key("major"), b"1".to_vec()));
            pax.push((key("minor"), b"0".to_vec()));
            pax.push((key("name"), path.as_bytes().to_vec()));
            pax.push((key("realsize"), size.to_string().into_bytes()));
        }
        header.set_size(list.len() as u64 + data);
        self.padding = data.next_multiple_of(BLOCK as u64) - data;
        put(&mut self.tar, header, path.as_bytes(), pax, &list[..])
    }

    fn put_data(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.fill_until(offset)?;
        let end = offset + bytes.len() as u64;
        let run = self.runs.front_mut().filter(|run| run.start == offset && end <= run.end);
        run.ok_or_else(inconsistent)?.start = end;
        self.tar.get_mut().write_all(bytes)
    }

    /// Writes zeros for what remains of the runs before this offset.
    fn fill_until(&mut self, offset: u64) -> io::Result<()> {
        while let Some(run) = self.runs.front_mut().filter(|run| run.start <= offset) {
            zeros(self.tar.get_mut(), run.end.min(offset) - run.start)?;
            if offset < run.end {
                run.start = offset;
                break;
            }
            self.runs.pop_front();
        }
        Ok(())
    }
}

/// The ranges of chunks that are not holes.
fn runs(body: &FileBody, chunk_bytes: u32) -> Vec<Range<u64>> {
    let mut runs: Vec<Range<u64>> = Vec::new();
    for chunk in body.chunks(chunk_bytes) {
        match runs.last_mut() {
            Some(run) if run.end == chunk.index => run.end += 1,
            _ => runs.push(chunk.index..chunk.index + 1),
        }
    }
    runs
}

fn zeros(to: &mut impl Write, count: u64) -> io::Result<()> {
    let mut lengths = (0..count).step_by(BLOCK).map(|at| (count - at).min(BLOCK as u64) as usize);
    lengths.try_for_each(|length| to.write_all(&[0; BLOCK][..length]))
}

fn inconsistent() -> io::Error {
    io::Error::other(
        "the parts of the snapshot contradict each other: export it from another board",
    )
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
    let mut records = Builder::new(Vec::new());
    records.append_pax_extensions(pax.iter().map(|(key, value)| (&**key, &**value)))?;
    if let Some((first, content)) = records.get_ref().split_at_checked(BLOCK) {
        // BusyBox takes a header without a name for the end of the archive.
        let mut named = Header::from_byte_slice(first).clone();
        named.set_path("PaxHeader")?;
        named.set_cksum();
        archive.append(&named, content.take(named.size()?))?;
    }
    archive.append(&header, content)
}

/// Writes as much of `bytes` as fits. Returns whether all of it did.
fn copy_truncated(field: &mut [u8], bytes: &[u8]) -> bool {
    let length = bytes.len().min(field.len());
    field[..length].copy_from_slice(&bytes[..length]);
    length == bytes.len()
}
