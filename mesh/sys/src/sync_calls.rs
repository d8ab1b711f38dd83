//! Lets one process delay the `sync` and `syncfs` calls of others, with a seccomp filter that reports them.

use std::mem::offset_of;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::{io, thread};

use libc::{seccomp_data, seccomp_notif, seccomp_notif_resp, sock_filter, sock_fprog};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::retry_on_intr;

/// A call that waits for [`Listener::answer`].
#[derive(Clone, Copy, Debug)]
pub struct Call {
    id: u64,
    /// The calling thread, in the PID namespace of the listener.
    pub thread: u32,
    /// The argument of `syncfs`. None for `sync`.
    pub descriptor: Option<RawFd>,
}

/// Receives the calls of one process and its descendants. When it is closed, their calls fail.
#[derive(Debug)]
pub struct Listener(pub OwnedFd);

/// Why `sync` may return before its listener has answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Gap {
    /// Before Linux 5.19, a signal with a handler ends the wait, and `sync` cannot report that.
    Interruptible,
    /// The kernel lacks seccomp, or another program has the one listener that a process can have.
    NoListener,
}

impl Gap {
    /// Finds out what holds for the children of this thread. A filter cannot be removed, so another thread gets it.
    pub fn probe() -> io::Result<Option<Self>> {
        let probe = thread::Builder::new().spawn(|| {
            // This takes the place of root.
            let _ = rustix::thread::set_no_new_privs(true);
            Listener::install_strictest().map_or(Some(Self::NoListener), |(_, gap)| gap)
        })?;
        probe.join().map_err(|_| io::Error::other("the probe has panicked"))
    }
}

impl Listener {
    /// Filters the calling thread and its later children, for good. Needs root.
    pub fn install() -> io::Result<Self> {
        Self::install_strictest().map(|(listener, _)| listener)
    }

    fn install_strictest() -> io::Result<(Self, Option<Gap>)> {
        // Without `SPEC_ALLOW`, a filter may turn on mitigations that slow the service down.
        let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
        let killable = flags | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
        let (descriptor, gap) = match set_filter(&mut filter(), killable) {
            Err(why) if why.kind() == io::ErrorKind::InvalidInput => {
                (set_filter(&mut filter(), flags)?, Some(Gap::Interruptible))
            }
            other => (other?, None),
        };

        #[expect(unsafe_code, reason = "rustix has no `seccomp`")]
        // SAFETY: with `NEW_LISTENER`, a successful call returns a new descriptor.
        Ok((Self(unsafe { OwnedFd::from_raw_fd(descriptor) }), gap))
    }

    /// Waits for a call. None: all filtered processes have ended.
    #[expect(unsafe_code, reason = "rustix has no ioctls of seccomp")]
    pub fn next_call(&self) -> Option<Call> {
        loop {
            let mut source = [PollFd::from_borrowed_fd(self.0.as_fd(), PollFlags::IN)];
            retry_on_intr(|| poll(&mut source, None)).ok()?;
            if !source[0].revents().contains(PollFlags::IN) {
                return None;
            }

            // SAFETY: the struct has only integers, and it is the one that this ioctl fills.
            let (result, seccomp_notif { id, pid, data, .. }) = unsafe {
                let mut call: seccomp_notif = std::mem::zeroed();
                let request = libc::SECCOMP_IOCTL_NOTIF_RECV;
                (libc::ioctl(self.0.as_raw_fd(), request, &raw mut call), call)
            };
            if result == 0 {
                let number = data.nr.cast_unsigned();
                let is_syncfs = CALLS.iter().any(|it| (it.0, it.2) == (data.arch, number));
                let descriptor = is_syncfs.then_some(data.args[0] as RawFd);
                return Some(Call { id, thread: pid, descriptor });
            }

            // `ENOENT`: a signal has interrupted the caller since the poll.
            let error = io::Error::last_os_error().raw_os_error();
            if !matches!(error, Some(libc::ENOENT | libc::EINTR)) {
                return None;
            }
        }
    }

    /// Lets the kernel carry out the call, or lets it fail.
    #[expect(unsafe_code, reason = "rustix has no ioctls of seccomp")]
    pub fn answer(&self, call: Call, result: rustix::io::Result<()>) {
        let (error, flags) = match result {
            Ok(()) => (0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32),
            Err(error) => (-error.raw_os_error(), 0),
        };
        let answer = seccomp_notif_resp { id: call.id, val: 0, error, flags };
        // SAFETY: this is the struct that the ioctl reads. It fails only if the caller was killed.
        unsafe {
            libc::ioctl(self.0.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw const answer)
        };
    }
}

#[expect(unsafe_code, reason = "rustix has no `seccomp`")]
fn set_filter(filter: &mut [sock_filter], flags: libc::c_ulong) -> io::Result<RawFd> {
    let program = sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let mode = libc::SECCOMP_SET_MODE_FILTER;
    // SAFETY: the program outlives the call.
    match unsafe { libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program) } {
        ..0 => Err(io::Error::last_os_error()),
        result => Ok(result as RawFd),
    }
}

/// Reports the [`CALLS`], and allows all others. It reads no arguments, so the kernel caches its verdicts.
fn filter() -> Vec<sock_filter> {
    let rule = |(architecture, sync, syncfs)| {
        [
            load(offset_of!(seccomp_data, arch)),
            skip_unless(architecture, 5),
            load(offset_of!(seccomp_data, nr)),
            skip_unless(sync, 1),
            verdict(libc::SECCOMP_RET_USER_NOTIF),
            skip_unless(syncfs, 1),
            verdict(libc::SECCOMP_RET_USER_NOTIF),
        ]
    };
    CALLS.into_iter().flat_map(rule).chain([verdict(libc::SECCOMP_RET_ALLOW)]).collect()
}

fn load(offset: usize) -> sock_filter {
    step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, offset as u32, 0)
}

fn skip_unless(value: u32, count: u8) -> sock_filter {
    step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, value, count)
}

fn verdict(action: u32) -> sock_filter {
    step(libc::BPF_RET | libc::BPF_K, action, 0)
}

fn step(code: u32, k: u32, jf: u8) -> sock_filter {
    sock_filter { code: code as u16, jt: 0, jf, k }
}

/// The `AUDIT_ARCH` value and the numbers of `sync` and `syncfs` for x86-64, x86, AArch64, Arm and RISC-V. An image may have
/// another architecture than this program.
const CALLS: [(u32, u32, u32); 5] = [
    (0xc000_003e, 162, 306),
    (0x4000_0003, 36, 344),
    (0xc000_00b7, 81, 267),
    (0x4000_0028, 36, 373),
    (0xc000_00f3, 81, 267),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_has_the_numbers_of_this_architecture() {
        let own = (libc::SYS_sync as u32, libc::SYS_syncfs as u32);
        assert!(CALLS.iter().any(|it| (it.1, it.2) == own));
    }

    /// Makes this thread refuse the flag that Linux 5.19 has added, as earlier versions do.
    fn refuse_new_flag() {
        let flag = libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV as u32;
        let mut filter = [
            load(offset_of!(seccomp_data, nr)),
            skip_unless(libc::SYS_seccomp as u32, 3),
            load(offset_of!(seccomp_data, args) + size_of::<u64>()),
            step(libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K, flag, 1),
            verdict(libc::SECCOMP_RET_ERRNO | libc::EINVAL as u32),
            verdict(libc::SECCOMP_RET_ALLOW),
        ];
        rustix::thread::set_no_new_privs(true).unwrap();
        set_filter(&mut filter, 0).unwrap();
    }

    #[test]
    fn the_probe_finds_each_gap_and_leaves_no_filter() {
        if Gap::probe().unwrap().is_some() {
            return eprintln!("SKIPPED: this system has a gap itself");
        }

        let probes = thread::spawn(|| {
            refuse_new_flag();
            let on_old_kernel = Gap::probe().unwrap();
            let _taken = Listener::install().unwrap();
            [on_old_kernel, Gap::probe().unwrap()]
        });
        assert_eq!(probes.join().unwrap(), [Gap::Interruptible, Gap::NoListener].map(Some));
    }

    #[test]
    fn calls_are_reported_before_linux_5_19() {
        let (sender, installed) = std::sync::mpsc::channel();
        let caller = thread::spawn(move || {
            refuse_new_flag();
            sender.send(Listener::install()).unwrap();
            rustix::fs::syncfs(std::fs::File::open("/proc").unwrap())
        });

        let listener = match installed.recv().unwrap() {
            Err(why) if why.kind() == io::ErrorKind::ResourceBusy => {
                return eprintln!("SKIPPED: another program intercepts the calls of this test");
            }
            other => other.unwrap(),
        };
        let call = listener.next_call().unwrap();
        listener.answer(call, Err(rustix::io::Errno::DQUOT));
        assert_eq!(caller.join().unwrap(), Err(rustix::io::Errno::DQUOT));
    }
}
