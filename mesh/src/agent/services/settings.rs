//! The settings with which this program hosts its services, compared with those that the mesh has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::service::spec::ServiceSpec;

use crate::agent::Client;

/// The settings of each hosted service. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(in crate::agent) struct HostedSettings(Arc<Mutex<BTreeMap<String, DesiredSettings>>>);

/// The settings that this program has for a service.
#[derive(Clone, Debug)]
pub(crate) struct DesiredSettings {
    pub(crate) spec: ServiceSpec,
    /// Whether this board has a valid operator's key.
    pub(crate) may_declare: bool,
}

impl DesiredSettings {
    /// Whether the mesh has these settings. None: this board cannot tell.
    pub(crate) fn is_met(&self, view: &InstanceView) -> Option<bool> {
        if view.service_state() == ServiceState::Unknown {
            return None;
        }
        match view.spec {
            Some(digest) => Some(digest == self.spec.digest()),
            // Only the voters and the boards of a service get its order. The others see its ports and addresses.
            None => (view.current && !self.looks_like(view)).then_some(false),
        }
    }

    fn looks_like(&self, view: &InstanceView) -> bool {
        let ServiceSpec { ports, later, .. } = &self.spec;
        let is_wanted = |endpoint: &String| {
            let Some((name, address)) = endpoint.split_once('=') else { return false };
            let fits = |number| number == 0 || address.ends_with(&format!(":{number}"));
            ports.iter().any(|port| *port.name == *name && fits(port.port))
        };
        // A service that is not ready yet has no endpoints.
        let count_fits = view.endpoints.is_empty() || view.endpoints.len() == ports.len();
        let published = later.publish.iter().map(|it| format!("{}={}", it.name, it.port));
        let addresses = later.addresses.iter().map(ToString::to_string);
        count_fits
            && view.endpoints.iter().all(is_wanted)
            && published.eq(view.published.iter().cloned())
            && addresses.eq(view.addresses.iter().cloned())
    }

    /// The warning that the mesh has other settings, with advice.
    pub(crate) fn unmet(&self) -> String {
        let name = &self.spec.name;
        let advice = match self.may_declare {
            true => "If this board has the newer release, call `Service::start`",
            false => NO_KEY,
        };
        format!("the mesh has other settings for `{name}` than the program on this board. {advice}")
    }

    /// The warning that the mesh does not have the service, with advice.
    pub(crate) fn undeclared(&self) -> String {
        let name = &self.spec.name;
        format!("the program on this board hosts `{name}`, but no board has declared it. {NO_KEY}")
    }
}

const NO_KEY: &str = "This board has no valid operator's key: start this release on a board that has one, or start \
                      this board with a ticket of `Mesh::invite_operator`";

impl Client {
    /// Lets `status` and `why` say when the mesh has other settings than these.
    pub(crate) fn set_desired(&self, desired: DesiredSettings) {
        self.hosted_settings().insert(desired.spec.name.to_string(), desired);
    }

    /// A warning if the mesh has other settings for this service than this program.
    pub(super) fn unmet_settings(&self, view: &InstanceView) -> Option<String> {
        let hosted_settings = self.hosted_settings();
        hosted_settings
            .get(&view.instance)
            .filter(|desired| desired.is_met(view) == Some(false))
            .map(DesiredSettings::unmet)
    }

    /// One sentence for each service that waits for another board to declare it. `views` are all services of the mesh.
    pub(in crate::agent) fn undeclared(&self, views: &[InstanceView]) -> Vec<String> {
        let known: BTreeSet<&str> = views.iter().map(|view| &*view.instance).collect();
        let waits = |desired: &&DesiredSettings| {
            !desired.may_declare && !known.contains(&*desired.spec.name)
        };
        self.hosted_settings().values().filter(waits).map(DesiredSettings::undeclared).collect()
    }

    fn hosted_settings(&self) -> MutexGuard<'_, BTreeMap<String, DesiredSettings>> {
        self.services.hosted_settings.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
