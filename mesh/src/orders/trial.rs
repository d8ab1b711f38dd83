//! `run` with `update = "move"`: gives the order, and waits until the new version has passed its trial.

use std::time::{Duration, Instant};

use hedgerow_core::interface::views::ServiceState;
use hedgerow_core::service::order::{Action, Update};
use hedgerow_core::service::spec::ServiceSpec;
use tokio::time::sleep;

use super::follow::{IMAGES_WAIT, STEADY_POLLS};
use super::{Error, Orders, Result};

/// How long the order waits for a standby that is still getting its first copy.
const READY_WAIT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Orders a service, and awaits `accepted` when the master has accepted it. Returns then, unless the specification wants a trial.
///
/// # Errors
/// The order is refused, or the new version has not passed its trial.
pub(super) async fn order(
    orders: &Orders,
    spec: ServiceSpec,
    accepted: impl Future<Output = ()>,
) -> Result<()> {
    let (name, by_move) = (spec.name.to_string(), spec.later.update_by_move);
    let action = Action::Run(Box::new(spec));
    let before = if by_move { orders.find(&name).await? } else { None };
    let begun = Instant::now();
    while let Err(error) = orders.order(action.clone()).await {
        if before.is_none() || error.code() != "not-ready" || begun.elapsed() > READY_WAIT {
            return Err(error);
        }
        sleep(RETRY_DELAY).await;
    }
    accepted.await;
    let Some(before) = before else { return Ok(()) };
    let mut polls = 0;
    let ended = orders.wait(&name, IMAGES_WAIT, |it| {
        // This board may learn of the move a moment later.
        let is_over = it.update != Some(Update::OnTrial)
            && (it.service_state() == ServiceState::Running || it.failing);
        polls = if is_over { polls + 1 } else { 0 };
        polls >= STEADY_POLLS
    });
    match ended.await?.0.filter(|it| it.epoch > before.epoch).and_then(|it| it.update) {
        None => Ok(()),
        Some(Update::Reverted(why)) => Err(Error::Reverted { name, why: why.to_string() }),
        Some(Update::OnTrial) => {
            let message = format!(
                "the new version of {name} is still on trial: `{} ps` shows its state",
                orders.program
            );
            Err(Error::NotRunning { message, instance: None })
        }
    }
}
