//! Parses the mounts of a service: `volumes`, `tmpfs`, `secrets` and `configs`.

use std::path::{Component, Path, PathBuf};

use hedgerow_core::service::containers::{Options, Propagation};

use crate::disk::{Disk, not_pasted, shown};
use crate::error::{ComposeError, Place};
use crate::keys::MOUNT;
use crate::project::Folders;
use crate::survey;
use crate::units::bytes;
use crate::variables::Variables;
use crate::warnings::Warnings;
use crate::yaml::{Node, Value};

/// The tmpfs options that are passed to the kernel.
const TMPFS_OPTIONS: &str = "async atime dev diratime dirsync exec gid mode mpol noatime nodev nodiratime noexec norelatime \
                             nostrictatime nosuid nr_blocks nr_inodes relatime size strictatime suid sync uid";

/// The most mounts of one container. Several checks compare each mount with each other one.
const MOUNTS_MAX: usize = 256;

/// One mount of a service.
pub(crate) struct Bind {
    pub(crate) at: Place,
    /// The path in the container.
    pub(crate) target: String,
    pub(crate) from: Origin,
    pub(crate) read_only: bool,
    /// Whether a missing source may be created as a folder.
    pub(crate) may_create: bool,
    /// Whether the source is the path behind a named volume.
    pub(crate) is_named: bool,
    /// Whether the source or the target ends with a slash.
    has_slash: bool,
    no_copy: bool,
    propagation: Option<Propagation>,
    /// The options of a tmpfs, without its size in bytes.
    tmpfs: Vec<String>,
}

impl Bind {
    /// Adds the options of this mount to the container's options. `is_volume`: the content is replicated.
    pub(crate) fn add_to(&self, options: &mut Options, is_volume: bool, disk: &Disk) {
        // A mounted folder never gets the image's files. An existing folder needs no flag, because its volume starts
        // with the folder's files.
        let is_new_folder = matches!(&self.from, Origin::Path(path) if !disk.exists(path));
        if is_volume && (self.no_copy || is_new_folder) {
            options.no_copy.insert(self.target.clone());
        }
        if let Some(propagation) = self.propagation {
            options.propagation.insert(self.target.clone(), propagation);
        }
        // An entry without options asks for docker's defaults.
        if matches!(self.from, Origin::Memory(_)) {
            options.tmpfs.insert(self.target.clone(), self.tmpfs.clone());
        }
    }

    /// Whether the names suggest that this mount is a file.
    pub(crate) fn is_named_like_file(&self, source: &Path) -> bool {
        !self.has_slash && survey::is_named_like_file(source, Path::new(&self.target))
    }

    /// Makes this a tmpfs with options such as `size=64m,uid=1000`.
    fn in_memory(mut self, options: &str, warnings: &mut Warnings) -> Result<Self, ComposeError> {
        let mut size = 0;
        for option in options.split(',').map(str::trim) {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            match name {
                "" | "rw" | "defaults" => {}
                "ro" => self.read_only = true,
                "size" if !value.ends_with('%') => {
                    let wrong = || self.at.error("write the size like `size=64m`");
                    size = bytes(value).ok_or_else(wrong)?;
                }
                _ if TMPFS_OPTIONS.split(' ').any(|it| it == name) => {
                    self.tmpfs.push(option.to_owned());
                }
                _ => {
                    warnings.add(&self.at, format_args!("`{option}` is unknown and has no effect"))
                }
            }
        }
        Ok(Self { from: Origin::Memory(size), ..self })
    }
}

/// Where the content of a mount is.
pub(crate) enum Origin {
    /// In a volume that the file declares, with an optional subpath.
    Volume(String, Option<String>),
    /// In a volume that has no name.
    Unnamed,
    /// At this absolute path of the computer.
    Path(PathBuf),
    /// In memory, with this limit in bytes. 0: no limit.
    Memory(u64),
    /// In the order. `kind` is `secrets` or `configs`.
    Text { kind: &'static str, name: String, text: String },
}

/// Resolves the paths in a compose file.
pub(crate) struct Paths<'a> {
    /// The folder of the compose file.
    pub(crate) folder: &'a Path,
    pub(crate) folders: &'a Folders,
    pub(crate) variables: &'a Variables<'a>,
}

impl Paths<'_> {
    pub(crate) fn disk(&self) -> &Disk {
        &self.variables.budget.disk
    }

    /// The absolute path, without `.` and `..`.
    pub(crate) fn absolute(&self, at: &Place, text: &str) -> Result<PathBuf, ComposeError> {
        if text.contains('\\') {
            return Err(at.error(format!("`{text}`: write the path with `/`, and not with `\\`")));
        }
        let path = match text.strip_prefix('~') {
            Some(rest) => {
                let home = self.variables.get("HOME").ok_or_else(|| {
                    at.error("the variable `HOME` has no value: write the path without `~`")
                })?;
                Path::new(&home).join(rest.trim_start_matches('/'))
            }
            None => self.folders.of(at).unwrap_or(self.folder).join(text),
        };
        let path = normalized(&path);
        if self.disk().escapes_project(text, &path) {
            return Err(at.error(not_pasted(shown(Path::new(text)).display())));
        }
        Ok(path)
    }
}

/// The path without `.` and `..`.
pub(crate) fn normalized(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for part in path.components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir => {
                normalized.pop();
            }
            part => normalized.push(part),
        }
    }
    normalized
}

/// Everything that the service mounts.
pub(crate) fn read(
    service: &Node,
    file: &Node,
    paths: &Paths<'_>,
    warnings: &mut Warnings,
) -> Result<Vec<Bind>, ComposeError> {
    if let Some(node) = service.get("volumes_from") {
        return Err(node.error("Hedgerow does not know `volumes_from`: write `volumes` instead"));
    }
    let mut binds = Vec::new();
    let items = |key| service.get(key).map_or(&[][..], Node::items);
    let mut all = ["volumes", "tmpfs", "secrets", "configs"].into_iter().flat_map(items);
    if let Some(item) = all.nth(MOUNTS_MAX) {
        return Err(item.error(format!(
            "the container has more than {MOUNTS_MAX} mounts: mount their common folder instead"
        )));
    }
    for item in items("volumes") {
        let bind = match item.value {
            Value::Map(_) => long(item, paths, warnings)?,
            _ => short(item, paths)?,
        };
        binds.push(with_driver(bind, file, paths, warnings)?);
    }
    for item in items("tmpfs") {
        let text = item.text()?;
        let (target, options) = text.split_once(':').unwrap_or((text, ""));
        binds.push(bind(item, target, Origin::Memory(0), false)?.in_memory(options, warnings)?);
    }
    for (key, folder) in [("secrets", "/run/secrets/"), ("configs", "/")] {
        for item in items(key) {
            binds.push(single_file(item, (key, folder), file, paths, warnings)?);
        }
    }
    // The last mount of a target wins, so a service can replace a mount that it inherits with `extends`.
    let mut last: Vec<Bind> = Vec::new();
    for bind in binds {
        last.retain(|other| other.target != bind.target);
        last.push(bind);
    }
    Ok(last)
}

fn bind(at: &Node, target: &str, from: Origin, read_only: bool) -> Result<Bind, ComposeError> {
    if !target.starts_with('/') {
        return Err(at.error(format!(
            "`{target}` must be an absolute path in the container, such as `/{}`",
            target.trim_start_matches(['.', '/'])
        )));
    }
    Ok(Bind {
        at: at.at.clone(),
        target: normalized(Path::new(target)).to_string_lossy().into_owned(),
        from,
        read_only,
        may_create: true,
        is_named: false,
        has_slash: target.ends_with('/'),
        no_copy: false,
        propagation: None,
        tmpfs: Vec::new(),
    })
}

/// The `driver_opts` of a named volume can make it a path or a tmpfs.
fn with_driver(
    bind: Bind,
    file: &Node,
    paths: &Paths<'_>,
    warnings: &mut Warnings,
) -> Result<Bind, ComposeError> {
    let Origin::Volume(name, subpath) = &bind.from else { return Ok(bind) };
    let driver = file.get("volumes").and_then(|all| all.get(name)?.get("driver_opts"));
    let Some(driver) = driver else { return Ok(bind) };
    let text = |key| driver.get(key).map_or(Ok(""), Node::text);
    let (kind, options, device) = (text("type")?, text("o")?, text("device")?);
    let has = |option| options.split(',').any(|it| it.trim() == option);
    if kind == "tmpfs" {
        let text = "is in memory: each container has one of its own, and it is not copied";
        warnings.add(&driver.at, format_args!("the volume `{name}` {text}"));
        // Unlike a `tmpfs`, such a volume may hold programs.
        return bind.in_memory(&format!("exec,{options}"), warnings);
    }
    if !has("bind") && !has("rbind") {
        let what = if kind.is_empty() { "another driver" } else { kind };
        return Err(driver.error(format!(
            "the volume `{name}` needs {what}, and Hedgerow mounts only paths and tmpfs: mount it on each board, and write that path in the service"
        )));
    }
    if device.is_empty() {
        return Err(driver.error("`device` is missing: the path of the folder"));
    }
    let subpath = subpath.as_deref().unwrap_or_default().trim_matches('/');
    let from = Origin::Path(normalized(&paths.absolute(&driver.at, device)?.join(subpath)));
    Ok(Bind {
        from,
        is_named: true,
        has_slash: true,
        read_only: bind.read_only || has("ro"),
        ..bind
    })
}

/// `SOURCE:TARGET:OPTIONS`
fn short(item: &Node, paths: &Paths<'_>) -> Result<Bind, ComposeError> {
    let text = item.text()?;
    if text.contains('\\') {
        return Err(item.error("write paths with `/`, and not with `\\`"));
    }
    let parts: Vec<&str> = text.split(':').collect();
    let (source, target, options) = match parts[..] {
        [target] => return bind(item, target, Origin::Unnamed, false),
        [source, target] => (source, target, ""),
        [source, target, options] => (source, target, options),
        _ => {
            return Err(item.error("this must have the form `SOURCE:TARGET` or `SOURCE:TARGET:ro`"));
        }
    };
    let (mut read_only, mut no_copy, mut propagation) = (false, false, None);
    for option in options.split(',') {
        match option {
            "ro" => read_only = true,
            "nocopy" => no_copy = true,
            // These are the default, or for SELinux or macOS.
            "" | "rw" | "z" | "Z" | "cached" | "delegated" | "consistent" | "private"
            | "rprivate" | "rbind" | "bind" => {}
            other => {
                let unknown = || item.error(format!("`{other}` is unknown: write `ro` or `rw`"));
                propagation = Some(Propagation::named(other).ok_or_else(unknown)?);
            }
        }
    }
    let from = match source {
        "" => return Err(item.error("the path before the first `:` is missing")),
        _ if source.starts_with(['.', '/', '~']) => Origin::Path(paths.absolute(&item.at, source)?),
        _ if source.contains('/') => {
            return Err(item.error(format!("write `./{source}` for a path next to this file")));
        }
        _ => Origin::Volume(source.to_owned(), None),
    };
    let bind = bind(item, target, from, read_only)?;
    Ok(Bind { no_copy, propagation, has_slash: bind.has_slash || source.ends_with('/'), ..bind })
}

fn long(item: &Node, paths: &Paths<'_>, warnings: &mut Warnings) -> Result<Bind, ComposeError> {
    MOUNT.check(item, warnings)?;
    let text = |keys: &[&str]| {
        let node = keys.iter().find_map(|key| item.get(key));
        node.map(|node| node.text().map(str::to_owned)).transpose()
    };
    let source = text(&["source", "src"])?;
    let target = text(&["target", "dst", "destination"])?
        .ok_or_else(|| item.error("`target` is missing: the path in the container"))?;
    let kind = text(&["type"])?.ok_or_else(|| {
        item.error("`type` is missing: write `type: volume`, `type: bind` or `type: tmpfs`")
    })?;
    let from = match (&*kind, source) {
        ("volume", Some(source)) => {
            let subpath = item.get("volume").and_then(|volume| volume.get("subpath"));
            let subpath = subpath.map(|subpath| subpath.text().map(str::to_owned)).transpose()?;
            Origin::Volume(source, subpath)
        }
        ("volume", None) => Origin::Unnamed,
        ("bind", Some(source)) => Origin::Path(paths.absolute(&item.at, &source)?),
        ("bind", None) => return Err(item.error("`source` is missing: the path next to this file")),
        ("tmpfs", _) => {
            let size = item.get("tmpfs").and_then(|tmpfs| tmpfs.get("size"));
            Origin::Memory(size.map_or(Ok(0), size_of)?)
        }
        (other, _) => {
            return Err(item.error(format!(
                "Hedgerow cannot mount the type `{other}`: use `volume`, `bind` or `tmpfs`"
            )));
        }
    };
    let read_only = item.get("read_only").map_or(Ok(false), Node::flag)?;
    let no_copy = item.get("volume").and_then(|volume| volume.get("nocopy"));
    let no_copy = no_copy.map_or(Ok(false), Node::flag)?;
    let propagation = item.get("bind").and_then(|bind| bind.get("propagation"));
    let propagation = propagation.map_or(Ok(None), |node| propagation_of(node, warnings))?;
    let may_create = item.get("bind").and_then(|bind| bind.get("create_host_path"));
    let may_create = may_create.map_or(Ok(true), Node::flag)?;
    let mode = item.get("tmpfs").and_then(|tmpfs| tmpfs.get("mode")).filter(|_| kind == "tmpfs");
    let tmpfs = mode.map(mode_of).transpose()?.map(|mode| format!("mode={mode:o}"));
    let tmpfs = tmpfs.into_iter().collect();
    Ok(Bind { no_copy, propagation, may_create, tmpfs, ..bind(item, &target, from, read_only)? })
}

/// As with docker, only a number that begins with a zero is octal.
fn mode_of(node: &Node) -> Result<u32, ComposeError> {
    let text = node.text()?;
    let radix = if text.starts_with('0') { 8 } else { 10 };
    let mode = u32::from_str_radix(text.trim_start_matches("0o"), radix).ok();
    mode.filter(|mode| *mode <= 0o7777)
        .ok_or_else(|| node.error(format!("`{text}` must be a mode, such as `0o1777`")))
}

fn propagation_of(
    node: &Node,
    warnings: &mut Warnings,
) -> Result<Option<Propagation>, ComposeError> {
    let name = node.text()?;
    let propagation = Propagation::named(name);
    if propagation.is_none() && !matches!(name, "" | "private" | "rprivate") {
        let advice = "write `rprivate`, `rslave` or `rshared`";
        warnings.add(&node.at, format_args!("`{name}` is unknown and has no effect: {advice}"));
    }
    Ok(propagation)
}

/// A number of bytes, such as `512m`.
pub(crate) fn size_of(node: &Node) -> Result<u64, ComposeError> {
    let text = node.text()?;
    bytes(text).ok_or_else(|| node.error(format!("`{text}` must be a size, such as `512m`")))
}

/// A secret or a config of the service: one file that the program reads.
fn single_file(
    item: &Node,
    (key, folder): (&'static str, &str),
    file: &Node,
    paths: &Paths<'_>,
    warnings: &mut Warnings,
) -> Result<Bind, ComposeError> {
    let name = item.get("source").unwrap_or(item).text()?;
    let Some(declared) = file.get(key).and_then(|all| all.get(name)) else {
        return Err(item.error(format!("`{name}` is missing in `{key}` at the end of the file")));
    };
    let from = match declared.get("file") {
        Some(source) => {
            let (at, source) = (&source.at, paths.absolute(&source.at, source.text()?)?);
            let disk = paths.disk();
            if !disk.exists(&source) || disk.is_file(&source) == Some(false) {
                return Err(at.error(disk.missing_message(&source, ": create it")));
            }
            Origin::Path(source)
        }
        None => {
            if let Some(node) = ["uid", "gid", "mode"].iter().find_map(|key| item.get(key)) {
                let text = "`uid`, `gid` and `mode` have no effect: root owns the file, and all can read it";
                warnings.add(&node.at, text);
            }
            Origin::Text { kind: key, name: name.to_owned(), text: text_of(name, declared, paths)? }
        }
    };
    let target = item.get("target").map_or(Ok(name), Node::text)?;
    let target = match target.starts_with('/') {
        true => target.to_owned(),
        false => format!("{folder}{target}"),
    };
    bind(item, &target, from, true)
}

/// The content of a secret or config that names no file.
fn text_of(name: &str, declared: &Node, paths: &Paths<'_>) -> Result<String, ComposeError> {
    let text = match (declared.get("content"), declared.get("environment")) {
        (Some(content), _) => content.text()?.to_owned(),
        (None, Some(node)) => {
            let variable = node.text()?;
            paths.variables.get(variable).ok_or_else(|| {
                node.error(format!(
                    "the variable `{variable}` has no value: set it in the file `.env`"
                ))
            })?
        }
        (None, None) => {
            return Err(declared.error(format!(
                "`{name}` needs `file`, `content` or `environment`: put it into a file, and write `file: ./{name}.txt`"
            )));
        }
    };
    paths.variables.budget.spend_at(text.len(), &declared.at)?;
    Ok(text)
}
