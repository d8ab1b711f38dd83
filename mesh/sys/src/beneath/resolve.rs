//! Finds what a path names below a folder. It opens only with `O_PATH`, which reaches no driver and never waits.

#![allow(clippy::disallowed_methods, reason = "this is the one way that the lint leaves")]

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, Path};
use std::sync::LazyLock;

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat, openat2, readlinkat};
use rustix::io::Errno;

use super::{Kind, Refused, Status, or_here};

/// What a link in a path does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Links {
    Refused,
    InRoot,
}

/// `flags` is `PATH`, with or without `DIRECTORY`.
pub(super) fn resolve(
    top: BorrowedFd<'_>,
    path: &Path,
    links: Links,
    flags: OFlags,
) -> io::Result<OwnedFd> {
    let leaves = |part| matches!(part, Component::ParentDir | Component::RootDir);
    if links == Links::Refused && path.components().any(leaves) {
        return Err(Refused::Outside.into());
    }
    if path.as_os_str().is_empty() {
        // A look-up of `.` would need the right to search the folder.
        return top.try_clone_to_owned();
    }
    if !*HAS_OPENAT2 {
        return walk(top, path, links, flags);
    }
    let how = match links {
        Links::Refused => ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS,
        Links::InRoot => ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS,
    };
    match openat2(top, or_here(path), flags | OFlags::CLOEXEC, Mode::empty(), how) {
        // Something was renamed meanwhile, so the kernel is not sure. A service could repeat that forever.
        Err(Errno::AGAIN) => walk(top, path, links, flags),
        Err(Errno::LOOP) if links == Links::Refused => Err(Refused::Link.into()),
        result => Ok(result?),
    }
}

pub(super) fn stays_on_mount(top: BorrowedFd<'_>, path: &Path) -> bool {
    let how = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_XDEV;
    openat2(top, or_here(path), OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), how).is_ok()
}

/// The same as `openat2`, one name at a time. `..` goes back to a folder that is still held, so it cannot leave `top`.
fn walk(top: BorrowedFd<'_>, path: &Path, links: Links, flags: OFlags) -> io::Result<OwnedFd> {
    let mut ahead = steps(path);
    let mut held: Vec<OwnedFd> = Vec::new();
    let mut links_left = LINKS_MAX;
    while let Some(name) = ahead.pop() {
        if name == "/" {
            held.clear();
            continue;
        }
        if name == ".." {
            held.pop();
            continue;
        }
        let here = held.last().map_or(top, AsFd::as_fd);
        let itself = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let found = openat(here, &name, itself, Mode::empty())?;
        match Status::of(&found)?.kind {
            Kind::Link if links == Links::Refused => return Err(Refused::Link.into()),
            Kind::Link => {
                links_left = links_left.checked_sub(1).ok_or(Errno::LOOP)?;
                let target = OsString::from_vec(readlinkat(&found, c"", [])?.into_bytes());
                ahead.extend(steps(Path::new(&target)));
            }
            Kind::Folder => {
                if links == Links::Refused {
                    held.clear();
                }
                held.push(found);
            }
            _ if ahead.is_empty() && !flags.contains(OFlags::DIRECTORY) => return Ok(found),
            _ => return Err(Errno::NOTDIR.into()),
        }
    }
    held.pop().map_or_else(|| top.try_clone_to_owned(), Ok)
}

/// The parts of a path, the last one first.
pub(super) fn steps(path: &Path) -> Vec<OsString> {
    let parts = path.components().rev().filter(|part| *part != Component::CurDir);
    parts.map(|part| part.as_os_str().to_owned()).collect()
}

/// Linux has it since 5.6. The filter of a container around the agent may refuse it with any error.
static HAS_OPENAT2: LazyLock<bool> = LazyLock::new(|| {
    openat2(CWD, c"/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::empty()).is_ok()
});

/// As in the kernel.
pub(super) const LINKS_MAX: u32 = 40;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::super::Folder;
    use super::*;

    #[test]
    fn old_kernels_find_and_refuse_the_same() {
        let scratch = hedgerow_testkit::temp_dir();
        let path = |name| scratch.path().join(name);
        std::fs::create_dir_all(path("a/b")).unwrap();
        std::fs::write(path("a/file"), "").unwrap();
        for (link, target) in [("up", "../../.."), ("a/top", "/a"), ("a/in", "b"), ("ring", "ring")]
        {
            symlink(target, path(link)).unwrap();
        }
        let top = Folder::open(scratch.path()).unwrap();
        let describe = |found: io::Result<OwnedFd>| match found.and_then(Status::of) {
            Ok(status) => Ok(status.inode),
            Err(error) => Err(error.to_string()),
        };
        let names = ["a", "b", "file", "up", "top", "in", "ring", "none", ".."];
        for path in names
            .map(|one| names.map(|two| names.map(|it| [one, two, it].join("/"))))
            .as_flattened()
            .as_flattened()
        {
            for path in Path::new(path).ancestors().take(3) {
                let leaves = path.iter().any(|part| part == "..");
                for links in
                    [Links::InRoot, Links::Refused].into_iter().take(2 - usize::from(leaves))
                {
                    for flags in [OFlags::PATH, OFlags::PATH | OFlags::DIRECTORY] {
                        let new = describe(resolve(top.as_fd(), path, links, flags));
                        assert_eq!(
                            describe(walk(top.as_fd(), path, links, flags)),
                            new,
                            "{path:?}"
                        );
                    }
                }
            }
        }
    }
}
