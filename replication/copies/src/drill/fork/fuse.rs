//! Turns the kernel's requests into calls of [`Files`]. The number of an entry is its inode.
//!
//! The kernel handles locks, permissions and mappings itself. Without an answer to `fsync`, it takes each one as done: a
//! fork ends with its drill.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fuser::{
    FileAttr, FileHandle, Filesystem, FopenFlags, Generation, INodeNo, InitFlags, KernelConfig,
    LockOwner, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyData, ReplyDirectory,
    ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr, Request,
    SecurityContext, SetAttr, TimeOrNow, WriteFlags, XattrFlags,
};
use hedgerow_replication::log::Stamp;
use hedgerow_volume::state::{Kind, Link, Number, ROOT, View as _};
use rustix::fs::{FallocateFlags, FileType, fstatvfs};
use rustix::io::Errno;

use super::files::{Files, Refusal, Result, nanoseconds};
use crate::locked;

/// Each change passes through the kernel, so its cache is never stale.
const CACHE_TTL: Duration = Duration::from_secs(24 * 3600);
/// The longest read or write.
const REQUEST_BYTES_MAX: u32 = 256 << 10;
/// The most open folders.
const LISTINGS_MAX: usize = 4096;
/// The most names in one answer.
const NAMES_MAX: usize = 128;
/// The offsets of `.` and `..` come before those of the entries.
const DOTS: u64 = 2;

pub(super) struct Requests {
    files: Mutex<Files>,
    /// The open folders, by handle.
    listings: Mutex<BTreeMap<u64, Listing>>,
}

/// The names of the last answer, by the offset that follows each. The kernel may continue after any of them.
type Listing = BTreeMap<u64, Vec<u8>>;

impl Requests {
    pub(super) fn new(files: Files) -> Self {
        Self { files: Mutex::new(files), listings: Mutex::default() }
    }

    fn entry(&self, reply: ReplyEntry, work: impl FnOnce(&mut Files) -> Result<Number>) {
        let files = &mut *locked(&self.files);
        match work(files).and_then(|number| attributes(files, number)) {
            Ok(found) => reply.entry(&CACHE_TTL, &found, Generation(0)),
            Err(error) => reply.error(error.into()),
        }
    }

    fn status(&self, id: INodeNo, reply: ReplyAttr, work: impl FnOnce(&mut Files) -> Result<()>) {
        let files = &mut *locked(&self.files);
        match work(files).and_then(|()| attributes(files, id.0)) {
            Ok(found) => reply.attr(&CACHE_TTL, &found),
            Err(error) => reply.error(error.into()),
        }
    }

    fn done(&self, reply: ReplyEmpty, work: impl FnOnce(&mut Files) -> Result<()>) {
        match work(&mut locked(&self.files)) {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(error.into()),
        }
    }

    fn data(&self, reply: ReplyData, work: impl FnOnce(&mut Files) -> Result<Vec<u8>>) {
        match work(&mut locked(&self.files)) {
            Ok(bytes) => reply.data(&bytes),
            Err(error) => reply.error(error.into()),
        }
    }

    fn xattr(&self, size: u32, reply: ReplyXattr, work: impl FnOnce(&Files) -> Result<Vec<u8>>) {
        match work(&locked(&self.files)) {
            Ok(bytes) if size == 0 => reply.size(bytes.len() as u32),
            Ok(bytes) if bytes.len() > size as usize => reply.error(Refusal(Errno::RANGE).into()),
            Ok(bytes) => reply.data(&bytes),
            Err(error) => reply.error(error.into()),
        }
    }
}

impl Filesystem for Requests {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let refused = |()| io::Error::other("the kernel refuses the settings of the mount");
        let wanted = InitFlags::FUSE_POSIX_ACL & config.capabilities();
        config.add_capabilities(wanted).map_err(drop).map_err(refused)?;
        config.set_max_write(REQUEST_BYTES_MAX).map(drop).map_err(drop).map_err(refused)
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.entry(reply, |files| files.find(&at(parent, name)));
    }

    fn getattr(&self, _: &Request, id: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        self.status(id, reply, |_| Ok(()));
    }

    fn setattr(
        &self,
        _: &Request,
        id: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _drops_privileges: bool,
        reply: ReplyAttr,
    ) {
        let SetAttr { mode, uid, gid, size, mtime, .. } = changes;
        self.status(id, reply, |files| {
            size.map_or(Ok(()), |size| files.resize(id.0, size))?;
            let old = files.node(id.0)?.stamp;
            let stamp = Stamp {
                mode: mode.map_or(old.mode, |it| it.bits().into()),
                uid: uid.unwrap_or(old.uid),
                gid: gid.unwrap_or(old.gid),
                mtime_ns: match mtime {
                    Some(TimeOrNow::SpecificTime(time)) => nanoseconds(time),
                    Some(TimeOrNow::Now) => nanoseconds(SystemTime::now()),
                    None => old.mtime_ns,
                },
            };
            files.set_stamp(id.0, stamp)
        });
    }

    fn readlink(&self, _: &Request, id: INodeNo, reply: ReplyData) {
        self.data(reply, |files| match files.node(id.0)?.kind {
            Kind::Symlink(text) => Ok(text),
            _ => Err(Errno::INVAL.into()),
        });
    }

    fn mknod(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: fuser::FileType,
        mode: Mode,
        umask: Mode,
        _device: u32,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let (at, stamp) = (at(parent, name), stamp(mode & !umask, owner));
        let special = match kind {
            fuser::FileType::NamedPipe => FileType::Fifo,
            fuser::FileType::Socket => FileType::Socket,
            fuser::FileType::CharDevice => FileType::CharacterDevice,
            fuser::FileType::BlockDevice => FileType::BlockDevice,
            _ => return self.entry(reply, |files| files.create(&at, Kind::File, stamp)),
        };
        self.entry(reply, |files| files.create_special(&at, special, stamp));
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let stamp = stamp(mode & !umask, owner);
        self.entry(reply, |files| files.create(&at(parent, name), Kind::Folder, stamp));
    }

    fn symlink(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let kind = Kind::Symlink(target.as_os_str().as_bytes().to_vec());
        self.entry(reply, |files| {
            files.create(
                &at(parent, name),
                kind,
                stamp(Mode::S_IRWXU | Mode::S_IRWXG | Mode::S_IRWXO, owner),
            )
        });
    }

    fn link(&self, _: &Request, id: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.entry(reply, |files| files.link(id.0, &at(parent, name)));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.done(reply, |files| files.remove(&at(parent, name)));
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.done(reply, |files| files.remove(&at(parent, name)));
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let (from, to) = (at(parent, name), at(new_parent, new_name));
        self.done(reply, |files| match flags.contains(RenameFlags::RENAME_WHITEOUT) {
            true => Err(Errno::INVAL.into()),
            false => files.rename(&from, &to, flags.contains(RenameFlags::RENAME_EXCHANGE)),
        });
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_KEEP_CACHE);
    }

    fn read(
        &self,
        _: &Request,
        id: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        self.data(reply, |files| files.read(id.0, offset, size));
    }

    fn write(
        &self,
        _: &Request,
        id: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match locked(&self.files).write(id.0, offset, bytes) {
            Ok(()) => reply.written(bytes.len() as u32),
            Err(error) => reply.error(error.into()),
        }
    }

    fn fallocate(
        &self,
        _: &Request,
        id: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: fuser::FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let end = offset.saturating_add(length);
        self.done(reply, |files| match mode.bits().cast_unsigned() {
            0 if end > files.node(id.0)?.size => files.resize(id.0, end),
            mode if mode & !FallocateFlags::KEEP_SIZE.bits() == 0 => Ok(()),
            _ => Err(Errno::NOTSUP.into()),
        });
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let mut listings = locked(&self.listings);
        if listings.len() >= LISTINGS_MAX {
            return reply.error(Refusal(Errno::NFILE).into());
        }
        let handle = listings.last_key_value().map_or(0, |(last, _)| last + 1);
        listings.insert(handle, Listing::new());
        reply.opened(FileHandle(handle), FopenFlags::empty());
    }

    fn readdir(
        &self,
        _: &Request,
        id: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let (files, mut listings) = (locked(&self.files), locked(&self.listings));
        let listing = listings.get_mut(&handle.0).ok_or(Refusal(Errno::BADF));
        match listing.and_then(|listing| list(&files, (id.0, listing), offset, &mut reply)) {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(error.into()),
        }
    }

    fn releasedir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        locked(&self.listings).remove(&handle.0);
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        match fstatvfs(locked(&self.files).disk()) {
            Ok(disk) => reply.statfs(
                disk.f_blocks,
                disk.f_bfree,
                disk.f_bavail,
                disk.f_files,
                disk.f_ffree,
                disk.f_bsize as u32,
                disk.f_namemax as u32,
                disk.f_frsize as u32,
            ),
            Err(error) => reply.error(Refusal(error).into()),
        }
    }

    fn getxattr(&self, _: &Request, id: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        self.xattr(size, reply, |files| {
            let found =
                files.rows().xattrs(id.0)?.into_iter().find(|it| it.name.0 == name.as_bytes());
            Ok(found.ok_or(Errno::NODATA)?.value.0)
        });
    }

    fn listxattr(&self, _: &Request, id: INodeNo, size: u32, reply: ReplyXattr) {
        self.xattr(size, reply, |files| {
            let all = files.rows().xattrs(id.0)?.into_iter();
            Ok(all.flat_map(|it| it.name.0.into_iter().chain([0])).collect())
        });
    }

    fn setxattr(
        &self,
        _: &Request,
        id: INodeNo,
        name: &OsStr,
        value: &[u8],
        _: XattrFlags,
        _position: u32,
        _drops_setgid: bool,
        reply: ReplyEmpty,
    ) {
        self.done(reply, |files| files.set_xattr(id.0, name.as_bytes(), Some(value)));
    }

    fn removexattr(&self, _: &Request, id: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.done(reply, |files| files.set_xattr(id.0, name.as_bytes(), None));
    }
}

/// Adds the entries from `offset` on. It continues after a name, so a removal during the listing hides no other entry.
fn list(
    files: &Files,
    (folder, listing): (Number, &mut Listing),
    offset: u64,
    reply: &mut ReplyDirectory,
) -> Result<()> {
    let parent = files.rows().first_link(folder)?.map_or(ROOT, |it| it.parent);
    for (next, number, name) in [(1, folder, "."), (DOTS, parent, "..")] {
        if offset < next && reply.add(INodeNo(number), next, fuser::FileType::Directory, name) {
            return Ok(());
        }
    }
    let known = listing.remove(&offset).map(|name| (offset, name));
    let (mut next, mut last) = known.unwrap_or((DOTS, Vec::new()));
    *listing = Listing::from([(next, last.clone())]);
    while listing.len() < NAMES_MAX
        && let Some((name, number)) = files.next(folder, &last)?
    {
        next += 1;
        if next > offset {
            let kind = kind(files.file_type(number, &files.node(number)?));
            if reply.add(INodeNo(number), next, kind, OsStr::from_bytes(&name)) {
                break;
            }
            listing.insert(next, name.clone());
        }
        last = name;
    }
    Ok(())
}

fn attributes(files: &Files, number: Number) -> Result<FileAttr> {
    let node = files.node(number)?;
    let Stamp { mode, uid, gid, mtime_ns } = node.stamp;
    let size = if let Kind::Symlink(text) = &node.kind { text.len() as u64 } else { node.size };
    let distance = Duration::from_nanos(mtime_ns.unsigned_abs());
    let time = if mtime_ns < 0 { UNIX_EPOCH - distance } else { UNIX_EPOCH + distance };
    Ok(FileAttr {
        ino: INodeNo(number),
        size,
        blocks: size.div_ceil(512),
        atime: time,
        mtime: time,
        ctime: time,
        crtime: UNIX_EPOCH,
        kind: kind(files.file_type(number, &node)),
        perm: mode as u16,
        nlink: files.names(number)?,
        uid,
        gid,
        rdev: 0,
        blksize: 4096,
        flags: 0,
    })
}

fn kind(of: FileType) -> fuser::FileType {
    match of {
        FileType::RegularFile | FileType::Unknown => fuser::FileType::RegularFile,
        FileType::Directory => fuser::FileType::Directory,
        FileType::Symlink => fuser::FileType::Symlink,
        FileType::Fifo => fuser::FileType::NamedPipe,
        FileType::Socket => fuser::FileType::Socket,
        FileType::CharacterDevice => fuser::FileType::CharDevice,
        FileType::BlockDevice => fuser::FileType::BlockDevice,
    }
}

fn at(parent: INodeNo, name: &OsStr) -> Link {
    Link::new(parent.0, name.as_bytes())
}

fn stamp(mode: Mode, Owner { uid, gid, .. }: Owner) -> Stamp {
    Stamp { mode: mode.bits().into(), uid, gid, mtime_ns: 0 }
}

impl From<Refusal> for fuser::Errno {
    fn from(Refusal(error): Refusal) -> Self {
        Self::from_i32(error.raw_os_error())
    }
}
