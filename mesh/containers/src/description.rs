//! The public description of a container, for the services in the same networks (neighbours). A description never
//! includes the command, and of the environment only [`PROXY_VARIABLES`].

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use hedgerow_core::service::networks::Protocol;
use hedgerow_network::publish::supervisor_socket::{
    ContainerState, ContainerView, Descriptions, WITH_USAGE,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::container::{Group, State};
use super::names::owner;
use super::plan::{Plan, Planned};
use super::usage::{self, Usage};

/// The label in which the reader of compose files puts `container_name`.
pub const NAME_LABEL: &str = "hedgerow.container_name";
/// nginx-proxy reads its routes from these variables.
const PROXY_VARIABLES: [&str; 5] =
    ["VIRTUAL_DEST", "VIRTUAL_HOST", "VIRTUAL_PATH", "VIRTUAL_PORT", "VIRTUAL_PROTO"];
/// The maximum total size of the image labels of a service, bytes. Together with the labels of the compose file, they
/// fit into one response to a neighbour.
const IMAGE_LABELS_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of labels of a container, and of its ports.
const ENTRIES_MAX: usize = 1024;
/// The longest name of a container or of an image, and the longest variable.
const NAME_BYTES_MAX: usize = 512;

/// One container. Supervisors of different releases read this format, so each field has a default.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Description {
    /// The `container_name` from the compose file.
    pub(super) name: Option<String>,
    pub(super) image: String,
    pub(super) labels: BTreeMap<String, String>,
    /// `NAME=value`.
    pub(super) env: Vec<String>,
    /// The number and the protocol of each exposed port.
    pub(super) ports: BTreeSet<(u16, String)>,
    /// The container whose network this container shares.
    pub(super) network_of: Option<String>,
    pub(super) condition: Condition,
}

/// The status of a container.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Condition {
    pub(super) runs: bool,
    /// Whether the container has passed its health check. None: there is no check.
    pub(super) is_healthy: Option<bool>,
    /// Whether the container fails repeatedly.
    pub(super) is_failing: bool,
    /// The exit code, if the container is not restarted.
    pub(super) exit_code: Option<u8>,
}

impl Condition {
    /// Whether a proxy should route clients to the container.
    pub(super) fn is_up(self) -> bool {
        self.runs && self.is_healthy != Some(false)
    }
}

impl Description {
    /// A container of this supervisor, as it is at this moment.
    pub(super) fn of(group: &Group, planned: &Planned) -> Self {
        let (container, state) =
            (&planned.container, group.states.borrow()[&planned.container.name]);
        let options = container.options();
        let mut bytes_left = IMAGE_LABELS_BYTES_MAX / group.plan().containers.len();
        let mut fits = |(key, value): &(String, String)| {
            bytes_left.checked_sub(key.len() + value.len()).map(|rest| bytes_left = rest).is_some()
        };
        let of_image = planned.image.labels.clone().into_iter().filter(|it| fits(it));
        let mut labels: BTreeMap<_, _> = of_image.take(ENTRIES_MAX / 2).collect();
        labels.remove(NAME_LABEL);
        labels.extend(options.labels);
        let variable = |name: &&str| Some(format!("{name}={}", container.env.get(*name)?));
        let env = PROXY_VARIABLES.iter().filter_map(variable);
        Self {
            env: env.filter(|it| it.len() <= NAME_BYTES_MAX).collect(),
            name: labels.remove(NAME_LABEL),
            image: container.image.name.clone(),
            labels,
            ports: ports(planned),
            network_of: options.network_of,
            condition: Condition {
                runs: state.runs(),
                is_healthy: planned.health().map(|_| state == State::Healthy),
                is_failing: group.failing.borrow().contains_key(&container.name),
                exit_code: if let State::Ended(code) = state { Some(code) } else { None },
            },
        }
    }

    /// Parses a description from another board. None: the value is invalid or too large.
    pub(super) fn read(value: &Value) -> Option<Self> {
        let it = Self::deserialize(value).ok()?;
        let names = it.name.iter().chain([&it.image]).chain(&it.env);
        let is_short = names.map(String::len).max() <= Some(NAME_BYTES_MAX);
        let count = it.labels.len().max(it.ports.len()).max(it.env.len());
        (is_short && count <= ENTRIES_MAX).then_some(it)
    }

    /// The approximate size in memory.
    pub(super) fn bytes(&self) -> usize {
        let labels = self.labels.iter().map(|(key, value)| key.len() + value.len());
        let ports = self.ports.iter().map(|(_, protocol)| protocol.len());
        let names = self
            .name
            .iter()
            .chain(&self.network_of)
            .chain([&self.image])
            .chain(&self.env)
            .map(String::len);
        labels.chain(ports).chain(names).map(|text| text + 2 * size_of::<String>()).sum()
    }
}

/// The ports of the image, of `expose` and of `ports`.
pub(super) fn ports(planned: &Planned) -> BTreeSet<(u16, String)> {
    let options = planned.container.options();
    let read = |text: &String| {
        let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        Some((number.parse().ok()?, protocol.to_lowercase()))
    };
    let exposed = options.expose.iter().chain(&planned.image.ports).filter_map(read);
    let mut all: BTreeSet<_> = exposed.collect();
    for port in planned.container.ports.iter().chain(&options.bound_ports) {
        let bindings = options.bindings.iter().filter(|it| *it.name == *port.name);
        let mut protocols: Vec<_> = bindings.map(|it| it.protocol).collect();
        if protocols.is_empty() {
            protocols.push(Protocol::Tcp);
        }
        all.extend(protocols.iter().map(|it| (port.number, it.to_string().to_lowercase())));
    }
    all.into_iter().take(ENTRIES_MAX).collect()
}

/// Whether the supervisor needs the descriptions of its neighbours.
pub(super) fn is_wanted(plan: &Plan) -> bool {
    plan.containers.iter().any(|it| !it.container.options().docker_api.is_empty())
}

/// The descriptions of the containers in these networks.
pub(super) fn of(group: &Group, networks: &[String]) -> io::Result<Descriptions> {
    let (plan, mut all) = (&group.plan(), Descriptions::new());
    for planned in &plan.containers {
        let own = owner(plan, &planned.container).networks(plan.service_name());
        if own.keys().any(|it| networks.contains(it)) {
            let mut description = serde_json::to_value(Description::of(group, planned))?;
            if networks.iter().any(|it| it == WITH_USAGE) {
                description[usage::KEY] = serde_json::to_value(Usage::of(group, planned))?;
            }
            all.insert(planned.container.name.clone(), description);
        }
    }
    Ok(all)
}

/// The status of each container, for `ps`.
pub(super) fn views(group: &Group) -> Vec<ContainerView> {
    let view = |planned: &Planned| {
        let name = &planned.container.name;
        let (state, runs) = (group.states.borrow()[name], group.runs_of(name));
        let mut it = ContainerView::default();
        (it.name, it.image) = (name.clone(), planned.container.image.name.clone());
        (it.state, it.exit_code) = match state {
            State::Runs | State::Healthy => (ContainerState::Running, None),
            State::Waits if runs.count == 0 => (ContainerState::Waiting, None),
            State::Waits => (ContainerState::Restarting, None),
            State::Ended(_) if runs.is_stopped => (ContainerState::Stopped, None),
            State::Ended(code) => (ContainerState::Exited, Some(code)),
        };
        it.healthy = planned.health().filter(|_| state.runs()).map(|_| state == State::Healthy);
        it.failing = group.failing.borrow().contains_key(name);
        it.restarts = runs.restarts();
        let uptime = runs.last.filter(|_| state.runs()).map(|at| at.elapsed().as_millis());
        it.uptime_ms = uptime.and_then(|ms| ms.try_into().ok());
        it
    };
    group.plan().containers.iter().map(view).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_description_may_have_later_fields_but_no_flood_of_entries() {
        let later = Description::read(&json!({ "image": "redis:7", "later": 1 }));
        assert_eq!(later.unwrap().image, "redis:7");
        let labels: BTreeMap<_, _> = (0..=ENTRIES_MAX).map(|it| (it.to_string(), "")).collect();
        assert_eq!(Description::read(&json!({ "labels": labels })), None);
        assert_eq!(Description::read(&json!({ "name": "n".repeat(NAME_BYTES_MAX + 1) })), None);
    }
}
