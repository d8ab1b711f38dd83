//! One file system: its free space, and whether it takes writes.
//!
//! Only a write proves that: after an error, ext4 refuses writes although `statvfs` calls it writable. But writes wear a
//! card out. So a *probe* writes one block only after a sign of trouble, and then until the disk works again.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::Thread;
use std::time::{Duration, Instant};

use hedgerow_core::interface::health::DiskSample;
use hedgerow_sys::probe::{is_full, probe};
use rustix::fs::{StatVfsMountFlags, stat, statvfs};

use super::device::Device;
use super::pool::Pool;
use super::stall::{Progress, Requests};
use super::{SAMPLE_INTERVAL, STALL_MIN, locked, repeat};

/// A service that keeps failing causes at most one probe in this time.
const SUSPICION_INTERVAL: Duration = Duration::from_secs(10);
/// The time between two probes of a disk with states, if it has no block device.
const BLIND_INTERVAL: Duration = Duration::from_secs(30);

/// A file system that the board uses.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    /// Where the probe writes.
    pub(super) folder: PathBuf,
    name: String,
    sampler: Option<Thread>,
    device: OnceLock<Option<Device>>,
    /// Takes the place of a device that is not known.
    pool: Mutex<Pool>,
    /// Never locked during a call to the disk.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The free bytes, and the size.
    space: Option<(u64, u64)>,
    is_mounted_read_only: bool,
    /// How the last write of the journal has failed, and how the last probe.
    journal_error: Option<ErrorKind>,
    probe_error: Option<ErrorKind>,
    errors: u64,
    /// The errors and the messages of the file system at the last inspection.
    counters: Option<(u64, Option<u64>)>,
    calls: Requests,
    progress: Progress,
    has_state: bool,
    /// The instances that need this disk. None: the whole board does.
    users: Option<Vec<String>>,
    is_suspected: bool,
    probed_at: Option<Instant>,
    sampled_at: Option<Instant>,
}

impl Disk {
    /// Starts the thread of the disk. `sampler` is woken after a failed write.
    pub(super) fn start(
        name: String,
        folder: PathBuf,
        users: Option<Vec<String>>,
        sampler: Thread,
    ) -> io::Result<Arc<Self>> {
        let state = Mutex::new(State { users, ..State::default() });
        let disk =
            Arc::new(Self { name, folder, sampler: Some(sampler), state, ..Self::default() });
        repeat("hedgerow-probe", SAMPLE_INTERVAL, &disk, Self::inspect)?;
        Ok(disk)
    }

    /// Runs a write of the journal. Its failure counts until the next write succeeds.
    pub(crate) fn write_journal(&self, write: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.write(write, |state| &mut state.journal_error)
    }

    /// Asks for a probe.
    pub(super) fn suspect(&self) {
        locked(&self.state).is_suspected = true;
    }

    pub(super) fn set_use(&self, has_state: bool, users: Option<Vec<String>>) {
        let mut state = locked(&self.state);
        (state.has_state, state.users) = (has_state, users);
    }

    /// Does not touch the disk. None: nothing is known yet.
    pub(super) fn sample(&self) -> Option<DiskSample> {
        let requests = self.device.get().and_then(|it| it.as_ref()?.requests());
        let lacks_device = self.device.get().is_some_and(Option::is_none);
        let is_pool_stuck = lacks_device && locked(&self.pool).is_stuck(Path::new("/"));
        let (mut state, now) = (locked(&self.state), Instant::now());
        let (before, calls) = (state.sampled_at.replace(now).unwrap_or(now), state.calls);
        state.progress.update(now - before, requests, calls);
        state.progress.update_pool(now - before, is_pool_stuck);
        let failures = || [state.journal_error, state.probe_error].into_iter().flatten();
        let has_trouble = failures().next().is_some() || !state.progress.stalled_for.is_zero();
        let (free_bytes, total_bytes) = state.space.or(has_trouble.then_some((0, 0)))?;
        let mut sample = DiskSample::new(self.name.clone(), state.users.is_none());
        sample.instances = state.users.clone().unwrap_or_default();
        sample.stalled_for = state.progress.stalled_for;
        sample.latency = state.progress.latency;
        sample.errors = state.errors;
        sample.writes_fail = failures().any(|it| !is_full(it));
        sample.is_read_only =
            state.is_mounted_read_only || failures().any(|it| it == ErrorKind::ReadOnlyFilesystem);
        sample.free_bytes = if failures().any(is_full) { 0 } else { free_bytes };
        sample.total_bytes = total_bytes;
        Some(sample)
    }

    /// Blocks as long as the disk stalls.
    fn inspect(&self) {
        let find = || Device::of(Path::new("/"), &self.folder);
        // XFS has no counters, and still reports its space after a shutdown. But it refuses the status of a file.
        let space = || stat(&self.folder).and_then(|_| statvfs(&self.folder));
        let (device, space) = self.call(|| (self.device.get_or_init(find), space()));
        let counters = device.as_ref().map(|it| (it.errors(), it.messages()));
        let mut state = locked(&self.state);
        match space {
            Ok(it) => {
                // Most services may not use the blocks that are reserved for root.
                let blocks = if it.f_files > 0 && it.f_favail == 0 { 0 } else { it.f_bavail };
                let bytes = |blocks: u64| blocks.saturating_mul(it.f_frsize);
                state.space = Some((bytes(blocks), bytes(it.f_blocks)));
                state.is_mounted_read_only = it.f_flag.contains(StatVfsMountFlags::RDONLY);
            }
            Err(_) => state.is_suspected = true,
        }
        let is_due = state.take_probe(counters);
        drop(state);
        if is_due {
            // The next sample has the result.
            let _ = self.write(|| probe(&self.folder), |state| &mut state.probe_error);
        }
    }

    fn write(
        &self,
        write: impl FnOnce() -> io::Result<()>,
        last_error: fn(&mut State) -> &mut Option<ErrorKind>,
    ) -> io::Result<()> {
        let result = self.call(write);
        let (mut state, error) = (locked(&self.state), result.as_ref().err().map(io::Error::kind));
        state.calls.completed += 1;
        // A retry that fails in the same way is no new error.
        if std::mem::replace(last_error(&mut state), error) != error {
            let is_damage = |it| !is_full(it) && it != ErrorKind::ReadOnlyFilesystem;
            state.errors += u64::from(error.is_some_and(is_damage));
            self.sampler.iter().for_each(Thread::unpark);
        }
        result
    }

    fn call<T>(&self, call: impl FnOnce() -> T) -> T {
        locked(&self.state).calls.in_flight += 1;
        let result = call();
        locked(&self.state).calls.in_flight -= 1;
        result
    }
}

impl State {
    /// Records the counters of the file system, and returns whether there is a reason for a probe.
    fn take_probe(&mut self, counters: Option<(u64, Option<u64>)>) -> bool {
        let both = std::mem::replace(&mut self.counters, counters).zip(counters);
        self.errors += both.map_or(0, |(before, now)| now.0.saturating_sub(before.0));
        let since_probe = self.probed_at.map_or(Duration::MAX, |at| at.elapsed());
        let is_due = both.is_some_and(|(before, now)| before != now)
            || self.probe_error.is_some()
            // If the kernel's count of waiting requests is wrong, the probe completes, and ends the stall.
            || self.progress.stalled_for.max(self.progress.pool_stuck_for) >= STALL_MIN
            || (self.is_suspected && since_probe >= SUSPICION_INTERVAL)
            || (self.has_state && counters.is_none() && since_probe >= BLIND_INTERVAL);
        if is_due {
            (self.is_suspected, self.probed_at) = (false, Some(Instant::now()));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rustix::io::Errno;

    use super::*;

    #[test]
    fn a_probe_needs_a_reason() {
        let mut state = State { has_state: true, ..State::default() };
        let (quiet, warned) = (Some((3, Some(7))), Some((3, Some(8))));
        let probes = [quiet, quiet, warned, warned].map(|it| state.take_probe(it));
        assert_eq!(probes, [false, false, true, false]);
        state.probe_error = Some(ErrorKind::Other);
        assert!(state.take_probe(warned), "only a write proves the recovery");
        assert_eq!(state.errors, 0, "errors before the start do not count");
    }

    #[test]
    fn a_failed_write_is_reported_until_a_write_succeeds() {
        let folder = hedgerow_testkit::temp_dir();
        let disk = Disk { folder: folder.path().to_owned(), ..Disk::default() };
        disk.suspect();
        disk.inspect();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0, "a probe leaves no file");
        let after = |result: Result<(), Errno>| {
            let _ = disk.write_journal(|| result.map_err(io::Error::from));
            let it = disk.sample().unwrap();
            (it.writes_fail, it.is_read_only, it.free_bytes == 0, it.errors)
        };
        assert_eq!(after(Err(Errno::NOSPC)), (false, false, true, 0));
        assert_eq!(after(Err(Errno::IO)), (true, false, false, 1));
        assert_eq!(after(Err(Errno::IO)), (true, false, false, 1));
        assert_eq!(after(Err(Errno::ROFS)), (true, true, false, 1));
        assert_eq!(after(Ok(())), (false, false, false, 1));
    }
}
