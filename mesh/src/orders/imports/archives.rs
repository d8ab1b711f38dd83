//! Packs the files with which a volume begins.
//!
//! The board packs a folder itself. For `--import VOLUME=FILE.tar`, the command reads the archive, and sends the files of the volume to its board.

use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hedgerow_compose::Import;
use hedgerow_core::service::containers::{Containers, Seed, Source};
use hedgerow_core::wire::WIRE_PLACES;
use hedgerow_images::{Packed, VolumeArchive};
use hedgerow_sys::tasks::spawn_blocking;
use hedgerow_sys::threads::SpawnThread as _;

use crate::board::home::IMAGES;
use crate::orders::states::upload;
use crate::orders::{Error, OpenPart, Part, Result, Session, images};

/// The task that takes a blob needs the name of a service, and the blob belongs to none yet.
const NO_SERVICE: &str = "import";

/// The archive with the initial files of a volume. None: the path is a folder, or a file that must not be unpacked.
///
/// # Errors
/// The archive is damaged or lacks the volume.
pub(super) async fn find(
    session: &Session,
    containers: &Containers,
    Import { volume, path }: &Import,
) -> Result<Option<VolumeArchive>> {
    let (path, folder) = split(path);
    let mounts = containers.containers.iter().flat_map(|container| &container.mounts);
    let mounts: Vec<_> = mounts.filter(|it| it.source.volume() == Some(volume)).collect();
    let itself =
        Source::Volume(format!("{volume}/{}", path.file_name().unwrap_or_default().display()));
    if !path.is_file() || mounts.iter().any(|mount| mount.source == itself) {
        return Ok(None);
    }
    let targets: Vec<String> = mounts.iter().map(|mount| mount.target.clone()).collect();
    let (file, name) = (path.clone(), volume.clone());
    let found = spawn_blocking(move || {
        let targets: Vec<&str> = targets.iter().map(String::as_str).collect();
        VolumeArchive::find(&file, &name, &targets, folder.as_deref())
    });
    let found = found.await.map_err(Error::failed)?;
    let Some(archive) = found.map_err(Error::Image)? else { return Ok(None) };
    if ![Path::new(""), Path::new(volume)].contains(&archive.folder()) {
        let (folder, path) = (archive.folder().display(), path.display());
        session.note(&format!("The volume {volume} is the folder {folder} of {path}."));
    }
    Ok(Some(archive))
}

/// Sends the files of an archive to the board.
///
/// # Errors
/// The archive is damaged or too large, or the board does not take the files.
async fn seed(session: &Session, archive: VolumeArchive) -> Result<Seed> {
    let of = archive.clone();
    let packed = spawn_blocking(move || of.packed()).await;
    let packed = packed.map_err(Error::failed)?.map_err(Error::Image)?;
    let board = session.board.status().await?.nodes.into_iter().find(|it| it.me);
    let board = board.ok_or_else(|| Error::Failed("the board does not list itself".to_owned()))?;
    if !session.is_preview() {
        session.require_wire(WIRE_PLACES, "import an archive").await?;
        let part = Part::new(packed.digest.clone(), packed.bytes);
        upload::put_part(session, &board, NO_SERVICE, &part, &opener(archive)).await?;
    }
    Ok(Seed { digest: packed.digest, bytes: packed.bytes, packer: Some(board.node) })
}

/// Splits `FILE:FOLDER`, unless a file has that whole name.
fn split(path: &Path) -> (PathBuf, Option<String>) {
    let bytes = path.as_os_str().as_bytes();
    let colons = (0..bytes.len()).filter(|at| bytes[*at] == b':' && !path.exists());
    let mut parts = colons.map(|at| {
        let file = PathBuf::from(std::ffi::OsStr::from_bytes(&bytes[..at]));
        (file, Some(String::from_utf8_lossy(&bytes[at + 1..]).into_owned()))
    });
    parts.find(|(file, _)| file.is_file()).unwrap_or((path.to_owned(), None))
}

/// Makes the blob once more while it is sent, so that it needs no disk space on this computer.
fn opener(archive: VolumeArchive) -> OpenPart {
    Arc::new(move |_| {
        let ((from, to), archive) = (io::pipe()?, archive.clone());
        // After an error, the blob is too short or has another digest.
        std::thread::Builder::new().spawn_boxed(move || drop(archive.write(to)))?;
        Ok(Box::new(from) as Box<dyn Read + Send>)
    })
}

/// Packs a file, a folder or an archive. A preview only finds out what the board would pack.
pub(super) async fn pack(
    session: &Session,
    path: &Path,
    archive: Option<VolumeArchive>,
) -> Result<Seed> {
    if let Some(archive) = archive {
        return seed(session, archive).await;
    }
    let path = images::absolute_path(path)?;
    if !session.is_preview() {
        return session.board.import_files(path).await;
    }
    let packer = session.board.status().await?.nodes.iter().find(|it| it.me).map(|it| it.node);
    let store = session.home.join(IMAGES);
    let packed = spawn_blocking(move || Packed::without_storing(&path, &store)).await;
    let packed = packed.map_err(Error::failed)?.map_err(Error::Image)?;
    Ok(Seed { digest: packed.digest, bytes: packed.bytes, packer })
}
