//! `run` with `update = "move"`: gives the order, and waits until the new version has passed its trial.

use std::time::{Duration, Instant};

use hedgerow_core::service::order::{Action, Update};
use hedgerow_core::service::spec::ServiceSpec;
use tokio::time::sleep;

use super::{IMAGES_WAIT, STEADY_LOOKS, find, operator, wait};
use crate::context::Context;
use crate::exit::{Exit, Failure, Outcome};

/// How long the order waits for a standby that is being filled.
const READY_WAIT: Duration = Duration::from_secs(60);
const TRY_AGAIN: Duration = Duration::from_millis(500);

/// Orders a service. Returns at once unless the specification wants a trial.
///
/// # Errors
/// The order is refused, or the new version has not passed its trial.
pub(super) async fn order(context: &Context, spec: ServiceSpec) -> Outcome {
    let (name, by_move) = (spec.name.to_string(), spec.later.update_by_move);
    let action = Action::Run(Box::new(spec));
    let before = if by_move { find(context, &name).await? } else { None };
    let Some(before) = before else { return operator::order(context, action).await };
    let begun = Instant::now();
    while let Err(failure) = operator::order(context, action.clone()).await {
        if failure.code != "not-ready" || begun.elapsed() > READY_WAIT {
            return Err(failure);
        }
        sleep(TRY_AGAIN).await;
    }
    let mut looks = 0;
    let ended = wait(context, &name, IMAGES_WAIT, |it| {
        // This board may learn of the move a moment later.
        let is_over = it.update != Some(Update::OnTrial) && (it.state == "running" || it.failing);
        looks = if is_over { looks + 1 } else { 0 };
        looks >= STEADY_LOOKS
    });
    let (code, message) = match ended
        .await?
        .0
        .filter(|it| it.epoch > before.epoch)
        .and_then(|it| it.update)
    {
        None => return Ok(()),
        Some(Update::Reverted(why)) => (
            "reverted",
            format!(
                "the new version of {name} has failed: {why}. The old version goes on from its last state"
            ),
        ),
        Some(Update::OnTrial) => (
            "not-running",
            format!(
                "the new version of {name} is still on trial: `{}` shows its state",
                context.command("ps")
            ),
        ),
    };
    Err(Failure::new(Exit::Failed, code, message))
}
