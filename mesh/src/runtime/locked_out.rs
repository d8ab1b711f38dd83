//! Finds services that cannot write their state, because they started as root and changed their user themselves.
//!
//! Mosquitto and many others do that. They report the error in their own log, if at all, and run on
//! without keeping anything.

use std::fs::{self, Metadata};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use hedgerow_copies::folder::{EpochMarker, links};
use hedgerow_core::words::shell;
use hedgerow_shim::{owner, tree};
use rustix::fs::lgetxattr;
use rustix::process::{Pid, geteuid};

const WRITE: u32 = 0o2;
const ENTER: u32 = 0o1;
/// The bit of `CAP_DAC_OVERRIDE`: file permissions do not apply to this process.
const OVERRIDES: u64 = 1 << 1;
const ACCESS_LIST: &str = "system.posix_acl_access";

/// The rights of a process.
#[derive(Debug, PartialEq, Eq)]
struct Rights {
    uid: u32,
    groups: Vec<u32>,
    overrides_modes: bool,
}

/// Why no process of a service can write its state, and what to do. `None` if one can, or if that is unknown.
/// `shim` is the service's shim, `service` its folder, and `hidden` the data folder if services see only their own
/// part of it.
pub(super) fn find(shim: Pid, service: &Path, hidden: Option<&Path>) -> Option<String> {
    if !geteuid().is_root() {
        return None;
    }
    let state = EpochMarker::read(service).ok()??.state;
    links::resolve(service, &state).ok()?;
    let state = service.join(state);
    // The first process is the init, which is not part of the service.
    let processes =
        tree::below(shim).ok()?.into_iter().skip(1).filter(|process| !process.is_dead());
    let all: Vec<Rights> = processes.filter_map(|process| Rights::of(process.pid)).collect();
    // The path through the data folder is created separately for each service, and is open to all users.
    let is_new = |folder: &Path| {
        hidden.is_some_and(|hidden| folder.starts_with(hidden) && service.starts_with(folder))
    };
    let mut ancestors: Vec<&Path> =
        state.ancestors().skip(1).filter(|folder| !is_new(folder)).collect();
    ancestors.reverse();
    let barriers: Vec<(PathBuf, u32)> =
        all.iter().map(|rights| rights.barrier(&ancestors, &state)).collect::<Option<_>>()?;
    let ((barrier, right), rights) = barriers.into_iter().zip(&all).next()?;
    let user = owner::name_of(rights.uid);
    Some(match right {
        WRITE => format!(
            "it has changed to user `{user}`, which may not write into its state folder: add `user = \
             \"{user}\"` to its service file, and `run` it again"
        ),
        _ => format!(
            "it has changed to user `{user}`, which cannot reach its state folder, because {} denies it \
             access: open it with `chmod o+x {}`",
            barrier.display(),
            shell::quoted(&barrier)
        ),
    })
}

impl Rights {
    fn of(process: Pid) -> Option<Self> {
        let status = fs::read_to_string(format!("/proc/{}/status", process.as_raw_nonzero()));
        Self::parse(&status.ok()?)
    }

    fn parse(status: &str) -> Option<Self> {
        let words = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            line.map(str::split_ascii_whitespace)
        };
        let number = |word: &str| word.parse::<u32>().ok();
        // Of the four ids, the last one applies to file access.
        let gid = words("Gid:")?.next_back().and_then(number)?;
        let capabilities = u64::from_str_radix(words("CapEff:")?.next()?, 16).ok()?;
        Some(Self {
            uid: words("Uid:")?.next_back().and_then(number)?,
            groups: words("Groups:")?.filter_map(number).chain([gid]).collect(),
            overrides_modes: capabilities & OVERRIDES != 0,
        })
    }

    /// The first folder in the path to `state` that is closed to this process, and the right that it lacks there.
    fn barrier(&self, ancestors: &[&Path], state: &Path) -> Option<(PathBuf, u32)> {
        let steps = ancestors.iter().map(|folder| (*folder, ENTER));
        let all = steps.chain([(state, ENTER), (state, WRITE)]);
        all.map(|(folder, right)| (folder.to_owned(), right)).find(|(folder, right)| {
            fs::metadata(folder).is_ok_and(|meta| !self.has(*right, folder, &meta))
        })
    }

    fn has(&self, right: u32, folder: &Path, meta: &Metadata) -> bool {
        let mode = meta.permissions().mode();
        let class = match meta.uid() == self.uid {
            true => mode >> 6,
            false if self.groups.contains(&meta.gid()) => mode >> 3,
            false => mode,
        };
        // An access control list may give the right to single users.
        self.overrides_modes
            || class & right != 0
            || lgetxattr(folder, ACCESS_LIST, &mut [0; 0]).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;

    use super::*;

    const STATUS: &str = "Name:\tmosquitto\nUid:\t102\t102\t102\t102\nGid:\t106\t106\t106\t106\n\
                          Groups:\t4 106 \nCapEff:\t0000000000000000\n";

    #[test]
    fn the_first_closed_folder_is_found() {
        let rights = Rights::parse(STATUS).unwrap();
        assert_eq!(rights, Rights { uid: 102, groups: vec![4, 106, 106], overrides_modes: false });
        let root = Rights::parse(&STATUS.replace("0000\n", "01ff\n")).unwrap();
        let scratch = hedgerow_testkit::temp_dir();
        let home = scratch.path().to_owned();
        let state = home.join("services/mqtt/state");
        fs::create_dir_all(&state).unwrap();
        let set = |folder: &Path, mode| {
            fs::set_permissions(folder, Permissions::from_mode(mode)).unwrap();
        };
        for folder in state.ancestors().take_while(|folder| folder.starts_with(&home)) {
            set(folder, 0o755);
        }
        let barrier = || rights.barrier(&[&home], &state);
        assert_eq!(barrier(), Some((state.clone(), WRITE)));
        assert_eq!(root.barrier(&[&home], &state), None);
        set(&home, 0o700);
        assert_eq!(barrier(), Some((home.clone(), ENTER)));
        set(&home, 0o711);
        set(&state, 0o777);
        assert_eq!(barrier(), None);
    }
}
