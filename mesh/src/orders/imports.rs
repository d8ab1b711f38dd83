//! Brings the files beside a compose file into the volumes of its service.
//!
//! This board packs each mounted file or folder, and the board that starts the service fetches the archive. [Large](large) imports
//! need no archive. A volume that exists gets only the [edits].

mod archives;
pub(super) mod docker;
pub(super) mod edits;
pub(super) mod large;

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use hedgerow_compose::{Compose, Import, Kept};
use hedgerow_core::service::containers::Containers;

use self::large::Large;
use super::listing::shown;
use super::specs::volumes_of;
use super::{Error, Progress, Result, Revision, Session, Written};
use crate::board::home::ORIGINS;
use crate::remote::edits::key_of;

/// The folder in [`ORIGINS`] with a marker file for each copy of the files of a service. No service has this name.
pub(super) const COPIES: &str = ".copies";

/// Packs the `imports`, and the folders and archives of `--import VOLUME=PATH`. If there is a list for the large ones, it
/// leaves them to [`large::choose`].
///
/// # Errors
/// Files cannot be read, or a program writes into them.
pub(super) async fn add(
    session: &Session,
    containers: &mut Containers,
    imports: &[Import],
    explicit: &[String],
    mut large: Option<&mut Vec<Large>>,
) -> Result<()> {
    let explicit =
        explicit.iter().map(|text| parse(containers, text)).collect::<Result<Vec<_>>>()?;
    for Import { path, .. } in &explicit {
        docker::warn_if_used(session, path);
    }
    let mounted =
        imports.iter().filter(|it| explicit.iter().all(|other| other.volume != it.volume));
    for import in mounted.chain(&explicit) {
        let Import { volume, path } = import;
        let _step = session.step(Progress::Began(&format!("packing {}", path.display())));
        session.previews(|preview| drop(preview.imports.insert(volume.clone(), path.clone())));

        // A file that the compose file names stays a file.
        let is_explicit = explicit.contains(import);
        let archive =
            if is_explicit { archives::find(session, containers, import).await } else { Ok(None) };
        if let (Some(all), Ok(archive)) = (&mut large, &archive)
            && let Some(found) = Large::of(session, import, archive.clone()).await
        {
            containers.seeds.insert(volume.clone(), large::seed());
            all.push(found);
            continue;
        }

        let seed = match archive {
            Ok(archive) => archives::pack(session, path, archive).await,
            Err(error) => Err(error),
        };
        match seed {
            Ok(seed) => drop(containers.seeds.insert(volume.clone(), seed)),
            Err(error) => session.refuse(error)?,
        }
    }
    Ok(())
}

/// Gives each named volume the import that it has in the `current` order, unless this order has another one.
///
/// The volume may still lack its files, because the first start has failed. And an order without the import would be
/// another version. Returns those volumes.
pub(super) fn keep(
    containers: &mut Containers,
    current: Option<&Revision>,
    written: &Written,
) -> Vec<String> {
    // Without its files, a revision does not tell which of its imports are mounted paths.
    let Some(current) = current.filter(|it| !it.is_revoked && !it.written.files.is_empty()) else {
        return Vec::new();
    };
    let (old, mut kept) = (current.spec.containers().unwrap_or_default(), Vec::new());
    for volume in volumes_of(containers) {
        let is_mounted_path = current.written.imports.contains_key(&volume)
            || written.missing.contains_key(&volume)
            || old.seeds.contains_key(&key_of(&volume));
        // With an import, a read-only volume that becomes writable would be filled again.
        let is_alike = old.can_write(&volume) == containers.can_write(&volume);
        if let Some(seed) = old.seeds.get(&volume).filter(|_| !is_mounted_path && is_alike)
            && !containers.seeds.contains_key(&volume)
        {
            containers.seeds.insert(volume.clone(), seed.clone());
            kept.push(volume);
        }
    }
    kept
}

/// Explains how to get the files that a job writes into a mounted folder. They never appear in that folder by themselves.
pub(super) fn explain_results(session: &Session, compose: &Compose) {
    let written = compose.paths.iter().filter(|it| it.kept == Kept::State && it.is_writable);
    let paths: Vec<String> = written.map(|it| shown(&it.path)).collect();
    if !paths.is_empty() {
        let (paths, program, name) = (paths.join(" and "), &session.program, &compose.name);
        session.note(&format!(
            "The job writes into a copy of {paths}: `{program} export {name} {name}.tar` gets its files."
        ));
    }
}

fn parse(containers: &Containers, text: &str) -> Result<Import> {
    let wrong = |why: &str| Error::Usage(format!("--import {text}: {why}"));
    let (volume, path) =
        text.split_once('=').ok_or_else(|| wrong("write VOLUME=FOLDER or VOLUME=FILE.tar"))?;
    let volumes = volumes_of(containers);
    if !volumes.contains(volume) {
        let has =
            if volumes.is_empty() { "none".to_owned() } else { Vec::from_iter(volumes).join(", ") };
        return Err(wrong(&format!("no container mounts this volume; the service has {has}")));
    }
    Ok(Import { volume: volume.to_owned(), path: path.into() })
}

/// The compose file from which this board has run a service last.
pub(super) fn origin(session: &Session, name: &str) -> Option<PathBuf> {
    let bytes = fs::read(session.home.join(ORIGINS).join(name)).ok()?;
    Some(OsString::from_vec(bytes).into())
}

pub(super) fn copy_marker(session: &Session, service: &str, folder: &Path) -> PathBuf {
    let hash = blake3::hash(folder.as_os_str().as_encoded_bytes());
    session.home.join(ORIGINS).join(COPIES).join(format!("{service}-{hash}"))
}

/// Records the file from which a service comes. A file without `name` is named like its folder, so two files can mean one service
/// by accident.
///
/// # Errors
/// The service exists, and came from another file that is still there.
pub(super) async fn claim_name(session: &Session, compose: &Compose, file: &Path) -> Result<()> {
    let name = &compose.name;
    let file = fs::canonicalize(file).map_err(|error| Error::file("read", file, error))?;
    let origins = session.home.join(ORIGINS);
    let marker = origins.join(name);
    if session.find(name).await?.is_some()
        && !compose.is_named
        && let Some(other) = origin(session, name)
        && other != file
        && other.exists()
        && !file.ancestors().any(|folder| copy_marker(session, name, folder).exists())
    {
        session.refuse(Error::NameTaken { name: name.clone(), other })?;
    }
    if session.is_preview() {
        return Ok(());
    }
    fs::create_dir_all(origins)
        .and_then(|()| fs::write(&marker, file.into_os_string().into_vec()))
        .map_err(|error| Error::file("write", &marker, error))
}
