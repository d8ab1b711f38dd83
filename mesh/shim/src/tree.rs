//! Finds and signals the descendants of a process by scanning `/proc`.
//!
//! This needs no special permission, but it races with a service that forks. So a kill or freeze is repeated until a
//! scan finds nothing left to do. Such a service still counts as *uncontained*, because processes that were reparented
//! away from the root are not found. A cgroup or a PID namespace has no such gap.

use std::ffi::CStr;
use std::fs;
use std::io;

use rustix::process::{Pid, Signal, kill_process};

/// One process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// The process id.
    pub pid: Pid,
    parent: i32,
    state: u8,
}

impl Process {
    /// Whether the process is dead, also if its status was not collected yet.
    pub fn is_dead(self) -> bool {
        matches!(self.state, b'Z' | b'X' | b'x')
    }

    /// Stopped by a signal or by a tracer.
    pub(crate) fn is_stopped(self) -> bool {
        matches!(self.state, b'T' | b't')
    }
}

/// All descendants of `root`, without `root` itself, parents before children.
pub fn below(root: Pid) -> io::Result<Vec<Process>> {
    // The kernel's lists of children may skip a process while another one ends. A second scan detects that.
    let ids = |all: &[Process]| all.iter().map(|it| (it.pid, it.parent)).collect::<Vec<_>>();
    match (by_children(root), by_children(root)) {
        (Some(first), Some(second)) if ids(&first) == ids(&second) => Ok(second),
        _ => Ok(below_in(&snapshot()?, root)),
    }
}

/// Reads only the processes below `root`. `None` if one has ended meanwhile, or if the kernel has no lists of children.
fn by_children(root: Pid) -> Option<Vec<Process>> {
    let mut found: Vec<Process> = Vec::new();
    let (mut parents, mut lists) = (vec![root], 0);
    while let Some(parent) = parents.pop() {
        for thread in fs::read_dir(format!("/proc/{parent}/task")).ok()? {
            lists += 1;
            let children = fs::read_to_string(thread.ok()?.path().join("children")).ok()?;
            for child in children.split_ascii_whitespace() {
                let stat = fs::read_to_string(format!("/proc/{child}/stat")).ok()?;
                let child = parse_stat(child.parse().ok()?, &stat)?;
                // The id may belong to another process by now.
                (child.parent == parent.as_raw_nonzero().get()).then_some(())?;
                parents.push(child.pid);
                found.push(child);
            }
            if lists > LISTS_MAX {
                return None;
            }
        }
    }
    Some(found)
}

/// Whether the parent of this process has another living child.
#[doc(hidden)]
pub fn has_siblings() -> io::Result<bool> {
    let (own, parent) = (rustix::process::getpid(), Pid::as_raw(rustix::process::getppid()));
    Ok(snapshot()?.iter().any(|it| it.parent == parent && it.pid != own && !it.is_dead()))
}

/// [`below`] for each of the roots, with one scan for all.
pub fn below_each(roots: &[Pid]) -> io::Result<Vec<Vec<Process>>> {
    let all = snapshot()?;
    Ok(roots.iter().map(|root| below_in(&all, *root)).collect())
}

fn below_in(all: &[Process], root: Pid) -> Vec<Process> {
    let mut found: Vec<Process> = Vec::new();
    let mut parents = vec![root.as_raw_nonzero().get()];
    while let Some(parent) = parents.pop() {
        for process in all.iter().filter(|process| process.parent == parent) {
            parents.push(process.pid.as_raw_nonzero().get());
            found.push(*process);
        }
    }
    found
}

/// The nearest ancestor of `pid` that has this name. The search ends at a process that is not visible.
pub(crate) fn nearest_ancestor(pid: Pid, name: &CStr) -> Option<Pid> {
    let with_stat = |pid: Pid| Some((pid, fs::read_to_string(format!("/proc/{pid}/stat")).ok()?));
    let parent = |stat: &str| Pid::from_raw(parse_stat(1, stat)?.parent);
    let mut at = with_stat(pid);
    for _ in 0..GENERATIONS_MAX {
        at = with_stat(parent(&at?.1)?);
        let (pid, stat) = at.as_ref()?;
        if stat.rsplit_once(") ")?.0.split_once(" (")?.1.as_bytes() == name.to_bytes() {
            return Some(*pid);
        }
    }
    None
}

/// Sends `SIGKILL` to everything below `root`; returns how many were alive.
pub fn kill_below(root: Pid) -> io::Result<usize> {
    signal_each(below(root)?.into_iter().filter(|process| !process.is_dead()), Signal::KILL)
}

/// Sends `SIGSTOP` to everything below `root`; returns how many were not stopped yet.
pub(crate) fn stop_below(root: Pid) -> io::Result<usize> {
    let running = below(root)?.into_iter().filter(|it| !it.is_dead() && !it.is_stopped());
    signal_each(running, Signal::STOP)
}

/// Whether everything below `root` is stopped, after `SIGSTOP` was sent.
///
/// A parent inside `vfork` cannot stop before its child has execed, but runs nothing either.
pub(crate) fn is_stopped_below(root: Pid) -> io::Result<bool> {
    let all = below(root)?;
    let in_vfork = |it: &Process| {
        let pid = it.pid.as_raw_nonzero().get();
        it.state == b'D' && all.iter().any(|child| child.parent == pid && child.is_stopped())
    };
    let has_stopped = |it: &Process| it.is_stopped() && threads_are_stopped(it.pid);
    Ok(all.iter().all(|it| it.is_dead() || has_stopped(it) || in_vfork(it)))
}

/// The state of a process is that of its first thread. Another one may still be in the kernel, and write.
fn threads_are_stopped(pid: Pid) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{pid}/task")) else { return true };
    threads.flatten().all(|thread| {
        let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        parse_stat(1, &stat).is_none_or(|it| it.is_dead() || it.is_stopped())
    })
}

/// Whether a thread runs, or waits for a processor.
pub(crate) fn is_runnable(thread: i32) -> bool {
    let stat = fs::read(format!("/proc/{thread}/task/{thread}/stat")).unwrap_or_default();
    parse_stat(thread, &String::from_utf8_lossy(&stat)).is_some_and(|it| it.state == b'R')
}

/// Sends `SIGCONT` to everything below `root`, children first.
pub(crate) fn continue_below(root: Pid) -> io::Result<()> {
    signal_each(below(root)?.into_iter().rev(), Signal::CONT).map(drop)
}

fn signal_each(processes: impl Iterator<Item = Process>, signal: Signal) -> io::Result<usize> {
    let mut count = 0;
    for process in processes {
        // A process that is gone needs no signal.
        match kill_process(process.pid, signal) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => count += 1,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(count)
}

fn snapshot() -> io::Result<Vec<Process>> {
    let mut all = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse().ok()) else { continue };
        // The process may have ended since it was listed.
        let Ok(stat) = fs::read_to_string(format!("/proc/{pid}/stat")) else { continue };
        all.extend(parse_stat(pid, &stat));
    }
    Ok(all)
}

/// Reads `pid (comm) state ppid …`; `comm` may contain anything, so the last `)` ends it.
fn parse_stat(pid: i32, stat: &str) -> Option<Process> {
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace();
    let state = *fields.next()?.as_bytes().first()?;
    let parent = fields.next()?.parse().ok()?;
    Some(Process { pid: Pid::from_raw(pid)?, parent, state })
}

/// No process has more ancestors, unless the tree changes while it is read.
const GENERATIONS_MAX: usize = 1_000;
/// Each thread has a list of children. With more threads, it is cheaper to read all processes.
const LISTS_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_full_of_brackets_does_not_confuse_the_parser() {
        let process = parse_stat(7, "7 (a) S 1 (b)) T 42 7 7 0").unwrap();
        assert_eq!(process.parent, 42);
        assert!(process.is_stopped());
    }

    #[test]
    fn a_child_is_found_below_its_parent() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let pid = Pid::from_child(&child);
        let me = rustix::process::getpid();
        let found = [below(me).unwrap(), below_in(&snapshot().unwrap(), me)];
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(found.iter().all(|all| all.iter().any(|process| process.pid == pid)), "{found:?}");
    }
}
