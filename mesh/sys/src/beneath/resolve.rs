//! Resolves a path below a folder. Files are opened only with `O_PATH`, which calls no device driver and never blocks.

#![allow(clippy::disallowed_methods, reason = "this is the one way that the lint leaves")]

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, Path};
use std::sync::LazyLock;

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat, openat2, readlinkat};
use rustix::io::Errno;

use super::{Kind, Refused, Status, or_current_dir};

/// How a symlink in a path is treated.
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
    let escapes = |part| matches!(part, Component::ParentDir | Component::RootDir);
    if links == Links::Refused && path.components().any(escapes) {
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
    match openat2(top, or_current_dir(path), flags | OFlags::CLOEXEC, Mode::empty(), how) {
        // A concurrent rename keeps the kernel from verifying the result. A service could make every retry fail, so use
        // the fallback.
        Err(Errno::AGAIN) => walk(top, path, links, flags),
        Err(Errno::LOOP) if links == Links::Refused => Err(Refused::Link.into()),
        result => Ok(result?),
    }
}

pub(super) fn stays_on_mount(top: BorrowedFd<'_>, path: &Path) -> bool {
    let how = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS | ResolveFlags::NO_XDEV;
    openat2(top, or_current_dir(path), OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), how).is_ok()
}

/// Emulates `openat2`, one component at a time. `..` returns to a folder that is still open, so it cannot leave `top`.
fn walk(top: BorrowedFd<'_>, path: &Path, links: Links, flags: OFlags) -> io::Result<OwnedFd> {
    let mut remaining = reversed_components(path);
    let mut stack: Vec<OwnedFd> = Vec::new();
    let mut links_left = LINKS_MAX;
    while let Some(name) = remaining.pop() {
        if name == "/" {
            stack.clear();
            continue;
        }
        if name == ".." {
            stack.pop();
            continue;
        }
        let current = stack.last().map_or(top, AsFd::as_fd);
        let no_follow = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let found = openat(current, &name, no_follow, Mode::empty())?;
        match Status::of(&found)?.kind {
            Kind::Link if links == Links::Refused => return Err(Refused::Link.into()),
            Kind::Link => {
                links_left = links_left.checked_sub(1).ok_or(Errno::LOOP)?;
                let target = OsString::from_vec(readlinkat(&found, c"", [])?.into_bytes());
                remaining.extend(reversed_components(Path::new(&target)));
            }
            Kind::Folder => {
                if links == Links::Refused {
                    stack.clear();
                }
                stack.push(found);
            }
            _ if remaining.is_empty() && !flags.contains(OFlags::DIRECTORY) => return Ok(found),
            _ => return Err(Errno::NOTDIR.into()),
        }
    }
    stack.pop().map_or_else(|| top.try_clone_to_owned(), Ok)
}

/// The parts of a path, the last one first.
pub(super) fn reversed_components(path: &Path) -> Vec<OsString> {
    let parts = path.components().rev().filter(|part| *part != Component::CurDir);
    parts.map(|part| part.as_os_str().to_owned()).collect()
}

/// Linux has `openat2` since 5.6. The seccomp filter of a container around the agent may refuse the call with any
/// error.
static HAS_OPENAT2: LazyLock<bool> = LazyLock::new(|| {
    openat2(CWD, c"/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::empty()).is_ok()
});

/// The maximum number of symlinks in one path, as in the kernel.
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
                let escapes = path.iter().any(|part| part == "..");
                for links in
                    [Links::InRoot, Links::Refused].into_iter().take(2 - usize::from(escapes))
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
