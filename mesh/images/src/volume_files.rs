//! The initial files of a volume as a tar stream of any length. Unlike a [blob](crate::files), it is stored nowhere, and
//! neither end lists the files in memory.

#![warn(clippy::disallowed_methods)]

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::{Folder, Kind, Status};
use tar::Builder;

use crate::files::{self, ENTRIES_MAX, GIGABYTES_MAX, has_changed, relative};
use crate::free_space::FreeSpace;
use crate::unpack::Unpacker;
use crate::{ImageError, VolumeArchive};

/// The most files with several names. The first name of each stays in memory.
const LINKED_MAX: usize = ENTRIES_MAX;

/// How much a volume holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct VolumeSize {
    /// Its files, folders and links.
    pub entries: u64,
    /// The length of its files, with their holes.
    pub bytes: u64,
}

/// A file, a folder or a part of an archive on this computer, with which a volume begins.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct VolumeFiles {
    source: Source,
    size: VolumeSize,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Source {
    /// `path` is as the operator wrote it, and `top` has no links.
    Plain {
        path: PathBuf,
        top: PathBuf,
    },
    Archive(VolumeArchive),
}

impl VolumeSize {
    pub(crate) fn add(&mut self, bytes: u64) {
        (self.entries, self.bytes) = (self.entries + 1, self.bytes.saturating_add(bytes));
    }

    /// Whether these files can be [packed](crate::Packed).
    #[must_use]
    pub fn fits_blob(self) -> bool {
        self.entries <= ENTRIES_MAX as u64 && self.bytes <= GIGABYTES_MAX * 1_000_000_000
    }
}

impl VolumeFiles {
    /// Measures a file or folder, which must not contain the folder `private`.
    ///
    /// # Errors
    /// This user cannot read all files, or too many have hard links.
    pub fn at(path: &Path, private: &Path) -> Result<Self, ImageError> {
        let (root, top) = files::open(path, private)?;
        let (mut size, mut linked) = (VolumeSize::default(), HashSet::new());
        let is_root = rustix::process::geteuid().is_root();
        walk(&root, &top, |entry, found| {
            if found.is_file() && !is_root {
                root.file(relative(entry)).map_err(ImageError::disk("read", entry))?;
            }
            let has_content =
                found.is_file() && (found.names == 1 || linked.insert((found.device, found.inode)));
            size.add(if has_content { found.len } else { 0 });
            check_linked(linked.len(), path)
        })?;
        Ok(Self { source: Source::Plain { path: path.to_owned(), top }, size })
    }

    /// The files of a volume in an archive.
    #[must_use]
    pub fn in_archive(archive: VolumeArchive) -> Self {
        Self { size: archive.size, source: Source::Archive(archive) }
    }

    /// The size when they were measured.
    #[must_use]
    pub fn size(&self) -> VolumeSize {
        self.size
    }

    /// Writes the stream. After an error, the receiver must drop it, even if it looks complete.
    ///
    /// # Errors
    /// The files cannot be read, or change meanwhile.
    pub fn write(&self, mut to: impl Write) -> Result<(), ImageError> {
        match &self.source {
            Source::Plain { path, top } => write_plain(path, top, &mut to)?,
            Source::Archive(archive) => archive.write_tar(&mut to)?,
        }
        to.flush().map_err(ImageError::damaged("the import"))
    }

    /// Unpacks a stream into an empty folder, durably. It reads `from` to its end.
    ///
    /// # Errors
    /// The stream is damaged or has more than these entries and bytes, or the disk is full.
    pub fn unpack(from: impl Read, into: &Path, max: (u64, u64)) -> Result<(), ImageError> {
        let disk = Folder::open(into).and_then(|it| it.open_itself());
        let disk = disk.map_err(ImageError::disk("open", into))?;
        let unpacker = Unpacker::new(into, FreeSpace::of(into, 0)?)?;
        unpacker.without_whiteouts().with_limits(max).layer("the import", from)?;
        rustix::fs::syncfs(disk).map_err(ImageError::disk("write into", into))
    }
}

fn write_plain(path: &Path, top: &Path, to: impl Write) -> Result<(), ImageError> {
    let root = Folder::open("/").map_err(ImageError::disk("read", path))?;
    let (mut archive, mut names, hasher) = (Builder::new(to), HashMap::new(), RandomState::new());
    let stamp = |entry: &Path, it: &Status| hasher.hash_one((entry, it.inode, it.len, it.changed));
    let (mut before, mut after) = (0_u64, 0_u64);
    walk(&root, top, |entry, found| {
        let name = match entry == top && !found.is_folder() {
            true => path.file_name().unwrap_or_default().into(),
            false => Path::new(".").join(entry.strip_prefix(top).unwrap_or(entry)),
        };
        before = before.wrapping_add(stamp(entry, found));
        let appended = files::append(&mut archive, &mut names, (&root, entry), found, name);
        if has_changed(&root, entry, found) {
            return Err(ImageError::Changing(entry.to_owned()));
        }
        appended.map_err(ImageError::disk("copy", entry))?;
        check_linked(names.len(), path)
    })?;
    // The files of a database are consistent only if no file changes until the last one is read.
    walk(&root, top, |entry, found| {
        after = after.wrapping_add(stamp(entry, found));
        Ok(())
    })?;
    if before != after {
        return Err(ImageError::Changing(path.to_owned()));
    }
    archive.into_inner().map(drop).map_err(ImageError::disk("copy", path))
}

/// Visits `top` and all files, folders and links below it, each folder right before its content. It keeps one open folder
/// for each level, and the length of a path limits the levels.
fn walk(
    root: &Folder,
    top: &Path,
    mut visit: impl FnMut(&Path, &Status) -> Result<(), ImageError>,
) -> Result<(), ImageError> {
    let (mut open, mut path) = (Vec::new(), top.to_owned());
    loop {
        let found = root.status(relative(&path)).map_err(ImageError::disk("read", &path))?;
        if found.kind != Kind::Special {
            visit(&path, &found)?;
        }
        if found.is_folder() {
            let names = root.folder(relative(&path)).and_then(|folder| folder.list());
            open.push((names.map_err(ImageError::disk("read", &path))?, path.clone()));
        }
        path = loop {
            let Some((names, folder)) = open.last_mut() else { return Ok(()) };
            match names.next() {
                Some(name) => break folder.join(name.map_err(ImageError::disk("read", folder))?),
                None => drop(open.pop()),
            }
        };
    }
}

fn check_linked(count: usize, path: &Path) -> Result<(), ImageError> {
    let too_many = || ImageError::TooLarge {
        what: path.display().to_string(),
        limit: format!("{LINKED_MAX} files with hard links"),
    };
    (count <= LINKED_MAX).then_some(()).ok_or_else(too_many)
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the folders of the test")]
mod tests {
    use std::fs;

    use super::*;

    /// Changes a file when the stream has all files.
    struct Meddler(Vec<u8>, PathBuf);

    impl Write for Meddler {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.extend(bytes);
            let text = String::from_utf8_lossy(&self.0);
            if let Some((one, two)) = text.find("one\0").zip(text.find("two\0")) {
                fs::write(self.1.join(if one < two { "one" } else { "two" }), "longer")?;
            }
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_stream_has_its_limits_and_fails_if_a_file_changes_after_it_was_read() {
        let [from, to] = [(); 2].map(|()| hedgerow_testkit::temp_dir());
        let (from, to) = (from.path(), to.path());
        ["one", "two"].iter().for_each(|name| fs::write(from.join(name), "text").unwrap());
        let (files, mut stream) = (VolumeFiles::at(from, to).unwrap(), Vec::new());
        assert_eq!(files.size(), VolumeSize { entries: 3, bytes: 8 });
        files.write(&mut stream).unwrap();
        let fits = |max| VolumeFiles::unpack(&stream[..], to, max).is_ok();
        assert_eq!([(2, 8), (3, 7), (3, 8)].map(fits), [false, false, true]);

        let changed = files.write(Meddler(Vec::new(), from.to_owned()));
        assert!(matches!(changed, Err(ImageError::Changing(_))), "{changed:?}");
    }
}
