//! The calls to the kernel that `rustix` has no safe form of: btrfs and loop devices.
//!
//! All unsafe code of this crate is here. The kernel's structs and numbers come from its own headers
//! (`linux-raw-sys`), and each function pairs a call with the struct that the kernel expects.
#![expect(unsafe_code, reason = "ioctl takes any number and any pointer")]

use core::ffi::c_void;
use core::ptr::null_mut;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStrExt;

use linux_raw_sys::btrfs::{
    BTRFS_SEND_FLAG_NO_FILE_DATA, BTRFS_SUBVOL_RDONLY, btrfs_ioctl_dev_info_args,
    btrfs_ioctl_get_subvol_info_args, btrfs_ioctl_send_args, btrfs_ioctl_vol_args,
    btrfs_ioctl_vol_args_v2,
};
use linux_raw_sys::ctypes::c_char;
use linux_raw_sys::ioctl::{
    BTRFS_IOC_DEV_INFO, BTRFS_IOC_GET_SUBVOL_INFO, BTRFS_IOC_RESIZE, BTRFS_IOC_SEND,
    BTRFS_IOC_SNAP_CREATE_V2, BTRFS_IOC_SNAP_DESTROY, BTRFS_IOC_SUBVOL_CREATE,
};
use linux_raw_sys::loop_device::{
    LO_FLAGS_AUTOCLEAR, LOOP_CONFIGURE, LOOP_CTL_GET_FREE, LOOP_GET_STATUS64, LOOP_SET_CAPACITY,
    loop_config, loop_info64,
};
use rustix::ioctl::{Ioctl, IoctlOutput, Opcode, ioctl};

/// What the kernel knows about a subvolume.
#[derive(Clone, Copy, Debug)]
pub(super) struct SubvolumeInfo {
    pub(super) id: u64,
    /// The transaction that last changed the subvolume.
    pub(super) changed_in: u64,
}

pub(super) fn create_subvolume(folder: &File, name: &OsStr) -> io::Result<()> {
    call(folder, BTRFS_IOC_SUBVOL_CREATE, &mut volume_args(name)?).map(drop)
}

pub(super) fn delete_subvolume(folder: &File, name: &OsStr) -> io::Result<()> {
    call(folder, BTRFS_IOC_SNAP_DESTROY, &mut volume_args(name)?).map(drop)
}

pub(super) fn snapshot(
    source: &File,
    folder: &File,
    name: &OsStr,
    read_only: bool,
) -> io::Result<()> {
    // SAFETY: the struct consists of numbers, and of a pointer that no flag tells the kernel to use.
    let mut args: btrfs_ioctl_vol_args_v2 = unsafe { core::mem::zeroed() };
    args.fd = source.as_raw_fd().into();
    args.flags = if read_only { BTRFS_SUBVOL_RDONLY.into() } else { 0 };
    // SAFETY: all bytes of the union are initialised, and any bytes are a name.
    put_name(name, unsafe { &mut args.__bindgen_anon_2.name })?;
    call(folder, BTRFS_IOC_SNAP_CREATE_V2, &mut args).map(drop)
}

pub(super) fn subvolume_info(subvolume: &File) -> io::Result<SubvolumeInfo> {
    // SAFETY: the struct consists of numbers.
    let mut info: btrfs_ioctl_get_subvol_info_args = unsafe { core::mem::zeroed() };
    call(subvolume, BTRFS_IOC_GET_SUBVOL_INFO, &mut info)?;
    Ok(SubvolumeInfo { id: info.treeid, changed_in: info.ctransid })
}

/// Lets a mounted btrfs use this many bytes of its only device.
pub(super) fn resize(mounted: &File, bytes: u64) -> io::Result<()> {
    call(mounted, BTRFS_IOC_RESIZE, &mut volume_args(OsStr::new(&bytes.to_string()))?).map(drop)
}

/// The bytes of its only device that a mounted btrfs has allocated to block groups. btrfs writes nowhere else.
pub(super) fn in_block_groups(mounted: &File) -> io::Result<u64> {
    // SAFETY: the struct consists of numbers.
    let mut info: btrfs_ioctl_dev_info_args = unsafe { core::mem::zeroed() };
    info.devid = 1;
    call(mounted, BTRFS_IOC_DEV_INFO, &mut info)?;
    Ok(info.bytes_used)
}

/// Writes to `to` how `snapshot` differs from the snapshot `parent`, without the content of files. Returns when
/// all of it has been written. Both must be read-only.
pub(super) fn send_changes(snapshot: &File, parent: u64, to: impl AsFd) -> io::Result<()> {
    // SAFETY: the struct consists of numbers, and of a pointer to no (`clone_sources_count`) elements.
    let mut args: btrfs_ioctl_send_args = unsafe { core::mem::zeroed() };
    args.send_fd = to.as_fd().as_raw_fd().into();
    args.parent_root = parent;
    args.flags = BTRFS_SEND_FLAG_NO_FILE_DATA.into();
    call(snapshot, BTRFS_IOC_SEND, &mut args).map(drop)
}

/// The number of a loop device that is free at this moment.
pub(super) fn free_loop(control: &File) -> io::Result<i32> {
    request(control, LOOP_CTL_GET_FREE, null_mut())
}

/// Attaches the file `content` to a free loop device. The device is detached after its last close.
pub(super) fn attach_loop(device: &File, content: &File) -> io::Result<()> {
    // SAFETY: the struct consists of numbers.
    let mut config: loop_config = unsafe { core::mem::zeroed() };
    config.fd = content.as_raw_fd().cast_unsigned();
    config.info.lo_flags = LO_FLAGS_AUTOCLEAR as u32;
    call(device, LOOP_CONFIGURE, &mut config).map(drop)
}

/// Device and inode number of the backing file of a loop device. Fails with `ENXIO` if there is none.
pub(super) fn loop_backing_file(device: &File) -> io::Result<(u64, u64)> {
    // SAFETY: the struct consists of numbers.
    let mut info: loop_info64 = unsafe { core::mem::zeroed() };
    call(device, LOOP_GET_STATUS64, &mut info)?;
    Ok((info.lo_device, info.lo_inode))
}

/// Tells a loop device that the size of its file has changed.
pub(super) fn resized_loop(device: &File) -> io::Result<()> {
    request(device, LOOP_SET_CAPACITY, null_mut()).map(drop)
}

fn volume_args(name: &OsStr) -> io::Result<btrfs_ioctl_vol_args> {
    // SAFETY: the struct consists of numbers.
    let mut args: btrfs_ioctl_vol_args = unsafe { core::mem::zeroed() };
    put_name(name, &mut args.name)?;
    Ok(args)
}

/// Copies a name into the zeroed buffer `to`, and leaves at least one NUL at the end.
fn put_name(name: &OsStr, to: &mut [c_char]) -> io::Result<()> {
    if name.len() >= to.len() {
        return Err(io::ErrorKind::InvalidFilename.into());
    }
    for (to, byte) in to.iter_mut().zip(name.as_bytes()) {
        *to = *byte as c_char;
    }
    Ok(())
}

fn call<T>(file: &File, code: u32, argument: &mut T) -> io::Result<i32> {
    request(file, code, (&raw mut *argument).cast())
}

fn request(file: &File, code: u32, argument: *mut c_void) -> io::Result<i32> {
    // SAFETY: each function above passes the struct that belongs to its code, or none if the code takes none.
    Ok(unsafe { ioctl(file, Request { code: code as Opcode, argument }) }?)
}

struct Request {
    code: Opcode,
    argument: *mut c_void,
}

// SAFETY: the kernel may write to the argument, and the result is the number that the call returns.
unsafe impl Ioctl for Request {
    type Output = i32;

    const IS_MUTATING: bool = true;

    fn opcode(&self) -> Opcode {
        self.code
    }

    fn as_ptr(&mut self) -> *mut c_void {
        self.argument
    }

    unsafe fn output_from_ptr(result: IoctlOutput, _: *mut c_void) -> rustix::io::Result<i32> {
        Ok(result)
    }
}
