//! Reads a compose file as one service of a Hedgerow mesh: its containers run on one board, and its volumes are the state
//! that is copied to the standby.

mod budget;
mod builds;
mod decisions;
mod disk;
mod env_file;
mod error;
mod extends;
mod file;
mod files;
mod keys;
mod limits;
mod merge;
mod messaging;
mod mounts;
mod networks;
mod placement;
mod ports;
mod project;
mod resolved;
mod service;
mod settings;
mod survey;
#[doc(hidden)]
pub mod units;
mod variables;
mod volume_names;
mod volumes;
mod warnings;
mod words;
mod yaml;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use budget::Budget;
pub use builds::{Build, BuildWhen};
pub use decisions::{Decision, Kept, Known, Reason};
pub use disk::{PASTED, not_pasted};
pub use error::{ComposeError, Place};
pub use file::Source;
pub use files::{Files, Outline};
use hedgerow_core::service::containers::{CONTAINERS_MAX, Containers};
use hedgerow_core::service::placement::Placement;
use mounts::Paths;
pub use networks::NAME_LABEL;
use project::Project;
pub use resolved::{Resolved, ResolvedService};
pub use settings::Settings;
use variables::Variables;
#[doc(hidden)]
pub use variables::read_env_files;
#[doc(hidden)]
pub use volumes::name_of as volume_of_path;
use volumes::{Volumes, is_valid_name};
use warnings::Warnings;
use yaml::{Key, Node};

/// A compose file as a service of the mesh.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Compose {
    /// The name of the project, as a valid name of a service.
    pub name: String,
    /// Whether the file or a variable gives that name. If not, it is the name of the folder.
    pub is_named: bool,
    /// The containers. Their images have a name and no digest.
    pub containers: Containers,
    /// The ports of the service.
    pub ports: Vec<Port>,
    /// The names of the ports whose `app_protocol` is HTTP.
    pub http_ports: BTreeSet<String>,
    /// What the volumes contain before the first start.
    pub imports: Vec<Import>,
    /// The decision for each mounted path: replicated or local.
    pub paths: Vec<Decision>,
    /// The replicas, the constraints and the reserved memory. Boards of release 0.3.0 can read only the default.
    pub placement: Placement,
    /// The images that docker or podman can build, in the start order of their containers.
    pub builds: Vec<Build>,
    /// The settings under `x-hedgerow`. They are not applied to the other fields.
    pub settings: Option<Settings>,
    /// One sentence for each key that has no effect, with its line.
    pub warnings: Vec<String>,
    /// The files that were read.
    pub sources: Vec<Source>,
}

/// A port of the service. The service itself listens on any free port number.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Port {
    /// The container's name and the port number in the container, such as `web_80`.
    pub name: String,
    /// The port numbers on which every board listens.
    pub published: Vec<u16>,
}

/// Content of a volume at the first start.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Import {
    /// The name of the volume.
    pub volume: String,
    /// The absolute path on this computer. The content of a folder goes into the volume itself, a single file goes into it
    /// under its own name.
    pub path: PathBuf,
}

/// The user's decisions about mounted paths, which override the default. A decision also applies to all paths below its
/// path.
#[derive(Clone, Default, Debug)]
pub struct Options {
    /// Absolute paths whose content is replicated.
    pub state: Vec<PathBuf>,
    /// Absolute paths that are local to each board.
    pub local: Vec<PathBuf>,
}

/// Reads the compose files that [`Files::at`] finds for this path, with all files that they name.
/// `environment` are the variables of the caller.
///
/// # Errors
/// The file cannot be read, the mesh cannot run it as its author wants, or `options` must decide about a path.
pub fn read(
    path: &Path,
    environment: &dyn Fn(&str) -> Option<String>,
    options: &Options,
) -> Result<Compose, ComposeError> {
    let compose = read_again(path, environment, options, &Known::default())?;
    let questions: Vec<_> = compose.paths.iter().filter(|it| it.is_question()).cloned().collect();
    match questions.is_empty() {
        true => Ok(compose),
        false => Err(Place::of_file(path).error(Decision::unanswered(&questions))),
    }
}

/// As [`read`], in a mesh with other services or an earlier version. A mounted path keeps its decision, and stays in the volume
/// that has its data, whatever is mounted above it. An [undecided](Kept::Undecided) path is not an error here.
///
/// # Errors
/// As for [`read`].
pub fn read_again(
    path: &Path,
    environment: &dyn Fn(&str) -> Option<String>,
    options: &Options,
    known: &Known,
) -> Result<Compose, ComposeError> {
    read_files(&Files::at(path, environment)?, environment, options, known)
}

/// As [`read_again`], for the files of a project.
///
/// # Errors
/// As for [`read`].
pub fn read_files(
    files: &Files,
    environment: &dyn Fn(&str) -> Option<String>,
    options: &Options,
    known: &Known,
) -> Result<Compose, ComposeError> {
    let (budget, mut warnings) = (Budget::on(&files.disk), Warnings::default());
    let Project { file, ref folder, folders, variables, name, is_named, .. } =
        project::load(files, environment, &budget, &mut warnings)?;
    let Some(all) = file.get("services") else {
        return Err(file.error("there is no `services`: write all services below this key"));
    };
    let services = services(all, &variables, &mut warnings)?;
    let settings = settings::read(&file)?;

    let paths = Paths { folder, folders: &folders, variables: &variables };
    let mut binds = Vec::new();
    for (key, service) in &services {
        binds.push((key.name.clone(), mounts::read(service, &file, &paths, &mut warnings)?));
    }
    let normalized = |all: &[PathBuf]| all.iter().map(|path| mounts::normalized(path)).collect();
    let options = Options { state: normalized(&options.state), local: normalized(&options.local) };
    let mut volumes = Volumes::find(&paths, &options, &file, (&binds, known), &mut warnings)?;
    let mut containers = Vec::new();
    for ((key, node), (_, binds)) in services.iter().zip(&binds) {
        let mut container = service::read(key, node, &paths, &mut warnings)?;
        let runs = |name: &str| services.iter().any(|(other, _)| other.name == name);
        container.after = service::after(node, all, &runs, &mut warnings)?;
        service::restart_with_dependencies(node, &mut container)?;
        volumes.mount(&mut container, binds, &mut warnings)?;
        service::default_apparmor(&mut container);
        containers.push(container);
    }
    networks::connect(&file, &services, &mut containers, &mut warnings)?;
    let (ports, http_ports) = ports::read(&services, &mut containers, &mut warnings)?;
    let containers = Containers { containers, files: volumes.texts(), ..Containers::default() };
    check_order(&services, &containers)?;
    let placement = placement::read(&services, &containers, &mut warnings)?;
    let builds = builds::read(&services, &containers, &file, &paths, &mut warnings)?;
    let (name, imports, warnings) = (service_name(&name), volumes.imports(), warnings.0);
    Ok(Compose {
        name,
        is_named,
        containers,
        ports,
        http_ports,
        imports,
        paths: volumes.decisions(),
        placement,
        builds,
        settings,
        warnings,
        sources: budget.sources.take(),
    })
}

/// The services that are not disabled by a profile or by 0 replicas.
fn services(
    all: &Node,
    variables: &Variables<'_>,
    warnings: &mut Warnings,
) -> Result<Vec<(Key, Node)>, ComposeError> {
    let profiles = variables.get("COMPOSE_PROFILES").unwrap_or_default();
    let is_on =
        |profile: &String| profiles.split(',').map(str::trim).any(|on| on == "*" || on == profile);
    let mut found = Vec::new();
    for (key, service) in all.map()? {
        let name = &key.name;
        if !is_valid_name(name) {
            return Err(key.at.error(format!(
                "`{name}` cannot be the name of a service: use up to 63 letters, digits, `-`, `_` and `.`, beginning with a letter or digit"
            )));
        }
        let profiles = service.get("profiles").map_or(Ok(Vec::new()), Node::texts)?;
        match profiles.first() {
            Some(profile) if !profiles.iter().any(is_on) => {
                let text = "is left out: it has the profile";
                let advice = format!("Set COMPOSE_PROFILES={profile} to run it");
                warnings.add(&key.at, format_args!("`{name}` {text} `{profile}`. {advice}"));
            }
            _ if placement::is_scaled_to_zero(service) => {
                warnings.add(&key.at, format_args!("`{name}` is left out: it has 0 replicas"));
            }
            _ => found.push((key.clone(), service.clone())),
        }
    }
    match found.len() {
        0 => Err(all.error("there is no service to run")),
        1..=CONTAINERS_MAX => Ok(found),
        count => Err(all.error(format!(
            "the file has {count} services, and one service of the mesh has {CONTAINERS_MAX} containers at most: split the file"
        ))),
    }
}

fn check_order(services: &[(Key, Node)], containers: &Containers) -> Result<(), ComposeError> {
    let order = containers.in_order();
    let blocked = services.iter().find(|(key, _)| !order.iter().any(|it| it.name == key.name));
    blocked.map_or(Ok(()), |(key, _)| {
        Err(key.at.error(format!(
            "`{}` never starts, because its `depends_on` forms a cycle: remove one",
            key.name
        )))
    })
}

/// The valid service name that is closest to this name.
fn service_name(name: &str) -> String {
    let sanitize = |c: char| match c.to_ascii_lowercase() {
        c if c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.') => c,
        _ => '-',
    };
    let name: String = name.trim().chars().map(sanitize).collect();
    match name.trim_matches(['-', '_', '.']) {
        "" => "compose".to_owned(),
        name => name.chars().take(63).collect(),
    }
}
