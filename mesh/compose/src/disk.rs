//! Where the files of a project are: on this computer, or in memory.
//!
//! A pasted project is text that arrives through the API. Such a project must not read the files of the computer that
//! parses it.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::survey;

/// The parent of the virtual folders of pasted projects that have no real folder.
pub const PASTED: &str = "/<pasted>";

#[derive(Clone, PartialEq, Eq, Default)]
pub(crate) enum Disk {
    #[default]
    Real,
    Pasted(Arc<Pasted>),
}

/// The files of a pasted project. All paths are absolute.
#[derive(PartialEq, Eq)]
pub(crate) struct Pasted {
    /// The name of the service.
    pub(crate) name: String,
    /// The base of relative paths. This folder is never opened.
    pub(crate) folder: PathBuf,
    pub(crate) texts: BTreeMap<PathBuf, String>,
    /// The mounted files and folders whose content the mesh has.
    pub(crate) imports: Vec<PathBuf>,
}

impl Disk {
    pub(crate) fn is_pasted(&self) -> bool {
        matches!(self, Self::Pasted(_))
    }

    /// Whether the path can be read as a text file.
    pub(crate) fn has_text(&self, path: &Path) -> bool {
        match self {
            Self::Real => path.exists(),
            Self::Pasted(it) => it.texts.contains_key(path),
        }
    }

    /// Whether the path exists as the source of a mount.
    pub(crate) fn exists(&self, path: &Path) -> bool {
        let overlaps = |import: &PathBuf| import.starts_with(path) || path.starts_with(import);
        match self {
            Self::Real => path.exists(),
            Self::Pasted(it) => it.imports.iter().any(overlaps),
        }
    }

    /// Whether the path is a file. None: the path is missing, or the project is pasted.
    pub(crate) fn is_file(&self, path: &Path) -> Option<bool> {
        (!self.is_pasted() && path.exists()).then(|| path.is_file())
    }

    /// Whether this is a folder without files.
    pub(crate) fn is_empty(&self, path: &Path) -> bool {
        !self.is_pasted() && survey::is_empty(path)
    }

    /// Whether `text` starts in the virtual folder of a pasted project, and leads to a `path` outside of it.
    pub(crate) fn escapes_project(&self, text: &str, path: &Path) -> bool {
        let Self::Pasted(it) = self else { return false };
        let begins_inside = !text.starts_with(['/', '~']) || text.starts_with(PASTED);
        begins_inside
            && it.folder.starts_with(PASTED)
            && !path.starts_with(&it.folder)
            && !self.has_text(path)
    }

    /// The name of the service of a pasted project.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Real => None,
            Self::Pasted(it) => Some(&it.name),
        }
    }

    /// The error message for a missing file. `advice` is appended unless the project is pasted.
    pub(crate) fn missing_message(&self, path: &Path, advice: &str) -> String {
        match self {
            Self::Real => format!("there is no file {}{advice}", path.display()),
            Self::Pasted(_) => not_pasted(shown(path).display()),
        }
    }
}

impl fmt::Debug for Disk {
    /// Omits the file contents, which may have secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_pasted() { "Pasted" } else { "Real" })
    }
}

/// The error message for a pasted file that refers to something on this computer.
pub fn not_pasted(what: impl fmt::Display) -> String {
    format!(
        "a pasted file cannot use {what}, because it gets nothing from the computer that serves the API: use `hedgerow run` on \
         the command line, where the files are"
    )
}

/// The virtual folder of a pasted project.
pub(crate) fn folder_for(name: &str) -> PathBuf {
    Path::new(PASTED).join(name)
}

/// The path for messages, without the virtual folder.
pub(crate) fn shown(path: &Path) -> &Path {
    let Ok(below) = path.strip_prefix(PASTED) else { return path };
    let mut parts = below.components();
    parts.next();
    Some(parts.as_path()).filter(|it| it.file_name().is_some()).unwrap_or(Path::new("."))
}
