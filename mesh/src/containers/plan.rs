//! `plan.json`: what the agent tells the supervisor about its containers and their images.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::runc::Runc;
use crate::proto::containers::{Container, ContainerHealth};

/// The folder of the supervisor in the folder of the service. It is empty at each start.
pub(crate) use crate::workload::view::CONTAINERS as FOLDER;
const FILE: &str = "plan.json";

/// The containers, in the order in which they start.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) service: String,
    pub(crate) containers: Vec<Planned>,
    /// Texts in volumes, see [`crate::proto::containers::Containers`].
    pub(crate) files: BTreeMap<String, String>,
    /// Whether the memory is kept.
    #[serde(default)]
    pub(crate) memory: bool,
    /// Whether the writable layers are kept.
    #[serde(default)]
    pub(crate) disk: bool,
}

/// A container, and what its image says.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Planned {
    pub(crate) container: Container,
    /// The unpacked image.
    pub(crate) root: PathBuf,
    pub(crate) image: Defaults,
}

/// The settings of an image. Those of the container come first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Defaults {
    pub(crate) entrypoint: Vec<String>,
    pub(crate) command: Vec<String>,
    /// `NAME=value`.
    pub(crate) env: Vec<String>,
    pub(crate) working_dir: Option<String>,
    pub(crate) user: Option<String>,
    /// Paths at which the image expects a volume.
    pub(crate) volumes: Vec<String>,
    pub(crate) stop_signal: Option<String>,
    /// Its health check, if that counts.
    #[serde(default)]
    pub(crate) health: Option<ContainerHealth>,
}

impl Plan {
    /// Writes the plan into the folder of the service, and removes what an earlier run has left there.
    pub(crate) fn save(&self, service: &Path) -> std::io::Result<()> {
        let folder = service.join(FOLDER);
        if folder.exists() {
            fs::remove_dir_all(&folder)?;
        }
        fs::create_dir(&folder)?;
        fs::write(folder.join(FILE), serde_json::to_vec(self)?)
    }

    /// Removes the files with the environments of containers that have ended.
    pub(crate) fn remove_secrets(&self, service: &Path) {
        let bundles =
            self.containers.iter().map(|it| Runc::new(service, &it.container.name).bundle);
        for file in
            bundles.map(|it| it.join("config.json")).chain([service.join(FOLDER).join(FILE)])
        {
            // The supervisor may have ended before it wrote the file.
            let _ = fs::remove_file(file);
        }
    }

    pub(crate) fn load(service: &Path) -> Result<Self, String> {
        let path = service.join(FOLDER).join(FILE);
        let text = fs::read(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        serde_json::from_slice(&text).map_err(|error| format!("{}: {error}", path.display()))
    }
}

impl Planned {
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

    /// The check that tells whether the container works, if there is one.
    pub(super) fn health(&self) -> Option<&ContainerHealth> {
        let health = self.container.health.as_ref().or(self.image.health.as_ref());
        health.filter(|health| !health.command.is_empty())
    }
}
