//! Keeps the processes of Hedgerow working when the board runs out of memory, or its disk stops.
//!
//! The kernel drops the pages of a program, and reads them from the disk when it needs them again. A lease, a commit or
//! a kill must not wait for that. All processes share these pages, so one lock serves them all. The agent holds such a
//! lock. So does the writer of each shim, because a shim outlives its agent and may be an older program.
//!
//! A child inherits the OOM score, but no lock. So each process that runs a user's program raises its score, once.
//!
//! Locks and a lower score need privileges. A process without them continues unprotected.

use std::ffi::CStr;
use std::ops::Range;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, io, ptr, thread};

use rustix::fs::{Mode, OFlags, open};
use rustix::mm::{MlockAllFlags, MlockFlags, mlock_with, mlockall};
use rustix::process::{Resource, getrlimit};

/// Locks the whole program and its libraries in memory, also code that has not run yet. A thread reads the missing
/// pages. It calls `on_error` if it fails.
pub fn lock_program(on_error: fn(io::Error)) {
    let thread = thread::Builder::new().name("lock-program".to_owned());
    let started = thread.spawn(move || read_and_lock().unwrap_or_else(on_error));
    started.map(drop).unwrap_or_else(on_error);
}

fn read_and_lock() -> io::Result<()> {
    let maps = fs::read("/proc/self/maps")?;
    let ranges: Vec<_> = String::from_utf8_lossy(&maps).lines().filter_map(file_range).collect();
    ranges.iter().try_for_each(|range| lock(range, MlockFlags::ONFAULT))?;
    thread::sleep(READ_DELAY);
    for Range { start, end } in ranges {
        for at in (start..end).step_by(READ_BYTES) {
            let began = Instant::now();
            lock(&(at..end.min(at.saturating_add(READ_BYTES))), MlockFlags::empty())?;
            // Services that start meanwhile get half of the disk's time.
            thread::sleep(began.elapsed().min(READ_DELAY));
        }
    }
    Ok(())
}

/// The addresses in a line of `/proc/self/maps`, if it maps a file as the loader does: readable and private.
fn file_range(line: &str) -> Option<Range<usize>> {
    let mut fields = line.split_whitespace();
    let ((start, end), access) = (fields.next()?.split_once('-')?, fields.next()?);
    let is_file = fields.nth(3)?.starts_with('/');
    let range = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
    (is_file && access.starts_with('r') && access.ends_with('p')).then_some(range)
}

#[expect(unsafe_code, reason = "mlock takes an address")]
fn lock(range: &Range<usize>, flags: MlockFlags) -> io::Result<()> {
    // SAFETY: the range is a readable mapping of the loader, and a lock changes no content.
    Ok(unsafe { mlock_with(ptr::with_exposed_provenance_mut(range.start), range.len(), flags) }?)
}

/// Keeps the present and future memory of this process out of swap. The process must keep its privileges afterwards.
///
/// It does nothing on a board without swap, because the allocator returns locked memory to the kernel less often.
pub fn lock_heap() {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let has_swap = read("/proc/swaps").lines().count() > 1;
    let pages = read("/proc/self/statm").split(' ').next().and_then(|it| it.parse::<u64>().ok());
    let mapped_bytes = pages.unwrap_or(0) * rustix::param::page_size() as u64;
    if has_swap && is_future_lock_safe(getrlimit(Resource::Memlock).current, mapped_bytes) {
        let _ = mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT);
    }
}

/// With `FUTURE`, allocations fail at the limit of locked memory. If a process is far above that limit already, the kernel
/// grants the lock only if the limit does not apply to it.
fn is_future_lock_safe(limit_bytes: Option<u64>, mapped_bytes: u64) -> bool {
    limit_bytes.is_none_or(|limit| mapped_bytes / 2 > limit)
}

/// Lets all threads share a few heaps. Otherwise glibc gives the threads of each service their own, and each heap keeps about
/// 1 MB of freed buffers. Call it before the first thread starts.
pub fn share_heaps() {
    #[cfg(target_env = "gnu")]
    #[expect(unsafe_code, reason = "only the C library has this setting")]
    // SAFETY: it only sets a number, which a thread reads at its first allocation.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 4);
    }
}

/// Makes each allocation above 8 MiB a mapping of its own. Otherwise glibc takes it from a heap, and clears the part that the
/// heap has already: 128 KiB for the nearly unused buffer of each FUSE worker.
pub(crate) fn map_large_buffers() {
    #[cfg(target_env = "gnu")]
    #[expect(unsafe_code, reason = "only the C library has these settings")]
    // SAFETY: they affect only later allocations, and this process has one thread.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, 8 << 20);
        // A fixed threshold also ends the adjustment of this one.
        libc::mallopt(libc::M_TRIM_THRESHOLD, 16 << 20);
    }
}

/// Locks each page of the present mappings from its first use. For a process that may lose its privileges later.
pub(crate) fn lock_used_pages() {
    let _ = mlockall(MlockAllFlags::CURRENT | MlockAllFlags::ONFAULT);
}

/// Makes this process and its later children the last victims of the OOM killer.
pub fn lower_oom_score() {
    if oom_score() > OOM_SCORE_PROTECTED {
        write_oom_score(&OOM_SCORE_PROTECTED.to_string());
    }
}

/// The `oom_score_adj` for a user's program that this process starts: 0 if this process is protected. If it is not, the
/// program still ranks before this process.
pub fn workload_oom_score() -> i32 {
    score_above(oom_score())
}

/// Gives this process the [`workload_oom_score`]. Call it before a change of user or namespace.
pub(crate) fn raise_oom_score() {
    write_oom_score(&workload_oom_score().to_string());
}

/// Gives the process of this command the [`workload_oom_score`].
#[expect(unsafe_code, reason = "the score must be set before the program can fork")]
pub fn raise_oom_score_of(command: &mut Command) {
    let score = workload_oom_score().to_string();
    // SAFETY: between fork and exec, the child only calls open, write and close. It allocates nothing.
    unsafe {
        command.pre_exec(move || {
            write_oom_score(&score);
            Ok(())
        });
    }
}

fn score_above(own: i32) -> i32 {
    (own + OOM_SCORE_MARGIN).clamp(0, OOM_SCORE_MAX)
}

fn oom_score() -> i32 {
    let text = fs::read_to_string(&*OOM_SCORE.to_string_lossy()).unwrap_or_default();
    text.trim().parse().unwrap_or(0)
}

fn write_oom_score(score: &str) {
    let file = open(OOM_SCORE, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty());
    let _ = file.and_then(|file| rustix::io::write(file, score.as_bytes()));
}

/// The start of a process has the disk to itself for this time.
const READ_DELAY: Duration = Duration::from_secs(1);
/// A multiple of every page size. A slow SD card reads it in less than 0.1 s.
const READ_BYTES: usize = 1 << 20;
const OOM_SCORE: &CStr = c"/proc/self/oom_score_adj";
/// With -1000, the kernel could not end a leak in Hedgerow itself.
const OOM_SCORE_PROTECTED: i32 = -999;
/// In thousandths of the board's memory. It outweighs the locked program, which counts for the process that locks it.
const OOM_SCORE_MARGIN: i32 = 250;
const OOM_SCORE_MAX: i32 = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_the_loader_are_locked() {
        let range = |access, path| file_range(&format!("1000-3000 {access} 0 fe:00 7   {path}"));
        assert_eq!(range("r-xp", "/usr/bin/a b (deleted)"), Some(0x1000..0x3000));
        for (access, path) in [("---p", "/a"), ("rw-s", "/a"), ("rw-p", "[heap]"), ("rw-p", "")] {
            assert_eq!(range(access, path), None, "{access} {path}");
        }
    }

    #[test]
    fn future_memory_is_not_locked_under_a_limit_that_it_could_reach() {
        assert!(!is_future_lock_safe(Some(128 << 20), 100 << 20));
        assert!(is_future_lock_safe(Some(8 << 20), 100 << 20));
        assert!(is_future_lock_safe(None, 0));
    }

    #[test]
    fn the_program_of_a_user_is_killed_first() {
        assert_eq!([OOM_SCORE_PROTECTED, 0, 900].map(score_above), [0, 250, 1000]);
        let (before, mut command) = (oom_score(), Command::new("cat"));
        raise_oom_score_of(command.arg("/proc/self/oom_score_adj"));
        let printed = String::from_utf8(command.output().unwrap().stdout).unwrap();
        assert_eq!(printed.trim(), score_above(before).to_string());
        assert_eq!(oom_score(), before);
    }
}
