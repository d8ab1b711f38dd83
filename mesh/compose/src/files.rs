//! Finds the compose files of a project: from the user's arguments, from `COMPOSE_FILE`, or by their default names.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::budget::Budget;
use crate::disk::{Disk, Pasted, folder_for};
use crate::error::{ComposeError, Place};
use crate::mounts::normalized;
use crate::variables::Variables;
use crate::warnings::Warnings;
use crate::{project, service_name};

/// The names that Docker looks for. The first one wins.
const DEFAULT_NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The compose files of one project. Each file overrides the files before it. Relative paths start in the folder of the
/// first file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Files {
    /// Never empty.
    pub(crate) paths: Vec<PathBuf>,
    /// An additional folder whose `.env` overrides the `.env` next to the first file.
    pub(crate) start: Option<PathBuf>,
    /// False: the caller's variables take the place of `.env`.
    pub(crate) reads_dot_env: bool,
    pub(crate) warnings: Vec<(Place, String)>,
    pub(crate) disk: Disk,
}

/// The names in a project.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Outline {
    /// The name of the project's service in the mesh.
    pub name: String,
    /// The keys below `services`, whatever their profiles are.
    pub containers: Vec<String>,
}

impl Files {
    /// Exactly these files, as with `docker compose -f`.
    pub fn listed(first: PathBuf, others: impl IntoIterator<Item = PathBuf>) -> Self {
        let paths = std::iter::once(first).chain(others).collect();
        Self::of_paths(paths)
    }

    /// The same project, but its `.env` is not read, as with `docker compose --env-file`.
    #[must_use]
    pub fn without_dot_env(self) -> Self {
        Self { reads_dot_env: false, ..self }
    }

    /// Turns these files into an in-memory project for the service `name`. The project can read only `texts`, and only
    /// `imports` have content to mount. Relative paths start in the absolute `folder`, or else in a virtual folder.
    #[must_use]
    pub fn pasted(
        self,
        (name, folder): (&str, Option<PathBuf>),
        texts: BTreeMap<PathBuf, String>,
        imports: Vec<PathBuf>,
    ) -> Self {
        let name = service_name(name);
        let folder = folder.unwrap_or_else(|| folder_for(&name));
        let resolve = |path: PathBuf| normalized(&folder.join(path));
        let paths = self.paths.into_iter().map(resolve).collect();
        let texts = texts.into_iter().map(|(path, text)| (resolve(path), text)).collect();
        let imports = imports.into_iter().map(resolve).collect();
        let disk = Disk::Pasted(Arc::new(Pasted { name, folder, texts, imports }));
        Self { disk, ..Self::of_paths(paths) }
    }

    /// The files that `docker compose` finds in the current folder, or above it. None: there are none.
    ///
    /// # Errors
    /// The file `.env` is invalid.
    pub fn here(environment: Environment<'_>) -> Result<Option<Self>, ComposeError> {
        let here = Path::new("");
        if let Some(files) = Self::of_variable(here, environment)? {
            return Ok(Some(files));
        }
        Ok(Self::here_or_above().map(|files| Self { start: Some(here.to_owned()), ..files }))
    }

    /// As [`Files::here`] and [`Files::without_dot_env`]. No `.env` has a say in which files are found.
    pub fn here_without_dot_env(environment: Environment<'_>) -> Option<Self> {
        let found = Self::of_list(Path::new(""), environment).or_else(Self::here_or_above);
        found.map(Self::without_dot_env)
    }

    /// The files that `docker compose` finds in this folder. If `path` is a file with a default name, such as
    /// `compose.yaml`, its override file or the other files of `COMPOSE_FILE` are added. Any other file is used alone.
    ///
    /// # Errors
    /// The folder has no compose file, or its `.env` is invalid.
    pub fn at(path: &Path, environment: Environment<'_>) -> Result<Self, ComposeError> {
        if path.is_dir() {
            let found =
                Self::of_variable(path, environment)?.or_else(|| Self::by_default_names(path));
            let problem = "this folder has no compose.yaml or docker-compose.yml: name a file";
            return found.ok_or_else(|| Place::of_file(path).error(problem));
        }
        let mut files = Self::listed(path.to_owned(), []);
        if !DEFAULT_NAMES.iter().any(|name| path.ends_with(name)) {
            return Ok(files);
        }
        let folder = folder_of(path);
        match Self::of_variable(folder, environment)? {
            Some(all) if all.paths.iter().any(|it| is_same(it, path)) => return Ok(all),
            Some(_) => {
                let text = "COMPOSE_FILE does not name this file, so it has no effect. To use it, run the folder";
                files.warnings.push((Place::of_file(path), text.to_owned()));
            }
            None => {}
        }
        files.add_first(folder, &OVERRIDES);
        Ok(files)
    }

    /// The base file, which the other files override.
    pub fn first(&self) -> &Path {
        &self.paths[0]
    }

    /// The names in the project. The keys of its containers are not checked.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn outline(&self, environment: Environment<'_>) -> Result<Outline, ComposeError> {
        let budget = Budget::on(&self.disk);
        let project = project::load(self, environment, &budget, &mut Warnings::default())?;
        let all = project.file.get("services").and_then(|it| it.map().ok());
        let containers = all.into_iter().flatten().map(|(key, _)| key.name.clone()).collect();
        Ok(Outline { name: service_name(&project.name), containers })
    }

    /// All files, in the order in which they are read.
    pub fn paths(&self) -> &[PathBuf] {
        &self.paths
    }

    fn of_paths(paths: Vec<PathBuf>) -> Self {
        Self { paths, start: None, reads_dot_env: true, warnings: Vec::new(), disk: Disk::Real }
    }

    fn here_or_above() -> Option<Self> {
        let current = std::env::current_dir().unwrap_or_default();
        let mut folders = std::iter::once(Path::new("")).chain(current.ancestors().skip(1));
        folders.find_map(Self::by_default_names)
    }

    fn by_default_names(folder: &Path) -> Option<Self> {
        let mut files = Self::of_paths(Vec::new());
        files.add_first(folder, &DEFAULT_NAMES)?;
        files.add_first(folder, &OVERRIDES);
        Some(files)
    }

    /// Adds the first of these files that exists.
    fn add_first(&mut self, folder: &Path, names: &[&str]) -> Option<()> {
        let mut found = names.iter().map(|name| folder.join(name)).filter(|path| path.is_file());
        let first = found.next()?;
        let text = format!("this file is not read, because there is {}", first.display());
        self.warnings.extend(found.map(|other| (Place::of_file(&other), text.clone())));
        self.paths.push(first);
        Some(())
    }

    fn of_variable(
        folder: &Path,
        environment: Environment<'_>,
    ) -> Result<Option<Self>, ComposeError> {
        let budget = Budget::default();
        let mut variables = Variables::new(environment, &budget);
        // The warnings are dropped here, because loading the project reads `.env` again and reports them.
        variables.add_folder(folder, &mut Warnings::default())?;
        Ok(Self::of_list(folder, &|name| variables.get(name)))
    }

    /// The files that `COMPOSE_FILE` lists.
    fn of_list(folder: &Path, environment: Environment<'_>) -> Option<Self> {
        let get = |name| environment(name).filter(|value| !value.is_empty());
        let separator = get("COMPOSE_PATH_SEPARATOR").unwrap_or_else(|| ":".to_owned());
        let list = get("COMPOSE_FILE").unwrap_or_default();
        let mut paths =
            list.split(&separator).filter(|it| !it.is_empty()).map(|it| folder.join(it));
        let files = paths.next().map(|first| Self::listed(first, paths));
        files.map(|files| Self { start: Some(folder.to_owned()), ..files })
    }
}

/// The folder part of a path. Empty for a bare file name.
pub(crate) fn folder_of(file: &Path) -> &Path {
    file.parent().unwrap_or(file)
}

/// The absolute path, without `.` and `..`.
pub(crate) fn absolute(path: &Path) -> Result<PathBuf, ComposeError> {
    let resolved = std::path::absolute(Path::new(".").join(path));
    let missing = |error| Place::of_file(path).error(format!("cannot find this path: {error}"));
    resolved.map(|it| normalized(&it)).map_err(missing)
}

/// Whether both paths lead to one file or folder that exists.
pub(crate) fn is_same(one: &Path, other: &Path) -> bool {
    let real = |path| Path::new(".").join(path).canonicalize().ok();
    real(one).is_some_and(|one| Some(one) == real(other))
}
