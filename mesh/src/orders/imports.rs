//! Brings the files beside a compose file into the volumes of its service.
//!
//! This board packs each mounted file or folder, and the board that starts the service fetches the archive. [Large](large) imports
//! need no archive. A volume that exists gets only the [edits].

mod archives;
pub(super) mod docker;
pub(super) mod edits;
pub(super) mod large;
#[path = "listing.rs"]
pub(super) mod listing;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use hedgerow_compose::{Compose, Import, Kept};
use hedgerow_core::service::containers::{Containers, Seed};
use hedgerow_images::{Packed, VolumeArchive};
use hedgerow_sys::tasks::spawn_blocking;

use self::large::Large;
use super::{Error, Orders, Progress, Result, images};
use crate::board::home::{IMAGES, ORIGINS};

/// The folder in [`ORIGINS`] with a marker file for each copy of the files of a service. No service has this name.
const COPIES: &str = ".copies";

/// Packs the `imports`, and the folders and archives of `--import VOLUME=PATH`. If there is a list for the large ones, it
/// leaves them to [`large::choose`].
///
/// # Errors
/// Files cannot be read, or a program writes into them.
pub(super) async fn add(
    orders: &Orders,
    containers: &mut Containers,
    imports: &[Import],
    explicit: &[String],
    mut large: Option<&mut Vec<Large>>,
) -> Result<()> {
    let explicit =
        explicit.iter().map(|text| parse(containers, text)).collect::<Result<Vec<_>>>()?;
    let mounted =
        imports.iter().filter(|it| explicit.iter().all(|other| other.volume != it.volume));
    for import in mounted.chain(&explicit) {
        let Import { volume, path } = import;
        let _step = orders.step(Progress::Began(&format!("packing {}", path.display())));
        orders.previews(|preview| drop(preview.imports.insert(volume.clone(), path.clone())));
        // A file that the compose file names stays a file.
        let archive = match explicit.contains(import) {
            true => archives::find(orders, containers, import).await,
            false => Ok(None),
        };
        if let (Some(all), Ok(archive)) = (&mut large, &archive)
            && let Some(found) = Large::of(orders, import, archive.clone()).await
        {
            containers.seeds.insert(volume.clone(), large::seed());
            all.push(found);
            continue;
        }
        let seed = match archive {
            Ok(archive) => pack(orders, path, archive).await,
            Err(error) => Err(error),
        };
        match seed {
            Ok(seed) => drop(containers.seeds.insert(volume.clone(), seed)),
            Err(error) => orders.refuse(error)?,
        }
    }
    Ok(())
}

/// Explains how to get the files that a job writes into a mounted folder. They never appear in that folder by themselves.
pub(super) fn explain_results(orders: &Orders, compose: &Compose) {
    let written = compose.paths.iter().filter(|it| it.kept == Kept::State && it.is_writable);
    let paths: Vec<String> = written.map(|it| edits::shown(&it.path)).collect();
    if !paths.is_empty() {
        let (paths, program, name) = (paths.join(" and "), &orders.program, &compose.name);
        orders.report(Progress::Note(&format!(
            "The job writes into a copy of {paths}: `{program} export {name} {name}.tar` gets its files."
        )));
    }
}

/// A preview only finds out what the board would pack.
async fn pack(orders: &Orders, path: &Path, archive: Option<VolumeArchive>) -> Result<Seed> {
    if let Some(archive) = archive {
        return archives::seed(orders, archive).await;
    }
    let path = images::absolute_path(path)?;
    if !orders.is_preview() {
        return orders.board.import_files(path).await;
    }
    let packer = orders.board.status().await?.nodes.iter().find(|it| it.me).map(|it| it.node);
    let store = orders.home.join(IMAGES);
    let packed = spawn_blocking(move || Packed::without_storing(&path, &store)).await;
    let packed = packed.map_err(|error| Error::Failed(error.to_string()))?.map_err(Error::Image)?;
    Ok(Seed { digest: packed.digest, bytes: packed.bytes, packer })
}

fn parse(containers: &Containers, text: &str) -> Result<Import> {
    let wrong = |why: &str| Error::Usage(format!("--import {text}: {why}"));
    let (volume, path) =
        text.split_once('=').ok_or_else(|| wrong("write VOLUME=FOLDER or VOLUME=FILE.tar"))?;
    let mounts = containers.containers.iter().flat_map(|container| &container.mounts);
    let volumes: BTreeSet<&str> = mounts.filter_map(|mount| mount.source.volume()).collect();
    if !volumes.contains(volume) {
        let has =
            if volumes.is_empty() { "none".to_owned() } else { Vec::from_iter(volumes).join(", ") };
        return Err(wrong(&format!("no container mounts this volume; the service has {has}")));
    }
    Ok(Import { volume: volume.to_owned(), path: path.into() })
}

/// The compose file from which this board has run a service last.
pub(super) fn origin(orders: &Orders, name: &str) -> Option<PathBuf> {
    let bytes = fs::read(orders.home.join(ORIGINS).join(name)).ok()?;
    Some(OsString::from_vec(bytes).into())
}

impl Orders {
    /// Records that `folder` has a copy of the files of a service, so that its compose file may replace that service.
    ///
    /// # Errors
    /// The folder does not exist, or the data folder cannot be written.
    pub fn note_copy(&self, service: &str, folder: &Path) -> Result<()> {
        if origin(self, service).is_none() {
            return Ok(());
        }
        let real = fs::canonicalize(folder).map_err(|error| Error::file("read", folder, error))?;
        let marker = copy_marker(self, service, &real);
        fs::create_dir_all(self.home.join(ORIGINS).join(COPIES))
            .and_then(|()| fs::write(&marker, ""))
            .map_err(|error| Error::file("write", &marker, error))
    }
}

fn copy_marker(orders: &Orders, service: &str, folder: &Path) -> PathBuf {
    let hash = blake3::hash(folder.as_os_str().as_encoded_bytes());
    orders.home.join(ORIGINS).join(COPIES).join(format!("{service}-{hash}"))
}

/// Records the file from which a service comes. A file without `name` is named like its folder, so two files can mean one service
/// by accident.
///
/// # Errors
/// The service exists, and came from another file that is still there.
pub(super) async fn claim_name(orders: &Orders, compose: &Compose, file: &Path) -> Result<()> {
    let name = &compose.name;
    let file = fs::canonicalize(file).map_err(|error| Error::file("read", file, error))?;
    let origins = orders.home.join(ORIGINS);
    let marker = origins.join(name);
    if orders.find(name).await?.is_some()
        && !compose.is_named
        && let Some(other) = origin(orders, name)
        && other != file
        && other.exists()
        && !file.ancestors().any(|folder| copy_marker(orders, name, folder).exists())
    {
        orders.refuse(Error::NameTaken { name: name.clone(), other })?;
    }
    if orders.is_preview() {
        return Ok(());
    }
    fs::create_dir_all(origins)
        .and_then(|()| fs::write(&marker, file.into_os_string().into_vec()))
        .map_err(|error| Error::file("write", &marker, error))
}
