//! Resolves a path, and records the symlinks in it. So a caller can follow only the symlinks that it trusts.

#![allow(clippy::disallowed_methods, reason = "it only looks, and the result has no links")]

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::fs::CWD;
use rustix::io::Errno;

use super::Status;
use super::resolve::{LINKS_MAX, reversed_components};

/// What a path resolved to at one moment. Open `real` with [`Folder::open_real`](super::Folder::open_real), which fails
/// if a component has become a link since then.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Resolution {
    /// The absolute path without links. Its end need not exist.
    pub real: PathBuf,
    /// The links that were followed, in their order.
    pub links: Vec<Link>,
}

/// A link in a [`Resolution`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Link {
    /// Where the link itself is, without links.
    pub path: PathBuf,
    /// Its owner and its times.
    pub status: Status,
}

impl Resolution {
    /// Follows `path` from the root. Nothing is opened.
    pub fn of(path: &Path) -> io::Result<Resolution> {
        Resolution::from(Path::new("/"), &std::path::absolute(path)?)
    }

    /// Follows `path` from the folder `real`, whose path has no links. Nothing is opened.
    pub fn from(real: &Path, path: &Path) -> io::Result<Resolution> {
        let mut resolution = Resolution { real: real.to_owned(), links: Vec::new() };
        let mut remaining = reversed_components(path);
        while let Some(name) = remaining.pop() {
            if name == ".." {
                resolution.real.pop();
                continue;
            }
            resolution.real.push(name);
            let status = match Status::at(CWD, resolution.real.as_os_str()).map_err(io::Error::from)
            {
                Ok(status) if status.is_link() => status,
                Err(error) if !is_missing(&error) => return Err(error),
                _ => continue,
            };
            if resolution.links.len() == LINKS_MAX as usize {
                return Err(Errno::LOOP.into());
            }
            remaining.extend(reversed_components(&fs::read_link(&resolution.real)?));
            resolution.links.push(Link { path: resolution.real.clone(), status });
            resolution.real.pop();
        }
        Ok(resolution)
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}
