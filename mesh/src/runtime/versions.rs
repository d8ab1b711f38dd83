//! Lets a standby say early that its program is too old for the state of a hosted service.
//!
//! The start refuses such a state in any case. But by then the service has stopped on its former board.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use hedgerow_core::base::id::Epoch;
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::specs::SpecHash;
use hedgerow_network::swarm::Swarm;

use super::Workloads;
use super::error::StartError;
use super::workers::locked;
use crate::hosted::{VERSION, VERSION_BYTES_MAX, parse_version};

/// Within one epoch, the version changes only if the active restarts. So not each state needs a check.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The last check of each service that this program hosts.
#[derive(Debug, Default)]
pub(super) struct Versions(Mutex<BTreeMap<Instance, LastCheck>>);

#[derive(Debug)]
struct LastCheck {
    order: SpecHash,
    spec: ServiceSpec,
    /// The epoch of the last state that caused a check, and the time of that check.
    fetched: Option<(Epoch, Instant)>,
}

impl Workloads {
    /// Returns the check whether this program can read the newest state in its store. That check blocks.
    pub(super) fn version_check(
        &self,
        instance: &Instance,
        order: SpecHash,
        spec: Option<&ServiceSpec>,
    ) -> impl FnOnce() -> Result<(), StartError> + use<> {
        let spec = spec.filter(|spec| spec.is_hosted());
        let service = spec.and_then(|_| self.backends.hosts.registered(&instance.service));
        if let Some(spec) = spec.filter(|_| service.is_some()) {
            let mut all = locked(&self.versions.0);
            let fetched = all.get(instance).and_then(|last| last.fetched);
            all.insert(instance.clone(), LastCheck { order, spec: spec.clone(), fetched });
        }
        let found = service.and_then(|it| Some((it, self.store_workers.known(instance)?)));
        move || {
            let Some((service, store)) = found else { return Ok(()) };
            // A store that cannot be read is reported by the copies.
            let file =
                store.wait(|worker| worker.storage.read_small_file(VERSION, VERSION_BYTES_MAX));
            let version = file.ok().flatten().and_then(|bytes| parse_version(&bytes));
            Ok(service.reads(version.unwrap_or(0))?)
        }
    }

    /// A state of this epoch has arrived. Repeats the check of a hosted service, since the state may have another version.
    pub(crate) fn on_fetched(&self, instance: &Instance, epoch: Epoch, swarm: &Swarm) {
        let mut all = locked(&self.versions.0);
        let Some(last) = all.get_mut(instance) else { return };
        if last.fetched.is_some_and(|(known, at)| known == epoch && at.elapsed() < CHECK_INTERVAL) {
            return;
        }
        last.fetched = Some((epoch, Instant::now()));
        let (order, spec) = (last.order, last.spec.clone());
        drop(all);
        self.check(instance.clone(), order, Some(spec), None, swarm);
    }
}
