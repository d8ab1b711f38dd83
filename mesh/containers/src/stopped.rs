//! Containers that an operator keeps stopped while their service runs.
//!
//! A [`request`] lasts until the next start of the service. The [`LABEL`] is part of the order, so it holds on each board.
//! A stopped container has its files, its network and its runc configuration, so a [one-off](crate::one_off) can use them.

use hedgerow_core::service::containers::Container;
pub use hedgerow_core::service::containers::STOPPED as LABEL;

/// The value of [`LABEL`] for a container with a profile that has never run in its service, such as a tool for one-off
/// commands. It starts only on demand, and not with the whole service.
pub const ON_DEMAND: &str = "on-demand";
/// No container name has a space, so an older supervisor refuses such a request.
const PREFIX: &str = "stop ";

/// The argument of `Operation::Restart` that stops a container. That type is released, and can get no further variant.
pub fn request(container: &str) -> String {
    format!("{PREFIX}{container}")
}

/// The container that this argument stops. None: it asks for a restart.
pub(super) fn requested(argument: &str) -> Option<&str> {
    argument.strip_prefix(PREFIX)
}

/// Whether the order marks this container as [`ON_DEMAND`].
pub fn is_on_demand(container: &Container) -> bool {
    container.options().labels.get(LABEL).is_some_and(|it| it == ON_DEMAND)
}

/// Whether the order leaves this container stopped.
pub fn is_ordered(container: &Container) -> bool {
    container.options().labels.contains_key(LABEL)
}
