//! Orders about the weights of a service.

use hedgerow_core::base::bounded::List;
use hedgerow_core::service::order::{Action, Instance};
use hedgerow_core::service::placement::COUNT_MAX;
use hedgerow_core::service::routing::Steering;
use hedgerow_core::trust::record::Name;
use hedgerow_core::wire::WIRE_ROUTES;

use crate::orders::{Error, Orders, Result};

/// Manual weights for instances of `service`. They are called `web.0`, `web.1` and so on; the first one also `web`.
///
/// # Errors
/// [`Error::Usage`]: there is no weight, a name means no instance of that service, or two names mean the same one.
pub fn weights_by_hand<'a>(
    service: &str,
    weights: impl IntoIterator<Item = (&'a str, u8)>,
) -> Result<Steering> {
    let mut all = Vec::new();
    for (name, weight) in weights {
        let numbered = Instance::with_ordinal(name).filter(|it| *it.service == *service);
        let ordinal = numbered.map(|it| it.ordinal).or((name == service).then_some(0));
        let Some(ordinal) = ordinal.filter(|it| *it < COUNT_MAX) else {
            return Err(Error::Usage(format!(
                "`{name}` is not an instance of `{service}`: write `{service}.0`, `{service}.1` and so on"
            )));
        };
        if all.iter().any(|(known, _)| *known == ordinal) {
            return Err(Error::Usage(format!("`{name}` has two weights: give it one")));
        }
        all.push((ordinal, weight));
    }
    match all.is_empty() {
        true => Err(Error::Usage("give the weight of one instance at least".to_owned())),
        false => Ok(Steering::Weights(List::capped(all))),
    }
}

impl Orders {
    /// Sets how all boards spread the clients of a service. Nothing restarts. It lasts until the service is removed.
    ///
    /// # Errors
    /// There is no such service or instance, no instance would get clients, or the order cannot be given.
    pub async fn route(&self, name: &Name, steering: Steering) -> Result<()> {
        self.session.require_wire(WIRE_ROUTES, "set weights").await?;
        if self.instances_of(name).await?.iter().any(|it| it.is_everywhere()) {
            return Err(Error::Usage(format!(
                "{name} runs on every board, and each board gives its clients to its own instance: it has no weights"
            )));
        }
        self.order(Action::Route { service: name.clone(), steering }).await?;
        Ok(())
    }
}
