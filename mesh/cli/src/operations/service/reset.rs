//! Empties one volume of a service.

use hedgerow::control::schema::ServiceState;
use hedgerow_core::trust::record::Name;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::output::{Done, OrderResult};

/// Sets a volume aside, so that it begins as a new one. A service that runs is stopped for that.
pub(crate) async fn reset_volume(
    context: &Context,
    service: &ShortName,
    volume: &str,
    stays_empty: bool,
) -> Outcome<OrderResult<Done>> {
    let (orders, name) = (context.orders(), Name::capped(&service.to_string()));
    let all = orders.instances_of(&name).await?;
    let view = match &all[..] {
        [one] => one,
        [] => {
            return Err(Failure::new(
                Exit::NotFound,
                "not-found",
                format!("no service is named {name}"),
            ));
        }
        _ => {
            let message = format!("{name} has several instances: name one, such as {name}.0");
            return Err(Failure::new(Exit::Usage, "usage", message));
        }
    };
    orders.reset_volume(view, volume, true).await.map_err(|error| match Failure::from(error) {
        failure if failure.code == "no-such-volume" => {
            Failure::new(Exit::NotFound, "not-found", failure.message)
        }
        failure => failure,
    })?;

    let was_running = view.service_state() != ServiceState::Stopped;
    let reset = async {
        orders.stop(&name).await?;
        orders.confirm_data(&name).await?;
        if stays_empty {
            orders.empty_volume(view, volume).await?;
        } else {
            orders.reset_volume(view, volume, false).await?;
        }
        orders.confirm_data(&name).await
    };
    let reset = reset.await;
    // The service also runs again after a failure.
    let started = if was_running { orders.start(&name).await.map(drop) } else { Ok(()) };
    reset?;
    started?;

    let way_back = context.hint(": `{}` shows their folder", &format!("prune --dry-run {name}"));
    let sentence =
        format!("The volume {volume} of {name} is reset. Its files are set aside{way_back}.");
    Ok(OrderResult::done("reset", &name, sentence))
}
