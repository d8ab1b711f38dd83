//! Where `export` writes its archive: a new file, a pipe, a device, or standard output.

#![warn(clippy::disallowed_methods)]

use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use hedgerow_sys::beneath::Folder;
use hedgerow_volume::parts::Source;
use rustix::fs::{Mode, OFlags};

use super::archive;
use crate::base::exit::{self, Failure, Outcome};

/// Writes the archive of a state, and syncs it. `home` is the data folder.
pub(crate) fn write(state: &mut dyn Source, path: &Path, home: &Path) -> Outcome {
    let written = open_in_place(path, home).and_then(|found| match found {
        Some(file) => archive::write(state, BufWriter::new(&file))
            .and_then(|()| if_supported(file.sync_all())),
        None => into_file(path, |out| archive::write(state, out)),
    });
    written.map_err(|error| match (is_stdout(path), error.kind()) {
        (true, io::ErrorKind::BrokenPipe) => Failure::reader_gone(),
        (true, _) => exit::fault("write", Path::new("standard output"), &error),
        (false, _) => exit::fault("write", path, &error),
    })
}

/// Whether the archive goes to standard output, so that no text may follow it there.
pub(crate) fn is_stdout(path: &Path) -> bool {
    ["-", "/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"].iter().any(|it| path == Path::new(it))
}

/// Opens what must not be replaced by a new file.
#[expect(clippy::disallowed_methods, reason = "only links of the system are followed")]
fn open_in_place(path: &Path, home: &Path) -> io::Result<Option<File>> {
    if is_stdout(path) {
        return Ok(Some(io::stdout().as_fd().try_clone_to_owned()?.into()));
    }
    let Ok(found) = fs::symlink_metadata(path) else { return Ok(None) };
    let kind = found.file_type();
    // In a folder such as `/tmp`, a service may have made a link to a disk.
    let is_of_system = path.starts_with("/proc/self/fd")
        || path.starts_with("/dev") && !path.starts_with("/dev/shm");
    let folder = fs::canonicalize(std::path::absolute(path)?.parent().unwrap_or(path))?;
    let is_of_service =
        fs::canonicalize(home.join("services")).is_ok_and(|it| folder.starts_with(it));
    if kind.is_file() || is_of_service || kind.is_symlink() && !is_of_system {
        return Ok(None);
    }
    // The archive has secrets, and it would overwrite a disk.
    let is_shared = Mode::from_raw_mode(fs::metadata(folder)?.mode()).contains(Mode::WOTH);
    let is_own_pipe = kind.is_fifo() && found.uid() == rustix::process::geteuid().as_raw();
    if is_shared && !is_of_system && !is_own_pipe && !kind.is_dir() {
        return Err(io::Error::other(
            "anybody may have put it into this folder: choose another name",
        ));
    }
    let links = if is_of_system { OFlags::empty() } else { OFlags::NOFOLLOW };
    let flags = OFlags::WRONLY | OFlags::TRUNC | OFlags::NOCTTY | OFlags::CLOEXEC | links;
    Ok(Some(rustix::fs::open(path, flags, Mode::empty())?.into()))
}

/// Pipes, terminals and the folders of some shares cannot be synced.
fn if_supported(synced: io::Result<()>) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    match synced {
        Err(error) if matches!(error.kind(), InvalidInput | PermissionDenied | Unsupported) => {
            Ok(())
        }
        synced => synced,
    }
}

/// Writes a file beside `path`, syncs it, and gives it that name. It may hold secrets, so only this user can read it.
fn into_file(
    path: &Path,
    write: impl FnOnce(BufWriter<&File>) -> io::Result<()>,
) -> io::Result<()> {
    let name = path.file_name().ok_or(io::ErrorKind::IsADirectory)?;
    let (folder, mut part) = (Folder::open(path.parent().unwrap_or(path))?, name.to_owned());
    part.push(".part");
    // An earlier export may have left this file. In a folder such as `/tmp`, it may also be a link or a pipe that a
    // service has created.
    let _ = folder.remove_file(&part);
    let file = folder.create(&part, 0o600)?;
    let written = write(BufWriter::new(&file)).and_then(|()| file.sync_all());
    let named = written.and_then(|()| folder.rename(&part, &folder, name));
    if named.is_err() {
        // The earlier error is the one to report.
        let _ = folder.remove_file(&part);
    }
    named.and_then(|()| if_supported(folder.sync()))
}
