//! `hedgerow topic`.

use hedgerow::control::schema::messaging::{Lagged, RAW_BYTES, TopicMessage};
use hedgerow_core::words::plain::clean;
use hyper::{Request, header};

use super::{content, print_json, read_value, show, submit};
use crate::base::client::segment;
use crate::base::context::Context;
use crate::base::exit::Outcome;

/// The commands of `hedgerow topic`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum TopicCommand {
    /// Send a message to the programs that subscribe now.
    Publish {
        /// The topic, such as barn:temp.
        topic: String,
        /// The message as JSON, or `-` for standard input.
        #[arg(allow_negative_numbers = true)]
        value: String,
        /// Also give it to later subscribers.
        #[arg(long)]
        retain: bool,
        /// Send any bytes, and not JSON.
        #[arg(long)]
        raw: bool,
    },
    /// Print each message of a topic.
    Subscribe {
        /// The topic. `*` stands for any one part between colons.
        topic: String,
        /// End after this many messages.
        #[arg(short = 'n', long)]
        count: Option<u64>,
        /// Print each message in base64, also if it is JSON.
        #[arg(long)]
        raw: bool,
    },
    /// Clear the message that this board retains on a topic.
    Clear {
        /// The topic.
        topic: String,
    },
}

/// Runs one of the commands.
///
/// # Errors
/// No agent answers, or it refuses.
pub(crate) async fn run(context: &Context, command: TopicCommand) -> Outcome {
    match command {
        TopicCommand::Publish { topic, value, retain, raw } => {
            let head = Request::post(format!("{}?retain={retain}", path(&topic)));
            let media_type = if raw { RAW_BYTES } else { "application/json" };
            submit(context, head.header(header::CONTENT_TYPE, media_type), read_value(value)?).await
        }
        TopicCommand::Subscribe { topic, count, raw } => {
            subscribe(context, format!("{}?raw={raw}", path(&topic)), count).await
        }
        TopicCommand::Clear { topic } => {
            submit(context, Request::delete(path(&topic)), Vec::new()).await
        }
    }
}

async fn subscribe(context: &Context, path: String, count: Option<u64>) -> Outcome {
    let mut events = context.client().events(Request::get(path)).await?;
    let mut printed = 0;

    while count.is_none_or(|count| printed < count) {
        let event = events.next().await?;
        match &*event.name {
            "message" => {
                show(context, &event.parse()?, |message: &TopicMessage| {
                    let content = content(message.value.as_ref(), message.base64.as_deref());
                    format!("{} {content}", clean(&message.topic))
                })?;
                printed += 1;
            }
            "lagged" if context.json => print_json(&event.parse::<Lagged>()?)?,
            "lagged" => {
                let missed = event.parse::<Lagged>()?.missed;
                context.note(&format!("At least {missed} messages are lost here."));
            }
            _ => {}
        }
    }
    Ok(())
}

fn path(topic: &str) -> String {
    format!("/v1/topics/{}", segment(topic))
}
