//! The project of the command: its files, and what the mesh runs of it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use hedgerow::control::schema::{
    ContainerState, ContainerView, Detail, InstanceView, ServiceState,
};
use hedgerow::orders::{Board as _, ComposeFiles, Error, Revision};
use hedgerow_compose::{Compose, Known, Options, Resolved, read_env_files, read_files};
use hedgerow_core::wire::WIRE_EXTENSIONS;

use crate::base::client::segment;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::operations::target::{self, Target};

/// Names of containers.
pub(super) type Set = BTreeSet<String>;

/// The options before the command.
#[derive(clap::Args, Debug)]
pub(super) struct ProjectArgs {
    /// A compose file. May be repeated [default: that of the current folder].
    #[arg(short, long = "file", value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The name of the project [default: that of the file or its folder].
    #[arg(short, long, value_name = "NAME")]
    project_name: Option<String>,
    /// Enable the containers with this profile. May be repeated.
    #[arg(long = "profile", value_name = "NAME")]
    profiles: Vec<String>,
    /// A file with the variables of the compose file, in place of `.env`. May be repeated.
    #[arg(long = "env-file", value_name = "FILE")]
    env_files: Vec<PathBuf>,
}

pub(super) struct Project<'a> {
    pub(super) context: &'a Context,
    pub(super) files: ComposeFiles,
    pub(super) file: Resolved,
    /// The variables that the options give. They override those of the shell.
    pub(super) variables: BTreeMap<String, String>,
}

/// The first instance of a project that is in the mesh.
pub(super) struct Live {
    pub(super) view: InstanceView,
    /// Empty if its board does not answer.
    pub(super) containers: Vec<ContainerView>,
}

impl<'a> Project<'a> {
    pub(super) fn read(context: &'a Context, args: ProjectArgs) -> Outcome<Self> {
        let ProjectArgs { files, project_name, profiles, env_files } = args;
        let mut variables = BTreeMap::new();
        variables.extend(project_name.map(|name| ("COMPOSE_PROJECT_NAME".to_owned(), name)));
        if !profiles.is_empty() {
            variables.insert("COMPOSE_PROFILES".to_owned(), profiles.join(","));
        }
        let read = read_env_files(&env_files, &|name| variable(&variables, name));
        let (of_files, warnings) = read.map_err(Error::from)?;
        warnings.iter().for_each(|it| context.note(&format!("warning: {it}")));
        variables.extend(of_files);

        let (mut listed, get) = (files.into_iter(), |name: &str| variable(&variables, name));
        let files = match (listed.next(), env_files.is_empty()) {
            (Some(first), true) => Some(ComposeFiles::listed(first, listed)),
            (Some(first), false) => Some(ComposeFiles::listed(first, listed).without_dot_env()),
            (None, true) => ComposeFiles::here(&get).map_err(Error::from)?,
            (None, false) => ComposeFiles::here_without_dot_env(&get),
        };
        let files = files.ok_or_else(|| {
            usage("there is no compose.yaml in this folder or above it: name a file with -f")
        })?;
        let file = files.resolve(&get).map_err(Error::from)?;
        Ok(Self { context, files, file, variables })
    }

    /// The same project, for a step with other output.
    pub(super) fn with_context<'b>(&self, context: &'b Context) -> Project<'b> {
        let Self { files, file, variables, .. } = self;
        Project { context, files: files.clone(), file: file.clone(), variables: variables.clone() }
    }

    /// Reads the files with all their keys. It asks no board about the mounted paths.
    pub(super) fn parse(&self, options: &Options) -> Outcome<Compose> {
        let get = |name: &str| variable(&self.variables, name);
        Ok(read_files(&self.files, &get, options, &Known::default()).map_err(Error::from)?)
    }

    pub(super) fn name(&self) -> &str {
        &self.file.name
    }

    pub(super) fn target(&self) -> Target {
        Target { instance: self.file.name.clone(), container: None }
    }

    pub(super) fn container(&self, name: &str) -> Target {
        Target { container: Some(name.to_owned()), ..self.target() }
    }

    /// Checks that the file has these containers.
    pub(super) fn known(&self, names: &[String]) -> Outcome<Set> {
        let all = Vec::from_iter(self.file.services.iter().map(|it| &*it.name));
        let Some(wrong) = names.iter().find(|it| !all.contains(&it.as_str())) else {
            return Ok(names.iter().cloned().collect());
        };
        let message = format!("the file has no service `{wrong}`; it has {}", all.join(", "));
        Err(Failure::new(Exit::NotFound, "not-found", message))
    }

    /// As [`Project::known`], for containers that an order of the file must have.
    pub(super) fn enabled(&self, names: &[String]) -> Outcome<Set> {
        let names = self.known(names)?;
        let left_out =
            self.file.services.iter().find(|it| names.contains(&it.name) && !it.is_enabled);
        match left_out.map(|it| (&it.name, it.profiles.first())) {
            None => Ok(names),
            Some((name, None)) => Err(usage(format!("`{name}` has 0 replicas: give it one"))),
            Some((name, Some(profile))) => Err(usage(format!(
                "`{name}` has a profile: write `--profile {profile}` after `compose`"
            ))),
        }
    }

    /// None: the project is not in the mesh.
    pub(super) async fn live(&self) -> Outcome<Option<Live>> {
        let Some(view) = self.context.orders().find(self.name()).await? else { return Ok(None) };
        let mut live = Live { view, containers: Vec::new() };
        if !live.is_stopped() {
            let first = self.details().await.into_iter().next();
            live.containers = first.map(|(_, it)| it.containers).unwrap_or_default();
        }
        Ok(Some(live))
    }

    /// The containers of each instance whose board answers. It waits for a slow board if no other one answers.
    pub(super) async fn details(&self) -> BTreeMap<String, Detail> {
        let all = target::details(self.context, Some(self.name())).await;
        if !all.is_empty() {
            return all;
        }
        let path = format!("/v1/details?service={}&first=true", segment(self.name()));
        self.context.client().get(&path).await.unwrap_or_default()
    }

    pub(super) async fn revision(&self) -> Outcome<Revision> {
        Ok(self.context.orders().present_revision(self.name()).await?)
    }

    /// Refuses if the service could not run while these containers are stopped.
    pub(super) async fn check_stoppable(&self, revision: &Revision, names: &Set) -> Outcome {
        let (later, all) = (&revision.spec.later, revision.spec.containers().unwrap_or_default());
        let has_first = all.containers.first().is_some_and(|it| names.contains(&it.name));
        let why = if names.is_empty() {
            return Ok(());
        } else if revision.is_everywhere {
            "it runs everywhere: name no container, or use `exec`"
        } else if later.job.is_some() {
            "it is a job: name no container"
        } else if all.memory {
            "`keep: memory` copies all containers together: name no container"
        } else if later.health.is_given() && has_first {
            "`health` below `x-hedgerow` would restart it: use `healthcheck` instead"
        } else {
            return self.check_boards().await;
        };
        let message = format!("{} cannot run with stopped containers, because {why}", self.name());
        Err(Failure::new(Exit::Usage, "one-container", message))
    }

    /// An older board would restart a container that should stop, and run a one-off command in the existing container.
    pub(super) async fn check_boards(&self) -> Outcome {
        if self.context.client().status().await?.wire < WIRE_EXTENSIONS {
            let message =
                "a board of an older release cannot handle single containers: update all boards";
            return Err(Failure::new(Exit::Failed, "update-first", message));
        }
        Ok(())
    }
}

impl Live {
    /// The containers that have run without a restart since this moment.
    pub(super) fn running_since(&self, moment: Instant) -> Set {
        let is_older = |ms| Duration::from_millis(ms) > moment.elapsed();
        let older = self.containers.iter().filter(|it| it.uptime_ms.is_some_and(is_older));
        older.map(|it| it.name.clone()).collect()
    }

    pub(super) fn is_stopped(&self) -> bool {
        matches!(self.view.service_state(), ServiceState::Stopped | ServiceState::Stopping)
    }

    /// The containers in one of these states.
    pub(super) fn with_state(&self, states: &[ContainerState]) -> Set {
        let found = self.containers.iter().filter(|it| states.contains(&it.state));
        found.map(|it| it.name.clone()).collect()
    }

    /// The containers that an operator keeps stopped. Without an answer of the board, the order tells.
    pub(super) fn stopped(&self, revision: &Revision) -> Set {
        let stopped = self.with_state(&[ContainerState::Stopped]);
        if self.is_stopped() {
            in_order(revision).into_iter().collect()
        } else if stopped.len() < self.containers.len() {
            &stopped | &revision.stopped_containers()
        } else {
            // Between two starts of its service, each container is listed as stopped.
            revision.stopped_containers()
        }
    }
}

/// The containers of a revision, in the order of their start.
pub(super) fn in_order(revision: &Revision) -> Vec<String> {
    let all = revision.spec.containers().unwrap_or_default();
    all.in_order().into_iter().map(|it| it.name.clone()).collect()
}

/// These containers, and all that they depend on.
pub(super) fn with_dependencies(revision: &Revision, names: &Set) -> Set {
    let (all, mut wanted) = (revision.spec.containers().unwrap_or_default(), names.clone());
    for container in all.in_order().into_iter().rev() {
        if wanted.contains(&container.name) {
            wanted.extend(container.after.iter().map(|it| it.container.clone()));
        }
    }
    wanted
}

/// One of the `given` variables, or else one of the shell.
fn variable(given: &BTreeMap<String, String>, name: &str) -> Option<String> {
    given.get(name).cloned().or_else(|| std::env::var(name).ok())
}

pub(super) fn usage(message: impl Into<String>) -> Failure {
    Failure::new(Exit::Usage, "usage", message)
}
