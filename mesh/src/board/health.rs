//! Measures the disks and the memory pressure of this board. The core judges the samples.
//!
//! A call to a stalled disk never returns, so the work is split between threads:
//!
//! | thread | touches | job |
//! |---|---|---|
//! | the sampler | only `/proc` and `/sys` | publishes a sample each second, and at once after a failed write |
//! | one for each [`Disk`] | that disk | reads the free space, and probes the disk if there is a reason |
//! | the finder | the data folder | finds the other disks that hold states |

pub(crate) mod device;
mod disk;
mod mounts;
mod pool;
mod stall;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};
use std::time::Duration;
use std::{fs, io};

use hedgerow_core::interface::health::HealthSample;
use hedgerow_core::interface::io::{Exit, Input, NotFetched, Report};
use hedgerow_sys::tasks::spawn_blocking;
use hedgerow_sys::threads::SpawnThread as _;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};

pub(crate) use self::disk::Disk;
use self::mounts::Mount;
use super::facts::bytes_in;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const FIND_INTERVAL: Duration = Duration::from_secs(3);
const STACK_BYTES: usize = 256 << 10;
/// The threads that [`Health::read`] can lose to a stalled disk.
const READS_MAX: usize = 8;
/// How long a read may take while no stall is known.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// After a stall of this length, a read gets only enough time to find its files in the cache.
const STALL_MIN: Duration = Duration::from_secs(2);
const CACHED_READ_TIMEOUT: Duration = Duration::from_millis(200);

/// A folder with states, without links, and the only instance that needs it.
type UsedFolder = (PathBuf, Option<String>);

/// The disks by their device numbers.
type Disks = Mutex<BTreeMap<String, Arc<Disk>>>;

/// The driver's handle. The threads end when it is dropped. The default value measures nothing.
#[derive(Debug, Default)]
pub(crate) struct Sensors {
    /// The disk of the data folder.
    pub(crate) home: Arc<Disk>,
    pub(crate) health: Health,
    disks: Arc<Disks>,
}

/// The newest sample. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Health {
    samples: watch::Receiver<HealthSample>,
    reads: Arc<Semaphore>,
}

impl Sensors {
    /// Starts the threads. `find` gets the data folder, and returns the folders with states. It may block.
    pub(crate) fn start(home: &Path, find: fn(&Path) -> Vec<UsedFolder>) -> io::Result<Self> {
        let disks = Arc::<Disks>::default();
        // A path into another mount namespace, through `/proc`, has no canonical form.
        let folder = fs::canonicalize(home).unwrap_or_else(|_| home.to_owned());
        let (sender, samples) = watch::channel(HealthSample::default());
        let sampler = repeat("hedgerow-health", SAMPLE_INTERVAL, &disks, move |disks| {
            let new = sample(disks);
            sender.send_if_modified(|old| std::mem::replace(old, new) != *old);
        })?;
        let mount = Mount::of(&mounts::table(), &folder);
        let home = Disk::start(mount.name(), folder.clone(), None, sampler.clone())?;
        locked(&disks).insert(mount.device.clone(), home.clone());
        repeat("hedgerow-mounts", FIND_INTERVAL, &disks, move |disks| {
            follow_states(disks, &mount.device, &find(&folder), &sampler);
        })?;
        Ok(Self { home, health: Health { samples, ..Health::default() }, disks })
    }

    /// Waits for a sample that differs from the last one. Nothing is lost if the future is dropped.
    pub(crate) async fn next(&mut self) -> Option<HealthSample> {
        self.health.samples.changed().await.ok()?;
        Some(self.health.samples.borrow_and_update().clone())
    }

    /// Has the disks probed if this input reports a failure that a disk may have caused.
    pub(crate) fn observe(&self, input: &Input) {
        let is_failure = match input {
            Input::Captured { result: Err(_), .. }
            | Input::Fetched { result: Err(NotFetched { own_disk: true, .. }), .. }
            | Input::Spoilt { .. } => true,
            Input::Workload { report: Report::Ended { exit, .. }, .. } => {
                !matches!(exit, Exit::Stopped | Exit::Fenced | Exit::Code { code: 0 })
            }
            _ => false,
        };
        if is_failure {
            locked(&self.disks).values().for_each(|disk| disk.suspect());
        }
    }
}

impl Health {
    /// Runs `work`, which reads files, outside of the threads of the runtime. None: a disk does not answer.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let read = async {
            let permit = self.reads.clone().acquire_owned().await.ok()?;
            Some(spawn_blocking(move || (work(), permit)).await.ok()?.0)
        };
        tokio::select! {
            biased;
            result = timeout(READ_TIMEOUT, read) => result.ok().flatten(),
            Some(()) = self.stalled() => None,
        }
    }

    /// The highest latency of a disk, and the errors of all disks. None: nothing was measured.
    #[cfg(feature = "net")]
    pub(crate) fn latency_and_errors(&self) -> Option<(Duration, u64)> {
        let sample = self.samples.borrow();
        let errors = sample.disks.iter().map(|it| it.errors).sum();
        Some((sample.disks.iter().map(|it| it.latency).max()?, errors))
    }

    /// Waits until only a stall can delay a read. None: there are no more samples.
    async fn stalled(&self) -> Option<()> {
        let mut samples = self.samples.clone();
        samples.wait_for(|it| it.disks.iter().any(|it| it.stalled_for >= STALL_MIN)).await.ok()?;
        sleep(CACHED_READ_TIMEOUT).await;
        Some(())
    }
}

impl Default for Health {
    fn default() -> Self {
        let samples = watch::channel(HealthSample::default()).1;
        Self { samples, reads: Arc::new(Semaphore::new(READS_MAX)) }
    }
}

fn sample(disks: &Disks) -> HealthSample {
    let disks: Vec<_> = locked(disks).values().cloned().collect();
    let stall = memory_stall_permille(&text("/proc/pressure/memory"), || text("/proc/meminfo"));
    HealthSample::new(disks.iter().filter_map(|disk| disk.sample()).collect(), stall.unwrap_or(0))
}

/// The share of the last ten seconds in which all tasks waited for memory. The kernel also counts a container that is at
/// its own limit. That is no fault of the board, so the result is None while a tenth of the memory is available.
fn memory_stall_permille(pressure: &str, meminfo: impl FnOnce() -> String) -> Option<u16> {
    let percent = pressure.split_once("full avg10=")?.1.split(' ').next()?;
    // The number has two decimals.
    let permille = percent.replace('.', "").parse::<u16>().ok()? / 10;
    let memory = (permille > 0).then(meminfo)?;
    (bytes_in(&memory, "MemAvailable")? < bytes_in(&memory, "MemTotal")? / 10).then_some(permille)
}

/// From now on, exactly the device `home` and the disks of these folders are measured.
fn follow_states(disks: &Disks, home: &str, folders: &[UsedFolder], sampler: &Thread) {
    let table = if folders.is_empty() { Vec::new() } else { mounts::table() };
    let found = folders.iter().map(|(folder, user)| (Mount::of(&table, folder), folder, user));
    // A state cannot be there: its own disk is not mounted.
    let found: Vec<_> = found.filter(|(mount, ..)| !mount.is_read_only_root()).collect();
    // None: all instances need that disk.
    let users_of = |device: &str| {
        let on_it = found.iter().filter(|(mount, ..)| mount.device == device);
        on_it
            .map(|(.., user)| (*user).clone())
            .collect::<Option<Vec<_>>>()
            .filter(|_| device != home)
    };

    let mut disks = locked(disks);
    disks.retain(|device, disk| {
        let on_it = || found.iter().filter(|(mount, ..)| mount.device == *device);
        disk.set_use(on_it().next().is_some(), users_of(device));
        device == home || on_it().any(|(mount, folder, _)| mount.beside(folder) == disk.folder)
    });
    for (mount, folder, _) in &found {
        let start = || {
            Disk::start(
                mount.name(),
                mount.beside(folder),
                users_of(&mount.device),
                sampler.clone(),
            )
        };
        // If no thread can be started, the next call tries again.
        if !disks.contains_key(&mount.device)
            && let Ok(disk) = start()
        {
            // It may have failed before it was found.
            disk.suspect();
            disks.insert(mount.device.clone(), disk);
        }
    }
}

/// Starts a thread that repeats `work` until `subject` is dropped. [`Thread::unpark`] ends a pause early.
fn repeat<T: Send + Sync + 'static>(
    name: &str,
    pause: Duration,
    subject: &Arc<T>,
    mut work: impl FnMut(&T) + Send + 'static,
) -> io::Result<Thread> {
    let subject = Arc::downgrade(subject);
    let run = move || {
        while let Some(subject) = subject.upgrade() {
            work(&subject);
            drop(subject);
            thread::park_timeout(pause);
        }
    };
    let builder = thread::Builder::new().name(name.to_owned()).stack_size(STACK_BYTES);
    Ok(builder.spawn_boxed(run)?.thread().clone())
}

/// Empty if the file cannot be read.
fn text(file: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&fs::read(file).unwrap_or_default()).into_owned()
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use hedgerow_core::interface::health::DiskSample;

    use super::*;

    #[test]
    fn memory_pressure_counts_only_while_the_board_lacks_memory() {
        let pressure = "some avg10=90.00 avg60=1.00\nfull avg10=45.67 avg60=1.00\n";
        let memory = |kib: u32| move || format!("MemTotal: 1000 kB\nMemAvailable: {kib} kB\n");
        assert_eq!(memory_stall_permille(pressure, memory(20)), Some(456));
        assert_eq!(memory_stall_permille(pressure, memory(500)), None);
        assert_eq!(memory_stall_permille("", memory(20)), None);
    }

    #[tokio::test]
    async fn reads_of_a_stalled_disk_end_and_take_few_threads() {
        let (mut sample, mut disk) = (HealthSample::default(), DiskSample::default());
        disk.stalled_for = STALL_MIN;
        sample.disks.push(disk);
        let (sender, samples) = watch::channel(sample);
        let health = Health { samples, ..Health::default() };
        let card = Arc::new(tokio::sync::Mutex::new(()));
        let stall = card.lock().await;
        let reads = (0..3 * READS_MAX).map(|_| {
            let card = card.clone();
            health.read(move || drop(card.blocking_lock()))
        });
        assert!(futures::future::join_all(reads).await.iter().all(Option::is_none));
        assert_eq!(Arc::strong_count(&card), 1 + READS_MAX);
        drop(stall);
        sender.send_replace(HealthSample::default());
        assert_eq!(health.read(|| 7).await, Some(7));
    }
}
