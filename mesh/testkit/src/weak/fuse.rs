//! Presents a simulated SD card to the kernel as one FUSE file, which backs a loop device.
//!
//! The server runs on threads of the test process, with a file descriptor table of their own. A killed thread that waits
//! for the card cannot end, and keeps its table. If `/dev/fuse` were in that table, the thread would wait forever.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, LockOwner,
    OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyOpen, ReplyWrite, Request, Session,
    SessionACL, WriteFlags,
};
use rustix::mount::MountFlags;
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

use super::controller::{Controller, Controls};
use super::flash::Flash;

/// Mounts the card on the file `target`, in the mount namespace of `process`. The returned thread ends when that
/// namespace is gone.
pub(super) fn serve(
    image: PathBuf,
    target: PathBuf,
    process: u32,
    controls: Arc<Controls>,
) -> JoinHandle<()> {
    let (ready, is_ready) = mpsc::channel();
    let server = thread::spawn(move || {
        #[expect(unsafe_code, reason = "no safe function gives a thread its own descriptor table")]
        // SAFETY: this thread and its children exchange no descriptor with other threads, whose table stays as it is.
        let result =
            unsafe { libc::syscall(libc::SYS_close_range, 3, u32::MAX, libc::CLOSE_RANGE_UNSHARE) };
        assert_eq!(result, 0, "close_range: {}", io::Error::last_os_error());

        let open = |path: &Path| File::options().read(true).write(true).open(path).unwrap();
        let (image, device) = (open(&image), open("/dev/fuse".as_ref()));
        // A thread that stayed in the namespace would keep it alive.
        thread::scope(|scope| drop(scope.spawn(|| mount(&device, &target, process).unwrap())));
        let (queue, jobs) = mpsc::channel();
        let file = CardFile { bytes: image.metadata().unwrap().len(), queue };
        let session =
            Session::from_fd(file, device.into(), SessionACL::All, Config::default()).unwrap();
        thread::spawn(|| session.run());
        ready.send(()).unwrap();

        let mut controller = Controller::new(Flash::new(image), &controls);
        jobs.into_iter().for_each(|job| job(&mut controller));
        controller.lose_power().unwrap();
    });
    is_ready.recv().expect("the card's server starts");
    server
}

fn mount(device: &File, target: &Path, process: u32) -> io::Result<()> {
    #[expect(
        unsafe_code,
        reason = "a thread needs its own root folder to enter a mount namespace"
    )]
    // SAFETY: this flag does not affect file descriptors.
    unsafe { unshare_unsafe(UnshareFlags::FS) }?;
    let namespace = File::open(format!("/proc/{process}/ns/mnt"))?;
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?;
    let (fd, mode) = (device.as_raw_fd(), libc::S_IFREG);
    let options =
        CString::new(format!("fd={fd},rootmode={mode:o},user_id=0,group_id=0,allow_other"))?;
    Ok(rustix::mount::mount("card", target, "fuse", MountFlags::empty(), &*options)?)
}

type Job = Box<dyn FnOnce(&mut Controller) + Send>;

struct CardFile {
    bytes: u64,
    /// The loop device limits the number of open requests.
    queue: mpsc::Sender<Job>,
}

impl CardFile {
    fn submit(&self, job: impl FnOnce(&mut Controller) + Send + 'static) {
        self.queue.send(Box::new(job)).unwrap();
    }
}

impl Filesystem for CardFile {
    /// Answers also during a stall: `losetup` and `mount` in other tests ask for the attributes of every loop device.
    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes = FileAttr {
            ino,
            size: self.bytes,
            blocks: self.bytes / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            flags: 0,
            blksize: 4096,
        };
        reply.attr(&Duration::from_secs(3600), &attributes);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        // A second page cache would hide the delays and faults.
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        length: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        self.submit(move |controller| match controller.read(offset, length) {
            Ok(data) => reply.data(&data),
            Err(_) => reply.error(Errno::EIO),
        });
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let data = data.to_vec();
        self.submit(move |controller| match controller.write(offset, data) {
            Ok(length) => reply.written(length),
            Err(_) => reply.error(Errno::EIO),
        });
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.submit(move |controller| match controller.flush() {
            Ok(()) => reply.ok(),
            Err(_) => reply.error(Errno::EIO),
        });
    }
}
