//! `cp`: packs a file or a folder as a tar stream, and unpacks such a stream with the rules of `docker cp`.
//!
//! Both ends of a copy use this module. Neither trusts the stream, nor the programs that change the folders meanwhile:
//!
//! - The path that the user has typed is resolved inside a root. Below it, no link is followed.
//! - The receiver chooses the name of the copy. The stream decides only what is inside of it.
//! - A file is renamed to its final name when it is complete.
//! - Devices, pipes and sockets are left out. So are the bits for set-user-id and set-group-id, unless owners are kept.

#![warn(clippy::disallowed_methods)]

mod overwritten;
mod postgres;
mod unpack;

use std::collections::HashMap;
use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind, Write};
use std::mem::ManuallyDrop;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::{Folder, Kind};
use rustix::io::Errno;
use tar::Builder;

#[doc(hidden)]
pub use self::unpack::unpack_into_data;
pub use self::unpack::{Shape, unpack, unpack_saving};
use crate::{ENTRIES_MAX, files};

/// The deepest nesting of folders. Each level needs an open file.
const DEPTH_MAX: usize = 256;
/// As in the kernel.
const LINKS_MAX: usize = 40;

/// Why a copy has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CopyError {
    /// The source, or the folder for the copy, does not exist.
    #[error("{} does not exist", .0.display())]
    Missing(PathBuf),
    /// The copy would change a read-only mount.
    #[error("{} is read-only", .0.display())]
    ReadOnly(PathBuf),
    /// The path must be a folder, but is not.
    #[error("{} is not a folder", .0.display())]
    NoFolder(PathBuf),
    /// A file would take the place of a folder.
    #[error("{} is a folder, and a file cannot replace it", .0.display())]
    IsFolder(PathBuf),
    /// The stream has an entry that does not belong to the copy.
    #[error("the archive has `{}`, which lies outside of the copy", .0.display())]
    Outside(PathBuf),
    /// The stream is not an archive, or is truncated.
    #[error("cannot read the archive: {0}")]
    Archive(#[source] io::Error),
    /// A file cannot be read or written.
    #[error("cannot copy {}: {}", .0.display(), .1)]
    Io(PathBuf, #[source] io::Error),
    /// A program would continue to write into the replaced file.
    #[error("a program has {} open for writing: stop its service, and repeat the command", .0.display())]
    OpenForWriting(PathBuf),
    /// The copy has only some files of the PostgreSQL database in this folder.
    #[error("{} has a PostgreSQL database, which a part of its files would corrupt: copy the whole folder", .0.display())]
    PartOfDatabase(PathBuf),
    /// The copy is a sidecar of this database, without the database.
    #[error("a WAL or journal of the database {} was left out, because it would corrupt that database: copy both files together", .0.display())]
    SidecarAlone(PathBuf),
}

impl CopyError {
    fn at(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| match error.kind() {
            ErrorKind::NotFound => Self::Missing(path.into()),
            ErrorKind::ExecutableFileBusy => Self::OpenForWriting(path.into()),
            ErrorKind::ReadOnlyFilesystem => Self::ReadOnly(path.into()),
            _ => Self::Io(path.into(), error),
        }
    }
}

/// The name that a copy of `path` gets in a folder. It is `.` if only the content of a folder is meant.
pub fn name_of(path: &str) -> &str {
    match path.trim_end_matches('/').rsplit('/').next() {
        None | Some("" | "..") => ".",
        Some(name) => name,
    }
}

/// Writes `path` with all that is in it, under the name `name`. With `follow`, a link at `path` itself is followed.
///
/// # Errors
/// The stream is then incomplete. A truncated file in the stream never looks complete.
pub fn pack(
    root: &Folder,
    (path, name): (&str, &str),
    follow: bool,
    mut to: impl Write,
) -> Result<(), CopyError> {
    let (source, failed) = (Path::new(path), CopyError::at(Path::new(path)));
    let (folder, top) = if path.ends_with('/') || name_of(path) == "." {
        (root.folder(path).map_err(&failed)?, OsString::new())
    } else {
        locate(root, source, follow).map_err(&failed)?
    };
    if folder.status(&top).map_err(&failed)?.kind == Kind::Special {
        return Err(failed(io::Error::other("it is a device, a pipe or a socket")));
    }
    // Dropping a builder writes zeros, which could make a truncated last file look complete.
    let mut archive = ManuallyDrop::new(Builder::new(&mut to));
    let mut packer = Packer { archive: &mut archive, names: HashMap::new() };
    packer.add((&folder, &top), Path::new(name), source)?;
    archive.finish().and_then(|()| archive.get_mut().flush()).map_err(failed)
}

/// The parent folder of `path`, and the file name. The name is empty if `path` has no file name.
fn locate(root: &Folder, path: &Path, follow: bool) -> io::Result<(Folder, OsString)> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let Some((parent, name)) = path.parent().zip(path.file_name()) else {
            return Ok((root.folder(path)?, OsString::new()));
        };
        let folder = root.folder(parent)?;
        match folder.read_link(name) {
            Ok(target) if follow => path = parent.join(target),
            _ => return Ok((folder, name.to_owned())),
        }
    }
    Err(Errno::LOOP.into())
}

struct Packer<'a, W: Write> {
    archive: &'a mut Builder<W>,
    /// The first name of each file with hard links, by device and inode.
    names: HashMap<(u64, u64), PathBuf>,
}

impl<W: Write> Packer<'_, W> {
    /// Adds `entry` of `folder` to the archive as `name`. `label` is the path for errors.
    fn add(
        &mut self,
        (folder, entry): (&Folder, &OsStr),
        name: &Path,
        label: &Path,
    ) -> Result<(), CopyError> {
        let failed = CopyError::at(label);
        let status = match folder.status(entry) {
            Ok(status) if status.kind != Kind::Special => status,
            // An entry that was removed meanwhile is skipped.
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed(error)),
            _ => return Ok(()),
        };
        if name.components().count() > DEPTH_MAX || self.names.len() as u64 > ENTRIES_MAX {
            return Err(failed(io::Error::other("it lies too deep, or has too many hard links")));
        }
        files::append(
            self.archive,
            &mut self.names,
            (folder, entry.as_ref()),
            &status,
            name.into(),
        )
        .map_err(&failed)?;
        if !status.is_folder() {
            return Ok(());
        }
        let folder = folder.folder(entry).map_err(&failed)?;
        for inner in folder.list().map_err(&failed)? {
            let inner = inner.map_err(&failed)?;
            self.add((&folder, &inner), &name.join(&inner), &label.join(&inner))?;
        }
        Ok(())
    }
}
