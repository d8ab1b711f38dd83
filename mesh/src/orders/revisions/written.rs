//! What a user has written for an order: files, variables and options.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use hedgerow_compose::{Compose, Files, Kept, volume_of_path};
use serde::{Deserialize, Serialize};

use crate::orders::listing::Listing;

/// The variables that describe the computer, and not the service.
const OF_THE_COMPUTER: [&str; 2] = ["HOME", "PWD"];

/// The sources of a [`Revision`](super::Revision). Paths begin in the folder of the first file.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Written {
    /// The files that were read. The main file comes first.
    pub files: Vec<WrittenFile>,
    /// The variables of the shell that the files use.
    pub variables: BTreeMap<String, String>,
    /// The mounted file or folder with which each volume begins.
    pub imports: BTreeMap<String, PathBuf>,
    /// A listing of each import. Release 0.4.0 has none for a folder whose texts are in the order.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(in crate::orders) listings: BTreeMap<String, Listing>,
    /// The options of `run`, each with its value: `--keep=disk`.
    pub options: Vec<String>,
    /// Whether the service file has `secrets`.
    pub has_secrets: bool,
    /// The names of the images that came from no registry.
    pub local_images: BTreeSet<String>,
    /// The files of variables that were read, but are not kept, because the service runs everywhere.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub withheld: Vec<PathBuf>,
    pub(in crate::orders) computer: Computer,

    /// The writable mounted paths that this computer lacks, by their volumes, until `run` has named them.
    #[serde(skip)]
    pub(in crate::orders) missing: BTreeMap<String, PathBuf>,
}

/// Where a compose project was read. With this, an edit finds the same paths.
#[derive(Clone, Default, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::orders) struct Computer {
    /// The absolute path of the folder of the first file.
    pub(in crate::orders) folder: Option<PathBuf>,
    /// Those of [`OF_THE_COMPUTER`] that the project has asked for.
    pub(in crate::orders) variables: BTreeMap<String, String>,
}

impl PartialEq for Computer {
    /// The same files with the same result are no new revision, wherever they are read.
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// A file of a [`Revision`](super::Revision).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WrittenFile {
    /// Its path.
    pub path: PathBuf,
    /// What it is.
    pub kind: FileKind,
    /// Its content.
    pub text: String,
}

/// What a [`WrittenFile`] is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum FileKind {
    /// A service file.
    Service,
    /// A compose file that was given to `run`, or that `run` has found.
    Compose,
    /// A compose file that another one names.
    Included,
    /// Lines such as `NAME=value`.
    Variables,
    /// A secret. A kind of a later release counts as one.
    #[serde(other)]
    Secret,
}

impl Written {
    pub(in crate::orders) fn add_file(&mut self, path: &Path, kind: FileKind, text: String) {
        // JSON strings must be UTF-8.
        self.files.push(WrittenFile {
            path: path.to_string_lossy().into_owned().into(),
            kind,
            text,
        });
    }

    /// `variables` are those of the shell that the project has asked for.
    pub(in crate::orders) fn add_project(
        &mut self,
        files: &Files,
        compose: &Compose,
        variables: BTreeMap<String, String>,
    ) {
        let named: Vec<PathBuf> = files.paths().iter().map(|path| plain(path)).collect();
        let folder = named[0].parent().unwrap_or(&named[0]);
        let mut sources: Vec<_> = compose.sources.iter().collect();
        sources
            .sort_by_key(|it| named.iter().position(|path| *path == it.path).unwrap_or(usize::MAX));
        for source in sources {
            let kind = match (source.is_env, named.contains(&source.path)) {
                (true, _) => FileKind::Variables,
                (false, true) => FileKind::Compose,
                (false, false) => FileKind::Included,
            };
            self.add_file(&relative(&source.path, folder), kind, source.text.clone());
        }
        let imports =
            compose.imports.iter().map(|it| (it.volume.clone(), relative(&it.path, folder)));
        self.imports = imports.filter(|(_, path)| path.to_str().is_some()).collect();
        let missing = compose
            .paths
            .iter()
            .filter(|it| it.kept == Kept::State && it.is_writable && !it.exists);
        self.missing =
            missing.map(|it| (volume_of_path(folder, &it.path), it.path.clone())).collect();
        self.computer.folder = folder.to_str().map(PathBuf::from);
        (self.computer.variables, self.variables) =
            variables.into_iter().partition(|(name, _)| OF_THE_COMPUTER.contains(&&**name));
    }

    /// The absolute paths of [`Written::imports`], on the computer that has read the files.
    pub(in crate::orders) fn import_paths(&self) -> BTreeMap<String, PathBuf> {
        let Some(folder) = &self.computer.folder else { return BTreeMap::new() };
        self.imports.iter().map(|(name, path)| (name.clone(), plain(&folder.join(path)))).collect()
    }

    /// The absolute path and the text of each file, on the computer that has read it. The main file comes first.
    pub(in crate::orders) fn texts(&self) -> impl Iterator<Item = (PathBuf, &str)> {
        self.files.iter().filter_map(|file| {
            Some((plain(&self.computer.folder.as_ref()?.join(&file.path)), &*file.text))
        })
    }

    /// Whether a mounted folder has a volume that keeps its data.
    pub(in crate::orders) fn keeps_folders(&self) -> bool {
        self.listings.values().any(|it| it.is_kept)
    }

    /// Keeps only the names of the files of variables.
    pub(in crate::orders) fn withhold_variables(&mut self) {
        let files = self.files.extract_if(.., |file| file.kind == FileKind::Variables);
        self.withheld = files.filter(|it| !it.text.trim().is_empty()).map(|it| it.path).collect();
    }
}

impl std::fmt::Debug for Written {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(&self.files).finish()
    }
}

impl std::fmt::Debug for WrittenFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.path.fmt(f)
    }
}

/// The absolute path without `.` and `..`, as the reader of compose files makes it.
fn plain(path: &Path) -> PathBuf {
    let absolute =
        std::path::absolute(Path::new(".").join(path)).unwrap_or_else(|_| path.to_owned());
    absolute.components().fold(PathBuf::new(), |mut plain, part| {
        match part {
            Component::ParentDir => drop(plain.pop()),
            part => plain.push(part),
        }
        plain
    })
}

/// The relative path from `folder` to `path`. A path that is neither in the folder nor beside it stays absolute.
fn relative(path: &Path, folder: &Path) -> PathBuf {
    let parent = folder.parent().filter(|parent| parent.parent().is_some());
    let beside = || Some(Path::new("..").join(path.strip_prefix(parent?).ok()?));
    path.strip_prefix(folder)
        .map(Path::to_owned)
        .ok()
        .or_else(beside)
        .unwrap_or_else(|| path.to_owned())
}
