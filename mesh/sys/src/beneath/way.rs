//! Where a path leads, and through which links. With it, a caller can follow the links that it trusts, and no others.

#![allow(clippy::disallowed_methods, reason = "it only looks, and the result has no links")]

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::fs::CWD;
use rustix::io::Errno;

use super::Status;
use super::resolve::{LINKS_MAX, steps};

/// What a path led to at one moment. Open `real` with [`Folder::open_real`](super::Folder::open_real): that fails if a
/// link has got into it since.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Way {
    /// The absolute path without links. Its end need not exist.
    pub real: PathBuf,
    /// The links that were followed, in their order.
    pub links: Vec<Link>,
}

/// A link on a [`Way`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Link {
    /// Where the link itself is, without links.
    pub path: PathBuf,
    /// Its owner and its times.
    pub status: Status,
}

impl Way {
    /// Follows `path` from the root. Nothing is opened.
    pub fn of(path: &Path) -> io::Result<Way> {
        Way::from(Path::new("/"), &std::path::absolute(path)?)
    }

    /// Follows `path` from the folder `real`, whose path has no links. Nothing is opened.
    pub fn from(real: &Path, path: &Path) -> io::Result<Way> {
        let mut way = Way { real: real.to_owned(), links: Vec::new() };
        let mut ahead = steps(path);
        while let Some(name) = ahead.pop() {
            if name == ".." {
                way.real.pop();
                continue;
            }
            way.real.push(name);
            let status = match Status::at(CWD, way.real.as_os_str()).map_err(io::Error::from) {
                Ok(status) if status.is_link() => status,
                Err(error) if !is_missing(&error) => return Err(error),
                _ => continue,
            };
            if way.links.len() == LINKS_MAX as usize {
                return Err(Errno::LOOP.into());
            }
            ahead.extend(steps(&fs::read_link(&way.real)?));
            way.links.push(Link { path: way.real.clone(), status });
            way.real.pop();
        }
        Ok(way)
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}
