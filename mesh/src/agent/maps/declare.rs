//! Orders the service of the maps when the first board needs it. That board itself may lack an operator's key.

use std::time::Duration;

use hedgerow_core::interface::io::Command;
use hedgerow_core::node::Node;
use hedgerow_core::service::order::{Action, Instance};
use hedgerow_core::service::spec::{Commit, Fsync, ServiceSpec};
use hedgerow_core::trust::record::Name;
use hedgerow_core::wire::WIRE_MAP_LOG;
use tokio::time::Instant;

use super::{NAME, SERVICE};
use crate::agent::Client;
use crate::board::home::{Home, KeyFile};
use crate::board::operator::{Operator, random_nonce};
use crate::runtime::hosts;

const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(2);
/// Each write is committed, so other checkpoints only show that the copy is current.
const EVERY_MS: u32 = 5000;
/// Maps of release 0.4.0 get the write log when all boards have known it for this long. Until then, a rollout that fails can
/// still return to that release.
const UPGRADE_DELAY: Duration = Duration::from_secs(if cfg!(test) { 3 } else { 600 });

/// The order that the mesh lacks.
enum Missing {
    Service(ServiceSpec),
    /// The same service, with the write log.
    Upgrade(ServiceSpec),
}

impl Client {
    /// Without a `given` key, it uses that of the data folder, if there is one.
    pub(crate) async fn declare_maps(self, given: Option<Operator>) {
        let mut boards = self.application.boards.subscribe();
        let (mut delay, mut last_refusal, mut can_upgrade_since) = (RETRY_MIN, None, None);

        while boards
            .wait_for(|all| all.values().any(|it| it.is_up && it.meta.contains_key(NAME)))
            .await
            .is_ok()
        {
            let missing = self.query(|_, node| missing_order(node)).await.ok().flatten();
            let can_upgrade = matches!(missing, Some(Missing::Upgrade(_)));
            can_upgrade_since = can_upgrade_since.or(Some(Instant::now())).filter(|_| can_upgrade);
            let is_due = can_upgrade_since.is_none_or(|since| since.elapsed() >= UPGRADE_DELAY);

            if is_due && let Some(Missing::Service(spec) | Missing::Upgrade(spec)) = missing {
                let refusal = self.order_maps(spec, given.clone()).await;
                if let Some(why) = refusal.as_ref().filter(|_| refusal != last_refusal) {
                    tracing::warn!("the order for `{SERVICE}` is refused: {why}");
                }
                last_refusal = refusal;
            }

            tokio::time::sleep(delay).await;
            delay = RETRY_MAX.min(delay * 3 / 2);
        }
    }

    #[cfg(test)]
    pub(crate) async fn order_legacy_maps(&self) {
        while self.order_maps(legacy_spec(), None).await.is_some() {
            tokio::time::sleep(RETRY_MIN).await;
        }
    }

    /// Returns the refusal of the mesh.
    async fn order_maps(&self, spec: ServiceSpec, given: Option<Operator>) -> Option<String> {
        let stored = |this: &Self| {
            let home = Home::at(&this.home);
            given.or_else(|| Operator::read(&home, home.key(KeyFile::Operator).ok()?).ok())
        };
        let operator = self.read_disk(stored).await??;
        let order = operator.sign(random_nonce(), Action::Run(spec.into())).ok()?;
        Some(self.answer(Command::Order(order.into())).await.err()?.to_string())
    }
}

fn missing_order(node: &Node) -> Option<Missing> {
    let instance = Instance { service: Name::capped(SERVICE), ordinal: 0 };
    let all_know_log = node.members().below(WIRE_MAP_LOG).next().is_none();

    if node.directory().newest()?.table.row(&instance).is_none() {
        let spec = legacy_spec();
        return Some(Missing::Service(if all_know_log { with_log(spec) } else { spec }));
    }

    // An order would also start a service that an operator has stopped.
    let is_running = node.running_instances().iter().any(|it| it.service == SERVICE);
    let (spec, _) = node.ordered(&instance)?;
    let can_upgrade = all_know_log && is_running && spec.is_hosted() && spec.later.log.is_none();
    can_upgrade.then(|| Missing::Upgrade(with_log(spec.clone())))
}

/// The service as release 0.4.0 orders it.
fn legacy_spec() -> ServiceSpec {
    let mut spec = hosts::default_spec(Name::capped(SERVICE));
    spec.replicate.every_ms = EVERY_MS;
    spec
}

fn with_log(mut spec: ServiceSpec) -> ServiceSpec {
    (spec.replicate.commit, spec.later.log) = (Commit::Async, Some(Fsync::Standby));
    spec
}
