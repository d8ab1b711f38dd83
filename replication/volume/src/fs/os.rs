//! The real folder.

#![warn(clippy::disallowed_methods)]

use std::ffi::OsStr;
use std::io::{self, ErrorKind, IoSlice};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hedgerow_replication::capture::{LOST_AND_FOUND, is_copied_xattr, xattrs};
use hedgerow_replication::manifest::{Meta, Xattr};
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_sys::beneath::{self, Access, Folder, Kind, Pinned};
use rustix::fs::{
    AtFlags, CWD, FallocateFlags, FileType, Mode, SeekFrom, Timespec, Timestamps, XattrFlags,
};
use rustix::io::Errno;

use super::noted::Noted;
use super::{Area, File, Fs, Names, New, Spot, Status, Type, WriteBehind};

/// A folder on a Linux file system with a journal, hard links and modes. exFAT is not one.
///
/// It holds descriptors, so it keeps working when its folder is renamed, or covered by a mount.
#[derive(Debug)]
pub struct OsFs {
    /// One for each [`Area`].
    roots: [Folder; 3],
    /// Stays open, because `syncfs` reports the write errors since its descriptor was opened.
    limbo: std::fs::File,
    device: u64,
    options: RestoreOptions,
    noted: Noted,
    write_behind: Arc<WriteBehind>,
}

impl OsFs {
    /// Opens two existing folders of one mount. No service may be able to change these paths, or to see `limbo`.
    pub fn open(folder: &Path, limbo: &Path, options: RestoreOptions) -> io::Result<Self> {
        Self::beneath(Folder::open(folder)?, limbo, options)
    }

    /// As [`OsFs::open`], for a folder that no path leads to, because its file server is mounted over it.
    pub fn beneath(folder: Folder, limbo: &Path, options: RestoreOptions) -> io::Result<Self> {
        // This handle follows no link, however `folder` was opened.
        let (live, private) = (folder.folder("")?, Folder::open(limbo)?);
        let device = live.status("")?.device;
        if private.status("")?.device != device {
            let why = format!("{} must be on the same file system as the data", limbo.display());
            return Err(io::Error::new(ErrorKind::CrossesDevices, why));
        }
        let roots =
            [live, private.make_folders("files", 0o700)?, private.make_folders("transit", 0o700)?];
        Ok(Self {
            roots,
            limbo: private.open_itself()?,
            device,
            options,
            noted: Noted::default(),
            write_behind: Arc::default(),
        })
    }

    /// A folder that is no volume: use only [`Area::Live`].
    pub(crate) fn plain(folder: Folder, options: RestoreOptions) -> io::Result<Self> {
        let (limbo, device) = (folder.open_itself()?, folder.status("")?.device);
        Ok(Self {
            roots: [folder.try_clone()?, folder.try_clone()?, folder],
            limbo,
            device,
            options,
            noted: Noted::default(),
            write_behind: Arc::default(),
        })
    }

    /// As [`OsFs::plain`], for a scan that must not change the folder. It reads the time in the folder `scratch`.
    pub(crate) fn to_scan(folder: Folder, scratch: &Path) -> io::Result<Self> {
        let limbo = Folder::open(scratch)?.open_itself()?;
        Ok(Self { limbo, ..Self::plain(folder, RestoreOptions::default())? })
    }

    fn split<'a>(&'a self, at: &'a Spot) -> (&'a Folder, &'a Path) {
        (&self.roots[at.area as usize], Path::new(OsStr::from_bytes(&at.path)))
    }

    /// Runs an operation on the first of `spots`. If modes forbid it, their owner gets all rights for a second try.
    fn run<T>(
        &self,
        doing: &str,
        spots: &[&Spot],
        act: impl Fn(&Folder, &Path) -> io::Result<T>,
    ) -> io::Result<T> {
        let (root, path) = self.split(spots[0]);
        let result = match act(root, path) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                let widened: Vec<_> = spots.iter().flat_map(|at| self.widen(at)).collect();
                // A short change of a mode can reach the disk, so its end must reach it too.
                self.noted.add_all();
                let result = act(root, path);
                widened.iter().try_for_each(|it| it.set_mode(it.status().mode)).and(result)
            }
            result => result,
        };
        result.map_err(failed(doing, spots[0]))
    }

    /// Gives the owner all rights along a path. Returns the entries that have changed.
    fn widen(&self, at: &Spot) -> Vec<Pinned> {
        let (root, path) = self.split(at);
        let paths: Vec<_> = path.ancestors().collect();
        let widen = |(height, path)| {
            let entry = root.pin(path).ok()?;
            let (mode, needed) = (entry.status().mode, if height < 2 { 0o700 } else { 0o100 });
            (mode & needed != needed && entry.set_mode(mode | needed).is_ok()).then_some(entry)
        };
        paths.into_iter().enumerate().rev().filter_map(widen).collect()
    }

    fn file(&self, at: &Spot, access: Access) -> io::Result<Box<dyn File>> {
        self.run("open", &[at], |root, path| {
            let entry = root.pin(path)?;
            let (file, inode) = (entry.open(access)?, entry.status().inode);
            let (noted, write_behind) = (self.noted.clone(), self.write_behind.clone());
            Ok(Box::new(OsFile { file, inode, noted, write_behind }) as Box<dyn File>)
        })
    }

    /// What cannot be opened, such as a symbolic link, needs a sync of all. So does an inode that has moved away.
    fn note_path(&self, root: &Folder, path: &Path, inode: Option<u64>) {
        if self.noted.is_all() {
            return;
        }
        let entry = root.pin(path).ok();
        match entry.filter(|it| inode.is_none_or(|inode| inode == it.status().inode)) {
            Some(entry) => self.noted.add(entry.status().inode, || match entry.status().kind {
                Kind::Folder => entry.into_folder()?.open_itself(),
                _ => entry.open(Access::Read),
            }),
            None => self.noted.add_all(),
        }
    }

    fn note_entry(&self, at: &Spot) {
        let (root, path) = self.split(at);
        self.note_path(root, path, None);
    }

    fn note_parent(&self, at: &Spot) {
        let (root, path) = self.split(at);
        self.note_path(root, path.parent().unwrap_or(path), None);
    }

    fn note_new_name(&self, at: &Spot) {
        self.note_parent(at);
        self.note_entry(at);
    }

    /// Unlike a restore, this meets entries with old or inherited attributes, and read-only ones.
    #[expect(clippy::disallowed_methods, reason = "one name in a held folder, not followed")]
    fn set_xattrs(&self, at: &Spot, wanted: &[Xattr]) -> io::Result<()> {
        let found = self.xattrs(at)?;
        let change = |act: &dyn Fn(PathBuf) -> rustix::io::Result<()>| {
            self.run("change an attribute of", &[at], |root, path| {
                by_name(root, path, |path| Ok(act(path)?))
            })
        };
        for old in found.iter().filter(|old| wanted.iter().all(|new| new.name != old.name)) {
            change(&|path| rustix::fs::lremovexattr(path, &old.name.0[..]))?;
        }
        for Xattr { name, value } in wanted.iter().filter(|new| !found.contains(new)) {
            change(&|path| {
                rustix::fs::lsetxattr(path, &name.0[..], &value.0, XattrFlags::empty())
            })?;
        }
        Ok(())
    }
}

impl Fs for OsFs {
    fn status(&self, at: &Spot) -> io::Result<Option<Status>> {
        self.run("look at", &[at], |root, path| match root.status(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Ok(status) if status.is_folder() && status.device != self.device => {
                Err(io::Error::other("another file system is mounted there: unmount it"))
            }
            status => Ok(Some(convert(&status?))),
        })
    }

    fn xattrs(&self, at: &Spot) -> io::Result<Vec<Xattr>> {
        self.run("read the attributes of", &[at], |root, path| {
            by_name(root, path, |it| xattrs(&it))
        })
    }

    fn link_text(&self, at: &Spot) -> io::Result<Vec<u8>> {
        self.run("read", &[at], |root, path| Ok(root.read_link(path)?.into_os_string().into_vec()))
    }

    fn list(&self, at: &Spot) -> io::Result<Names> {
        let is_root = *at == Area::Live.root();
        let names = self.run("list", &[at], |root, path| root.folder(path)?.list())?;
        let names =
            names.filter(move |name| !(is_root && matches!(name, Ok(it) if it == LOST_AND_FOUND)));
        Ok(Box::new(names.map(|name| Ok(name?.into_vec()))))
    }

    fn open(&self, at: &Spot) -> io::Result<Box<dyn File>> {
        self.file(at, Access::Read)
    }

    fn edit(&self, at: &Spot) -> io::Result<Box<dyn File>> {
        self.file(at, Access::ReadWrite)
    }

    fn create(&self, at: &Spot, new: New<'_>) -> io::Result<()> {
        self.run("create", &[at], |root, path| match new {
            New::File => root.create(path, 0o600).map(drop),
            New::Folder => root.create_folder(path, 0o700),
            New::Symlink(text) => root.symlink(OsStr::from_bytes(text), path),
            New::Whiteout => root.at(path, |folder, name| {
                rustix::fs::mknodat(folder, name, FileType::CharacterDevice, Mode::empty(), 0)
            }),
        })?;
        self.note_new_name(at);
        Ok(())
    }

    fn rename(&self, from: &Spot, to: &Spot) -> io::Result<()> {
        let (into, name) = self.split(to);
        self.run("move", &[from, to], |root, path| root.rename(path, into, name))?;
        self.note_parent(from);
        self.note_new_name(to);
        Ok(())
    }

    fn adopt(&self, from: &Path, to: &Spot) -> io::Result<()> {
        let (root, path) = self.split(to);
        root.at(path, |folder, name| rustix::fs::renameat(CWD, from, folder, name))?;
        self.note_parent(to);
        Ok(())
    }

    fn link(&self, from: &Spot, to: &Spot) -> io::Result<()> {
        let (into, name) = self.split(to);
        self.run("link", &[from, to], |root, path| root.hard_link(path, into, name))?;
        self.note_new_name(to);
        Ok(())
    }

    fn remove(&self, at: &Spot) -> io::Result<()> {
        self.note_parent(at);
        self.run("remove", &[at], |root, path| root.remove_tree(path))?;
        self.noted.close_removed();
        Ok(())
    }

    fn set_meta(&self, at: &Spot, meta: &Meta) -> io::Result<()> {
        let status = self.run("look at", &[at], |root, path| root.status(path))?;
        self.note_entry(at);
        // The owner comes first, because that change clears setuid and capabilities.
        if !self.options.ignore_owners && (status.uid, status.gid) != (meta.uid, meta.gid) {
            self.run("change the owner of", &[at], |root, path| {
                root.set_owner(path, Some(meta.uid), Some(meta.gid))
            })?;
        }
        self.set_xattrs(at, &meta.xattrs)?;
        let time = Timespec {
            tv_sec: meta.mtime_ns.div_euclid(SECOND_NS),
            tv_nsec: meta.mtime_ns.rem_euclid(SECOND_NS) as _,
        };
        let times = Timestamps { last_access: time, last_modification: time };
        if status.is_link() {
            let set =
                |path| Ok(rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?);
            return self.run("set the time of", &[at], |root, path| by_name(root, path, set));
        }
        let entry = self.run("look at", &[at], |root, path| root.pin(path))?;
        entry.set_times(&times).map_err(failed("set the time of", at))?;
        if entry.status().mode == meta.mode {
            return Ok(());
        }
        entry.set_mode(meta.mode).map_err(failed("change the mode of", at))
    }

    fn sync(&self) -> io::Result<()> {
        self.note_all();
        self.sync_noted()
    }

    fn sync_noted(&self) -> io::Result<()> {
        self.noted.sync(&self.limbo)
    }

    fn note(&self, at: &Spot, inode: u64) {
        let (root, path) = self.split(at);
        self.note_path(root, path, Some(inode));
    }

    fn note_all(&self) {
        self.noted.add_all();
    }

    fn now_ns(&self) -> io::Result<i64> {
        rustix::fs::fchmod(&self.limbo, Mode::RWXU)?;
        Ok(convert(&beneath::Status::of(&self.limbo)?).ctime_ns)
    }

    fn overwrites_in_place(&self) -> bool {
        // The others copy on write, or may share blocks between files.
        const EXT4: i128 = 0xef53;
        rustix::fs::fstatfs(&self.limbo).is_ok_and(|disk| i128::from(disk.f_type) == EXT4)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let disk = rustix::fs::fstatvfs(&self.limbo)?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }
}

struct OsFile {
    file: std::fs::File,
    inode: u64,
    noted: Noted,
    write_behind: Arc<WriteBehind>,
}

impl OsFile {
    fn to_change(&self) -> &std::fs::File {
        self.noted.add(self.inode, || self.file.try_clone());
        &self.file
    }
}

impl File for OsFile {
    fn status(&self) -> io::Result<Status> {
        Ok(convert(&beneath::Status::of(&self.file)?))
    }

    fn has_xattrs(&self) -> io::Result<bool> {
        let list = |bytes_max: usize| {
            let mut names = vec![0_u8; bytes_max];
            let len = rustix::fs::flistxattr(&self.file, &mut names[..])?;
            Ok(names[..len].split(|byte| *byte == 0).any(is_copied_xattr))
        };
        match list(256) {
            Err(Errno::NOTSUP) => Ok(false),
            Err(Errno::RANGE) => Ok(list(XATTR_LIST_BYTES_MAX)?),
            found => Ok(found?),
        }
    }

    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while done < into.len() {
            match self.file.read_at(&mut into[done..], offset + done as u64) {
                Ok(0) => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                count => done += count?,
            }
        }
        Ok(done)
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        match rustix::fs::seek(&self.file, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => Ok(None),
            Err(Errno::INVAL) => Ok((offset < self.file.metadata()?.len()).then_some(offset)),
            start => Ok(Some(start?)),
        }
    }

    fn evict(&self, offset: u64, len: u64) {
        // This is only advice: a file system in memory has nothing to evict.
        let _ = rustix::fs::fadvise(
            &self.file,
            offset,
            len.try_into().ok(),
            rustix::fs::Advice::DontNeed,
        );
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.to_change().write_all_at(bytes, offset)
    }

    fn write_parts_at(&self, mut offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        let mut slices = Vec::from_iter(parts.iter().map(|part| IoSlice::new(part)));
        let mut left = &mut slices[..];
        while left.iter().any(|part| !part.is_empty()) {
            match rustix::io::retry_on_intr(|| rustix::io::pwritev(self.to_change(), left, offset))?
            {
                0 => return Err(ErrorKind::WriteZero.into()),
                count => {
                    offset += count as u64;
                    IoSlice::advance_slices(&mut left, count);
                }
            }
        }
        Ok(())
    }

    fn after_append(&self, offset: u64, len: u64) -> io::Result<()> {
        self.write_behind.after_append(&self.file, offset..offset + len)
    }

    fn set_len(&self, size: u64) -> io::Result<()> {
        self.to_change().set_len(size)
    }

    fn punch(&self, offset: u64, len: u64) -> io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(rustix::fs::fallocate(self.to_change(), flags, offset, len)?)
    }
}

/// For system calls that take no descriptor. `act` must not follow a link in the last name.
fn by_name<T>(
    root: &Folder,
    path: &Path,
    act: impl FnOnce(PathBuf) -> io::Result<T>,
) -> io::Result<T> {
    let (parent, name) = path.parent().zip(path.file_name()).unwrap_or((path, OsStr::new("")));
    let parent = root.folder(parent)?;
    act(parent.proc_path().join(name))
}

fn failed(doing: &str, at: &Spot) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("could not {doing} {at}: {error}"))
}

impl Status {
    pub(crate) fn of(file: impl std::os::fd::AsFd) -> io::Result<Self> {
        Ok(convert(&beneath::Status::of(&file)?))
    }
}

fn convert(status: &beneath::Status) -> Status {
    let ns =
        |(seconds, ns): (i64, u32)| seconds.saturating_mul(SECOND_NS).saturating_add(ns.into());
    Status {
        kind: match status.kind {
            Kind::File => Type::File,
            Kind::Folder => Type::Folder,
            Kind::Link => Type::Symlink,
            _ if status.whiteout => Type::Whiteout,
            _ => Type::Other,
        },
        mode: status.mode,
        uid: status.uid,
        gid: status.gid,
        size: status.len,
        disk_bytes: status.blocks * 512,
        inode: status.inode,
        links: status.names,
        mtime_ns: ns(status.modified),
        ctime_ns: ns(status.changed),
    }
}

const SECOND_NS: i64 = 1_000_000_000;
/// The limit of Linux.
const XATTR_LIST_BYTES_MAX: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_change_is_noted_for_the_next_sync_also_after_a_rename_of_the_folder() {
        let (top, limbo) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let top = Folder::open(top.path()).unwrap();
        let live = top.make_folders("private", 0o700).unwrap();
        let fs = OsFs::beneath(live, limbo.path(), RestoreOptions::default()).unwrap();
        top.rename("private", &top, "live").unwrap();
        let [root, folder, old, new] = ["", "d", "f", "d/f"].map(Spot::live);
        let status = |at: &Spot| fs.status(at).unwrap().unwrap();
        let syncs = |done: io::Result<()>, spots: &[&Spot]| {
            done.unwrap();
            let mut inodes: Vec<_> = spots.iter().map(|at| status(at).inode).collect();
            inodes.sort_unstable();
            assert_eq!(fs.noted.inodes(), Some(inodes));
            fs.sync_noted().unwrap();
        };
        assert!(fs.noted.is_all());
        syncs(fs.sync_noted(), &[]);
        syncs(fs.create(&folder, New::Folder), &[&root, &folder]);
        syncs(fs.create(&old, New::File), &[&root, &old]);
        let file = fs.edit(&old).unwrap();
        syncs(fs.rename(&old, &new), &[&root, &folder, &new]);
        syncs(file.write_at(0, b"x"), &[&new]);
        syncs(fs.set_meta(&new, &status(&new).meta(Vec::new())), &[&new]);
        syncs(file.set_len(0).and(fs.remove(&new)), &[&folder]);
        assert!(top.has("live/d"));
        fs.note(&folder, status(&root).inode);
        assert!(fs.noted.is_all());
    }
}
