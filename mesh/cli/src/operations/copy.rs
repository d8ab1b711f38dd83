//! The steps of each copy of files into a service.

use hedgerow::control::schema::{InstanceView, NodeView, ServiceState};
use hedgerow::net::remote::{Channel, Frame};
use hedgerow::orders::Confirmed;
use hedgerow_core::trust::record::Name;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::text;
use crate::operations::remote;
use crate::operations::target::Target;

/// The code with which a board refuses to replace a file that its service writes.
pub(crate) const OPEN_FOR_WRITING: &str = "open-for-writing";

/// Runs `write`. If that meets a file that is open for writing, it is repeated while the instance is stopped.
pub(crate) async fn stopping_writers<T>(
    context: &Context,
    target: &Target,
    write: impl AsyncFn() -> Outcome<T>,
) -> Outcome<T> {
    let failure = match write().await {
        Err(failure) if failure.code == OPEN_FOR_WRITING => failure,
        written => return written,
    };

    // A start would run a job, or undo the order of an operator. `stop` drops the order of a service that runs everywhere.
    let view = target.known(context).await?.instances.remove(0);
    if view.job.is_some() || view.is_everywhere() || view.service_state() != ServiceState::Running {
        return Err(failure);
    }
    context.note(&format!(
        "{} has one of these files open for writing, so it stops for the copy.",
        view.instance
    ));
    let (written, sequel) = while_stopped(context, &view, Box::pin(write())).await?;
    context.note(sequel.trim());
    Ok(written)
}

/// Stops an instance, awaits `write`, and starts it again. Also returns a sentence about the instance.
pub(crate) async fn while_stopped<T>(
    context: &Context,
    view: &InstanceView,
    write: impl Future<Output = Outcome<T>>,
) -> Outcome<(T, String)> {
    // Among several, the name of the first instance would mean all of them.
    let (orders, exact) = (context.orders(), format!("{}.{}", view.service(), view.ordinal));
    let is_alone = orders.instances_of(view.service()).await?.len() == 1;
    let instance = Name::capped(if is_alone { &view.instance } else { &exact });

    // A stop can fail after its order was accepted, so the start follows in each case.
    let written = match orders.stop(&instance).await {
        Ok(_) => write.await,
        Err(error) => Err(Failure::from(error)),
    };
    match (written, orders.start(&instance).await) {
        (Ok(written), Ok(_)) => Ok((written, format!(" {} runs again.", view.instance))),
        (Ok(written), Err(error)) => {
            context.warn(&format!("{} does not run: {error}", view.instance));
            Ok((written, format!(" But {} fails to start.", view.instance)))
        }
        (Err(failure), Ok(_)) => Err(failure),
        (Err(failure), Err(error)) => {
            let message = format!("{}. {} does not run: {error}", failure.message, view.instance);
            Err(Failure { message, ..failure })
        }
    }
}

/// Waits for the board while the input is sent. The board names the archive with the files that it has overwritten.
pub(crate) async fn put(
    context: &Context,
    channel: &Channel,
    board: &NodeView,
    input: impl Future<Output = Outcome>,
) -> Outcome {
    let ended = async {
        loop {
            match channel.receive().await {
                Ok(Frame::Output(path)) => context.note(&format!(
                    "The overwritten files are set aside on {}, until `{}` removes them. `tar -xf` unpacks them from {}",
                    board.name,
                    context.command("prune"),
                    text::clean(&String::from_utf8_lossy(&path))
                )),
                Ok(Frame::Exit(0)) => return Ok(()),
                other => return Err(remote::connection_lost(board, other)),
            }
        }
    };
    tokio::select! {
        biased;
        Err(failure) = input => Err(failure),
        ended = ended => ended,
    }
}

/// Fails unless each board that could continue the instance has the files that were copied under `epoch`.
pub(crate) async fn confirm(context: &Context, instance: &str, epoch: Option<u64>) -> Outcome {
    let Some(view) = context.orders().find(instance).await? else { return Ok(()) };
    // The name of the first instance would mean all instances.
    let name = format!("{}.{}", view.service(), view.ordinal);
    let why = match context.orders().confirm_data(&name).await?.pop() {
        Some(it) if Some(it.epoch) != epoch => "it has moved meanwhile".to_owned(),
        Some(Confirmed { doubt: Some(doubt), .. }) => doubt,
        _ => return Ok(()),
    };
    let message = format!(
        "the files are copied, but {instance} may continue without them: {why}. Repeat the command when `{}` shows no problem",
        context.command("ps")
    );
    Err(Failure::new(Exit::Failed, "not-copied", message))
}
