//! The real folder.

#![warn(clippy::disallowed_methods)]

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use hedgerow_replication::capture::{LOST_AND_FOUND, xattrs};
use hedgerow_replication::manifest::{Meta, Xattr};
use hedgerow_replication::restore::RestoreOptions;
use hedgerow_sys::beneath::{self, Access, Folder, Kind, Pinned};
use rustix::fs::{
    AtFlags, CWD, FallocateFlags, FileType, Mode, SeekFrom, Timespec, Timestamps, XattrFlags,
};
use rustix::io::Errno;

use super::{Area, File, Fs, Names, New, Spot, Status, Type};

/// A folder on a Linux file system with a journal, hard links and modes. exFAT is not one.
#[derive(Debug)]
pub struct OsFs {
    /// One for each [`Area`].
    roots: [Folder; 3],
    /// Stays open, because `syncfs` reports the write errors since its descriptor was opened.
    limbo: std::fs::File,
    device: u64,
    options: RestoreOptions,
}

impl OsFs {
    /// Opens two existing folders of one mount. No service may be able to change these paths, or to see `limbo`.
    pub fn open(folder: &Path, limbo: &Path, options: RestoreOptions) -> io::Result<Self> {
        let (live, private) = (Folder::open(folder)?, Folder::open(limbo)?);
        let device = live.status("")?.device;
        if private.status("")?.device != device {
            let (folder, limbo) = (folder.display(), limbo.display());
            let why = format!("{limbo} must be on the same file system as {folder}");
            return Err(io::Error::new(ErrorKind::CrossesDevices, why));
        }
        let roots =
            [live, private.make_folders("files", 0o700)?, private.make_folders("transit", 0o700)?];
        Ok(Self { roots, limbo: private.open_itself()?, device, options })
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
        let file = self.run("open", &[at], |root, path| root.pin(path)?.open(access))?;
        Ok(Box::new(OsFile(file)))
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
        })
    }

    fn rename(&self, from: &Spot, to: &Spot) -> io::Result<()> {
        let (into, name) = self.split(to);
        self.run("move", &[from, to], |root, path| root.rename(path, into, name))
    }

    fn link(&self, from: &Spot, to: &Spot) -> io::Result<()> {
        let (into, name) = self.split(to);
        self.run("link", &[from, to], |root, path| root.hard_link(path, into, name))
    }

    fn remove(&self, at: &Spot) -> io::Result<()> {
        self.run("remove", &[at], |root, path| root.remove_tree(path))
    }

    fn set_meta(&self, at: &Spot, meta: &Meta) -> io::Result<()> {
        let status = self.run("look at", &[at], |root, path| root.status(path))?;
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
        let set = |path| Ok(rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?);
        self.run("set the time of", &[at], |root, path| by_name(root, path, set))?;
        if status.is_link() {
            return Ok(());
        }
        let entry = self.run("look at", &[at], |root, path| root.pin(path))?;
        entry.set_mode(meta.mode).map_err(failed("change the mode of", at))
    }

    fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(&self.limbo)?)
    }

    fn now_ns(&self) -> io::Result<i64> {
        rustix::fs::fchmod(&self.limbo, Mode::RWXU)?;
        Ok(convert(&beneath::Status::of(&self.limbo)?).ctime_ns)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let disk = rustix::fs::fstatvfs(&self.limbo)?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }
}

struct OsFile(std::fs::File);

impl File for OsFile {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> io::Result<usize> {
        let mut done = 0;
        while done < into.len() {
            match self.0.read_at(&mut into[done..], offset + done as u64) {
                Ok(0) => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                count => done += count?,
            }
        }
        Ok(done)
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        match rustix::fs::seek(&self.0, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => Ok(None),
            Err(Errno::INVAL) => Ok((offset < self.0.metadata()?.len()).then_some(offset)),
            start => Ok(Some(start?)),
        }
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn set_len(&self, size: u64) -> io::Result<()> {
        self.0.set_len(size)
    }

    fn punch(&self, offset: u64, len: u64) -> io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(rustix::fs::fallocate(&self.0, flags, offset, len)?)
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
