//! The steps of each copy of files into a service.

use hedgerow::control::schema::NodeView;
use hedgerow::net::remote::{Channel, Frame};
use hedgerow::orders::Confirmed;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::text;
use crate::operations::remote;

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
