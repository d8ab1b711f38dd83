//! A child process that changes a folder with random system calls.

use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime};

use hedgerow_replication::chunk::MemChunks;
use hedgerow_replication::manifest::Manifest;
use hedgerow_replication::{CaptureOptions, SealedManifest, capture};
use hedgerow_testkit::{Rng, Running, random_bytes};
use memmap2::MmapMut;
use rustix::fs::{FallocateFlags, OFlags, fallocate};
use rustix::process::{Pid, Signal, kill_process};

use super::capture_options;

/// How many states each program is captured in.
pub(crate) const STATES: u64 = 60;
/// The environment variable that makes this test binary the child process. It has the seed and the folder.
const FOLDER: &str = "HEDGEROW_TEST_WRITES";
/// There are few file names, so that the calls hit the same files repeatedly.
const NAMES: u64 = 6;
const PAGE: usize = 4096;

/// The main function of the child process. It keeps some files open and mapped, and runs until it is killed.
#[test]
fn program() {
    let Ok(value) = std::env::var(FOLDER) else { return };
    let (seed, root) = value.split_once(' ').unwrap();
    let (mut rng, root) = (Rng::new(seed.parse().unwrap()), PathBuf::from(root));
    let mut files: Vec<(File, Option<MmapMut>)> = Vec::new();
    loop {
        // Any call may fail, because another one has removed its file.
        let _ = random_write(&mut rng, &root, &mut files);
        if rng.below(8) == 0 {
            std::thread::sleep(Duration::from_micros(rng.below(3_000)));
        }
    }
}

#[expect(clippy::too_many_lines, reason = "a list of calls")]
fn random_write(
    rng: &mut Rng,
    root: &Path,
    files: &mut Vec<(File, Option<MmapMut>)>,
) -> std::io::Result<()> {
    let any = |rng: &mut Rng| {
        let folder =
            if rng.below(3) == 0 { format!("folder{}/", rng.below(2)) } else { String::new() };
        root.join(format!("{folder}{}", rng.below(NAMES)))
    };
    let (path, other) = (any(rng), any(rng));
    let bytes = random_bytes(rng.below(u64::MAX >> 33), 1 + rng.below(3 * PAGE as u64) as usize);
    let at = rng.below(10 * PAGE as u64);
    let open =
        || OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path);
    match rng.below(21) {
        0 | 1 => open()?.write_all_at(&bytes, at)?,
        2 => {
            let file = open()?;
            file.set_len(file.metadata()?.len().max(8 * PAGE as u64))?;
            #[expect(unsafe_code, reason = "a mapping is what this tests")]
            // SAFETY: a file that is cut short meanwhile ends this program, and the test starts another one.
            let map = unsafe { MmapMut::map_mut(&file)? };
            files.push((file, Some(map)));
        }
        // A write through a possibly old mapping: the most common change that neither inotify nor the timestamps show.
        3..=6 => {
            let count = files.len().max(1) as u64;
            if let Some((file, Some(map))) = files.get_mut(rng.below(count) as usize) {
                let end = (file.metadata()?.len() as usize).min(map.len());
                let at = rng.below(end.saturating_sub(8).max(1) as u64) as usize;
                map.get_mut(at..at + 8).unwrap_or_default().fill(bytes[0]);
            }
        }
        7 if !files.is_empty() => drop(files.swap_remove(rng.below(files.len() as u64) as usize)),
        // The mapping ends, and the file stays open.
        8 => drop(files.last_mut().and_then(|(_, map)| map.take())),
        9 => {
            let direct = OFlags::DIRECT.bits().cast_signed();
            let file = OpenOptions::new().write(true).custom_flags(direct).open(&path)?;
            let buffer = vec![bytes[0]; 2 * PAGE];
            let start = buffer.as_ptr().align_offset(PAGE);
            file.write_all_at(&buffer[start..start + PAGE], at / PAGE as u64 * PAGE as u64)?;
        }
        10 => {
            let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            fallocate(open()?, hole, at, 2 * PAGE as u64)?;
        }
        11 => fallocate(open()?, FallocateFlags::ZERO_RANGE, at, 100)?,
        12 => {
            // Mapped files are not truncated, because the program would die of SIGBUS.
            if files.is_empty() {
                open()?.set_len(at)?;
            }
        }
        13 => {
            let new = root.join("new");
            fs::write(&new, &bytes)?;
            fs::rename(&new, &path)?;
        }
        14 => fs::hard_link(&path, &other)?,
        15 => fs::rename(&path, &other)?,
        16 => fs::remove_file(&path)?,
        17 => {
            let (from, to) = (root.join("folder0"), root.join("folder1"));
            match rng.below(4) {
                0 => fs::rename(from, to)?,
                1 => fs::remove_dir_all(to)?,
                _ => {
                    fs::create_dir_all(&from)?;
                    fs::create_dir_all(&to)?;
                }
            }
        }
        18 => fs::set_permissions(&path, fs::Permissions::from_mode(0o600 + rng.below(64) as u32))?,
        19 => symlink(OsStr::from_bytes(b"nowhere"), &path)?,
        // A file that gets its name when it is open already.
        _ => {
            let file = File::from(rustix::fs::open(
                root,
                OFlags::TMPFILE | OFlags::RDWR,
                rustix::fs::Mode::from_raw_mode(0o600),
            )?);
            use std::os::fd::AsRawFd;
            let link = format!("/proc/self/fd/{}", file.as_raw_fd());
            let (here, follow) = (rustix::fs::CWD, rustix::fs::AtFlags::SYMLINK_FOLLOW);
            rustix::fs::linkat(here, link, here, &path, follow)?;
            files.push((file, None));
        }
    }
    if let Some((file, None)) = files.last_mut()
        && rng.below(4) == 0
    {
        file.write_all_at(&bytes, at)?;
    }
    if files.len() > 4 {
        files.remove(0);
    }
    Ok(())
}

pub(crate) fn start(root: &Path, seed: u64) -> Running {
    let child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "common::writes::program", "--nocapture"])
        .env(FOLDER, format!("{seed} {}", root.display()))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    Running(child.unwrap())
}

pub(crate) fn freeze(child: &Child) {
    let pid = child.id();
    kill_process(Pid::from_child(child), Signal::STOP).unwrap();
    let is_stopped = || {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap();
        threads.map(|thread| thread.unwrap().path().join("stat")).all(|stat| {
            let stat = fs::read_to_string(stat).unwrap_or_default();
            stat.rsplit(") ").next().is_none_or(|rest| !rest.starts_with(['R', 'S', 'D']))
        })
    };
    while !is_stopped() {
        std::thread::yield_now();
    }
}

pub(crate) fn now_ns() -> i64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    i64::try_from(now.as_nanos()).unwrap()
}

/// Captures the folder without any cache.
pub(crate) fn full_capture(root: &Path, seq: u64) -> SealedManifest {
    let options = CaptureOptions { now_ns: now_ns(), full: true, ..capture_options(seq) };
    capture(root, &options, &mut MemChunks::default()).unwrap().manifest
}

#[track_caller]
pub(crate) fn assert_same(found: &Manifest, expected: &Manifest, label: &str) {
    for (found, expected) in found.entries.iter().zip(&expected.entries) {
        assert_eq!(found, expected, "{label}");
    }
    assert_eq!(found.entries.len(), expected.entries.len(), "{label}");
    assert_eq!(found.root, expected.root, "{label}");
}
