//! The keys of a service file that describe a container: `image`, `volumes`, `keep` and `messaging`. A key that processes have, too, means
//! the same for the program in the container.

use std::collections::BTreeMap;

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::service::containers::{
    COMMAND, Container, ContainerHealth, ContainerPort, Containers, ContainersError, Image, Mount,
    Propagation, Rights, RightsError, Source, VOLUMES,
};
use hedgerow_core::service::health::Check;
use hedgerow_core::service::networks::Attachment;
use hedgerow_core::service::spec::{ServiceSpec, Word};
use hedgerow_core::trust::record::Name;
use serde::Deserialize;

/// What is kept of a container.
#[derive(Deserialize, Debug, Default, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Keep {
    /// Its volumes.
    #[default]
    Volumes,
    /// Its volumes, and the other files that it writes.
    Disk,
    /// All its files and its memory: another board continues in the middle of its work. Needs CRIU.
    Memory,
}

/// The names for each right of a container.
#[derive(Deserialize, Debug)]
#[serde(try_from = "BTreeMap<String, Vec<String>>")]
pub(super) struct Messaging(pub(super) Rights);

impl TryFrom<BTreeMap<String, Vec<String>>> for Messaging {
    type Error = RightsError;

    fn try_from(table: BTreeMap<String, Vec<String>>) -> Result<Self, RightsError> {
        let mut rights = Rights::default();
        table.into_iter().try_for_each(|(right, names)| rights.grant(&right, names))?;
        Ok(Self(rights))
    }
}

/// Why keys or options describe no container.
#[derive(Debug, thiserror::Error)]
pub(in crate::orders) enum ContainerError {
    #[error(
        "`{0}` is not a valid volume: write its name and its place in the container, such as data:/data"
    )]
    NoVolume(String),
    #[error(
        "`{folder}` is a folder, and no name of a volume: write data:{target}, and add `--import data={folder}` to `run`"
    )]
    Folder { folder: String, target: String },
    #[error(
        "the port `{0}` has no number: name the one on which the program in the container listens"
    )]
    NoPortNumber(Name),
    #[error(transparent)]
    Containers(#[from] ContainersError),
}

/// Gives the container a mount, from a text such as `data:/data` or `/dev/dri:/dev/dri:ro`.
///
/// # Errors
/// The text is not a mount. The message is for users.
pub(in crate::orders) fn add_mount(
    container: &mut Container,
    text: &str,
) -> Result<(), ContainerError> {
    let wrong = || ContainerError::NoVolume(text.to_owned());
    let (source, rest) = text.split_once(':').ok_or_else(wrong)?;
    let (target, mode) = rest.split_once(':').unwrap_or((rest, "rw"));
    let has = |option| mode.split(',').any(|it| it == option);
    let is_known = |it| {
        ["rw", "ro", "nocopy", "private", "rprivate"].contains(&it)
            || Propagation::named(it).is_some()
    };
    if !target.starts_with('/') || source.is_empty() || !mode.split(',').all(is_known) {
        return Err(wrong());
    }
    if source.starts_with(['.', '~']) {
        return Err(ContainerError::Folder {
            folder: source.to_owned(),
            target: target.to_owned(),
        });
    }
    let source = match source.starts_with('/') {
        true => Source::Board(source.to_owned()),
        false => Source::Volume(source.to_owned()),
    };
    container.change_options(|options| {
        options.no_copy.extend(has("nocopy").then(|| target.to_owned()));
        let propagation = mode.split(',').filter_map(Propagation::named);
        options.propagation.extend(propagation.map(|it| (target.to_owned(), it)));
    });
    container.mounts.push(Mount { target: target.to_owned(), source, read_only: has("ro") });
    Ok(())
}

/// Replaces each `${PORT_NAME}` by the number of that port in the container.
fn with_ports(word: &str, spec: &ServiceSpec) -> String {
    spec.ports.iter().fold(word.to_owned(), |word, port| {
        let name = port.name.to_ascii_uppercase().replace('-', "_");
        word.replace(&format!("${{PORT_{name}}}"), &port.port.to_string())
    })
}

/// Makes the service one container of this image. The digest is looked up later.
///
/// # Errors
/// A key does not fit. The text is for users.
pub(super) fn containerize(
    spec: &mut ServiceSpec,
    image: &str,
    env: &BTreeMap<Name, String>,
    volumes: &[String],
    keep: Keep,
    rights: Rights,
) -> Result<(), ContainerError> {
    let words: Vec<String> = spec.command.iter().map(ToString::to_string).collect();
    let user = [&*spec.later.user, &*spec.later.group].join(":");
    let mut container = Container {
        name: spec.name.to_string(),
        image: Image { name: image.to_owned(), digest: String::new() },
        command: Some(words).filter(|words| !words.is_empty()),
        env: env.iter().map(|(name, value)| (name.to_string(), value.clone())).collect(),
        user: Some(user.trim_end_matches(':').to_owned()).filter(|user| !user.is_empty()),
        ..Container::default()
    };
    volumes.iter().try_for_each(|text| add_mount(&mut container, text))?;
    let networks = std::mem::take(&mut spec.later.access.networks);
    let networks = networks.iter().map(|name| (name.to_string(), Attachment::default()));
    container.change_options(|options| {
        options.networks = networks.collect();
        options.messaging = rights;
    });
    if let Check::Command(words) = spec.later.health.check.clone() {
        let health = std::mem::take(&mut spec.later.health);
        container.health = Some(ContainerHealth {
            command: words.iter().map(|word| with_ports(word, spec)).collect(),
            every_ms: health.every_ms.into(),
            timeout_ms: health.timeout_ms.into(),
            retries: health.fail_after.into(),
            start_ms: health.grace_ms.into(),
        });
    }
    let mut ports = spec.ports.clone().into_vec();
    for port in &mut ports {
        if port.port == 0 {
            return Err(ContainerError::NoPortNumber(port.name.clone()));
        }
        let name = port.name.to_string();
        container.ports.push(ContainerPort { name, number: std::mem::take(&mut port.port) });
    }
    let containers = Containers {
        containers: vec![container],
        disk: keep == Keep::Disk,
        memory: keep == Keep::Memory,
        ..Containers::default()
    };
    let json = containers.to_json()?;
    spec.ports = List::capped(ports);
    spec.command = List::capped([Word::capped(COMMAND)]);
    (spec.later.user, spec.later.group) = Default::default();
    spec.state = Some(Text::capped(VOLUMES));
    spec.later.containers = Text::capped(&json);
    Ok(())
}
