//! The methods of a [`Client`] that deal with the services of its board.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hedgerow_copies::compression::Compression;
use hedgerow_core::interface::io::{Command, Reply};
use hedgerow_core::service::containers::{Image, Logins, Seed};
use hedgerow_sys::threads::SpawnThread as _;
use tokio::sync::oneshot;

use crate::agent::Client;
use crate::agent::error::Gone;
use crate::runtime::{Images, NO_CONTAINERS, Workers};

/// Connects a [`Client`] to the services.
#[derive(Clone, Debug)]
pub(in crate::agent) struct Handle {
    pub(super) workers: Workers,
    pub(super) compression: Compression,
    /// Weak, so that the image store closes when the node stops. None if this program is built without containers.
    pub(super) images: Option<Weak<Images>>,
    #[cfg(feature = "containers")]
    pub(super) firewall: crate::runtime::firewall::Firewall,
    pub(super) updates: crate::updates::Handle,
    pub(super) queries: tokio::sync::mpsc::Sender<super::data::Query>,
    pub(in crate::agent) telemetry: Arc<crate::agent::telemetry::Shared>,
    pub(super) switches: tokio::sync::broadcast::Sender<hedgerow_core::interface::power::Switch>,
    pub(super) hosted_settings: super::HostedSettings,
    pub(super) waiting: super::uploads::Waiting,
    pub(super) alerts: super::alerts::Alerts,
    pub(super) pulls: super::pulls::Pulls,
    pub(super) monitor: super::monitor::Monitor,
    pub(super) largest_user: super::largest_user::LargestUser,
    pub(super) unshared_paths: super::local_paths::UnsharedPaths,
    pub(super) path_probes: super::path_probes::PathProbes,
    pub(super) name_conflicts: hedgerow_network::names::Conflicts,
}

/// Why an operation on the images of this board has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ImagesError {
    #[error("{NO_CONTAINERS}")]
    NoContainers,
    #[error(transparent)]
    Gone(#[from] Gone),
    #[error(transparent)]
    NoThread(#[from] std::io::Error),
    #[error(transparent)]
    Panicked(#[from] oneshot::error::RecvError),
    /// Boxed, because a build without containers lacks the type.
    #[error(transparent)]
    Store(Box<dyn Error + Send + Sync>),
}

impl Client {
    /// The handle for the signed updates of this board.
    pub fn updates(&self) -> &crate::updates::Handle {
        &self.services.updates
    }

    /// Whether this board runs a job of this name with `reads_all`, and the job has this token.
    #[cfg(feature = "control")]
    pub(crate) async fn is_reader_job(&self, job: &str, token: &str) -> bool {
        let Ok(service) = job.try_into() else { return false };
        let instance = hedgerow_core::service::order::Instance { service, ordinal: 0 };
        let known = self.query(move |_, node| {
            let (spec, _) =
                node.ordered(&instance).filter(|_| node.job_reads_all(&instance.service))?;
            let variables = node.decrypt(&instance, spec)?.variables();
            variables.get(super::READER_TOKEN).map(|it| blake3::hash(it.as_bytes()))
        });
        // Hashes are compared in constant time.
        known.await.is_ok_and(|known| known == Some(blake3::hash(token.as_bytes())))
    }

    /// Gives all roles of this board to other boards, because it is about to stop: that of the master, and those of active
    /// and standby. Returns false if a service that has a standby has not moved `within` that time, or if no other board is
    /// up. A move that has begun by then is awaited. The services that are left are taken over when their leases end.
    pub async fn hand_over(&self, within: Duration) -> bool {
        let reply = self.ask(Command::Withdraw { move_within: Some(within) }).await;
        !matches!(reply, Ok(Reply::Instances(unmoved)) if !unmoved.is_empty())
    }

    /// Prepares the shutdown of this computer. Services move to their standbys, and the others get their stop signal and their
    /// grace period here. This node starts no service from now on.
    pub async fn vacate(&self) {
        // An error means that the node has no role.
        let _ = self.ask(Command::Vacate).await;
    }

    /// Imports the container image in an archive or a folder of this board, so that all boards can get it from here.
    /// Returns its digest.
    ///
    /// # Errors
    /// There is no image, or no space for it. The text is for users.
    pub async fn import_image(&self, path: PathBuf) -> Result<String, String> {
        self.with_images(move |images| images.import(&path))
            .await
            .map_err(|error| error.to_string())
    }

    /// Packs a file or folder of this board, so that a volume on any board can begin with it.
    ///
    /// # Errors
    /// The files cannot be read, change meanwhile, or have no space. The text is for users.
    pub async fn import_files(&self, path: PathBuf) -> Result<Seed, String> {
        self.with_images(move |images| images.pack(&path)).await.map_err(|error| error.to_string())
    }

    /// Keeps the files that a client has packed, as [`Client::import_files`] does.
    #[cfg(feature = "control")]
    pub(crate) async fn take_files(&self, part: std::fs::File) -> Result<Seed, ImagesError> {
        self.with_images(move |images| images.take_files(part)).await
    }

    /// Gets an image from other boards or its registry, so that all boards can get it from here. `progress` gets the bytes that are here,
    /// and all bytes.
    ///
    /// # Errors
    /// The registry does not give the image for this board, or the image has no space. The text is for users.
    pub async fn pull_image(
        &self,
        image: Image,
        logins: Logins,
        progress: impl Fn(u64, u64) + Send + 'static,
    ) -> Result<(), String> {
        let swarm = self.tunnels.swarm();
        self.with_images(move |images| images.pull(&image, &logins, &swarm, &progress))
            .await
            .map_err(|error| error.to_string())
    }

    pub(in crate::agent) fn images(&self) -> Result<Arc<Images>, ImagesError> {
        let images = self.services.images.as_ref().ok_or(ImagesError::NoContainers)?;
        Ok(images.upgrade().ok_or(Gone)?)
    }

    pub(super) async fn with_images<T: Send + 'static, E: Error + Send + Sync + 'static>(
        &self,
        work: impl FnOnce(&Images) -> Result<T, E> + Send + 'static,
    ) -> Result<T, ImagesError> {
        let images = self.images()?;
        // Not `spawn_blocking`: the runtime waits for such tasks when it stops, and a download can take an hour.
        let (done, result) = oneshot::channel();
        let thread = std::thread::Builder::new().name("hedgerow-images".to_owned());
        thread.spawn_boxed(move || drop(done.send(work(&images))))?;
        result.await?.map_err(|error| ImagesError::Store(error.into()))
    }

    /// The services here that can reach the keys and the other services' data on this board. Each has a
    /// sentence that says why, and what to do.
    pub fn exposed(&self) -> BTreeMap<String, &'static str> {
        self.services.workers.exposed()
    }

    /// The services here that have a limit which is not enforced. Each has a sentence that says why.
    pub fn unlimited(&self) -> BTreeMap<String, &'static str> {
        self.services.workers.unlimited()
    }

    /// The services here that cannot write their state, because they have changed their user themselves. Each has
    /// a sentence that says why, and what to do. `home` is the data folder of this node. Blocks.
    pub fn locked_out(&self, home: &Path) -> BTreeMap<String, String> {
        self.services.workers.locked_out(home)
    }
}
