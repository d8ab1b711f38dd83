//! The output of a service: its last lines, or a stream that follows it from board to board.

mod environment;

use aide::axum::ApiRouter;
use aide::axum::routing::get_with;
use axum::Extension;
use axum::extract::State;
use axum::response::sse::Event;
use futures::{Stream, StreamExt as _, stream};
use hedgerow::orders::Progress;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use tokio::sync::{Semaphore, mpsc};

use self::environment::Environment;
use super::work::{EVENTS_MAX, Reply, ask, each, event, on_own_thread};
use super::{Service, about};
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure};
use crate::base::names::ShortName;
use crate::operations::service::logs::{self, LogsArgs, Sent};
use crate::web::guard::busy;
use crate::web::problem::{Path, Problem, Query};
use crate::web::tokens::Role;

/// The maximum number of logs that are followed at a time.
const FOLLOWED_MAX: usize = 16;
/// The default number of past lines of each container.
const TAIL: u16 = 200;
const TAIL_MAX: u16 = 5000;

static FOLLOWED: Semaphore = Semaphore::const_new(FOLLOWED_MAX);

#[derive(Deserialize, JsonSchema)]
struct WhichLines {
    /// Only this container.
    container: Option<String>,
    /// The number of last lines of each container. The default is 200, and more than 5000 count as 5000.
    tail: Option<u16>,
    /// Answer with events until the service is stopped: `line`, `note` with `text`, and perhaps `error`.
    #[serde(default)]
    follow: bool,
    /// Only lines from this time on, such as `10m` or `2026-12-23T14:00:00Z`.
    since: Option<String>,
    /// Only lines before this time.
    until: Option<String>,
    /// The board whose files are read. The default is the board that runs the service.
    #[schemars(with = "Option<String>")]
    board: Option<ShortName>,
}

/// An item of a log that is followed.
enum Item {
    Line(Sent),
    Other(Event),
}

pub(super) fn routes() -> ApiRouter<Context> {
    let route = get_with(read, about("logs", "Read or follow the output of a service"));
    ApiRouter::new().api_route("/v1/services/{service}/logs", route)
}

async fn read(
    State(context): State<Context>,
    Path(path): Path<Service>,
    Query(which): Query<WhichLines>,
    Extension(role): Extension<Role>,
) -> Result<Reply<Vec<Sent>>, Problem> {
    let usage = |why: String| Failure::new(Exit::Usage, "usage", why);
    let time = |text: Option<String>| text.map(|it| logs::time(&it).map_err(usage)).transpose();
    let container = which.container.filter(|it| !it.is_empty()).map(|it| it.parse().map_err(usage));
    let service = path.service.clone();
    let mut args = LogsArgs::default();
    (args.targets, args.follow) = (vec![path.target(container.transpose()?)], which.follow);
    (args.since, args.until) = (time(which.since)?, time(which.until)?);
    args.tail = Some(which.tail.unwrap_or(TAIL).min(TAIL_MAX).into());
    args.board = which.board.map(|it| it.to_string());
    let mut hidden = (role == Role::Read).then(|| Environment::new(&context, service));
    if which.follow {
        return follow(&context, args, hidden).await;
    }
    let all = ask(&context, async |context| {
        let (reader, lines) = mpsc::channel(EVENTS_MAX);
        let read = logs::read(context, args, Some(reader));
        let (read, lines) = tokio::join!(read, each(lines).collect::<Vec<_>>());
        // If one board is down, the lines of the other instances are still returned.
        if lines.is_empty() { read.map(|()| lines) } else { Ok(lines) }
    });
    let mut lines = all.await?;
    if let Some(environment) = &mut hidden {
        environment.hide(lines.iter_mut().collect()).await?;
    }
    Ok(Reply::Single(lines))
}

async fn follow(
    context: &Context,
    args: LogsArgs,
    hidden: Option<Environment>,
) -> Result<Reply<Vec<Sent>>, Problem> {
    let permit = FOLLOWED
        .try_acquire()
        .map_err(|_| busy("too-many-streams", FOLLOWED_MAX, "logs are followed"))?;
    let ((reader, lines), (remarks, notes)) =
        (mpsc::channel(EVENTS_MAX), mpsc::channel(EVENTS_MAX));
    let context = context.for_caller(move |progress| {
        if let Progress::Note(text) = progress {
            let _ = remarks.try_send(Item::Other(event("note", &json!({ "text": text }))));
        }
    });
    if args.board.is_none() {
        args.targets[0].known(&context).await?;
    }
    let result = on_own_thread(permit, async move || {
        tokio::select! {
            done = logs::read(&context, args, Some(reader.clone())) => done,
            () = reader.closed() => Ok(()),
        }
    });
    let lines = each(lines).map(Item::Line);
    // A note such as "is stopped" must follow the lines that were sent before it.
    let both =
        stream::select_with_strategy(lines, each(notes), |(): &mut ()| stream::PollNext::Left);
    let end = stream::once(result).filter_map(async |done| Some(event("error", &done.err()?)));
    Ok(Reply::events(events(both.chain(end.map(Item::Other)), hidden)))
}

/// The events end with an error if the values that must be hidden are unknown.
fn events(
    items: impl Stream<Item = Item> + Send + 'static,
    hidden: Option<Environment>,
) -> impl Stream<Item = Event> + Send {
    let start = Some((Box::pin(items.ready_chunks(EVENTS_MAX)), hidden));
    let batches = stream::unfold(start, |state| async move {
        let (mut batches, mut hidden) = state?;
        let mut batch = batches.next().await?;
        let lines = batch.iter_mut().filter_map(Item::line).collect();
        if let Some(environment) = &mut hidden
            && let Err(problem) = environment.hide(lines).await
        {
            return Some((vec![Item::Other(event("error", &problem))], None));
        }
        Some((batch, Some((batches, hidden))))
    });
    batches.flat_map(stream::iter).map(|item| match item {
        Item::Line(line) => event("line", &line),
        Item::Other(other) => other,
    })
}

impl Item {
    fn line(&mut self) -> Option<&mut Sent> {
        if let Self::Line(line) = self { Some(line) } else { None }
    }
}
