//! Decides for each mount whether its content is state, and in which volume it is.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use hedgerow_core::service::containers::{Containers, Mount, Source};

use crate::error::{ComposeError, Place};
use crate::mounts::{Bind, Origin};
use crate::warnings::Warnings;
use crate::yaml::Node;
use crate::{Import, Options};

/// Paths that belong to the board, and all below them.
const OF_THE_BOARD: &[&str] = &[
    "/dev",
    "/etc/group",
    "/etc/hostname",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/ssl/certs",
    "/etc/timezone",
    "/lib/firmware",
    "/lib/modules",
    "/proc",
    "/run",
    "/sys",
    "/tmp/.X11-unix",
    "/usr/share/zoneinfo",
    "/usr/src",
    "/var/lib/docker",
    "/var/log",
    "/var/run",
];

/// The volumes of the service.
pub(crate) struct Volumes<'a> {
    /// The folder of the compose file.
    folder: &'a Path,
    options: &'a Options,
    /// Each volume, and what it is for people.
    names: BTreeMap<String, String>,
    /// Folders and files of this computer, and the volume that each becomes.
    roots: BTreeMap<PathBuf, String>,
}

impl<'a> Volumes<'a> {
    /// Finds all volumes of the file and its mounts.
    pub(crate) fn find(
        folder: &'a Path,
        options: &'a Options,
        file: &Node,
        (binds, before): (&[(String, Vec<Bind>)], &Containers),
        warnings: &mut Warnings,
    ) -> Result<Self, ComposeError> {
        let mut all = Self { folder, options, names: BTreeMap::new(), roots: BTreeMap::new() };
        for (key, volume) in file.get("volumes").map_or(Ok(&[][..]), Node::map)? {
            if !is_plain(&key.name) {
                let problem =
                    "cannot be the name of a volume: use letters, digits, `-`, `_` and `.`";
                return Err(key.at.error(format!("`{}` {problem}", key.name)));
            }
            if let Some(options) = volume.get("driver_opts") {
                return Err(options.error(
                    "Hedgerow keeps volumes itself and cannot use `driver_opts`: mount the share on each board, and mount its path in the service",
                ));
            }
            if volume.get("external").map_or(Ok(false), Node::flag)? {
                warnings.add(&key.at, format_args!("the volume `{}` begins empty", key.name));
            }
            all.names.insert(key.name.clone(), format!("the volume `{}`", key.name));
        }
        let mut paths: Vec<(&PathBuf, &Place)> = Vec::new();
        for bind in binds.iter().flat_map(|(_, binds)| binds) {
            if let Origin::Path(path) = &bind.from
                && all.is_state(&bind.at, path)?
            {
                paths.push((path, &bind.at));
            }
        }
        // A folder comes before all that is in it. What is in it becomes a part of its volume.
        paths.sort_by_key(|(path, _)| *path);
        let unnamed = binds.iter().flat_map(|(service, binds)| {
            let unnamed = binds.iter().filter(|bind| matches!(bind.from, Origin::Unnamed));
            unnamed.map(move |bind| volume_name(&format!("{service}{}", bind.target)))
        });
        let taken: BTreeSet<String> = all.names.keys().cloned().chain(unnamed).collect();
        for (path, at) in &paths {
            let is_free = |up: &&Path| {
                let name = all.name_of(up);
                let is_rival = |other: &Path| other != *up && all.name_of(other) == name;
                !taken.contains(&name) && !paths.iter().any(|(other, _)| is_rival(other))
            };
            let kept = path.ancestors().filter(|up| all.was_root(up, path, before)).find(is_free);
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

    /// Adds a mount for each volume that lies in a mounted folder, so that the container sees one tree there. `mounts` are those
    /// of `binds`, in their order.
    pub(crate) fn mount_inner(
        &self,
        binds: &[Bind],
        mounts: &mut Vec<Mount>,
        warnings: &mut Warnings,
    ) {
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
                // A read-only volume needs the folder to mount on.
                if outer.read_only && !root.exists() {
                    let (root, target) = (root.display(), target.display());
                    warnings.add(&bind.at, format_args!("{target} lacks the files of the volume `{name}`: create the folder {root}"));
                    continue;
                }
                let (target, source) =
                    (target.display().to_string(), Source::Volume(inside(root, name, root)));
                mounts.push(Mount { target, source, ..outer.clone() });
            }
        }
    }

    /// The name of the volume that a folder or file becomes.
    fn name_of(&self, root: &Path) -> String {
        volume_name(&root.strip_prefix(self.folder).unwrap_or(root).to_string_lossy())
    }

    /// Whether `up` is a volume of the containers `before`, and has the data of `path`.
    fn was_root(&self, up: &Path, path: &Path, before: &Containers) -> bool {
        let name = self.name_of(up);
        let is_state = up.starts_with(self.folder)
            || !path.starts_with(self.folder)
                && self.options.state.iter().any(|it| up.starts_with(it));
        let mut mounts = before.containers.iter().flat_map(|container| &container.mounts);
        is_state
            && match up == path {
                true => mounts.any(|mount| mount.source.volume() == Some(&name)),
                false => before.can_write(&name),
            }
    }

    /// What the container mounts.
    pub(crate) fn source(
        &mut self,
        service: &str,
        bind: &Bind,
        warnings: &mut Warnings,
    ) -> Result<Source, ComposeError> {
        Ok(match &bind.from {
            Origin::Memory(bytes) => Source::Tmpfs(*bytes),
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
                Source::Volume(match part {
                    Some(part) => format!("{name}/{}", part.trim_matches('/')),
                    None => name.clone(),
                })
            }
            Origin::Path(path) => match self.root_of(path) {
                Some((root, name)) => Source::Volume(inside(root, name, path)),
                None => {
                    if path.ends_with("docker.sock") {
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
        let there = self.roots.iter().filter(|(path, _)| path.exists());
        there.map(|(path, name)| Import { volume: name.clone(), path: path.clone() }).collect()
    }

    fn root_of(&self, path: &Path) -> Option<(&Path, &str)> {
        path.ancestors()
            .find_map(|up| self.roots.get_key_value(up).map(|(root, name)| (&**root, &**name)))
    }

    /// Whether the content of this path is state. If not, it is of the board.
    fn is_state(&self, at: &Place, path: &Path) -> Result<bool, ComposeError> {
        let below = |roots: &[PathBuf]| roots.iter().any(|root| path.starts_with(root));
        if below(&self.options.local) {
            return Ok(false);
        }
        if below(&self.options.state) || path.starts_with(self.folder) {
            // Docker makes a folder, and the program then looks for its file in vain.
            if !path.exists() && path.extension().is_some_and(|end| end != "d") {
                return Err(at.error(format!(
                    "there is no {}: create this file, or a folder if the service needs one",
                    path.display()
                )));
            }
            return Ok(true);
        }
        if path == Path::new("/") || OF_THE_BOARD.iter().any(|root| path.starts_with(root)) {
            return Ok(false);
        }
        let path = path.display();
        Err(at.error(format!(
            "{path} is not in the folder of this file: move it there, or use a named volume. Or run with `--state {path}` if the standby needs a copy, or with `--local {path}` if each board has its own"
        )))
    }

    /// Gives the volume to one owner. Names stay the same when the file changes, so two owners never get numbers.
    fn claim(&mut self, at: &Place, name: &str, owner: String) -> Result<(), ComposeError> {
        match self.names.insert(name.to_owned(), owner.clone()) {
            Some(other) if other != owner => Err(at.error(format!(
                "{other} and {owner} would both be the volume `{name}`: rename one"
            ))),
            _ => Ok(()),
        }
    }
}

/// The path in the volume that has the content of `root`. A file is in its volume under its own name.
fn inside(root: &Path, volume: &str, path: &Path) -> String {
    let part = match path.strip_prefix(root) {
        Ok(part) if !part.as_os_str().is_empty() => part,
        _ if root.is_file() => Path::new(root.file_name().unwrap_or_default()),
        _ => return volume.to_owned(),
    };
    format!("{volume}/{}", part.display())
}

/// A valid name of a volume for this path.
fn volume_name(path: &str) -> String {
    let valid = |c: char| match c {
        c if c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.') => c,
        _ => '-',
    };
    let name: String = path.chars().map(valid).collect();
    // The end of a long path says more than its beginning.
    let name = &name[name.len().saturating_sub(63)..];
    match name.trim_start_matches(['-', '_', '.']) {
        "" => "folder".to_owned(),
        name => name.to_owned(),
    }
}

/// Whether this can be the name of a volume or of a container.
pub(crate) fn is_plain(name: &str) -> bool {
    name.len() <= 63 && volume_name(name) == name
}
