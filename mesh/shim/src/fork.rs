//! Starts the long-lived helpers of a service as copies of this process.
//!
//! The loader relocates a part of the program at each `exec`, and those pages are private. After a fork, all helpers of
//! a service share them. They also share the command line, so their names tell them apart.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::os::unix::fs::FileExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;

use rustix::process::Pid;

/// Runs `main` in a child, with these descriptors as its input, output and error output. `None` keeps the present one.
/// The child closes all other descriptors, so `main` must not capture one.
///
/// The caller must have only one thread.
#[expect(unsafe_code, reason = "safe Rust can start a process only with an exec")]
pub(crate) fn fork(
    stdio: [Option<BorrowedFd<'_>>; 3],
    main: impl FnOnce() -> ExitCode,
) -> io::Result<Pid> {
    let open = open_descriptors()?;
    // SAFETY: no other thread can hold a lock that the child needs.
    let child = unsafe { libc::fork() };
    if child < 0 {
        return Err(io::Error::last_os_error());
    }
    if let Some(child) = Pid::from_raw(child) {
        return Ok(child);
    }
    // SAFETY: the child never returns or unwinds into the frames that own these descriptors.
    let is_ready = unsafe {
        let mut given = (0..).zip(stdio).filter_map(|(to, from)| Some((from?.as_raw_fd(), to)));
        let is_ready = given.all(|(from, to)| libc::dup2(from, to) == to);
        for number in open.into_iter().filter(|it| *it > libc::STDERR_FILENO) {
            libc::close(number);
        }
        is_ready
    };
    let has_succeeded =
        is_ready && catch_unwind(AssertUnwindSafe(main)).is_ok_and(|it| it == ExitCode::SUCCESS);
    // SAFETY: this runs no destructor and no exit handler of the parent.
    unsafe { libc::_exit(i32::from(!has_succeeded)) }
}

/// These include what the agent has inherited: the end of a pipe for which another program waits, or a port.
fn open_descriptors() -> io::Result<Vec<RawFd>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir("/proc/self/fd")? {
        numbers.extend(entry?.file_name().to_str().and_then(|it| it.parse::<RawFd>().ok()));
    }
    Ok(numbers)
}

/// Replaces the command line of this process, as `ps` and `pgrep -f` show it.
pub(crate) fn set_command_line(text: &str) -> io::Result<()> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    // The fields 48 and 49 are its addresses. The name before field 3 may contain anything.
    let fields = stat.rsplit_once(") ").unwrap_or_default().1.split(' ').skip(45).take(2);
    let addresses: Vec<u64> = fields.filter_map(|it| it.parse().ok()).collect();
    let [start @ 1..=u64::MAX, end] = addresses[..] else {
        return Err(io::ErrorKind::Unsupported.into());
    };
    let mut bytes = vec![0; end.saturating_sub(start) as usize];
    let length = text.len().min(bytes.len().saturating_sub(1));
    bytes[..length].copy_from_slice(&text.as_bytes()[..length]);
    fs::File::options().write(true).open("/proc/self/mem")?.write_all_at(&bytes, start)
}
