//! Where the files of a project are: on this computer, or in memory.
//!
//! A pasted project is text from the network. It must not read the files of the computer that parses it.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::survey;

/// The folders of pasted projects are in this one. It is never opened.
const PASTED: &str = "/<pasted>";

#[derive(Clone, PartialEq, Eq, Default)]
pub(crate) enum Disk {
    #[default]
    Real,
    Pasted(Arc<Pasted>),
}

/// All paths are absolute.
#[derive(PartialEq, Eq)]
pub(crate) struct Pasted {
    pub(crate) folder: PathBuf,
    pub(crate) texts: BTreeMap<PathBuf, String>,
    /// The mounted files and folders whose content the mesh has.
    pub(crate) imports: Vec<PathBuf>,
}

impl Disk {
    pub(crate) fn is_pasted(&self) -> bool {
        matches!(self, Self::Pasted(_))
    }

    /// Whether there is something to read as text.
    pub(crate) fn has_text(&self, path: &Path) -> bool {
        match self {
            Self::Real => path.exists(),
            Self::Pasted(it) => it.texts.contains_key(path),
        }
    }

    /// Whether there is something to mount.
    pub(crate) fn exists(&self, path: &Path) -> bool {
        let overlaps = |import: &PathBuf| import.starts_with(path) || path.starts_with(import);
        match self {
            Self::Real => path.exists(),
            Self::Pasted(it) => it.imports.iter().any(overlaps),
        }
    }

    /// Whether something that exists is a file. None: that is unknown.
    pub(crate) fn is_file(&self, path: &Path) -> Option<bool> {
        (!self.is_pasted() && path.exists()).then(|| path.is_file())
    }

    /// Whether this is a folder without files.
    pub(crate) fn is_empty(&self, path: &Path) -> bool {
        !self.is_pasted() && survey::is_empty(path)
    }

    /// Whether a relative path has left a pasted project, which has nothing around it.
    pub(crate) fn is_astray(&self, path: &Path) -> bool {
        matches!(self, Self::Pasted(it) if !path.starts_with(&it.folder) && !self.has_text(path))
    }

    /// The problem with a missing file. `advice` is for files of this computer.
    pub(crate) fn lacks(&self, path: &Path, advice: &str) -> String {
        match self {
            Self::Real => format!("there is no file {}{advice}", path.display()),
            Self::Pasted(_) => not_pasted(shown(path).display()),
        }
    }
}

impl fmt::Debug for Disk {
    /// The texts have secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_pasted() { "Pasted" } else { "Real" })
    }
}

/// The sentence that refuses something of this computer to a pasted file.
pub fn not_pasted(what: impl fmt::Display) -> String {
    format!(
        "a pasted file cannot use {what}, because it gets nothing from the computer that serves the API: use `hedgerow run` on \
         the command line, where the files are"
    )
}

/// The folder of a pasted project.
pub(crate) fn folder_for(name: &str) -> PathBuf {
    Path::new(PASTED).join(name)
}

/// A path for people. In a pasted project, it begins in the folder.
pub(crate) fn shown(path: &Path) -> &Path {
    let Ok(below) = path.strip_prefix(PASTED) else { return path };
    let mut parts = below.components();
    parts.next();
    Some(parts.as_path()).filter(|it| it.file_name().is_some()).unwrap_or(Path::new("."))
}
