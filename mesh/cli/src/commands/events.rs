//! `events`: prints the events that the board has recorded.

use hedgerow::control::schema::{EventLine, NodeView};
use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::base::context::{Context, print};
use crate::base::exit::{Failure, Outcome};
use crate::base::{instances, text};
use crate::operations::events::is_routine;
use crate::operations::service::logs;

/// The fields of an event that hold the name of a board, a service or a package.
const NAME_FIELDS: [&str; 5] = ["instance", "name", "board", "from", "package"];
/// The fields that hold the id of a board.
const ID_FIELDS: [&str; 4] = ["node", "by", "from", "standby"];

/// The arguments of `events`.
#[derive(clap::Args, Debug)]
pub(crate) struct EventsArgs {
    /// Only the events about this service or board.
    #[arg(value_name = "SERVICE|BOARD")]
    about: Option<String>,
    /// Also show new events as they happen.
    #[arg(short, long)]
    follow: bool,
    /// Only the events since this time: 10m, 2h, 7d, 14:00 or "2026-11-21 14:00".
    #[arg(long, value_name = "TIME", value_parser = logs::time)]
    since: Option<Timestamp>,
    /// Only this many of the newest past events.
    #[arg(short = 'n', long, value_name = "COUNT")]
    tail: Option<usize>,
}

/// Chooses the events.
struct Filter {
    about: Option<String>,
    /// The ids of the boards that `about` means.
    ids: Vec<String>,
    since_ms: u64,
    with_routine: bool,
}

/// Shows the events so far, and with `--follow` also new ones.
///
/// # Errors
/// No agent answers, or it stopped meanwhile.
pub(crate) async fn events(context: &Context, args: EventsArgs) -> Outcome {
    let (client, filter) = (context.client(), Filter::new(context, &args).await?);
    // The stream does not mark where past events end. It is opened first, so that no event is missed between the two
    // requests.
    let live = match args.follow {
        true => Some(
            client
                .stream(&format!("/v1/events?follow=true&topics={}", filter.with_routine))
                .await?,
        ),
        false => None,
    };
    let (mut past, mut chosen, mut last) = (
        client.stream(&format!("/v1/events?topics={}", filter.with_routine)).await?,
        Vec::new(),
        None,
    );
    while let Some(line) = past.next().await? {
        chosen.extend(filter.choose(&line)?.map(|event| (line.clone(), event)));
        last = Some(line);
    }
    let skipped = args.tail.map_or(0, |tail| chosen.len().saturating_sub(tail));
    chosen[skipped..].iter().try_for_each(|(line, event)| show(context, line, event))?;
    let Some(mut live) = live else {
        if chosen.is_empty() {
            context.note("This board remembers no such event.");
        }
        return Ok(());
    };
    while let Some(line) = live.next().await? {
        match filter.choose(&line)? {
            // After `lagged`, the last past event may be among the dropped ones, so skipping stops.
            Some(event) if last.is_none() || event.event == "lagged" => {
                last = None;
                show(context, &line, &event)?;
            }
            _ => last = last.filter(|last| *last != line),
        }
    }
    context.note("The agent has stopped.");
    Ok(())
}

impl Filter {
    async fn new(context: &Context, args: &EventsArgs) -> Outcome<Self> {
        let mut ids = Vec::new();
        if let Some(name) = &args.about {
            let nodes: Vec<NodeView> = context.client().get("/v1/nodes").await?;
            ids.extend(nodes.iter().filter(|it| it.name == *name).map(|it| it.node.to_string()));
        }
        let (since_ms, with_routine) = (
            args.since.and_then(|it| it.as_millisecond().try_into().ok()).unwrap_or(0),
            context.json || context.verbose > 0,
        );
        Ok(Self { about: args.about.clone(), ids, since_ms, with_routine })
    }

    fn choose(&self, line: &str) -> Outcome<Option<EventLine>> {
        let event: EventLine = serde_json::from_str(line)
            .map_err(|error| Failure::failed(format!("an event is not understood: {error}")))?;
        let is_wanted = event.at_ms >= self.since_ms
            && (self.with_routine || !is_routine(&event))
            && self.is_about(&event);
        Ok((is_wanted || event.event == "lagged").then_some(event))
    }

    fn is_about(&self, event: &EventLine) -> bool {
        let Some(wanted) = &self.about else { return true };
        let field = |key: &&str| event.fields.get(*key)?.as_str();
        NAME_FIELDS
            .iter()
            .filter_map(field)
            .any(|it| it == wanted || instances::is_numbered_instance(it, wanted))
            || ID_FIELDS.iter().filter_map(field).any(|it| self.ids.iter().any(|id| id == it))
    }
}

fn show(context: &Context, line: &str, event: &EventLine) -> Outcome {
    if context.json {
        return print(line);
    }
    let at = i64::try_from(event.at_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let form = if context.verbose > 0 { "%Y-%m-%d %H:%M:%S%.3f" } else { "%Y-%m-%d %H:%M:%S" };
    let at = at
        .unwrap_or(Timestamp::MAX)
        .to_zoned_datetime(TimeZone::system())
        .strftime(form)
        .to_string();
    print(&text::wrap(&format!("{at} {}", event.text), at.len() + 1))
}
