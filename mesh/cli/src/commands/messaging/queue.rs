//! `hedgerow queue`.

use hedgerow::control::schema::messaging::{Accepted, QueueBatch};
use hyper::Request;

use super::{content, read_value, show, submit};
use crate::base::client::segment;
use crate::base::context::Context;
use crate::base::exit::Outcome;

/// The commands of `hedgerow queue`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum QueueCommand {
    /// Store a message on this board until a receiver has acknowledged it.
    Send {
        /// The name of the queue.
        queue: String,
        /// The message as JSON, or `-` for standard input.
        #[arg(allow_negative_numbers = true)]
        value: String,
    },
    /// Print the messages of a queue, and acknowledge them.
    ///
    /// Their senders then delete them. A message may come twice. With `-o json`, each line is a batch, with the ids of
    /// its messages.
    Receive {
        /// The name of the queue.
        queue: String,
        /// End after the batch that reaches this many messages.
        #[arg(short = 'n', long)]
        count: Option<usize>,
    },
}

/// Runs one of the commands.
///
/// # Errors
/// No agent answers, or it refuses.
pub(crate) async fn run(context: &Context, command: QueueCommand) -> Outcome {
    match command {
        QueueCommand::Send { queue, value } => {
            submit(context, Request::post(path(&queue)), read_value(value)?).await
        }
        QueueCommand::Receive { queue, count } => receive(context, &path(&queue), count).await,
    }
}

async fn receive(context: &Context, path: &str, count: Option<usize>) -> Outcome {
    let client = context.client();
    let mut events = client.events(Request::post(format!("{path}/receive"))).await?;
    let mut printed = 0;

    while count.is_none_or(|count| printed < count) {
        let event = events.next().await?;
        if event.name != "batch" {
            continue;
        }

        // A batch that cannot be printed is not acknowledged.
        let batch: QueueBatch = event.parse()?;
        show(context, &batch, |batch| {
            let lines = batch.messages.iter();
            lines.map(|it| content(it.value.as_ref(), it.base64.as_deref()) + "\n").collect()
        })?;
        printed += batch.messages.len();

        let ack = Request::post(format!("{path}/ack/{}", segment(&batch.receipt)));
        match client.call::<Accepted>(ack, Vec::new()).await {
            // The output was blocked for so long that the batch has come again, with another receipt.
            Err(failure) if failure.code == "not-found" => printed -= batch.messages.len(),
            outcome => _ = outcome?,
        }
    }
    Ok(())
}

fn path(queue: &str) -> String {
    format!("/v1/queues/{}", segment(queue))
}
