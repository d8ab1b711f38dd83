//! The server for the backups of other clusters. The gateway's operator names the clusters, and gives each one a size
//! limit.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hedgerow_core::base::id::MeshId;
use hedgerow_sys::files::write_durably;
use hedgerow_sys::tasks::spawn;
use serde::{Deserialize, Serialize};
use tokio::io::BufReader;
use tokio::time::timeout;

use super::folder::{self, FILES_MAX, Folder, Listing};
use super::{REQUEST_BYTES_MAX, Request, Wire};
use crate::federation::Cluster;
use crate::remote::Stream;

/// The file in the folder of the second node.
const FILE: &str = "backups.json";
/// The disk overhead that is counted for each file: its last block, and a block for its folder.
const FILE_COST_BYTES: u64 = 8192;
/// How long a new session waits for the end of the cluster's previous session.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// The permission of one cluster to store backups here.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Kept {
    /// The cluster.
    pub mesh: MeshId,
    /// Its name, for people.
    pub name: String,
    /// The folder on this board.
    pub folder: PathBuf,
    /// The maximum number of bytes in that folder.
    pub bytes_max: u64,
}

#[derive(Debug)]
pub(in crate::federation) struct BackupServer {
    folder: PathBuf,
    /// One session at a time for each folder, so that two sessions cannot exceed the limit together.
    locks: Mutex<BTreeMap<PathBuf, Arc<tokio::sync::Mutex<()>>>>,
}

/// Why a cluster gets no access to its backups.
#[derive(Debug, thiserror::Error)]
pub(in crate::federation) enum OpenError {
    #[error("cannot read {FILE}: {0}")]
    Permissions(io::Error),
    #[error(
        "it keeps no backups for this cluster; `hedgerow federation keep {0} DIR --limit SIZE` there allows that"
    )]
    NotAllowed(MeshId),
    #[error("another copy of these backups is under way")]
    Busy,
}

impl Kept {
    /// A permission for this cluster.
    pub fn new(cluster: &Cluster, folder: PathBuf, bytes_max: u64) -> Self {
        Self { mesh: cluster.mesh, name: cluster.name.clone(), folder, bytes_max }
    }
}

/// The permissions in the folder of a second node.
///
/// # Errors
/// The file cannot be read.
pub fn kept(folder: &Path) -> io::Result<Vec<Kept>> {
    match std::fs::read(folder.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        read => Ok(serde_json::from_slice(&read?)?),
    }
}

/// Replaces the permissions. They apply from the next session on.
///
/// # Errors
/// The file cannot be written.
pub fn set_kept(folder: &Path, all: &[Kept]) -> io::Result<()> {
    write_durably(&folder.join(FILE), &serde_json::to_vec_pretty(all)?)
}

impl BackupServer {
    pub(in crate::federation) fn new(folder: &Path) -> Self {
        Self { folder: folder.to_owned(), locks: Mutex::default() }
    }

    /// Begins the session of a cluster.
    pub(in crate::federation) async fn open(
        &self,
        cluster: &Cluster,
    ) -> Result<Box<dyn Stream>, OpenError> {
        let all = kept(&self.folder).map_err(OpenError::Permissions)?;
        let kept = all
            .into_iter()
            .find(|it| it.mesh == cluster.mesh)
            .ok_or(OpenError::NotAllowed(cluster.mesh))?;
        let lock = {
            let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
            locks.entry(kept.folder.clone()).or_default().clone()
        };
        let lock = timeout(LOCK_TIMEOUT, lock.lock_owned()).await;
        let lock = lock.map_err(|_| OpenError::Busy)?;
        let (near, far) = tokio::io::duplex(64 << 10);
        spawn(async move { (serve(Box::new(far), &kept.folder, kept.bytes_max).await, lock) });
        Ok(Box::new(near))
    }
}

/// Answers requests until the stream ends or one of them fails.
pub(super) async fn serve(stream: Box<dyn Stream>, path: &Path, bytes_max: u64) -> io::Result<()> {
    let (mut wire, folder) = (Wire(BufReader::new(stream)), Folder::new(path));
    let served = async {
        let mut files = folder.list().await?;
        loop {
            let request = wire.receive(REQUEST_BYTES_MAX).await?;
            answer(request, &mut wire, (&folder, &mut files), bytes_max).await?;
        }
    };
    let Err::<(), io::Error>(error) = served.await else { return Ok(()) };
    wire.send(&Err::<(), _>(error.to_string())).await?;
    // The other side may still send a file, and reads the answer only after that.
    timeout(super::IDLE_TIMEOUT, tokio::io::copy(&mut wire.0, &mut tokio::io::sink()))
        .await?
        .map(drop)
}

async fn answer(
    request: Request,
    wire: &mut Wire,
    (folder, files): (&Folder, &mut Listing),
    bytes_max: u64,
) -> io::Result<()> {
    let done = Ok::<(), String>(());
    match request {
        Request::List => wire.send(&Ok::<_, String>(&*files)).await,
        Request::Put { name, bytes } => {
            folder.checked(&name, bytes)?;
            let used: u64 = files.values().chain([&bytes]).map(|it| it + FILE_COST_BYTES).sum();
            if used > bytes_max || files.len() >= FILES_MAX {
                return Err(io::Error::other(format!(
                    "the backups need more than its limit of {} MiB: raise --limit of `hedgerow federation keep` there",
                    bytes_max >> 20
                )));
            }
            wire.send(&done).await?;
            folder.write(&name, &mut wire.0, bytes).await?;
            files.insert(name, bytes);
            wire.send(&done).await
        }
        Request::Get(name) => {
            let (file, bytes) = folder.open(&name).await?;
            wire.send(&Ok::<_, String>(bytes)).await?;
            folder::copy(file, &mut wire.0, bytes).await
        }
        Request::Remove(name) => {
            folder.remove(&name).await?;
            files.remove(&name);
            wire.send(&done).await
        }
    }
}
