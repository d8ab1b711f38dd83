//! Turns the kernel's requests into calls of the tree.
//!
//! The kernel handles the other operations itself: locks, `poll`, permission checks, and `copy_file_range`, which
//! becomes reads and writes.

mod convert;
mod listing;
mod write;

use std::cell::RefCell;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

use fuser::{
    FallocateFlags, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    KernelConfig, LockOwner, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate,
    ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyLseek, ReplyOpen,
    ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr, Request, SecurityContext, SetAttr, StatxAttr,
    StatxMask, Whence, WriteFlags,
};
use rustix::fs::{SeekFrom, XattrFlags};
use rustix::io::Errno;

pub(crate) use self::convert::errno;
use self::convert::{
    CACHE_TTL, access_mode, attributes, caller, creator, done, entry, named, raw_mode, timespec,
};
use self::listing::Listing;
use self::write::Write;
use crate::opened::AccessMode;
use crate::server::Server;
use crate::tree::{New, NewAttributes, Status, Tree, ZEROING};
use crate::truncation::Truncation;
use crate::verify::Checked;
use crate::{cache, syncs};

pub(crate) struct Requests(pub(crate) Arc<Server>);

impl Filesystem for Requests {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let wanted = InitFlags::FUSE_HANDLE_KILLPRIV_V2
            | InitFlags::FUSE_POSIX_ACL
            | InitFlags::FUSE_DONT_MASK
            | InitFlags::FUSE_PARALLEL_DIROPS
            | InitFlags::FUSE_CACHE_SYMLINKS
            | listing::flags();
        let refused = || io::Error::other("the kernel refuses the settings of the mount");

        // The parts of a direct write must arrive in order, and a full disk must be able to shorten it.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        config.add_capabilities(wanted & config.capabilities()).map_err(|_| refused())?;
        config.set_max_write(REQUEST_BYTES_MAX).map(drop).map_err(|_| refused())
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match self.0.with_tree(|tree| tree.lookup(named(parent, name))) {
            Err(Errno::NOENT) => convert::no_entry(reply),
            result => entry(reply)(result),
        }
    }

    fn forget(&self, _: &Request, id: INodeNo, lookups: u64) {
        drop(self.0.with_tree(|tree| tree.forget(id.0, lookups)));
    }

    fn getattr(&self, _: &Request, id: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        convert::status(id.0, reply)(self.0.with_tree(|tree| tree.status(id.0)));
    }

    fn statx(
        &self,
        _: &Request,
        id: INodeNo,
        _: Option<FileHandle>,
        _: StatxMask,
        reply: ReplyStatx,
    ) {
        match self.0.with_tree(|tree| tree.status_and_birth(id.0)) {
            Ok((status, birth)) => {
                let btime = birth.map(convert::system_time);
                reply.statx(&CACHE_TTL, &StatxAttr { btime, ..attributes(id.0, &status).into() });
            }
            Err(error) => reply.error(errno(error)),
        }
    }

    fn setattr(
        &self,
        request: &Request,
        id: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        drops_privileges: bool,
        reply: ReplyAttr,
    ) {
        let SetAttr { mode, uid, gid, size, atime, mtime, .. } = changes;
        let mode = mode.map(|mode| mode.bits().into());
        let (atime, mtime) = (atime.map(timespec), mtime.map(timespec));
        let caller = caller(request);
        let new = NewAttributes { mode, uid, gid, size, atime, mtime, drops_privileges, caller };

        // A resize keeps a part of the chunk in which the file ends, so that chunk must be intact.
        if let Some(size @ 1..) = size
            && let Ok((file, old)) = self.0.with_tree(|tree| tree.open_file(id.0, false))
        {
            let file = Checked::new(&self.0, id.0, file);
            return file.before_change(size..u64::MAX, old.size, &[], move |server, intact, _| {
                set_attributes(server, id.0, new, intact, reply);
            });
        }
        set_attributes(&self.0, id.0, new, Ok(()), reply);
    }

    fn readlink(&self, _: &Request, id: INodeNo, reply: ReplyData) {
        match self.0.with_tree(|tree| tree.read_link(id.0)) {
            Ok(target) => reply.data(&target),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        device: u32,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let (name, creator) = (named(parent, name), creator(request, owner, umask));
        let (new, mode) = (New::Node(device.into()), raw_mode(kind, mode));
        self.0.change(move |tree| tree.create(name, new, mode, creator), entry(reply));
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let (name, creator) = (named(parent, name), creator(request, owner, umask));
        let mode = raw_mode(FileType::Directory, mode);
        self.0.change(move |tree| tree.create(name, New::Folder, mode, creator), entry(reply));
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let (name, creator) = (named(parent, name), creator(request, owner, Mode::empty()));
        self.0.change_with(
            target.as_os_str().as_bytes(),
            move |tree, target| tree.create(name, New::Symlink(target), 0o777, creator),
            entry(reply),
        );
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _drops_privileges: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let (name, creator) = (named(parent, name), creator(request, owner, umask));
        let (access, mode) = (access_mode(flags), raw_mode(FileType::RegularFile, mode));
        let reply = created(self.0.clone(), access, reply);
        self.0.change(move |tree| tree.create(name, New::Open(access), mode, creator), reply);
    }

    fn tmpfile(
        &self,
        request: &Request,
        parent: INodeNo,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _drops_privileges: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let creator = creator(request, owner, umask);
        let (access, mode) = (access_mode(flags), raw_mode(FileType::RegularFile, mode));
        let reply = created(self.0.clone(), access, reply);
        self.0.change(move |tree| tree.create_unnamed(parent.0, access, mode, creator), reply);
    }

    fn link(&self, _: &Request, id: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = named(parent, name);
        self.0.change(move |tree| tree.link(id.0, name), entry(reply));
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let is_commit = name.as_bytes().ends_with(b"-journal");
        let name = named(parent, name);
        if !is_commit {
            return self.0.change(move |tree| tree.remove(&name, false), done(reply));
        }

        // SQLite commits by removing its journal, and syncs nothing after that. So the removal waits like an fsync.
        let remove =
            move |tree: &mut Tree| tree.remove(&name, false).map(|()| tree.journal.ticket());
        let server = self.0.clone();
        self.0.change(remove, move |removed| match removed {
            Ok(ticket) => server.syncs.when_answered(ticket, parent.0, || reply.ok()),
            Err(error) => reply.error(errno(error)),
        });
    }

    fn rmdir(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let name = named(parent, name);
        self.0.change(move |tree| tree.remove(&name, true), done(reply));
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let (from, to) = (named(parent, name), named(new_parent, new_name));
        let caller = caller(request);
        let flags = rustix::fs::RenameFlags::from_bits_retain(flags.bits());
        self.0.change(move |tree| tree.rename(&from, &to, flags, caller), done(reply));
    }

    fn open(&self, request: &Request, id: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        if self.0.opened.kernel_opens() {
            // After this answer, the kernel sends no further open and no release.
            return reply.error(fuser::Errno::ENOSYS);
        }

        let access_mode = access_mode(flags);
        let is_flush = self.0.pages.is_flush(request.pid());
        if access_mode == AccessMode::Read && !is_flush {
            self.0.open_rate.count_open(id.0);
        }

        // Without `NOFLUSH`, a close waits for the file's dirty pages.
        let flags = if is_flush { FopenFlags::FOPEN_KEEP_CACHE } else { OPEN };

        match self.0.with_tree(|tree| tree.open(id.0, access_mode)) {
            Ok(()) => reply.opened(handle(&self.0, access_mode), flags),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn release(
        &self,
        _: &Request,
        id: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        self.0.opened.release(id.0, handle.0 == AccessMode::ReadWrite as u64);
        self.0.writeback.on_release(id.0, &self.0.opened);
        reply.ok();
    }

    fn read(
        &self,
        _: &Request,
        id: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let file = match self.0.file(id.0, AccessMode::Read) {
            Ok((file, _)) => file,
            Err(error) => return reply.error(errno(error)),
        };
        let evicts = self.0.opened.begin_read(id.0, access_mode(flags));

        let answer = |read: rustix::io::Result<&[u8]>| match read {
            Ok(bytes) => reply.data(bytes),
            Err(error) => reply.error(errno(error)),
        };
        let range = offset..offset + u64::from(size);
        let checked = Checked::new(&self.0, id.0, file.clone());
        BUFFER.with_borrow_mut(|buffer| checked.read(range.clone(), buffer, answer));

        if evicts {
            cache::after_read(&file, range);
        }
    }

    fn write(
        &self,
        request: &Request,
        id: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: &[u8],
        flags: WriteFlags,
        open_flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        // The pages of a mapping come without the flags of their file.
        let is_write_only = access_mode(open_flags) == AccessMode::Write;
        let access = if is_write_only { AccessMode::Write } else { AccessMode::ReadWrite };
        let write = Write { id: id.0, offset, caller: caller(request), flags, access };
        write.serve(&self.0, bytes, reply);
    }

    fn fallocate(
        &self,
        request: &Request,
        id: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let (mode, caller) = (mode.bits().cast_unsigned(), caller(request));
        let (file, size) = match self.0.file(id.0, AccessMode::Write) {
            Ok(found) => found,
            Err(error) => return reply.error(errno(error)),
        };

        // An allocation that zeroes nothing changes only what lies behind the end of the file.
        let start = if mode & ZEROING.bits() == 0 { size } else { offset };
        let changed = start..offset.saturating_add(length);
        let allocate = move |tree: &mut Tree| tree.allocate(id.0, offset, length, mode, caller);
        let file = Checked::new(&self.0, id.0, file);
        file.before_change(changed, size, &[], move |server, intact, _| {
            server.change(move |tree| intact.and_then(|()| allocate(tree)), done(reply));
        });
    }

    fn lseek(
        &self,
        _: &Request,
        id: INodeNo,
        _: FileHandle,
        offset: u64,
        whence: Whence,
        reply: ReplyLseek,
    ) {
        let to = match whence {
            Whence::Data => SeekFrom::Data(offset),
            Whence::Hole => SeekFrom::Hole(offset),
        };

        let file = self.0.file(id.0, AccessMode::Read);
        match file.and_then(|(file, _)| self.0.opened.seek(id.0, &file, to)) {
            Ok(offset) => reply.offset(offset),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn fsync(&self, _: &Request, id: INodeNo, _: FileHandle, only_data: bool, reply: ReplyEmpty) {
        match self.0.file(id.0, AccessMode::Read) {
            Ok((file, _)) => {
                syncs::fsync(&self.0, id.0, file, only_data, Box::new(convert::done(reply)))
            }
            Err(error) => reply.error(errno(error)),
        }
    }

    fn opendir(&self, _: &Request, id: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        match self.0.with_tree(|tree| tree.open_folder(id.0)) {
            Ok(fd) => reply.opened(FileHandle(self.0.listings.insert(fd)), OPEN_FOLDER),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn readdir(
        &self,
        _: &Request,
        id: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let listing = Listing { server: &self.0, folder: id.0, handle: handle.0, offset };
        match listing.names(&mut reply) {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn readdirplus(
        &self,
        _: &Request,
        id: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectoryPlus,
    ) {
        let listing = Listing { server: &self.0, folder: id.0, handle: handle.0, offset };
        match listing.names_and_attributes(&mut reply) {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(errno(error)),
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
        self.0.listings.release(handle.0);
        reply.ok();
    }

    fn fsyncdir(
        &self,
        _: &Request,
        id: INodeNo,
        handle: FileHandle,
        only_data: bool,
        reply: ReplyEmpty,
    ) {
        match self.0.listings.folder(handle.0) {
            Ok(folder) => {
                syncs::fsync(&self.0, id.0, folder, only_data, Box::new(convert::done(reply)))
            }
            Err(error) => reply.error(errno(error)),
        }
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        match crate::space::of_disk(&self.0) {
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
            Err(error) => reply.error(errno(error)),
        }
    }

    fn getxattr(&self, _: &Request, id: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        BUFFER.with_borrow_mut(|buffer| {
            buffer.resize(buffer.len().max(size as usize), 0);
            let buffer = &mut buffer[..size as usize];

            match self.0.with_tree(|tree| tree.xattr(id.0, name.as_bytes(), buffer)) {
                Ok(length) if size == 0 => reply.size(length as u32),
                Ok(length) => reply.data(&buffer[..length]),
                Err(error) => reply.error(errno(error)),
            }
        });
    }

    fn listxattr(&self, request: &Request, id: INodeNo, size: u32, reply: ReplyXattr) {
        match self.0.with_tree(|tree| tree.xattr_names(id.0, request.uid() == Some(0))) {
            Ok(names) if size == 0 => reply.size(names.len() as u32),
            Ok(names) if names.len() > size as usize => reply.error(errno(Errno::RANGE)),
            Ok(names) => reply.data(&names),
            Err(error) => reply.error(errno(error)),
        }
    }

    fn setxattr(
        &self,
        request: &Request,
        id: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: fuser::XattrFlags,
        _position: u32,
        _drops_setgid: bool,
        reply: ReplyEmpty,
    ) {
        let (name, caller) = (name.as_bytes().to_vec(), caller(request));
        let flags = XattrFlags::from_bits_retain(flags.bits().cast_unsigned());
        self.0.change_with(
            value,
            move |tree, value| tree.set_xattr(id.0, &name, Some((value, flags)), caller),
            done(reply),
        );
    }

    fn removexattr(&self, request: &Request, id: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (name, caller) = (name.as_bytes().to_vec(), caller(request));
        self.0.change(move |tree| tree.set_xattr(id.0, &name, None, caller), done(reply));
    }
}

/// Applies a `setattr`. `intact` says whether the chunk that a resize cuts or extends has passed its check.
fn set_attributes(
    server: &Server,
    id: u64,
    new: NewAttributes,
    intact: Result<(), Errno>,
    reply: ReplyAttr,
) {
    // The verifier would stop comparing the chunks of a truncation that fails.
    let size = new.size.filter(|_| intact.is_ok());
    let _saved = size.and_then(|size| Truncation::prepare(server, id, size));

    let set = move |tree: &mut Tree| intact.and_then(|()| tree.set_attributes(id, &new));
    server.change(set, convert::status(id, reply));
}

fn created(
    server: Arc<Server>,
    access_mode: AccessMode,
    reply: ReplyCreate,
) -> impl FnOnce(Result<(u64, Status), Errno>) {
    move |result| match result {
        Ok((id, status)) => {
            let handle = handle(&server, access_mode);
            reply.created(&CACHE_TTL, &attributes(id, &status), Generation(0), handle, OPEN);
        }
        Err(error) => reply.error(errno(error)),
    }
}

/// The handle of a file that was just opened.
fn handle(server: &Server, access_mode: AccessMode) -> FileHandle {
    if access_mode == AccessMode::ReadWrite {
        server.pages.arm();
    }
    FileHandle(access_mode as u64)
}

thread_local! {
    /// The reused buffer of a worker. The kernel asks for [`REQUEST_BYTES_MAX`] at most.
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The longest read or write. A worker that has served both a read and a write keeps twice this much memory.
pub(crate) const REQUEST_BYTES_MAX: u32 = 256 << 10;
const OPEN: FopenFlags = FopenFlags::FOPEN_KEEP_CACHE.union(FopenFlags::FOPEN_NOFLUSH);
const OPEN_FOLDER: FopenFlags = FopenFlags::FOPEN_KEEP_CACHE.union(FopenFlags::FOPEN_CACHE_DIR);
