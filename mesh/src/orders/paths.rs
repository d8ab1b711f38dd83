//! The facts from the mesh for the decisions about mounted paths: the current order, the other services, and docker's
//! socket.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use futures::future::try_join_all;
use hedgerow_compose::{Compose, ComposeError, Decision, Kept, Known, Options, Reason};
use hedgerow_core::base::bounded::Text;
use hedgerow_core::service::containers::{Container, Containers, Mount, Source};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::wire::WIRE_NETWORKS;

use super::{Error, Orders, Progress, Result};

/// The paths of docker's socket.
const SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];
/// The folder in which docker keeps its containers.
const DOCKER_DATA: &str = "/var/lib/docker";
/// The kind of record with the paths outside of the folder that were state at the last `run` on this board.
const STATE_PATHS: &str = "state-paths";

impl Orders {
    /// Calls `read` with all that the mesh knows about the paths of a compose file, and reports the decisions.
    ///
    /// # Errors
    /// The file is wrong, or the user must decide about paths.
    pub(super) async fn decide_paths(
        &self,
        options: &Options,
        read: impl Fn(&Options, &Known) -> Result<Compose, ComposeError>,
    ) -> Result<Compose> {
        let mut known = Known::default();
        known.data_folder = Some(self.home.clone());
        known.is_client = self.board.is_gateway();
        // This first read only finds the name. No path of the board is measured, or has to exist.
        let all_local = Options { state: Vec::new(), local: vec!["/".into()] };
        let name = read(&all_local, &known)?.name;
        if let Some(view) = self.find(&name).await? {
            let current = self.deployed(view).await?;
            known.is_untold = current.is_none();
            known.before = current.map(|it| it.containers).unwrap_or_default();
            let saved = std::fs::read(self.record_path(&name, STATE_PATHS)).unwrap_or_default();
            known.state = serde_json::from_slice(&saved).unwrap_or_default();
        }
        let mut compose = read(options, &known)?;
        let may_be_shared =
            |it: &Decision| it.is_guess() || it.kept == Kept::Local && it.reason != Reason::System;
        if compose.paths.iter().any(may_be_shared) {
            known.others = self.others_than(&name).await?;
            compose = read(options, &known)?;
        }
        let questions = compose.paths.iter().filter(|it| it.is_question());
        let questions: Vec<Decision> = questions.cloned().collect();
        if !questions.is_empty() {
            self.refuse(Error::Undecided(questions))?;
        }
        if compose.paths.iter().any(|it| it.path.starts_with(DOCKER_DATA)) {
            self.report(Progress::Warning(&format!(
                "{DOCKER_DATA} has no container of Hedgerow, so a program such as cAdvisor does not find them there"
            )));
        }
        if !self.previews(|preview| preview.add_paths(&compose.paths)) {
            let state = compose
                .paths
                .iter()
                .filter(|it| it.kept == Kept::State && it.reason != Reason::Beside);
            let state: Vec<&Path> = state.map(|it| &*it.path).collect();
            if state != known.state
                && let Ok(json) = serde_json::to_vec(&state)
            {
                self.write_record(&name, STATE_PATHS, &json);
            }
            let is_plain = |it: &&Decision| {
                it.reason == Reason::Beside
                    || it.reason == Reason::System && !it.is_writable
                    || is_socket(&it.path)
            };
            for decision in compose.paths.iter().filter(|it| !is_plain(it)) {
                self.report(Progress::Note(&decision.to_string()));
            }
        }
        Ok(compose)
    }

    /// Gives each container that mounts docker's socket the read-only API, unless the service is to have the real socket.
    /// `local` are the paths of `--local`.
    pub(super) async fn replace_socket(
        &self,
        mut spec: ServiceSpec,
        local: &[PathBuf],
    ) -> Result<ServiceSpec> {
        let mut all = spec.containers().unwrap_or_default();
        let users = all.containers.iter().filter(|it| sockets(it).next().is_some());
        let users: Vec<String> = users.map(|it| format!("`{}`", it.name)).collect();
        if users.is_empty() {
            return Ok(spec);
        }
        let (users, socket) = (users.join(", "), SOCKETS[0]);
        let is_explicit = local.iter().any(|path| is_socket(path));
        if is_explicit || self.has_real_socket(&spec.name).await? {
            let why = if is_explicit { "`--local` says so" } else { "the service has it already" };
            self.report(Progress::Warning(&format!(
                "docker's real socket is mounted in {users}: {why}. It controls docker on the board, and shows no container \
                 of Hedgerow"
            )));
            return Ok(spec);
        }
        for container in &mut all.containers {
            let targets: Vec<String> = sockets(container).map(|it| it.target.clone()).collect();
            container.change_options(|options| options.docker_api.extend(targets));
        }
        self.report(Progress::Warning(&format!(
            "a read-only Docker API takes the place of docker's socket in {users}. It shows the containers in the networks \
             of this service. Controllers such as Portainer and Watchtower cannot act through it. For the real socket of \
             the board, add `--local {socket}`"
        )));
        spec.later.containers = Text::capped(&all.to_json()?);
        Ok(spec)
    }

    async fn has_real_socket(&self, name: &str) -> Result<bool> {
        let Some(current) = self.containers_of(name).await? else {
            // Boards of 0.3.0 do not reveal their orders, and have nothing but the real socket.
            return Ok(
                self.find(name).await?.is_some() && self.board.status().await?.wire < WIRE_NETWORKS
            );
        };
        Ok(current.containers.iter().any(|container| {
            sockets(container).any(|mount| !container.options().docker_api.contains(&mount.target))
        }))
    }

    /// The outline of the current containers of a service. None: there is no such service, or no board answers.
    pub(super) async fn containers_of(&self, name: &str) -> Result<Option<Containers>> {
        let Some(view) = self.find(name).await? else { return Ok(None) };
        Ok(self.deployed(view).await?.map(|current| current.containers))
    }

    async fn others_than(&self, name: &str) -> Result<BTreeMap<String, Containers>> {
        let mut views = self.board.instances().await?;
        views.retain(|it| it.ordinal == 0 && it.instance != name);
        let found = try_join_all(views.iter().map(|view| self.deployed(view.clone()))).await?;
        let named = views.into_iter().zip(found);
        Ok(named.filter_map(|(view, it)| Some((view.instance, it?.containers))).collect())
    }
}

fn sockets(container: &Container) -> impl Iterator<Item = &Mount> {
    let mounts = container.mounts.iter();
    mounts.filter(|mount| matches!(&mount.source, Source::Board(path) if is_socket(path.as_ref())))
}

pub(super) fn is_socket(path: &Path) -> bool {
    SOCKETS.iter().any(|socket| path == Path::new(socket))
}
