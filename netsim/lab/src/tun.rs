//! TUN devices: network interfaces whose packets this process reads and writes.
#![expect(unsafe_code, reason = "ioctl takes any number and any pointer")]

use std::ffi::c_int;
use std::os::fd::OwnedFd;

use anyhow::{Context, Result};
use rustix::fs::{Mode, OFlags};
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

/// The kernel's `struct ifreq`.
#[repr(C)]
#[derive(Default)]
struct Request {
    name: [u8; 16],
    flags: u16,
    rest: [u8; 22],
}

/// Makes a device in the network of this thread. The device does not block, and ends when it is closed.
pub(crate) fn open(name: &str) -> Result<OwnedFd> {
    let flags = OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let device = rustix::fs::open("/dev/net/tun", flags, Mode::empty())
        .context("the lab needs /dev/net/tun: try `modprobe tun`")?;
    let mut request = Request { flags: IFF_TUN | IFF_NO_PI, ..Request::default() };
    request.name[..name.len()].copy_from_slice(name.as_bytes());
    // SAFETY: TUNSETIFF reads and writes one `ifreq`, which has at most these 40 bytes.
    unsafe { ioctl(&device, Updater::<TUNSETIFF, Request>::new(&mut request)) }
        .context("cannot make a TUN device")?;
    Ok(device)
}

const TUNSETIFF: Opcode = opcode::write::<c_int>(b'T', 202);
const IFF_TUN: u16 = 0x0001;
const IFF_NO_PI: u16 = 0x1000;
