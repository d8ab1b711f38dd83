//! The processes of a board besides its agent: its shims and their services. They are found by the board's
//! folder and signalled by their id.
//!
//! A service survives the failure of its agent on purpose. A power cut ends all processes at once, and a demo
//! that ends early must leave none of them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// How long the service of a killed shim may take to end. Normally it takes milliseconds.
const GONE_WITHIN: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The shims of the board with this data folder, or of all boards in this folder. Their sockets are there, or where the
/// link `run/live` of a data folder leads.
pub(super) fn shims(folder: &Path) -> Vec<Pid> {
    let boards = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let links = boards.chain([folder.to_owned()]).map(|home| fs::read_link(home.join("run/live")));
    let inside: Vec<Vec<u8>> = links
        .flatten()
        .chain([folder.to_owned()])
        .map(|path| [path.as_os_str().as_bytes(), b"/"].concat())
        .collect();
    all()
        .filter(|id| {
            let command = fs::read(format!("/proc/{id}/cmdline")).unwrap_or_default();
            let words: Vec<&[u8]> = command.split(|byte| *byte == 0).collect();
            // An emulator puts its own arguments before those of the program.
            words.windows(3).any(|words| {
                matches!(words, [b"shim", b"--dir", dir] if inside.iter().any(|path| dir.starts_with(path)))
            })
        })
        .filter_map(Pid::from_raw)
        .collect()
}

/// The shims in `folder` and all their processes, the services last.
pub(super) fn with_services(folder: &Path) -> Vec<Pid> {
    let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    for id in all() {
        if let Some((_, parent)) = stat(id) {
            children.entry(parent).or_default().push(id);
        }
    }
    let mut found: Vec<i32> =
        shims(folder).into_iter().map(|shim| shim.as_raw_nonzero().get()).collect();
    let mut at = 0;
    while let Some(id) = found.get(at) {
        found.extend(children.get(id).into_iter().flatten().copied().collect::<Vec<i32>>());
        at += 1;
    }
    found.into_iter().filter_map(Pid::from_raw).collect()
}

/// Whether a process runs this program.
pub(super) fn is_run(program: &Path) -> bool {
    let runs =
        |id, file: &Path| fs::read_link(format!("/proc/{id}/exe")).is_ok_and(|it| it == file);
    program.canonicalize().is_ok_and(|file| all().any(|id| runs(id, &file)))
}

/// Sends `signal` to each process. Ignores those that have ended.
pub(super) fn signal(processes: &[Pid], signal: Signal) {
    for process in processes {
        let _ = kill_process(*process, signal);
    }
}

/// Whether a process still runs.
pub(super) fn is_alive(process: Pid) -> bool {
    stat(process.as_raw_nonzero().get()).is_some_and(|(state, _)| !matches!(state, 'Z' | 'X'))
}

/// Ends every shim in `folder` and its service.
pub(super) fn end(folder: &Path) {
    let begun = Instant::now();
    loop {
        let left = shims(folder);
        if left.is_empty() || begun.elapsed() > GONE_WITHIN {
            return;
        }
        signal(&left, Signal::KILL);
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn all() -> impl Iterator<Item = i32> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok())
}

/// State and parent from `id (name) state parent …`. The name may contain anything, even a bracket.
fn stat(id: i32) -> Option<(char, i32)> {
    let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
    let (_, rest) = stat.rsplit_once(") ")?;
    let mut fields = rest.split(' ');
    Some((fields.next()?.chars().next()?, fields.next()?.parse().ok()?))
}
