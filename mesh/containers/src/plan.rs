//! `plan.json`: what the agent tells the supervisor about its containers and their images.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use hedgerow_core::service::containers::{Container, ContainerHealth, Mount, Propagation, Source};
/// The folder of the supervisor in the folder of the service. It is empty at each start.
pub use hedgerow_shim::view::CONTAINERS as FOLDER;
use hedgerow_shim::view::SHARED_LIST;
use hedgerow_sys::beneath::Folder;
use serde::{Deserialize, Serialize};

use super::bundle::CONFIG;
use super::mounts::{board, targets};
use super::reports::Reports;
use super::runc::Runc;
use super::signs::Request;

const FILE: &str = "plan.json";

/// The containers, in the order in which they start.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Plan {
    /// The name of the instance, such as `web` or `web.2`.
    pub service: String,
    /// The number of the instance.
    #[serde(default)]
    pub ordinal: u16,
    /// The containers of the service.
    pub containers: Vec<Planned>,
    /// Small files that the order writes into volumes, see [`hedgerow_core::service::containers::Containers`].
    pub files: BTreeMap<String, String>,
    /// Whether the memory is replicated.
    #[serde(default)]
    pub memory: bool,
    /// Whether the writable layers are replicated.
    #[serde(default)]
    pub disk: bool,
    /// Whether the service has other instances, which can serve the clients of this instance.
    #[serde(default)]
    pub has_siblings: bool,
    /// Whether this is one run of a job.
    #[serde(default)]
    pub is_job: bool,
}

/// A container, with the settings of its image.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Planned {
    /// The container as the order defines it.
    pub container: Container,
    /// The unpacked image: a folder, or a list of layers. [`hedgerow_sys::overlay`] opens and mounts both.
    pub root: PathBuf,
    /// What the image sets where the order has no value.
    pub image: Defaults,
}

/// The settings of an image. The container's settings override them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Defaults {
    /// `ENTRYPOINT` of the image.
    pub entrypoint: Vec<String>,
    /// `CMD` of the image.
    pub command: Vec<String>,
    /// `NAME=value`.
    pub env: Vec<String>,
    /// `WORKDIR` of the image.
    pub working_dir: Option<String>,
    /// `USER` of the image.
    pub user: Option<String>,
    /// Paths at which the image expects a volume.
    pub volumes: Vec<String>,
    /// `STOPSIGNAL` of the image.
    pub stop_signal: Option<String>,
    /// `HEALTHCHECK` of the image, if that check is used.
    #[serde(default)]
    pub health: Option<ContainerHealth>,
    /// `LABEL` of the image.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// `EXPOSE` of the image: `80/tcp`.
    #[serde(default)]
    pub ports: Vec<String>,
}

/// Why the plan at this path cannot be loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PlanError {
    /// The file cannot be read.
    #[error("{}: {}", .0.display(), .1)]
    Io(PathBuf, #[source] io::Error),
    /// The file is not a valid plan.
    #[error("{}: {}", .0.display(), .1)]
    Json(PathBuf, #[source] serde_json::Error),
}

impl Plan {
    /// Writes the plan into the folder of the service, and removes what an earlier run has left there.
    pub fn save(&self, service: &Path) -> io::Result<()> {
        let folder = service.join(FOLDER);
        if folder.exists() {
            fs::remove_dir_all(&folder)?;
        }
        fs::create_dir(&folder)?;
        Reports::of(service).report_starting(true);
        let shared = board::shared(self);
        if !shared.is_empty() {
            fs::write(folder.join(SHARED_LIST), serde_json::to_vec(&shared)?)?;
        }
        fs::write(folder.join(FILE), serde_json::to_vec(self)?)
    }

    /// Replaces the plan of a running supervisor, for a [partial restart](crate::partial_restart).
    #[doc(hidden)]
    pub fn replace(&self, service: &Path) -> io::Result<()> {
        let reports = Reports::of(service);
        reports.forget_parts()?;
        reports.report_starting(true);
        Request::withdraw(service);
        Folder::open(service.join(FOLDER))?.replace(FILE, &serde_json::to_vec(self)?, 0o600)
    }

    /// The name of the service: `web` for `web.2`.
    pub(super) fn service_name(&self) -> &str {
        hedgerow_network::publish::service_of(&self.service, self.ordinal)
    }

    /// The propagation of this mount. None if the memory is replicated, because CRIU could not restore propagated
    /// mounts.
    pub(super) fn propagation(&self, planned: &Planned, mount: &Mount) -> Option<Propagation> {
        let options = planned.container.options();
        let wanted = options.propagation.get(&mount.target).copied();
        wanted.filter(|_| !self.memory && !options.docker_api.contains(&mount.target))
    }

    /// Removes the files with the environments of containers that have ended.
    pub fn remove_secrets(&self, service: &Path) {
        let bundles =
            self.containers.iter().map(|it| Runc::new(service, &it.container.name).bundle);
        for file in bundles.map(|it| it.join(CONFIG)).chain([service.join(FOLDER).join(FILE)]) {
            // The supervisor may have ended before it wrote the file.
            let _ = fs::remove_file(file);
        }
    }

    /// Whether the containers have no persistent data: no replicated memory or layer, and no writable volume from the
    /// order or from an image.
    pub fn is_without_data(&self) -> bool {
        let mut mounts = self.containers.iter().flat_map(Planned::mounts);
        let keeps_nothing = mounts.all(|it| it.read_only || it.source.volume().is_none());
        !self.memory && !self.disk && keeps_nothing
    }

    /// Reads the plan in the folder of a service.
    pub fn load(service: &Path) -> Result<Self, PlanError> {
        let path = service.join(FOLDER).join(FILE);
        let text = fs::read(&path).map_err(|error| PlanError::Io(path.clone(), error))?;
        serde_json::from_slice(&text).map_err(|error| PlanError::Json(path, error))
    }
}

impl Planned {
    /// The volumes that the container mounts, also those that only its image asks for.
    pub fn volumes(&self) -> Vec<String> {
        let mounts = self.mounts();
        mounts.iter().filter_map(|mount| mount.source.volume()).map(str::to_owned).collect()
    }

    /// Whether the container can write to a volume or to a local path.
    #[doc(hidden)]
    pub fn can_write_files(&self) -> bool {
        self.mounts().iter().any(|it| !it.read_only && !matches!(it.source, Source::Tmpfs(_)))
    }

    /// The host name inside the container.
    pub(super) fn hostname(&self) -> &str {
        self.container.hostname.as_ref().unwrap_or(&self.container.name)
    }

    /// The program and its arguments.
    pub(super) fn argv(&self) -> Vec<String> {
        let entrypoint = self.container.entrypoint.as_ref();
        // A new entry point makes the image's command meaningless, as docker sees it.
        let command = match (&self.container.command, entrypoint) {
            (Some(command), _) => command.clone(),
            (None, Some(_)) => Vec::new(),
            (None, None) => self.image.command.clone(),
        };
        [entrypoint.unwrap_or(&self.image.entrypoint).clone(), command].concat()
    }

    /// All mounts, including a volume for each `VOLUME` of the image. Deeper mounts come later.
    pub(super) fn mounts(&self) -> Vec<Mount> {
        let mut all = self.container.mounts.clone();
        for target in &self.image.volumes {
            let covers = |mount: &Mount| Path::new(target).starts_with(&mount.target);
            // runc trusts the files at reserved paths, but a volume there would start with files from the image.
            let is_reserved = targets::is_reserved(Path::new(target)) && target != "/sys/fs/cgroup";
            if !all.iter().any(covers) && !is_reserved {
                let sanitize = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
                let suffix: String = target.chars().map(sanitize).collect();
                let source = Source::Volume(format!("{}{suffix}", self.container.name));
                all.push(Mount { target: target.clone(), source, read_only: false });
            }
        }
        all.sort_by_key(|mount| Path::new(&mount.target).components().count());
        all
    }

    /// The check that tells whether the container works, if there is one.
    pub(super) fn health(&self) -> Option<&ContainerHealth> {
        let health = self.container.health.as_ref().or(self.image.health.as_ref());
        health.filter(|health| !health.command.is_empty())
    }
}
