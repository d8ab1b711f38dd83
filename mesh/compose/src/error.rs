//! Errors with their file positions.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// A position in a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Place {
    /// The file.
    pub file: Arc<Path>,
    /// The line, counted from 1. 0 means the entire file.
    pub line: usize,
    /// The column, counted from 1.
    pub column: usize,
}

/// Why a compose file cannot be run.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{at}: {problem}")]
pub struct ComposeError {
    /// The position of the error.
    pub at: Place,
    /// What is wrong, and what to write instead.
    pub problem: String,
}

impl Place {
    pub(crate) fn of_file(file: &Path) -> Self {
        Self { file: file.into(), line: 0, column: 0 }
    }

    pub(crate) fn error(&self, problem: impl Into<String>) -> ComposeError {
        ComposeError { at: self.clone(), problem: problem.into() }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = crate::disk::shown(&self.file).display();
        match self.line {
            0 => write!(f, "{file}"),
            line => write!(f, "{file}:{line}:{}", self.column),
        }
    }
}
