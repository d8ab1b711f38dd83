//! Packs files of this board as one blob, so that another board can initialize a volume with them.
//!
//! The blob is a tar archive, compressed with zstd. It keeps owners, modes, times and links. The same files give the same digest.

#![warn(clippy::disallowed_methods)]

use std::collections::HashMap;
use std::fs;
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::{self, Kind, Status};
use rustix::fs::FileType;
use tar::{Builder, EntryType, Header};

use crate::free_space::FreeSpace;
use crate::store::Folder;
use crate::{ImageError, digest};

/// The limits of a blob. They are those of a manifest.
pub(crate) const ENTRIES_MAX: usize = 1 << 19;
pub(crate) const GIGABYTES_MAX: u64 = 16;

/// Packed files that other boards can get.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Packed {
    /// The digest of the blob.
    pub digest: String,
    /// The size of the blob.
    pub bytes: u64,
}

impl Packed {
    /// What [`Store::pack_files`](crate::Store::pack_files) of the store in the folder `store` would return. It writes nothing.
    ///
    /// # Errors
    /// The files cannot be read, change meanwhile, or are too many.
    pub fn without_storing(path: &Path, store: &Path) -> Result<Self, ImageError> {
        let listed = FileList::of(path, store)?;
        Self::of_written(path, |to| listed.write(to, path))
    }

    /// The digest and the size of the output of `write`. `path` is for errors.
    pub(crate) fn of_written(
        path: &Path,
        write: impl FnOnce(io::PipeWriter) -> Result<(), ImageError>,
    ) -> Result<Self, ImageError> {
        let read_error = || ImageError::disk::<io::Error>("read", path);
        let (from, to) = io::pipe().map_err(read_error())?;
        std::thread::scope(|scope| {
            let hasher = scope.spawn(move || {
                let mut counted = from.take(u64::MAX);
                let digest = digest::of(&mut counted)?.to_string();
                Ok(Self { digest, bytes: u64::MAX - counted.limit() })
            });
            write(to)?;
            hasher.join().expect("a hash does not panic").map_err(read_error())
        })
    }
}

impl Packed {
    /// Writes the blob to a file, for [`Store::take_files`](crate::Store::take_files) on another computer. The files must not
    /// contain the folder `private`.
    ///
    /// # Errors
    /// As for [`Packed::without_storing`], or the file cannot be written.
    pub fn write(path: &Path, private: &Path, to: &fs::File) -> Result<(), ImageError> {
        FileList::of(path, private)?.write(to, private)
    }
}

impl Packed {
    /// Writes a blob with some `parts` at its top, and some files of a folder: each with its name in the blob, and its path.
    /// A folder comes without its content.
    ///
    /// # Errors
    /// A file cannot be read, changes meanwhile, or the files are too large.
    #[doc(hidden)]
    pub fn write_selected(
        parts: Vec<(&str, fs::File)>,
        (folder, files): (&beneath::Folder, impl Iterator<Item = (PathBuf, PathBuf)>),
        to: &fs::File,
    ) -> io::Result<()> {
        let (mut archive, mut bytes) = (Builder::new(zstd::Encoder::new(to, 1)?), 0);
        for (name, mut part) in parts {
            part.rewind()?;
            archive.append_data(&mut header_of(&Status::of(&part)?)?, name, part)?;
        }
        for (name, path) in files {
            let of_file = |why: String| io::Error::other(format!("{}: {why}", path.display()));
            let meta = folder.status(&path).map_err(|it| of_file(it.to_string()))?;
            bytes += meta.len;
            if bytes > GIGABYTES_MAX * 1_000_000_000 {
                return Err(io::Error::other(format!(
                    "more than {GIGABYTES_MAX} GB have changed: move some files away, and send them with the next run"
                )));
            }
            // Each file gets content of its own, because the files are replaced one by one.
            append(&mut archive, &mut HashMap::new(), (folder, &path), &meta, name)
                .map_err(|it| of_file(it.to_string()))?;
            if has_changed(folder, &path, &meta) {
                return Err(of_file("a program writes into it: stop that program".to_owned()));
            }
        }
        archive.into_inner()?.finish().map(drop)
    }
}

pub(crate) fn take(folder: &Folder, mut blob: fs::File) -> Result<Packed, ImageError> {
    let temporary = folder.temporary();
    let mut file = temporary.file()?;
    let bytes = FreeSpace::of(&folder.path, 0)?.copy("the upload", &mut blob, &mut file)?;
    let digest = file.rewind().and_then(|()| digest::of(&mut file));
    let digest = digest.map_err(ImageError::disk("write", &temporary.0))?;
    folder.blobs.keep_checked(&temporary.0, &file, &digest)?;
    Ok(Packed { digest: digest.to_string(), bytes })
}

pub(crate) fn pack(folder: &Folder, path: &Path) -> Result<Packed, ImageError> {
    let listed = FileList::of(path, &folder.path)?;
    FreeSpace::of(&folder.path, listed.entries.iter().map(|(_, meta)| meta.blocks * 512).sum())?;
    let temporary = folder.temporary();
    let mut file = temporary.file()?;
    let write_error = || ImageError::disk::<io::Error>("write", &temporary.0);
    listed.write(&file, &temporary.0)?;
    let bytes = file.stream_position().map_err(write_error())?;
    let digest = file.rewind().and_then(|()| digest::of(&mut file)).map_err(write_error())?;
    folder.blobs.keep_checked(&temporary.0, &file, &digest)?;
    Ok(Packed { digest: digest.to_string(), bytes })
}

/// The files of an archive.
struct FileList<'a> {
    /// The path as the operator wrote it.
    path: &'a Path,
    /// `path` with symlinks resolved.
    top: PathBuf,
    root: beneath::Folder,
    entries: Vec<(PathBuf, Status)>,
}

impl<'a> FileList<'a> {
    fn of(path: &'a Path, store: &Path) -> Result<Self, ImageError> {
        let (root, top) = open(path, store)?;
        Ok(Self { path, entries: list(&root, &top)?, top, root })
    }

    /// `label` is the name of `to` in errors.
    fn write(&self, to: impl Write, label: &Path) -> Result<(), ImageError> {
        let Self { path, top, root, entries } = self;
        let is_folder = entries.first().is_some_and(|(_, top)| top.is_folder());
        let write_error = || ImageError::disk::<io::Error>("write", label);
        let mut archive = Builder::new(zstd::Encoder::new(to, 1).map_err(write_error())?);
        let mut names = HashMap::new();
        let appended = entries.iter().try_for_each(|(entry, meta)| {
            let name = match is_folder {
                true => Path::new(".").join(entry.strip_prefix(top).unwrap_or(entry)),
                false => path.file_name().unwrap_or_default().into(),
            };
            append(&mut archive, &mut names, (root, entry), meta, name)
                .map_err(ImageError::disk("copy", entry))
        });
        // The files of a database are consistent only if no file changes during the copy.
        if let Some((entry, _)) = entries.iter().find(|(it, meta)| has_changed(root, it, meta)) {
            return Err(ImageError::Changing(entry.clone()));
        }
        appended?;
        archive.into_inner().and_then(zstd::Encoder::finish).map(drop).map_err(write_error())
    }
}

/// The root folder, and `path` without links. It must not contain `store`.
pub(crate) fn open(path: &Path, store: &Path) -> Result<(beneath::Folder, PathBuf), ImageError> {
    #[expect(clippy::disallowed_methods, reason = "the operator has chosen these paths")]
    let [top, store] = [path, store].map(fs::canonicalize);
    let top = top.map_err(ImageError::disk("read", path))?;
    if store.is_ok_and(|store| store.starts_with(&top)) {
        return Err(ImageError::HoldsTheStore(top));
    }
    // A program may swap anything below `top` meanwhile, so no further link is followed.
    let root = beneath::Folder::open("/").map_err(ImageError::disk("read", path))?;
    Ok((root, top))
}

/// `top` and all files, folders and links below it. Sockets, pipes and devices hold no data.
fn list(root: &beneath::Folder, top: &Path) -> Result<Vec<(PathBuf, Status)>, ImageError> {
    let (mut entries, mut waiting, mut bytes) = (Vec::new(), vec![top.to_owned()], 0);
    while let Some(path) = waiting.pop() {
        let meta = root.status(relative(&path)).map_err(ImageError::disk("read", &path))?;
        if meta.is_folder() {
            let names = root.folder(relative(&path)).and_then(|folder| folder.list());
            for name in names.map_err(ImageError::disk("read", &path))? {
                waiting.push(path.join(name.map_err(ImageError::disk("read", &path))?));
            }
        }
        if meta.kind != Kind::Special {
            bytes += meta.len;
            entries.push((path, meta));
        }
        if entries.len() > ENTRIES_MAX || bytes > GIGABYTES_MAX * 1_000_000_000 {
            return Err(too_large(top));
        }
    }
    entries.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(entries)
}

pub(crate) fn too_large(path: &Path) -> ImageError {
    let limit = format!("{ENTRIES_MAX} files with {GIGABYTES_MAX} GB");
    ImageError::TooLargeForState { path: path.to_owned(), limit }
}

/// Appends one entry. `names` has the first name of each file with hard links.
pub(crate) fn append(
    archive: &mut Builder<impl Write>,
    names: &mut HashMap<(u64, u64), PathBuf>,
    (root, path): (&beneath::Folder, &Path),
    meta: &Status,
    name: PathBuf,
) -> io::Result<()> {
    let mut header = header_of(meta)?;
    if meta.is_folder() {
        return archive.append_data(&mut header, name, io::empty());
    }
    if meta.is_link() {
        return archive.append_link(&mut header, name, root.read_link(relative(path))?);
    }
    if meta.names > 1 {
        let first = names.entry((meta.device, meta.inode)).or_insert_with(|| name.clone());
        if *first != name {
            header.set_entry_type(EntryType::Link);
            header.set_size(0);
            return archive.append_link(&mut header, name, first);
        }
    }
    archive.append_data(&mut header, name, ExactLength(root.file(relative(path))?.take(meta.len)))
}

/// A file that must have the length in its header.
struct ExactLength(io::Take<fs::File>);

impl Read for ExactLength {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer)? {
            0 if self.0.limit() > 0 && !buffer.is_empty() => {
                Err(io::Error::other("it has become shorter meanwhile"))
            }
            count => Ok(count),
        }
    }
}

/// The same bytes as `Header::set_metadata` writes: they are covered by the digest.
fn header_of(meta: &Status) -> io::Result<Header> {
    let (entry, file_type, len) = match meta.kind {
        Kind::Folder => (EntryType::Directory, FileType::Directory, 0),
        Kind::Link => (EntryType::Symlink, FileType::Symlink, 0),
        _ => (EntryType::Regular, FileType::RegularFile, meta.len),
    };
    let mut header = Header::new_gnu();
    header.set_entry_type(entry);
    header.set_size(len);
    header.set_mode(file_type.as_raw_mode() | meta.mode);
    header.set_mtime(meta.modified.0.cast_unsigned());
    header.set_uid(meta.uid.into());
    header.set_gid(meta.gid.into());
    header.set_device_major(0)?;
    header.set_device_minor(0)?;
    Ok(header)
}

pub(crate) fn has_changed(root: &beneath::Folder, path: &Path, listed: &Status) -> bool {
    let stamp = |meta: &Status| (meta.inode, meta.len, meta.changed);
    !root.status(relative(path)).is_ok_and(|now| stamp(&now) == stamp(listed))
}

/// An absolute path as a path relative to `/`.
pub(crate) fn relative(path: &Path) -> &Path {
    path.strip_prefix("/").unwrap_or(path)
}
