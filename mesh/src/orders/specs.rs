//! Reads and changes the containers of a specification, which holds them as JSON.

use std::collections::{BTreeMap, BTreeSet};

use hedgerow_core::base::bounded::Text;
use hedgerow_core::service::containers::{Container, Containers, ContainersError};
use hedgerow_core::service::spec::ServiceSpec;

/// Texts by their paths in one volume.
pub(super) type Texts = BTreeMap<String, String>;

/// The containers of a service. A process has none.
pub(super) fn containers_in(spec: &ServiceSpec) -> Vec<Container> {
    spec.containers().unwrap_or_default().containers
}

/// # Errors
/// The containers do not fit into an order.
pub(super) fn set_containers(
    spec: &mut ServiceSpec,
    all: &Containers,
) -> Result<(), ContainersError> {
    spec.later.containers = Text::capped(&all.to_json()?);
    Ok(())
}

/// The volumes that the containers mount.
pub(super) fn volumes_of(all: &Containers) -> BTreeSet<String> {
    let mounts = all.containers.iter().flat_map(|container| &container.mounts);
    mounts.filter_map(|mount| mount.source.volume()).map(str::to_owned).collect()
}

/// The texts that an order has for one volume.
pub(super) fn texts_of(all: &Containers, volume: &str) -> Texts {
    let inside = |(name, text): (&String, &String)| {
        Some((name.strip_prefix(volume)?.strip_prefix('/')?.to_owned(), text.clone()))
    };
    all.files.iter().filter_map(inside).collect()
}
