//! Starts, stops, restarts or removes one service.

use std::time::Duration;

use hedgerow::control::schema::ServiceState;
use hedgerow::net::remote::{Restart, service_task};
use hedgerow::orders::Stopped;
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::remote::Verb;
use tokio::time::timeout;

use super::{job, started_result};
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::output::{Done, OrderResult};
use crate::operations::remote;
use crate::operations::target::{self, Found, Known, Target};

/// A board that restarts a service sends a byte each second.
const READ_TIMEOUT: Duration = Duration::from_secs(15);

/// Starts a stopped service, and waits until it runs. A job that is not stopped runs now.
pub(crate) async fn start_one(context: &Context, target: &Target) -> Outcome<OrderResult<Done>> {
    let name = order_name(context, target, "start").await?;
    if context.orders().find(&name).await?.is_some_and(|it| it.job.is_some()) {
        let it = context.orders().start_job(&name).await?;
        return Ok(OrderResult::done("started", &name, job::sentence(&it)));
    }
    // Only another order starts the containers that `compose` has left stopped.
    if let Some(revision) = target::ordered_revision(context, &name).await
        && revision.stopped_containers() != revision.on_demand_containers()
    {
        let started =
            context.orders().start_without(&name, &revision.on_demand_containers()).await?;
        return Ok(OrderResult::done("started", &name, started_result(context, &started).sentence));
    }
    let all = context.orders().start(&name).await.map_err(|error| match Failure::from(error) {
        failure if failure.code == "update-first" => {
            let message = format!("{}. Until then, repeat its `run`", failure.message);
            Failure { message, ..failure }
        }
        failure => failure,
    })?;
    let sentence = match &all[..] {
        [one] if one.is_everywhere() => format!(
            "{name} is deployed everywhere. It runs on the board that was asked; the others were not checked."
        ),
        [one] => format!("{name} runs on {}.", one.active),
        all => format!("{name} runs with {} instances.", all.len()),
    };
    Ok(OrderResult::done("started", &name, sentence))
}

/// Stops a service or an instance.
pub(crate) async fn stop_one(context: &Context, target: &Target) -> Outcome<OrderResult<Done>> {
    let name = order_name(context, target, "stop").await?;
    let (word, is) = match context.orders().stop(&name).await? {
        Stopped::Everywhere => return Ok(stops_everywhere("stopping", &name)),
        Stopped::Done => {
            context.orders().confirm_data(&name).await?;
            ("stopped", "is stopped")
        }
        _ => ("stopping", "is being stopped"),
    };
    let start = context.hint("; `{}` starts it", &format!("start {name}"));
    Ok(OrderResult::done(word, &name, format!("{name} {is}. Its data is kept{start}.")))
}

/// Restarts the instances of a target, one after the other. `on_restarted` gets each instance that runs again.
pub(crate) async fn restart_target(
    context: &Context,
    target: &Target,
    board: Option<&str>,
    mut on_restarted: impl FnMut(OrderResult<Done>) -> Outcome,
) -> Outcome {
    if board.is_some() {
        return on_restarted(
            restart_one(context, target.resolve(context, board).await?, false).await?,
        );
    }
    let Known { mut instances, container } = target.known(context).await?;
    if let [it] = &instances[..]
        && it.job.is_some()
    {
        let name = order_name(context, target, "restart").await?;
        let it = context.orders().restart_job(&name).await?;
        return on_restarted(OrderResult::done("restarted", &name, job::sentence(&it)));
    }
    // Shards that `scale` has stopped stay stopped.
    if instances.iter().any(|it| it.service_state() != ServiceState::Stopped) {
        instances.retain(|it| it.service_state() != ServiceState::Stopped);
    }
    for it in instances {
        // The instance may have moved while the others were restarted.
        let it = context.orders().find(&it.instance).await?.unwrap_or(it);
        let (board, container) = (target::running_board(context, &it).await?, container.clone());
        on_restarted(
            restart_one(context, Found { instance: it.instance, container, board }, false).await?,
        )?;
    }
    Ok(())
}

/// Stops a container in each instance, until its next restart or the next start of its service.
pub(crate) async fn stop_container(
    context: &Context,
    target: &Target,
    mut on_stopped: impl FnMut(OrderResult<Done>) -> Outcome,
) -> Outcome {
    let Known { instances, container } = target.known(context).await?;
    for it in instances.into_iter().filter(|it| it.service_state() != ServiceState::Stopped) {
        let (board, container) = (target::running_board(context, &it).await?, container.clone());
        on_stopped(
            restart_one(context, Found { instance: it.instance, container, board }, true).await?,
        )?;
    }
    Ok(())
}

/// With `stops`, the container is not started again.
async fn restart_one(
    context: &Context,
    Found { instance, container, board }: Found,
    stops: bool,
) -> Outcome<OrderResult<Done>> {
    let mut details = Restart::default();
    details.container.clone_from(&container);
    details.stops = stops;
    let task = service_task(&instance, Verb::Restart, &details).map_err(remote::refusal)?;
    let (name, channel) =
        (Target { instance, container }, remote::begin(context, &board, task).await?);
    let why = loop {
        match timeout(READ_TIMEOUT, channel.next_output()).await {
            Ok(Ok(Some(_))) => {}
            Ok(Ok(None)) if stops => {
                return Ok(OrderResult::done(
                    "stopped",
                    &name.to_string(),
                    format!("{name} is stopped."),
                ));
            }
            Ok(Ok(None)) => {
                let sentence = format!("{name} runs again on {}.", board.name);
                return Ok(OrderResult::done("restarted", &name.to_string(), sentence));
            }
            Ok(Err(error)) if error.code != "closed" => break remote::refusal(error),
            _ => {
                let (ps, board) = (context.command("ps"), &board.name);
                let message = format!(
                    "{board} has stopped answering during the restart of {name}; `{ps}` shows its state"
                );
                return Err(Failure::new(Exit::Failed, "unknown", message));
            }
        }
    };
    Err(Failure { message: format!("{name} on {}: {}", board.name, why.message), ..why })
}

/// Stops a service, and removes it from the mesh.
pub(crate) async fn remove_one(
    context: &Context,
    target: &Target,
    force: bool,
) -> Outcome<OrderResult<Done>> {
    let name = order_name(context, target, "remove").await?;
    if context.orders().remove(&name, force).await? == Stopped::Everywhere {
        return Ok(stops_everywhere("removed", &name));
    }
    if &*name == hedgerow_core::service::spec::MAPS_SERVICE {
        let sentence = format!(
            "{name} is removed, and its data is set aside. While a board uses maps or leaders, it starts again with empty maps."
        );
        return Ok(OrderResult::done("removed", &name, sentence));
    }
    let sentence = format!(
        "{name} is removed. If it had data, that is set aside, and its next run can continue with it{}{}.",
        context.hint(": use `{}` with its file", "run --resume"),
        context.hint(". `{}` lists the data", &format!("prune --dry-run {name}"))
    );
    Ok(OrderResult::done("removed", &name, sentence))
}

fn stops_everywhere(word: &str, name: &str) -> OrderResult<Done> {
    let sentence = format!(
        "{name} stops on every board. `rollback`, `run` or a newer release starts it again."
    );
    OrderResult::done(word, name, sentence)
}

/// The name for an order about a service or instance. Fails for a single container. A name that this board does not
/// know is left for the master to check.
async fn order_name(context: &Context, target: &Target, verb: &str) -> Outcome<Name> {
    let (service, container) = match target.known(context).await {
        Ok(Known { instances, container }) => (instances[0].service().to_owned(), container),
        Err(_) => (target.instance.clone(), target.container.clone()),
    };
    let Some(container) = container else { return Ok(Name::capped(&target.instance)) };
    let message = format!(
        "cannot {verb} the container {container} alone: name its service, {service}. `{}` restarts one container, and `compose` \
         stops and starts one; to drop it, take it out of the file and run that",
        context.command(&format!("restart {service}/{container}"))
    );
    Err(Failure::new(Exit::Usage, "one-container", message))
}
