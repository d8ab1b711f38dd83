//! `logs`: the output of services, as `docker compose logs` shows it.
//!
//! First the stored lines of all boards are fetched, and merged by time. With `--follow`, each instance is then
//! followed from its last line.

mod failure;
mod follow;
mod print;
mod reader;

use std::time::{Duration, Instant};

use futures::future::join_all;
use hedgerow::control::schema::{InstanceView, NodeView};
use hedgerow::net::remote::log_files;
use hedgerow::net::remote::logs::{Line, Query, utc};
use hedgerow_core::service::order::Instance;
use jiff::{SignedDuration, Timestamp};
use tokio::sync::mpsc;

pub(crate) use self::failure::show_last_output;
use self::follow::{Follower, MeshView};
pub(crate) use self::print::Sent;
use self::print::{Format, Origin, Printer};
use self::reader::LogReader;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::instances;
use crate::base::output::Logs;
use crate::operations::board_lookup;
use crate::operations::states::At;
use crate::operations::target::{self, Known, Target};

/// With `--until`, the last lines get this time to arrive.
const LAST_LINES_WAIT: Duration = Duration::from_secs(1);

#[derive(clap::Args, Debug, Default)]
pub(crate) struct LogsArgs {
    /// Services, instances such as web.2, or containers such as shop/db [default: the compose project of this folder].
    #[arg(value_name = "SERVICE[/CONTAINER]")]
    pub(crate) targets: Vec<Target>,
    /// Also show new lines, wherever the service moves, until it is stopped.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Only this many of the last lines of each container, or `all`.
    #[arg(short = 'n', long, value_name = "COUNT", value_parser = count, allow_negative_numbers = true)]
    pub(crate) tail: Option<usize>,
    /// Only lines from this time on, such as 10m, 14:00, 2026-12-23T14:00:00Z or unix seconds.
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(crate) since: Option<Timestamp>,
    /// Only lines before this time.
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(crate) until: Option<Timestamp>,
    /// Show the time of each line.
    #[arg(short, long)]
    timestamps: bool,
    /// Leave out the name before each line.
    #[arg(long)]
    no_log_prefix: bool,
    /// No effect: the output has no colours.
    #[arg(long, hide = true)]
    no_color: bool,
    /// The board whose files are read [default: the board that runs the service].
    #[arg(long)]
    pub(crate) board: Option<String>,
    /// Whether the command is `compose logs`, which has no older format to keep.
    #[arg(skip)]
    pub(crate) is_compose: bool,
}

/// One instance whose lines are shown.
struct Chosen {
    origin: Origin,
    /// None if the board does not come from the placement: `--board` is given, or the mesh does not list the service.
    view: Option<InstanceView>,
    /// Whether further instances of its service are wanted, too.
    with_siblings: bool,
    /// None: the files of the data folder.
    board: Option<NodeView>,
}

/// Shows the output of services.
///
/// # Errors
/// A service is unknown, or its files cannot be read or fetched.
pub(crate) async fn logs(context: &Context, args: LogsArgs) -> Outcome {
    read(context, args, None).await
}

/// As [`logs`]. With a `reader`, the lines go there and are not printed; `args` must then have a `tail`.
pub(crate) async fn read(
    context: &Context,
    args: LogsArgs,
    reader: Option<mpsc::Sender<Sent>>,
) -> Outcome {
    let (began, mut all) = (Instant::now(), Vec::<Chosen>::new());
    for target in target::or_project(args.targets.clone())? {
        for it in choose(context, &target, args.board.as_deref(), args.form(context, false)).await?
        {
            if all.iter().all(|known| !known.origin.covers(&it.origin)) {
                all.retain(|known| !it.origin.covers(&known.origin));
                all.push(it);
            }
        }
    }
    let form = args.form(context, all.iter().any(|it| it.origin.container.is_some()));
    if form == Format::Object {
        all.truncate(1);
    }
    let query = args.query(form);
    let mut logs: Vec<_> =
        all.iter().map(|it| LogReader::new(&it.origin, it.board.clone(), &query)).collect();
    let mesh = MeshView::new(context);
    let printer = Printer::new(form, all.iter().map(|it| it.origin.clone()).collect()).to(reader);
    let work = async {
        let past = join_all(logs.iter_mut().map(|log| mesh.read_all(log))).await;
        let (lines, mut failures) = merged(past);
        if form == Format::Object {
            return failures.pop().map_or_else(|| show_object(context, &logs[0], lines), Err);
        }
        printer.print(lines.iter().map(|(origin, line)| (*origin, &**line))).await?;
        if !args.follow {
            if let ([], [], [log]) = (&lines[..], &failures[..], &logs[..])
                && args.since.or(args.until).is_none()
                && args.tail.is_none()
            {
                let hint = match all[0].view {
                    Some(_) => " If it ran on another board before, add `--board NAME`.",
                    None => "",
                };
                context.note(&format!(
                    "{} has written nothing on {} yet.{hint}",
                    all[0].origin,
                    log.name()
                ));
            }
            let last = failures.pop();
            failures.iter().for_each(|failure| context.note(&failure.message));
            return last.map_or(Ok(()), Err);
        }
        failures
            .iter()
            .filter(|it| it.code == "unreachable")
            .for_each(|it| context.note(&it.message));
        let followers = all.into_iter().zip(logs).enumerate();
        let followers = followers.map(|(origin, (it, log))| Follower::new(origin, it, log));
        let following = follow::all(followers.collect(), (&mesh, &printer), &query, began);
        let Some(until) = args.until else { return following.await };
        let left = Duration::try_from(until.duration_since(Timestamp::now())).unwrap_or_default();
        tokio::time::timeout(left + LAST_LINES_WAIT, following).await.unwrap_or(Ok(()))
    };
    tokio::select! {
        biased;
        done = work => done.map_err(reader::for_scripts),
        never = mesh.keep_fresh() => match never {},
    }
}

/// The last lines of each instance of a service, as they are stored.
///
/// # Errors
/// As for [`logs`].
pub(crate) async fn last_lines(
    context: &Context,
    target: &Target,
    count: usize,
) -> Outcome<Vec<String>> {
    let (all, mut query) = (choose(context, target, None, Format::Stored).await?, Query::default());
    query.tail = Some(count);
    let mut logs: Vec<_> =
        all.iter().map(|it| LogReader::new(&it.origin, it.board.clone(), &query)).collect();
    let mesh = MeshView::new(context);
    let (lines, mut failures) = merged(join_all(logs.iter_mut().map(|it| mesh.read_all(it))).await);
    let named = |(origin, line): &(usize, String)| format!("{} {line}", all[*origin].origin);
    match failures.pop() {
        Some(failure) if lines.is_empty() => Err(failure),
        _ => Ok(lines.iter().map(named).collect()),
    }
}

impl LogsArgs {
    /// Command lines that release 0.3.0 accepted keep their output format, because scripts parse it.
    fn form(&self, context: &Context, has_container: bool) -> Format {
        let has_time = self.timestamps || self.since.or(self.until).is_some();
        let has_flag = has_time || self.follow || self.tail.is_some() || self.no_log_prefix;
        let is_old = !self.is_compose && !has_flag && !has_container && self.targets.len() == 1;
        match (context.json, is_old) {
            (true, true) => Format::Object,
            (true, false) => Format::JsonLines,
            (false, true) if !std::io::IsTerminal::is_terminal(&std::io::stdout()) => {
                Format::Stored
            }
            (false, _) => Format::Docker { times: self.timestamps, names: !self.no_log_prefix },
        }
    }

    fn query(&self, form: Format) -> Query {
        let text = |time: Timestamp| utc(time.as_millisecond().try_into().unwrap_or(0));
        let mut query = Query::default();
        (query.since, query.until) = (self.since.map(text), self.until.map(text));
        query.tail = self.tail.filter(|count| *count != usize::MAX);
        query.joins = !matches!(form, Format::Object | Format::Stored);
        query
    }
}

/// The instances that a target means, each with its board.
async fn choose(
    context: &Context,
    target: &Target,
    board: Option<&str>,
    form: Format,
) -> Outcome<Vec<Chosen>> {
    let board = match board {
        Some(board) => Some(board_lookup::board(context, board).await?),
        None => None,
    };
    let Known { instances, container } = match target.known(context).await {
        Err(failure) if matches!(failure.exit, Exit::NoDaemon | Exit::NotFound) => {
            return Ok(vec![unlisted(context, target, board, failure).await?]);
        }
        known => known?,
    };
    let is_stored = matches!(form, Format::Object | Format::Stored) && container.is_none();
    let service = instances[0].service().to_owned();
    let containers = if is_stored { None } else { target::containers(context, &service).await };
    target::check_container(&service, container.as_deref(), containers.as_deref())?;
    let with_siblings =
        Instance::with_ordinal(&target.instance).is_none() || target.instance == service;
    let mut all = Vec::new();
    for view in instances {
        let (instance, containers) =
            (view.instance.clone(), containers.clone().unwrap_or_default());
        let origin = Origin { instance, container: container.clone(), containers };
        all.push(match &board {
            Some(_) => Chosen { origin, view: None, with_siblings: false, board: board.clone() },
            None => {
                let board = Some(target::board_of(context, &view).await?);
                Chosen { origin, view: Some(view), with_siblings, board }
            }
        });
    }
    Ok(all)
}

/// A service that the mesh does not list may still have log files on a board.
async fn unlisted(
    context: &Context,
    target: &Target,
    board: Option<NodeView>,
    failure: Failure,
) -> Outcome<Chosen> {
    let name = target.instance.parse().map_err(Failure::failed)?;
    let instance = instances::shown(context, &name).await.to_string();
    if board.is_none() {
        if !log_files(&context.home, &instance).iter().any(|file| file.exists()) {
            return Err(failure);
        }
        context.note(&match failure.exit {
            Exit::NoDaemon => {
                "No agent answers; this is the last output of the service on this board.".to_owned()
            }
            _ => {
                format!("{instance} is not in the mesh any more; this is its output on this board.")
            }
        });
    }
    let origin = Origin { instance, container: target.container.clone(), containers: Vec::new() };
    Ok(Chosen { origin, view: None, with_siblings: false, board })
}

/// All lines by time, each with the number of its origin. The lines of one origin keep their order.
fn merged(all: Vec<(Vec<String>, Outcome)>) -> (Vec<(usize, String)>, Vec<Failure>) {
    let (mut rests, mut failures) = (Vec::new(), Vec::new());
    for (origin, (lines, done)) in all.into_iter().enumerate() {
        rests.push((origin, lines.into_iter()));
        failures.extend(done.err());
    }
    let next = || {
        let firsts = rests
            .iter()
            .enumerate()
            .filter_map(|(log, (_, rest))| Some((Line::of(rest.as_slice().first()?).time, log)));
        let (_, log) = firsts.min()?;
        let (origin, rest) = &mut rests[log];
        Some((*origin, rest.next()?))
    };
    (std::iter::from_fn(next).collect(), failures)
}

fn show_object(context: &Context, log: &LogReader, lines: Vec<(usize, String)>) -> Outcome {
    let lines = lines.iter().map(|(_, line)| print::as_stored(line)).collect();
    let logs = Logs { instance: log.instance.clone(), file: log.file(context), lines };
    context.show(&logs, |_| String::new())
}

/// As with Docker, a negative count means all.
fn count(text: &str) -> Result<usize, String> {
    match text.parse::<i64>() {
        Ok(count) => Ok(count.try_into().unwrap_or(usize::MAX)),
        Err(_) if text == "all" => Ok(usize::MAX),
        Err(_) => Err("write a number of lines, or `all`".to_owned()),
    }
}

/// Parses a time in one of the formats of Docker, or of `restore --at`.
pub(crate) fn time(text: &str) -> Result<Timestamp, String> {
    let unix = || {
        let seconds = SignedDuration::try_from_secs_f64(text.parse().ok()?).ok()?;
        Timestamp::from_duration(seconds).ok()
    };
    let named = |text: &str| match text.parse().ok()? {
        At::Time(unix) => Timestamp::from_second(unix.try_into().ok()?).ok(),
        _ => None,
    };
    let ago = || Timestamp::now().checked_sub(text.parse::<SignedDuration>().ok()?.abs()).ok();
    // A time of day such as 14:00:00 could also be read as a duration.
    let time = text.parse().ok().or_else(unix).or_else(|| named(text)).or_else(ago);
    let time = time.or_else(|| named(&format!("{text} ago")));
    time.ok_or_else(|| {
        "write a time such as 10m, 14:00, \"2026-12-23 14:00\" or 2026-12-23T14:00:00Z".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_docker_reads_them() {
        for text in ["1797980400.5", "2026-12-22T23:00:00.5Z", "2026-12-23T00:00:00.5+01:00"] {
            assert_eq!(time(text).unwrap().as_millisecond(), 1_797_980_400_500, "{text}");
        }
        for text in ["90m", "1h30m", "1.5h", "5400s", "90m ago"] {
            let minutes = time(text).unwrap().duration_until(Timestamp::now()).as_mins();
            assert!((90..92).contains(&minutes), "{text}");
        }
        assert!(time("2d").is_ok() && time("2026-12-23").is_ok());
        assert!(time("soon").is_err() && time("nan").is_err() && time("").is_err());
    }
}
