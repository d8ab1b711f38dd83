//! Imports the releases of the federation into the cluster of this gateway. The cluster verifies them like those of an
//! exported file.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::base::id::MeshId;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_sys::tasks::spawn_blocking;
use hedgerow_updates::federation::{ClusterRollout, Held, Inventory, StoredRelease, hold};
use hedgerow_updates::message::Versions;
use hedgerow_updates::{Status, read_metadata};
use tokio::task::JoinError;
use tokio::time::Instant;

use super::{Shared, full_id};
use crate::board::home::{Home, KeyFile};
use crate::updates::{FOLDER, Refusal, Request};

/// The pause after an import that failed.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// The reason that is shown for a cluster that has never imported a release.
pub const NO_REPOSITORY: &str =
    "it trusts no repository yet: one of its operators must run `hedgerow update push` once";
const OTHER_REPOSITORY: &str = "it trusts another repository than the federation does";

/// The input of an import: the metadata, unless the cluster has kept its own, and the contents.
type LastImport = (Option<Versions>, Vec<StoredRelease>);

#[derive(Debug, thiserror::Error)]
enum ImportError {
    #[error(transparent)]
    Metadata(#[from] hedgerow_updates::Error),
    #[error(transparent)]
    Panicked(#[from] JoinError),
    #[error(transparent)]
    Refused(#[from] Refusal),
}

#[derive(Default)]
pub(super) struct Importer {
    /// Whether the cluster and the federation have the same first root.
    has_same_root: bool,
    last: Option<LastImport>,
    /// Why the last import failed, and when.
    fault: Option<(ImportError, Instant)>,
}

impl Importer {
    /// Whether this gateway stores the releases of the federation. Other clusters must not fill its disk.
    pub(super) async fn stores_releases(&mut self, shared: &Shared) -> bool {
        let root = |home: &Path| tokio::fs::read(home.join(FOLDER).join("root.json"));
        let roots = (root(&shared.home).await, root(&shared.folder).await);
        self.has_same_root = matches!(roots, (Ok(own), Ok(other)) if own == other);
        self.has_same_root || Home::at(&shared.folder).key_path(KeyFile::Operator).exists()
    }

    /// Imports new releases. Returns the rollouts of the cluster afterwards, and why the cluster lacks the metadata of
    /// the federation.
    pub(super) async fn follow<'a>(
        &mut self,
        shared: &Shared,
        offered: &Inventory,
        (mesh, own): (MeshId, Status),
        rollouts_of: impl Fn(&str) -> Vec<&'a ClusterRollout>,
    ) -> (Status, String) {
        if offered.versions.timestamp == 0 {
            return (own, String::new());
        } else if !self.has_same_root {
            let why = if own.metadata.root == 0 { NO_REPOSITORY } else { OTHER_REPOSITORY };
            return (own, why.to_owned());
        }
        let order = |it: Versions| (it.root, it.timestamp, it.snapshot);
        let is_behind = order(own.metadata) < order(offered.versions);
        let held = hold(&offered.releases, (&full_id(mesh), &own), rollouts_of);
        let held = held.filter(|_| is_behind).map(|it| explain(&it, shared));
        let input =
            ((is_behind && held.is_none()).then_some(offered.versions), offered.releases.clone());
        let in_backoff = self.fault.as_ref().is_some_and(|(_, at)| at.elapsed() < RETRY_DELAY);
        let mut status = own;
        if self.last.as_ref() != Some(&input) || self.fault.is_some() && !in_backoff {
            match import(shared, &input).await {
                Ok(after) => (status, self.fault) = (after, None),
                Err(why) => {
                    tracing::warn!("the cluster does not take the releases: {why}");
                    self.fault = Some((why, Instant::now()));
                }
            }
            self.last = Some(input);
        }
        (status, held.or(self.fault.as_ref().map(|(why, _)| why.to_string())).unwrap_or_default())
    }
}

fn explain(held: &Held, shared: &Shared) -> String {
    match shared.clusters().iter().find(|it| full_id(it.mesh) == held.mesh) {
        Some(canary) if canary.is_up => held.to_string(),
        Some(_) => format!("{held}; that cluster does not answer"),
        None => format!("{held}; that cluster is not in the federation: add the release again"),
    }
}

async fn import(shared: &Shared, (metadata, releases): &LastImport) -> Result<Status, ImportError> {
    // With its own metadata, a cluster still gets the contents of the releases that it knows.
    let source = if metadata.is_some() { &shared.folder } else { &shared.home };
    let files = read_files(source.join(FOLDER)).await?;
    if let Some(checked) = metadata {
        // Newer metadata may have a release that was not yet checked against the canary clusters.
        let now = shared.node.updates().request(Request::Status).await?;
        if now.metadata != *checked {
            return Ok(shared.board.updates().request(Request::Status).await?);
        }
    } else if !files.contains_key("timestamp.json") {
        return Ok(shared.board.updates().request(Request::Status).await?);
    }
    let location = |it: &StoredRelease| {
        Some((it.release.content, (shared.folder.join(FOLDER).join(it.file.as_ref()?), 0)))
    };
    let files = files.into_iter().map(|(name, it)| (name, String::from_utf8_lossy(&it).into()));
    let (files, contents) = (files.collect(), releases.iter().filter_map(location).collect());
    Ok(shared.board.updates().request(Request::Import { files, contents }).await?)
}

async fn read_files(folder: PathBuf) -> Result<hedgerow_updates::Files, ImportError> {
    let read = spawn_blocking(move || read_metadata(Arc::new(OsVfs::new(folder)?))).await;
    Ok(read??.0)
}
