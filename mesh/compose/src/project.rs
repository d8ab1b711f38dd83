//! Merges the files of a project into one tree, in Docker's order. First the variables, `include` and `extends` of a
//! file are resolved. Then the file overrides the files before it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::budget::Budget;
use crate::error::{ComposeError, Place};
use crate::files::{Files, absolute, folder_of, is_same};
use crate::merge::{self, merge, without_tags};
use crate::mounts::normalized;
use crate::variables::{PROJECT_NAME, Variables};
use crate::warnings::Warnings;
use crate::yaml::{Node, Value};
use crate::{extends, file, keys, service_name, settings, volume_names, yaml};

/// The maximum number of times that a compose file is read for one project.
const FILES_MAX: usize = 256;
/// The maximum nesting depth of `include`.
const INCLUDE_DEPTH_MAX: usize = 16;
/// The keys at the top of a file that `include` imports.
const INCLUDED: [&str; 5] = ["services", "volumes", "networks", "secrets", "configs"];

/// The merged files of a project.
pub(crate) struct Project<'a> {
    pub(crate) file: Node,
    /// The absolute path of the folder of the first file.
    pub(crate) folder: PathBuf,
    pub(crate) folders: Folders,
    pub(crate) variables: Variables<'a>,
    /// The explicit name of the project, or else the name of the folder.
    pub(crate) name: String,
    pub(crate) is_named: bool,
    /// The absolute path of each file that an `include` names.
    pub(crate) included: Vec<PathBuf>,
}

/// The base folder for the relative paths of each file.
#[derive(Default)]
pub(crate) struct Folders(Vec<(Arc<Path>, PathBuf)>);

impl Folders {
    /// The absolute base folder for the value at this file position.
    pub(crate) fn of(&self, at: &Place) -> Option<&Path> {
        // One file can be parsed twice with different folders. The values from one parse share one `Arc`.
        self.0.iter().find(|(file, _)| Arc::ptr_eq(file, &at.file)).map(|(_, folder)| &**folder)
    }
}

/// Reads the files of one project.
pub(crate) struct Loader<'a> {
    pub(crate) budget: &'a Budget,
    warnings: &'a mut Warnings,
    folders: Folders,
    /// The files whose `include` is being read.
    including: Vec<Arc<Path>>,
    included: Vec<PathBuf>,
}

pub(crate) fn load<'a>(
    files: &Files,
    environment: &'a dyn Fn(&str) -> Option<String>,
    budget: &'a Budget,
    warnings: &mut Warnings,
) -> Result<Project<'a>, ComposeError> {
    files.warnings.iter().for_each(|(at, text)| warnings.add(at, text));
    let first_folder = folder_of(files.first());
    let folder = absolute(first_folder)?;
    let mut loader = Loader {
        budget,
        warnings,
        folders: Folders::default(),
        including: Vec::new(),
        included: Vec::new(),
    };
    let mut documents = Vec::new();
    for path in &files.paths {
        documents.extend(loader.parse(path, &folder)?);
    }
    let mut variables = Variables::new(environment, budget);
    let start = files.start.as_deref().filter(|start| !is_same(start, first_folder));
    for folder in start.into_iter().chain([first_folder]).filter(|_| files.reads_dot_env) {
        variables.add_folder(folder, loader.warnings)?;
    }
    let explicit = explicit_name(&documents, &variables)?;
    let is_named = explicit.is_some();
    let folder_name = folder.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let pasted_name = files.disk.name().filter(|name| *name != service_name(&folder_name));
    let name = explicit.or(pasted_name.map(str::to_owned)).unwrap_or(folder_name);
    variables.project_name = Some(docker_name(&name));
    let empty = || Place::of_file(files.first()).error("this file is empty");
    let file = loader.combine(documents, &variables)?.ok_or_else(empty)?;
    let Loader { folders, included, .. } = loader;
    Ok(Project { file, folder, folders, variables, name, is_named, included })
}

/// The name of the project, if a variable or a file gives one.
fn explicit_name(
    documents: &[Node],
    variables: &Variables<'_>,
) -> Result<Option<String>, ComposeError> {
    if let Some(name) = variables.get(PROJECT_NAME).filter(|name| !name.is_empty()) {
        return Ok(Some(name));
    }
    let Some(mut name) = documents.iter().rev().find_map(|it| it.get("name")).cloned() else {
        return Ok(None);
    };
    variables.expand(&mut name, &mut Warnings::default())?;
    let text = name.text()?;
    if !text.is_empty() && !text.contains(|it: char| it.is_ascii_alphanumeric()) {
        return Err(
            name.error(format!("`{text}` cannot be a name: use the letters a to z, or digits. If an earlier release runs this file, write `compose` to keep that service"))
        );
    }
    Ok(Some(text.to_owned()))
}

/// The name that Docker gives to the project.
fn docker_name(name: &str) -> String {
    let is_kept = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let name: String = name.to_lowercase().chars().filter(is_kept).collect();
    name.trim_start_matches(['-', '_']).to_owned()
}

impl Loader<'_> {
    /// The documents of a file whose relative paths begin in the absolute `folder`.
    fn parse(&mut self, path: &Path, folder: &Path) -> Result<Vec<Node>, ComposeError> {
        if self.folders.0.len() == FILES_MAX {
            let problem = format!("a project has {FILES_MAX} compose files at most: split it");
            return Err(Place::of_file(path).error(problem));
        }
        let file = Arc::from(path);
        let documents =
            yaml::parse(&file, &file::read_text(path, false, self.budget)?.text, self.budget)?;
        self.folders.0.push((file, folder.to_owned()));
        Ok(documents)
    }

    /// Merges the documents. None: the list is empty.
    fn combine(
        &mut self,
        documents: Vec<Node>,
        variables: &Variables<'_>,
    ) -> Result<Option<Node>, ComposeError> {
        let mut merged = None;
        for mut document in documents {
            variables.expand(&mut document, self.warnings)?;
            keys::FILE.check(&document, self.warnings)?;
            for item in document.remove("include").as_ref().map_or(&[][..], Node::items) {
                if let Some(included) = self.include(item, variables)? {
                    self.warn_of_same_keys(&included, &document, &item.at);
                    document = merge(included, document, self.budget)?;
                }
            }
            extends::resolve(&mut document, self, variables)?;
            merged = Some(without_tags(match merged {
                Some(before) => merge(before, document, self.budget)?,
                None => document,
            }));
        }
        Ok(merged)
    }

    /// Loads one item of `include`.
    fn include(
        &mut self,
        item: &Node,
        outer: &Variables<'_>,
    ) -> Result<Option<Node>, ComposeError> {
        let list = match item.value {
            Value::Map(_) => {
                keys::INCLUDE.check(item, self.warnings)?;
                item.get("path").map_or(&[][..], Node::items)
            }
            _ => item.items(),
        };
        let paths = list.iter().map(|it| self.file(it)).collect::<Result<Vec<_>, _>>()?;
        let first = paths.first().ok_or_else(|| item.error("`path` is missing: name a file"))?;
        let folder = match item.get("project_directory") {
            Some(folder) => self.path(folder)?,
            None => folder_of(first).to_owned(),
        };
        self.including.push(item.at.file.clone());
        if self.including.len() > INCLUDE_DEPTH_MAX {
            return Err(item.error(format!(
                "more than {INCLUDE_DEPTH_MAX} files include each other in a row: include this one further up"
            )));
        }
        let mut documents = Vec::new();
        for path in &paths {
            if self.including.iter().any(|other| is_same(other, path)) {
                let path = path.display();
                return Err(item.error(format!("{path} includes itself in a cycle: remove this")));
            }
            documents.extend(self.parse(path, &folder)?);
        }
        self.included.extend(paths);
        let get = |name: &str| outer.get(name);
        let mut variables = Variables::new(&get, self.budget);
        match item.get("env_file") {
            Some(list) => {
                let files = list.items().iter().map(|it| self.file(it));
                variables.add_files(&files.collect::<Result<Vec<_>, _>>()?, self.warnings)?;
            }
            None => variables.add_folder(&folder, self.warnings)?,
        }
        let included = self.combine(documents, &variables)?;
        self.including.pop();
        included.map(|file| self.export(file, &variables)).transpose()
    }

    /// Docker merges what has the same key. Two stacks may each have a `db`, and do not mean to share it. `document` has
    /// the files that were included earlier, and `include` is a place in the including file, which may override them.
    fn warn_of_same_keys(&mut self, included: &Node, document: &Node, include: &Place) {
        for (kind, what) in [("services", "container"), ("volumes", "volume")] {
            let [new, earlier] = [included, document]
                .map(|file| file.get(kind).and_then(|all| all.map().ok()).unwrap_or_default());
            let earlier: BTreeMap<&str, _> =
                earlier.iter().map(|(key, node)| (&*key.name, (key, node))).collect();

            for (key, node) in new {
                let Some((other, other_node)) = earlier.get(&*key.name) else { continue };
                let is_shared = kind == "volumes"
                    && (volume_names::is_named(node) || volume_names::is_named(other_node));
                if !is_shared && other.at.file != include.file && other.at.file != key.at.file {
                    let text = format!(
                        "`{}` is also at {}, so both are one {what}. If they must be two, rename one",
                        key.name, other.at
                    );
                    self.warnings.add(&key.at, text);
                }
            }
        }
    }

    /// The parts of an included file that the including file gets. References to variables are resolved now, because
    /// the including file has other variables.
    fn export(&mut self, mut file: Node, variables: &Variables<'_>) -> Result<Node, ComposeError> {
        if let Some(node) = file.get(settings::KEY) {
            let text = "has no effect in an included file: write it in the file that you run";
            self.warnings.add(&node.at, format_args!("`{}` {text}", settings::KEY));
        }
        if let Value::Map(map) = &mut file.value {
            map.retain(|(key, _)| INCLUDED.contains(&&*key.name));
        }
        for (_, service) in file.get_mut("services").map_or(&mut [][..], Node::entries_mut) {
            if let Some(names) = service.get_mut("environment") {
                inherit_variables(names, variables)?;
            }
            if let Some(names) = service.get_mut("build").and_then(|it| it.get_mut("args")) {
                inherit_variables(names, variables)?;
            }
        }
        for kind in ["secrets", "configs"] {
            for (_, declared) in file.get_mut(kind).map_or(&mut [][..], Node::entries_mut) {
                for (key, node) in declared.entries_mut() {
                    let name = node.text().ok().filter(|_| key.name == "environment");
                    if let Some(value) = name.and_then(|name| variables.get(name)) {
                        self.budget.spend_at(value.len(), &key.at)?;
                        (key.name, node.value) = ("content".to_owned(), Value::Text(value));
                    }
                }
            }
        }
        Ok(file)
    }

    /// The `services` of the file that `extends` names here.
    pub(crate) fn services_of(
        &mut self,
        path: &Path,
        variables: &Variables<'_>,
    ) -> Result<Node, ComposeError> {
        let mut documents = self.parse(path, folder_of(path))?.into_iter();
        let mut services = documents.find_map(|mut it| it.remove("services")).ok_or_else(|| {
            Place::of_file(path).error("there is no `services`: write all services below this key")
        })?;
        variables.expand(&mut services, self.warnings)?;
        Ok(services)
    }

    /// The absolute path of the file that this value names.
    pub(crate) fn file(&self, node: &Node) -> Result<PathBuf, ComposeError> {
        let (text, path) = (node.text()?, self.path(node)?);
        if text.contains("://") || text.starts_with("git@") {
            return Err(node.error("Hedgerow reads local files only: download this one first"));
        }
        match self.budget.disk.has_text(&path) {
            true => Ok(path),
            false => Err(node.error(self.budget.disk.missing_message(&path, ""))),
        }
    }

    fn path(&self, node: &Node) -> Result<PathBuf, ComposeError> {
        let folder = self.folders.of(&node.at).expect("each value is from a file of this loader");
        Ok(normalized(&folder.join(node.text()?)))
    }
}

/// Sets each name without a value to the value of the variable with that name.
fn inherit_variables(names: &mut Node, variables: &Variables<'_>) -> Result<(), ComposeError> {
    *names = merge::pairs(names.clone())?;
    for (key, node) in names.entries_mut() {
        if let (Value::Empty, Some(value)) = (&node.value, variables.get(&key.name)) {
            variables.budget.spend_at(value.len(), &key.at)?;
            node.value = Value::Text(value);
        }
    }
    Ok(())
}
