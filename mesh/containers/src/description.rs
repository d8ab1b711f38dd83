//! What the neighbours of a container may know about it. That never includes its environment.

use std::collections::BTreeMap;
use std::io;

use hedgerow_network::publish::door::Descriptions;
use serde::{Deserialize, Serialize};

use super::container::Group;
use super::plan::Plan;

/// One container. Supervisors of different releases read it, so each field has a default.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Description {
    pub(super) image: String,
    pub(super) labels: BTreeMap<String, String>,
}

/// Whether the supervisor needs the descriptions of its neighbours.
pub(super) fn is_wanted(plan: &Plan) -> bool {
    plan.containers.iter().any(|it| !it.container.options().docker_api.is_empty())
}

/// The descriptions of the containers in these networks.
pub(super) fn of(group: &Group, networks: &[String]) -> io::Result<Descriptions> {
    let mut all = Descriptions::new();
    for container in group.plan.containers.iter().map(|planned| &planned.container) {
        if container.networks(group.plan.service_name()).keys().any(|it| networks.contains(it)) {
            let description = Description {
                image: container.image.name.clone(),
                labels: container.options().labels,
            };
            all.insert(container.name.clone(), serde_json::to_value(description)?);
        }
    }
    Ok(all)
}
