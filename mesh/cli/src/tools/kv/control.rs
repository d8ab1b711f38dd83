//! The service's side of `control.sock`. One line asks for a commit: the standby must hold everything that
//! was written so far.
//!
//! The agent answers through the shim. While no agent runs, the request waits. If the shim ends, no answer comes, and
//! it is unknown whether the standby has stored the state.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

/// A connection that is opened at the first use.
#[derive(Debug)]
pub(super) struct Control {
    path: PathBuf,
    open: Option<BufReader<UnixStream>>,
}

/// The result of a commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Committed {
    /// The standby has stored the state.
    Stored,
    /// No other board has the state, and the service file says not to wait longer.
    Unprotected,
    /// The epoch has ended, so another board may hold the state or not.
    Unknown,
}

impl Control {
    /// Opens no connection yet.
    pub(super) fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), open: None }
    }

    /// Asks for a commit and waits for the answer, without a time limit.
    pub(super) fn commit(&mut self) -> Committed {
        self.ask().unwrap_or_else(|_| {
            self.open = None;
            Committed::Unknown
        })
    }

    fn ask(&mut self) -> io::Result<Committed> {
        if self.open.is_none() {
            self.open = Some(BufReader::new(UnixStream::connect(&self.path)?));
        }
        let Some(open) = &mut self.open else { return Ok(Committed::Unknown) };
        open.get_mut().write_all(b"commit\n")?;
        let mut line = String::new();
        if open.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(match line.split_whitespace().next() {
            Some("ok") => Committed::Stored,
            Some("unprotected") => Committed::Unprotected,
            _ => Committed::Unknown,
        })
    }
}
