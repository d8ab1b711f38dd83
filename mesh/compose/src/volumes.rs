//! Finds the volume that has the content of each mount.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use hedgerow_core::service::containers::{Container, Containers, Mount, Source};

use crate::decisions::{Decider, Decision, Decisions, Kept, Known, is_top};
use crate::disk::Disk;
use crate::error::{ComposeError, Place};
use crate::mounts::{Bind, Origin, Paths};
use crate::warnings::Warnings;
use crate::yaml::Node;
use crate::{Import, Options, settings, volume_names};

/// The volumes of the service.
pub(crate) struct Volumes<'a> {
    /// The folder of the compose file.
    folder: &'a Path,
    options: &'a Options,
    before: &'a Containers,
    decisions: Decisions,
    /// Each volume, with its description for messages.
    names: BTreeMap<String, String>,
    /// The keys below `volumes` that stand for the volume of another key.
    aliases: BTreeMap<String, String>,
    /// Folders and files of this computer, and the volume that each becomes.
    roots: BTreeMap<PathBuf, String>,
    disk: &'a Disk,
    /// Empty folders behind named volumes. These folders are not imported, so that the volumes get the image's files.
    empty_folders: BTreeSet<PathBuf>,
    /// The secrets and configs that have no source file, by their paths in the volumes.
    texts: BTreeMap<String, String>,
}

impl<'a> Volumes<'a> {
    /// Finds all volumes of the file and its mounts.
    pub(crate) fn find(
        &Paths { folder, variables, .. }: &Paths<'a>,
        options: &'a Options,
        file: &Node,
        (binds, known): (&[(String, Vec<Bind>)], &'a Known),
        warnings: &mut Warnings,
    ) -> Result<Self, ComposeError> {
        let (decisions, names, roots, empty_folders, texts) = Default::default();
        let (before, disk) = (&known.before, &variables.budget.disk);
        let aliases =
            volume_names::aliases((file, variables), &mounted_keys(binds), known, warnings)?;
        let mut all = Self {
            folder,
            options,
            before,
            decisions,
            names,
            aliases,
            roots,
            disk,
            empty_folders,
            texts,
        };
        for (key, volume) in file.get("volumes").map_or(Ok(&[][..]), Node::map)? {
            if !is_valid_name(&key.name) {
                let problem =
                    "cannot be the name of a volume: use letters, digits, `-`, `_` and `.`";
                return Err(key.at.error(format!("`{}` {problem}", key.name)));
            }
            if volume.get("driver_opts").is_some() {
                continue;
            }
            // Older files have a map with the name there.
            if let Some(external) = volume.get("external").filter(|it| it.get("name").is_none()) {
                external.flag()?;
            }
            all.names.insert(key.name.clone(), format!("the volume `{}`", key.name));
        }
        let unnamed = binds.iter().flat_map(|(service, binds)| {
            let unnamed = binds.iter().filter(|bind| matches!(bind.from, Origin::Unnamed));
            unnamed.map(move |bind| volume_name(&format!("{service}{}", bind.target)))
        });
        let taken: BTreeSet<String> = all.names.keys().cloned().chain(unnamed).collect();
        let binds = || binds.iter().flat_map(|(_, binds)| binds);
        let (at, home) = (&file.at, variables.get("HOME").map(PathBuf::from));
        let is_everywhere = settings::is_everywhere(file);
        let decider =
            Decider { folder, at, home, is_everywhere, options, known, disk, taken: taken.clone() };
        all.decisions = decider.decide(binds(), warnings)?;
        let mut paths: Vec<(&PathBuf, &Place)> = Vec::new();
        for bind in binds() {
            if let Origin::Path(path) = &bind.from
                && all.is_state(path)
            {
                paths.push((path, &bind.at));
                all.empty_folders
                    .extend((bind.is_named && disk.is_empty(path)).then(|| path.clone()));
            }
        }
        // A folder sorts before the paths below it. These paths become subpaths of the folder's volume.
        paths.sort_by_key(|(path, _)| *path);
        for (path, at) in &paths {
            let is_free = |ancestor: &&Path| {
                let name = all.name_of(ancestor);
                let conflicts = |other: &Path| other != *ancestor && all.name_of(other) == name;
                !taken.contains(&name) && !paths.iter().any(|(other, _)| conflicts(other))
            };
            let kept =
                path.ancestors().filter(|ancestor| all.was_root(ancestor, path)).find(is_free);
            let root = match (kept, all.root_of(path)) {
                (Some(kept), Some((root, _))) if !root.starts_with(kept) => kept,
                (_, Some(_)) => continue,
                (kept, None) => kept.unwrap_or(path),
            };
            let name = all.name_of(root);
            all.claim(at, &name, format!("the path {}", root.display()))?;
            all.roots.insert(root.to_owned(), name);
        }
        Ok(all)
    }

    /// Gives the container its mounts.
    pub(crate) fn mount(
        &mut self,
        container: &mut Container,
        binds: &[Bind],
        warnings: &mut Warnings,
    ) -> Result<(), ComposeError> {
        for bind in binds {
            let source = self.source(&container.name, bind, warnings)?;
            let is_made = matches!(&bind.from, Origin::Path(path) if self.decisions[path].is_made);
            container.change_options(|options| {
                bind.add_to(options, source.volume().is_some(), self.disk);
                options.create.extend(is_made.then(|| bind.target.clone()));
            });
            let (target, read_only) = (bind.target.clone(), bind.read_only);
            container.mounts.push(Mount { target, source, read_only });
        }
        self.mount_inner(binds, &mut container.mounts, warnings);
        Ok(())
    }

    /// Adds a mount for each volume that is below a mounted folder, so that the container sees one tree there. `mounts`
    /// and `binds` have the same order.
    fn mount_inner(&self, binds: &[Bind], mounts: &mut Vec<Mount>, warnings: &mut Warnings) {
        for (bind, outer) in binds.iter().zip(mounts.clone()) {
            let Origin::Path(path) = &bind.from else { continue };
            for (root, name) in self.roots.iter().filter(|_| outer.source.volume().is_some()) {
                let Some(part) = root.strip_prefix(path).ok().filter(|_| root != path) else {
                    continue;
                };
                let target = Path::new(&bind.target).join(part);
                let is_nearer =
                    |it: &Path| target.starts_with(it) && !Path::new(&bind.target).starts_with(it);
                if binds.iter().any(|other| is_nearer(Path::new(&other.target))) {
                    continue;
                }
                // In a read-only volume, the mount point must already exist.
                if outer.read_only && !self.disk.exists(root) {
                    let (root, target) = (root.display(), target.display());
                    warnings.add(&bind.at, format_args!("{target} lacks the files of the volume `{name}`: create the folder {root}"));
                    continue;
                }
                let (target, source) =
                    (target.display().to_string(), Source::Volume(self.inside(root, name, root)));
                mounts.push(Mount { target, source, ..outer.clone() });
            }
        }
    }

    /// The name of the volume that a folder or file becomes.
    fn name_of(&self, root: &Path) -> String {
        name_of(self.folder, root)
    }

    /// Whether `ancestor` is a volume of the current order, and has the data of `path`.
    fn was_root(&self, ancestor: &Path, path: &Path) -> bool {
        let (name, before) = (self.name_of(ancestor), self.before);
        let is_explicit = self.options.state.iter().any(|it| ancestor.starts_with(it));
        let is_state = ancestor.starts_with(self.folder)
            || !path.starts_with(self.folder)
                && (is_explicit || ancestor == path || !is_top(ancestor));
        let mut mounts = before.containers.iter().flat_map(|container| &container.mounts);
        is_state
            && match ancestor == path {
                true => mounts.any(|mount| mount.source.volume() == Some(&name)),
                false => before.can_write(&name),
            }
    }

    /// The source of a mount.
    fn source(
        &mut self,
        service: &str,
        bind: &Bind,
        warnings: &mut Warnings,
    ) -> Result<Source, ComposeError> {
        Ok(match &bind.from {
            Origin::Memory(bytes) => Source::Tmpfs(*bytes),
            Origin::Text { kind, name, text } => {
                let volume = volume_name(&format!("{kind}-{name}"));
                self.claim(&bind.at, &volume, format!("`{name}` of `{kind}`"))?;
                let path = format!("{volume}/{}", volume_name(name));
                self.texts.insert(path.clone(), text.clone());
                Source::Volume(path)
            }
            Origin::Unnamed => {
                let name = volume_name(&format!("{service}{}", bind.target));
                self.claim(&bind.at, &name, format!("`{}` of `{service}`", bind.target))?;
                Source::Volume(name)
            }
            Origin::Volume(name, part) => {
                if !self.names.contains_key(name) {
                    return Err(bind.at.error(format!(
                        "the volume `{name}` is not declared: add `{name}:` below `volumes:` at the end of the file, or write `./{name}` for a folder next to the file"
                    )));
                }
                let name = self.aliases.get(name).unwrap_or(name);
                Source::Volume(match part {
                    Some(part) => format!("{name}/{}", part.trim_matches('/')),
                    None => name.clone(),
                })
            }
            Origin::Path(path) => match self.root_of(path).filter(|_| self.is_state(path)) {
                Some((root, name)) => Source::Volume(self.inside(root, name, path)),
                None => {
                    // For the usual paths of this socket, `hedgerow run` prints its own message.
                    let is_usual = path.parent().is_some_and(|folder| folder.ends_with("run"));
                    if path.ends_with("docker.sock") && !is_usual {
                        let text = "the container sees the containers of docker on its board, and not those of Hedgerow";
                        warnings.add(&bind.at, text);
                    }
                    Source::Board(path.to_string_lossy().into_owned())
                }
            },
        })
    }

    /// What is copied into the volumes at the first start.
    pub(crate) fn imports(&self) -> Vec<Import> {
        let existing = self
            .roots
            .iter()
            .filter(|(path, _)| self.disk.exists(path) && !self.empty_folders.contains(*path));
        existing.map(|(path, name)| Import { volume: name.clone(), path: path.clone() }).collect()
    }

    /// The inline secrets and configs, which the order writes into the volumes.
    pub(crate) fn texts(&self) -> BTreeMap<String, String> {
        self.texts.clone()
    }

    /// The decision for each mounted path.
    pub(crate) fn decisions(&self) -> Vec<Decision> {
        self.decisions.values().cloned().collect()
    }

    fn root_of(&self, path: &Path) -> Option<(&Path, &str)> {
        path.ancestors().find_map(|ancestor| {
            self.roots.get_key_value(ancestor).map(|(root, name)| (&**root, &**name))
        })
    }

    fn is_state(&self, path: &Path) -> bool {
        self.decisions[path].kept == Kept::State
    }

    /// The path in the volume that has the content of `root`. A file is in its volume under its own name.
    fn inside(&self, root: &Path, volume: &str, path: &Path) -> String {
        if let Some(part) = path.strip_prefix(root).ok().filter(|_| path != root) {
            return format!("{volume}/{}", part.display());
        }
        let file = format!("{volume}/{}", root.file_name().unwrap_or_default().display());
        let had = |name: &str| {
            let mut mounts = self.before.containers.iter().flat_map(|it| &it.mounts);
            mounts.any(|mount| matches!(&mount.source, Source::Volume(it) if it == name))
        };
        let is_file = self.disk.is_file(root).unwrap_or_else(|| had(&file) && !had(volume));
        if is_file { file } else { volume.to_owned() }
    }

    /// Reserves a volume name for one owner. A conflict is an error: a numeric suffix could change when the file
    /// changes, and names must be stable.
    fn claim(&mut self, at: &Place, name: &str, owner: String) -> Result<(), ComposeError> {
        match self.names.insert(name.to_owned(), owner.clone()) {
            Some(other) if other != owner => Err(at.error(format!(
                "{other} and {owner} would both be the volume `{name}`: rename one"
            ))),
            _ => Ok(()),
        }
    }
}

/// The keys below `volumes` that some container mounts.
fn mounted_keys(binds: &[(String, Vec<Bind>)]) -> BTreeSet<&str> {
    let all = binds.iter().flat_map(|(_, binds)| binds);
    all.filter_map(|bind| if let Origin::Volume(key, _) = &bind.from { Some(&**key) } else { None })
        .collect()
}

/// The name of the volume that a folder or file becomes. `folder` is the folder of the compose file.
pub fn name_of(folder: &Path, root: &Path) -> String {
    volume_name(&root.strip_prefix(folder).unwrap_or(root).to_string_lossy())
}

/// A valid name of a volume for this path.
fn volume_name(path: &str) -> String {
    let sanitize = |c: char| match c {
        c if c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.') => c,
        _ => '-',
    };
    let name: String = path.chars().map(sanitize).collect();
    // The end of a long path is more distinctive than its start.
    let name = &name[name.len().saturating_sub(63)..];
    match name.trim_start_matches(['-', '_', '.']) {
        "" => "folder".to_owned(),
        name => name.to_owned(),
    }
}

/// Whether this can be the name of a volume or of a container.
pub(crate) fn is_valid_name(name: &str) -> bool {
    name.len() <= 63 && volume_name(name) == name
}
