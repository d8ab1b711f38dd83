//! A federation: one more mesh, whose members are the gateways of clusters.
//!
//! A gateway is a board that runs a second node. That node has a folder, a key and a port of its own, and runs no service.
//!
//! ```text
//! cluster's node ── status ──▶ survey ─── report ───▶ second node ◀──▶ other gateways
//!                ◀── import ── releases ◀── files ───
//!                ◀── TCP ───── requests ◀────────────
//! ```
//!
//! A cluster trusts the federation as little as the Internet. `docs/design/remote-access.md` has the rules.

pub mod backups;
mod clusters;
mod releases;
mod requests;
mod survey;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hedgerow_core::base::id::{MeshId, PublicKey};
use hedgerow_core::trust::remote::Access;
use hedgerow_network::swarm::NatSettings;
use hedgerow_sys::tasks::SpawnTask as _;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub use self::clusters::{Cluster, ClusterProblem, GatewayView, Summary};
pub use self::releases::NO_REPOSITORY;
pub(crate) use self::requests::GatewayRequest;
use crate::agent::error::StartError;
use crate::agent::{Client, Node, Settings};

/// The folder of the second node, or of a client of the federation, in the data folder. Its name begins with
/// [`hedgerow_sys::files::RESERVED`], so no service sees it.
pub const FOLDER: &str = crate::board::home::FEDERATION;
/// The file in that folder that says why the second node does not run. `status` shows it.
pub const FAULT: &str = crate::board::home::GATEWAY_FAULT;

/// Connects the control API to the gateway of this board, while there is one. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Federation(watch::Sender<Option<Arc<Shared>>>);

/// A running gateway. Dropping it stops the second node as a crash would.
#[derive(Debug)]
pub struct Gateway {
    /// The second node.
    pub node: Node,
    federation: Federation,
    _survey: JoinSet<()>,
}

/// What the tasks of a gateway share.
#[derive(Debug)]
pub(crate) struct Shared {
    /// The node of the cluster, and its data folder.
    board: Client,
    home: PathBuf,
    /// The second node, and its folder.
    node: Client,
    folder: PathBuf,
    clusters: watch::Sender<Arc<[Cluster]>>,
    backup_server: backups::BackupServer,
    /// Whether this gateway stores the releases of the federation.
    stores_releases: AtomicBool,
    /// Only one connection into the cluster is opened at a time.
    connect_lock: tokio::sync::Mutex<()>,
}

/// The full id of a mesh, as in JSON. The `Display` form is so short that another cluster could forge it.
pub fn full_id(mesh: MeshId) -> String {
    PublicKey(mesh.0).to_string()
}

#[doc(hidden)]
pub use self::full_id as whole_id;

impl Federation {
    /// Starts the second node of `board`, on the current tokio runtime.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub async fn start(
        &self,
        (board, home): (Client, &Path),
        settings: Settings,
        nat: NatSettings,
    ) -> Result<Gateway, StartError> {
        let folder = settings.home.clone();
        let node = Node::start_gateway(settings, nat).await?;
        let shared = Arc::new(Shared {
            board,
            home: home.to_owned(),
            node: node.client(),
            backup_server: backups::BackupServer::new(&folder),
            folder,
            stores_releases: AtomicBool::new(false),
            connect_lock: tokio::sync::Mutex::default(),
            clusters: watch::Sender::new(Arc::default()),
        });
        shared.node.serve_gateway_requests(requests::server(&shared)).await;
        shared.node.allow_remote(Access::Read).await;
        let mut survey = JoinSet::new();
        survey.spawn_boxed(survey::run(shared.clone(), node.id()));
        self.0.send_replace(Some(shared));
        Ok(Gateway { node, federation: self.clone(), _survey: survey })
    }

    pub(crate) fn gateway(&self) -> Option<Arc<Shared>> {
        self.0.borrow().clone()
    }
}

impl Shared {
    pub(crate) fn stores_releases(&self) -> bool {
        self.stores_releases.load(Ordering::Relaxed)
    }

    pub(crate) fn clusters(&self) -> Arc<[Cluster]> {
        self.clusters.borrow().clone()
    }
}

impl Gateway {
    /// Stops the second node. Its peers see the connections close.
    pub async fn stop(self) {
        self.node.client().stop().await;
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.federation.0.send_replace(None);
    }
}
