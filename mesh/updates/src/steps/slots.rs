//! The two slots (A/B) of a package.
//!
//! ```text
//! /opt/app ─▶ app.slots/a        the link that a switch replaces
//! /opt/app.slots/a, b            a file or a folder each
//! /opt/app.slots/a.sum           the hash of the slot when it was written
//! /opt/app.slots/original        what was at /opt/app before the first release
//! ```

use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use hedgerow_replication::vfs::Vfs;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::{link, remove, sync_parent, with_suffix};
use crate::content::copy_content;
use crate::{Installed, Kind, Release, read_content};

const ORIGINAL: &str = "original";
const DRAFT: &str = "draft";

/// The location of a package on this board. Every method can be repeated after a crash.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Slots {
    /// The link to the current slot.
    pub link: PathBuf,
}

impl Slots {
    /// The location of a release. `home` is the data folder of the board.
    pub fn of(home: &Path, release: &Release) -> Self {
        let link = match release.kind {
            // An absolute path stays as it is.
            Kind::File | Kind::Folder => home.join("files").join(&release.path),
            Kind::Everywhere | Kind::Service => {
                home.join("services/.releases").join(&release.name).join("current")
            }
            Kind::Program => home.join("program/hedgerow"),
        };
        Self { link }
    }

    /// The file or folder of a slot.
    pub fn path(&self, slot: char) -> PathBuf {
        self.folder().join(slot.to_string())
    }

    /// Writes a release into its slot, durably. `store` is the disk of the updater.
    ///
    /// # Errors
    /// The content is damaged, or a disk fails.
    pub fn stage(&self, store: &dyn Vfs, new: &Installed) -> io::Result<()> {
        // Cleans up after a failure, because the disk may be full and the states of services need space.
        self.write(store, new).inspect_err(|_| {
            let _ = [self.path(new.slot), self.folder().join(DRAFT)].map(|it| remove(&it));
        })
    }

    /// For a board that has lost its journal: moves the version in use from its slot to the path of the link. The next
    /// release then treats that version as the original.
    ///
    /// # Errors
    /// The disk fails.
    pub fn vacate(&self) -> io::Result<()> {
        if self.is_foreign(&self.link) || !self.link.exists() {
            return Ok(());
        }
        let original = self.folder().join(ORIGINAL);
        if self.is_foreign(&original) {
            let inode = original.symlink_metadata()?.ino();
            fs::rename(&original, with_suffix(&original, &format!(".{inode}")))?;
        }
        self.exchange(&self.link.with_file_name(self.link.read_link()?))
    }

    fn write(&self, store: &dyn Vfs, new: &Installed) -> io::Result<()> {
        let (slot, draft) = (self.path(new.slot), self.folder().join(DRAFT));
        make_folders(&self.folder())?;
        remove(&slot)?;
        if matches!(new.release.kind, Kind::File | Kind::Program) {
            copy_content(store, new.release.content, &File::create(&draft)?)?;
            fs::set_permissions(
                &draft,
                Permissions::from_mode(if new.release.executable { 0o755 } else { 0o644 }),
            )?;
            fs::rename(&draft, &slot)?;
        } else {
            read_content(store, new.release.content, &mut File::create(&draft)?)?;
            make_folders(&slot)?;
            // The `tar` crate writes nothing outside of the slot, and sets no setuid bit.
            let mut archive = tar::Archive::new(BufReader::new(File::open(&draft)?));
            // Caches and web servers tell versions apart by the time of a file.
            archive.set_preserve_mtime(false);
            archive.unpack(&slot)?;
            remove(&draft)?;
        }
        fs::write(with_suffix(&slot, ".sum"), checksum(&slot)?)?;
        walk(&slot, &mut |path| {
            if path.is_symlink() { Ok(()) } else { File::open(path)?.sync_all() }
        })?;
        File::open(with_suffix(&slot, ".sum"))?.sync_all()?;
        sync_parent(&slot)
    }

    /// Checks that a slot is as it was written.
    ///
    /// # Errors
    /// The slot has changed, or cannot be read.
    pub fn verify(&self, slot: char) -> io::Result<()> {
        let slot = self.path(slot);
        match fs::read(with_suffix(&slot, ".sum"))? == checksum(&slot)? {
            true => Ok(()),
            false => Err(io::Error::other(
                "the new version has changed since it was written: a hook wrote to it, or the disk fails",
            )),
        }
    }

    /// Points the link to a slot. The path exists at every moment.
    ///
    /// # Errors
    /// The disk fails, or something else has replaced the link.
    pub fn switch(&self, slot: char) -> io::Result<()> {
        let (target, original) =
            (self.relative().join(slot.to_string()), self.folder().join(ORIGINAL));
        if !self.is_foreign(&self.link) {
            return link(&target, &self.link);
        }
        if self.is_foreign(&original) {
            return Err(io::Error::other("something else has replaced the link: move it away"));
        }
        link(&target, &original)?;
        self.exchange(&original)
    }

    /// Goes back to this slot, or to the state before the first release.
    ///
    /// # Errors
    /// The disk fails.
    pub fn switch_back(&self, old: Option<char>) -> io::Result<()> {
        let original = self.folder().join(ORIGINAL);
        match old {
            _ if self.is_foreign(&self.link) => Ok(()),
            Some(slot) => self.switch(slot),
            None if self.is_foreign(&original) && self.link.is_symlink() => {
                self.exchange(&original)
            }
            None => remove(&self.link).and_then(|()| sync_parent(&self.link)),
        }
    }

    /// Goes back to the state before the first release, and deletes the slots. Files of other origin stay.
    ///
    /// # Errors
    /// The disk fails.
    pub fn erase(&self) -> io::Result<()> {
        let folder = self.folder();
        if !folder.exists() {
            return Ok(());
        }
        self.switch_back(None)?;
        let slots = ['a', 'b'].map(|slot| self.path(slot));
        let side_files =
            slots.iter().flat_map(|it| [".sum", ".json"].map(|end| with_suffix(it, end)));
        let link = Some(folder.join(ORIGINAL)).filter(|it| !self.is_foreign(it));
        let own = side_files.chain(slots.clone()).chain(link).chain([folder.join(DRAFT)]);
        own.into_iter().try_for_each(|path| remove(&path))?;
        match fs::remove_dir(&folder) {
            Err(error) if error.kind() != io::ErrorKind::DirectoryNotEmpty => Err(error),
            _ => sync_parent(&folder),
        }
    }

    fn exchange(&self, other: &Path) -> io::Result<()> {
        renameat_with(CWD, other, CWD, &self.link, RenameFlags::EXCHANGE)?;
        sync_parent(other).and_then(|()| sync_parent(&self.link))
    }

    /// Whether the path exists and is not a link to a slot.
    fn is_foreign(&self, path: &Path) -> bool {
        path.symlink_metadata().is_ok()
            && !path.read_link().is_ok_and(|it| it.starts_with(self.relative()))
    }

    fn folder(&self) -> PathBuf {
        with_suffix(&self.link, ".slots")
    }

    fn relative(&self) -> PathBuf {
        self.folder().file_name().unwrap_or_default().into()
    }
}

/// Writes a folder, or one file, as a tar archive, without times and owners. Equal folders give equal bytes.
///
/// # Errors
/// The folder cannot be read, or a write to `to` fails.
pub fn pack(folder: &Path, to: impl Write) -> io::Result<()> {
    pack_below(folder, Path::new(""), to)
}

/// As [`pack`], with all files in the folder `top` of the archive.
///
/// # Errors
/// As for [`pack`].
pub fn pack_below(folder: &Path, top: &Path, to: impl Write) -> io::Result<()> {
    let mut archive = tar::Builder::new(to);
    archive.mode(tar::HeaderMode::Deterministic);
    archive.follow_symlinks(false);
    archive.sparse(false);
    walk(folder, &mut |path| match path.strip_prefix(folder) {
        Ok(name) if path != folder => archive.append_path_with_name(path, top.join(name)),
        _ if path.is_file() => {
            archive.append_path_with_name(path, top.join(path.file_name().unwrap_or_default()))
        }
        _ => Ok(()),
    })?;
    archive.into_inner()?.flush()
}

/// Visits a path and everything below it, sorted by name. No symlink is followed.
fn walk(path: &Path, visit: &mut dyn FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    let kind = path.symlink_metadata()?.file_type();
    if !(kind.is_dir() || kind.is_file() || kind.is_symlink()) {
        return Err(io::Error::other(format!("{} is not a file, folder or link", path.display())));
    }
    visit(path)?;
    if kind.is_dir() {
        let mut inner =
            fs::read_dir(path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        inner.sort();
        inner.iter().try_for_each(|path| walk(path, visit))?;
    }
    Ok(())
}

fn checksum(slot: &Path) -> io::Result<[u8; 32]> {
    let mut hasher = blake3::Hasher::new();
    match slot.is_dir() {
        true => pack(slot, &mut hasher)?,
        false => drop(hasher.update_reader(File::open(slot)?)?),
    }
    Ok(hasher.finalize().into())
}

/// Creates folders that all users can read, whatever the agent's umask is.
fn make_folders(path: &Path) -> io::Result<()> {
    if !path.exists() {
        path.parent().map_or(Ok(()), make_folders)?;
        fs::create_dir_all(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o755))?;
        sync_parent(path)?;
    }
    Ok(())
}
