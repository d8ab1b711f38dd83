//! Release 0.3.0 needs this: the limits of a specification in wire version 3.

use super::{Later, ServiceSpec};
use crate::base::codec;
use crate::service::containers::Container;

const WIRE_3_PORTS_MAX: usize = 8;
const WIRE_3_CONTAINERS_MAX: usize = 16;
const WIRE_3_CONTAINERS_BYTES_MAX: usize = 24 * 1024;
/// More would make the report of the active too long.
const WIRE_3_BINDINGS_MAX: usize = 32;
const WIRE_3_ORDER_BYTES_MAX: usize = 40 * 1024;

impl ServiceSpec {
    /// Whether boards of wire version 3 could not read this, or would give a container a network that it must not have.
    pub(super) fn exceeds_wire_3(&self) -> bool {
        let Later { publish, containers: json, secrets, access, .. } = &self.later;
        let containers = self.containers().unwrap_or_default().containers;
        let mut options = containers.iter().map(Container::options);
        // The encrypted part has the description, too.
        let secret_bytes = secrets.as_ref().map_or(0, |it| it.encrypted.len());
        // The operator and the other fields of an order take less than this.
        let is_long = |bytes: Vec<u8>| bytes.len() + 128 > WIRE_3_ORDER_BYTES_MAX;
        !access.is_empty()
            || self.ports.len().max(publish.len()) > WIRE_3_PORTS_MAX
            || options.clone().map(|it| it.bindings.len()).sum::<usize>() > WIRE_3_BINDINGS_MAX
            || containers.len() > WIRE_3_CONTAINERS_MAX
            || (!json.is_empty() && json.len().max(secret_bytes) > WIRE_3_CONTAINERS_BYTES_MAX)
            || codec::encode(self).is_ok_and(is_long)
            || options.any(|it| it.no_network || it.network_of.is_some())
    }
}
