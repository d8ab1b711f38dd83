//! `x-hedgerow.messaging` of a service: the rights of its container on topics, queues, maps and leaders.

use hedgerow_core::service::containers::Rights;

use crate::error::ComposeError;
use crate::settings;
use crate::yaml::Node;

/// The only key that `x-hedgerow` has below a service.
pub(crate) const KEY: &str = "messaging";

pub(crate) fn read(service: &Node) -> Result<Rights, ComposeError> {
    let mut rights = Rights::default();
    let Some(node) = service.get(settings::KEY).and_then(|own| own.get(KEY)) else {
        return Ok(rights);
    };

    for (right, names) in node.map()? {
        let granted = rights.grant(&right.name, names.texts()?);
        granted.map_err(|error| right.at.error(error.to_string()))?;
    }
    Ok(rights)
}
