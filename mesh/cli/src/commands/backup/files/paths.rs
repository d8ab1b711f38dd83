//! Translates between the paths in a state and those in a container.

use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Component, Path, PathBuf};

use hedgerow_core::service::containers::{Mount, Source};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_sys::database;

use super::usage;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::operations::backup::extract;

/// Where files are unpacked.
pub(super) struct Place {
    pub(super) container: Option<String>,
    pub(super) folder: String,
    /// The path in the state for which that folder stands.
    pub(super) base: PathBuf,
}

/// The path in the state that a user means.
pub(super) fn in_state(spec: &ServiceSpec, typed: &str) -> Outcome<PathBuf> {
    let (path, mounts) = (Path::new(typed), mounts(spec));
    if path.components().any(|it| it == Component::ParentDir) {
        return Err(usage(format!("write {typed} without `..`")));
    }
    let plain =
        |path: &Path| path.components().filter(|it| matches!(it, Component::Normal(_))).collect();
    if path.is_relative() || mounts.is_empty() || typed == "/" {
        return Ok(plain(path));
    }
    let of_container = mounts.chunk_by(|a, b| a.0 == b.0).filter_map(|all| {
        let above = all
            .iter()
            .filter_map(|(_, source, it)| Some((source, path.strip_prefix(&it.target).ok()?)));
        above
            .min_by_key(|(_, rest)| rest.iter().count())
            .map(|(source, rest)| plain(&source.join(rest)))
    });
    let mut found: BTreeSet<PathBuf> = of_container.collect();
    let count = if found.is_empty() { "no volume" } else { "several volumes" };
    found.pop_first().filter(|_| found.is_empty()).ok_or_else(|| {
        let all = mounts.iter().map(|(name, source, it)| {
            format!("\n  {} is {} in {name}", source.display(), it.target)
        });
        usage(format!("{typed} is in {count}. Write it as VOLUME/PATH:{}", all.collect::<String>()))
    })
}

/// A place through which the service can write `path`.
pub(super) fn in_service(spec: &ServiceSpec, path: &Path) -> Outcome<Place> {
    let Some(all) = spec.containers() else {
        let folder =
            spec.state.as_ref().ok_or_else(|| usage(format!("{} has no data", spec.name)))?;
        return Ok(Place { container: None, folder: folder.to_string(), base: PathBuf::new() });
    };
    let fits = |(name, source, mount): &(String, PathBuf, Mount)| {
        let Ok(rest) = path.strip_prefix(source) else { return false };
        let others = all.containers.iter().filter(|it| it.name == *name).flat_map(|it| &it.mounts);
        let mut inner = others
            .filter(|it| *it != mount)
            .filter_map(|it| Path::new(&it.target).strip_prefix(&mount.target).ok());
        // Through another mount, the files would land in another volume. A part of a volume may be a single file.
        let is_folder = source.iter().count() == 1 || path != source;
        !mount.read_only
            && is_folder
            && !inner.any(|it| it.starts_with(rest) || rest.starts_with(it))
    };
    let (container, base, mount) = mounts(spec).into_iter().find(fits).ok_or_else(|| {
        usage(format!(
            "`{}` is not within one folder that a container can write. Check the path, or add --to FOLDER",
            path.display()
        ))
    })?;
    Ok(Place { container: Some(container), folder: mount.target, base })
}

/// Creates the folder. Nothing in it is replaced.
pub(super) fn in_folder(to: &Path, path: &Path) -> Outcome<Place> {
    if let Some(copy) = path.file_name().map(|name| to.join(name)) {
        let mut names = [copy.clone()].into_iter().chain(database::sidecars(&copy));
        if let Some(taken) = names.find(|name| name.symlink_metadata().is_ok()) {
            let message = format!("{} exists. Remove it, or give another folder", taken.display());
            return Err(Failure::new(Exit::Failed, "not-empty", message));
        }
    } else {
        extract::check_target(to)?;
    }
    let folder =
        to.to_str().ok_or_else(|| usage("the name of the folder is not UTF-8".to_owned()))?;
    let made = DirBuilder::new().recursive(true).mode(0o700).create(to);
    made.map_err(|error| Failure::failed(format!("cannot create {folder}: {error}")))?;
    Ok(Place {
        container: None,
        folder: folder.to_owned(),
        base: path.parent().unwrap_or(path).into(),
    })
}

/// Each mount of a volume, with its container and its path in the state.
fn mounts(spec: &ServiceSpec) -> Vec<(String, PathBuf, Mount)> {
    let mut all = Vec::new();
    for container in spec.containers().unwrap_or_default().containers {
        for mount in container.mounts {
            if let Source::Volume(source) = &mount.source {
                all.push((container.name.clone(), source.into(), mount));
            }
        }
    }
    all
}
