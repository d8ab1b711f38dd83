//! Golden hashes: the known trace hashes of some runs.
//!
//! A run is the same in every build, process and machine. `netsim/golden.txt` has one line for each run, with
//! its trace hash and its replay line. The tests compare the hashes in a debug build, and CI compares them in
//! a release build. A change of the core or of the simulator changes hashes. Then write the file again with
//! `netsim golden --write`, so the commit shows that the change was intended.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::campaign;
use crate::replay::Replay;

/// The path of the file in the workspace.
pub const FILE: &str = "netsim/golden.txt";

/// A run with another hash than in the file.
#[derive(Clone, Debug)]
pub struct Changed {
    /// The line that repeats the run.
    pub line: String,
    /// The hash in the file.
    pub was: String,
    /// The hash now.
    pub is: String,
}

/// The runs in the file at `path` whose hash has changed.
///
/// # Errors
/// The file cannot be read or has a wrong format.
pub fn changed(path: &Path) -> Result<Vec<Changed>> {
    let text =
        std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    let mut changed = Vec::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let (was, line) = line.split_once(' ').with_context(|| {
            format!("{}: `{line}` is not a hash with a replay line", path.display())
        })?;
        let is = hash(line)?;
        if is != was {
            changed.push(Changed { line: line.to_owned(), was: was.to_owned(), is });
        }
    }
    Ok(changed)
}

/// The text of the file with the current hashes of the same runs.
///
/// # Errors
/// The same as for [`changed`].
pub fn renewed(path: &Path) -> Result<String> {
    let text =
        std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    let mut renewed = String::new();
    for line in text.lines() {
        match line.split_once(' ').filter(|_| !line.starts_with('#')) {
            Some((_, run)) => writeln!(renewed, "{} {run}", hash(run)?)?,
            None => writeln!(renewed, "{line}")?,
        }
    }
    Ok(renewed)
}

/// The path of the file, relative to the working directory.
///
/// # Errors
/// The file is not there, because this is not the workspace.
pub fn file() -> Result<PathBuf> {
    let path = PathBuf::from(FILE);
    ensure!(path.is_file(), "there is no {FILE} here: run this in the workspace");
    Ok(path)
}

fn hash(line: &str) -> Result<String> {
    let plan = line.parse::<Replay>()?.plan()?;
    let outcome = campaign::run(&plan, None);
    Ok(blake3::Hash::from(outcome.trace).to_hex()[..HASH_DIGITS].to_owned())
}

/// The length of a stored hash, which is enough to distinguish two runs.
const HASH_DIGITS: usize = 32;
