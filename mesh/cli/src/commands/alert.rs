//! `hedgerow alert add`, `ls` and `test`.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::time::Duration;

use hedgerow::control::schema::Status;
use hedgerow::net::Home;
use toml::{Table, Value};

use crate::base::context::Context;
use crate::base::exit::{self, Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::output::Done;
use crate::base::settings::alerts::{Format, Target, Targets};
use crate::base::{folder, settings, text};
use crate::daemon::alerts::overview::{SenderView, TargetView};

/// Longer than the board waits for the results.
const TEST_WAIT: Duration = Duration::from_secs(45);

#[derive(clap::Subcommand, Debug)]
pub(crate) enum AlertCommand {
    /// Write a webhook into hedgerow.toml of this board. Do that on two boards or more.
    ///
    /// To change or remove a target, edit that file.
    Add(AddArgs),
    /// List the targets, and the boards that can send to each.
    Ls,
    /// Send a real message to each target, and name what fails.
    Test {
        /// Let every board that has the target send one, not only the present sender.
        #[arg(long)]
        all: bool,
    },
}

#[derive(clap::Args, Debug)]
pub(crate) struct AddArgs {
    /// The address. With `-`, read it from standard input, so that it does not appear in the list of processes.
    url: String,
    /// The form of the request [default: by the host, else json].
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// One more header, such as "Authorization: Bearer TOKEN".
    #[arg(long, value_name = "LINE")]
    header: Option<String>,
    /// The name in lists and in the status.
    #[arg(long)]
    name: Option<ShortName>,
    /// For how long a problem must last before an alert is sent [default: 30s].
    #[arg(long, value_name = "TIME")]
    after: Option<String>,
}

/// Runs a command about alerts.
///
/// # Errors
/// No board answers, the settings cannot be changed, or a test message has not arrived.
pub(crate) async fn run(context: &Context, command: AlertCommand) -> Outcome {
    match command {
        AlertCommand::Add(args) => add(context, args).await,
        AlertCommand::Ls => {
            let targets = context.client().get("/v1/alerts").await.map_err(update_first)?;
            note_mistakes(context).await;
            show(context, targets)
        }
        AlertCommand::Test { all } => test(context, all).await,
    }
}

async fn test(context: &Context, all: bool) -> Outcome {
    let path = format!("/v1/alerts/test?all={all}");
    let targets: Vec<TargetView> = context
        .client()
        .post_with_timeout(&path, Vec::new(), TEST_WAIT)
        .await
        .map_err(update_first)?;
    note_mistakes(context).await;
    if targets.is_empty() {
        return Err(Failure::new(Exit::NotFound, "no-target", no_target(context)));
    }
    let failure = |target: &TargetView| {
        let mut tested = target.boards.iter().filter(|it| it.tested).peekable();
        if tested.peek().is_none() {
            return Some(format!("{}: no board that has it is up", target.name));
        }
        tested.find_map(|it| {
            Some(format!("{} from {}: {}", target.name, it.name, it.failure.as_ref()?))
        })
    };
    let failures: Vec<String> = targets.iter().filter_map(failure).collect();
    show(context, targets)?;
    match failures.is_empty() {
        true => Ok(()),
        false => {
            let message = format!("a test message has not arrived: {}", failures.join("; "));
            Err(Failure::new(Exit::Failed, "alert-failed", message))
        }
    }
}

/// A target with a mistake is missing from the list.
async fn note_mistakes(context: &Context) {
    let Ok(status) = context.client().get::<Status>("/v1/status").await else { return };
    for it in status.problems.iter().flatten().filter(|it| it.code == "settings") {
        context.note(&format!("WARNING: {}: {}. {}", it.subject, it.text, it.next));
    }
}

fn show(context: &Context, targets: Vec<TargetView>) -> Outcome {
    context.show(&targets, |targets| {
        if targets.is_empty() {
            return text::wrap(&no_target(context), 2);
        }
        let mut table = text::Table::new(&["TARGET", "BOARD", "ROLE", "LAST MESSAGE"]);
        let mut warnings = String::new();
        for target in targets {
            for (rank, board) in target.boards.iter().enumerate() {
                let (role, last) = (role(rank, board).to_owned(), last_message(board));
                table.row(vec![target.name.clone(), board.name.clone(), role, last]);
            }
            if let Some(warning) = &target.warning {
                let advice = "Give more boards the same [[alert]] in their hedgerow.toml.";
                let line = format!("WARNING: {}: {warning}. {advice}", target.name);
                warnings.extend([&text::wrap(&line, 2), "\n"]);
            }
        }
        table.render() + &warnings
    })
}

fn role(rank: usize, board: &SenderView) -> &'static str {
    match rank {
        _ if !board.up => "down",
        0 => "sends",
        _ => "stands by",
    }
}

fn last_message(board: &SenderView) -> String {
    match &board.failure {
        Some(why) => format!("FAILED: {why}"),
        None if board.tested => "the test has arrived".to_owned(),
        None => "no failure".to_owned(),
    }
}

fn no_target(context: &Context) -> String {
    let command = context.command("alert add URL");
    format!(
        "no board has a valid target, so nobody is notified of a problem: run `{command}` on two boards"
    )
}

fn update_first(failure: Failure) -> Failure {
    match &*failure.code {
        "no-such-path" => {
            let message =
                "the board runs an older version of Hedgerow, which has no alerts: update it";
            Failure::new(Exit::Failed, "update-first", message)
        }
        _ => failure,
    }
}

async fn add(context: &Context, args: AddArgs) -> Outcome {
    if context.is_client() {
        let command = context.command("exec -i BOARD -- hedgerow alert add -");
        let message = format!(
            "boards send the alerts, and this computer is a client: run `{command}`, and paste the URL"
        );
        return Err(Failure::new(Exit::Usage, "not-for-clients", message));
    }
    if let Some((code, why)) = folder::not_ready(&context.home) {
        return Err(Failure::new(Exit::Failed, code, why));
    }
    let entry = entry(args)?;
    let usage = |message: &str| Failure::new(Exit::Usage, "usage", message);
    let new: Target =
        entry.clone().try_into().map_err(|it: toml::de::Error| usage(it.message()))?;
    let known = settings::alerts(&Home::at(&context.home))?;
    if let Some(mistake) = known.skipped.first() {
        let message = format!("{}:{mistake}", context.home.join(settings::FILE).display());
        return Err(Failure::new(Exit::Config, "config", message));
    }
    let Targets(mut all) = known.targets;
    let (path, is_known) = (context.home.join(settings::FILE), all.contains(&new));
    if !is_known {
        all.push(new);
        let refused = |why| {
            format!(
                "nothing was added; with this target, {why}. To change or remove a target, edit {}",
                path.display()
            )
        };
        Targets::try_from(all).map_err(|why| usage(&refused(why)))?;
        append(&path, &entry).map_err(|error| exit::fault("write", &path, &error))?;
    }
    let done = if is_known { "unchanged" } else { "added" };
    let done = Done { done: done.to_owned(), object: path.display().to_string() };
    context.show(&done, |done| {
        let what = if is_known { "has this target already" } else { "has the new target" };
        let test = context.command("alert test");
        text::wrap(&format!("{} {what}. `{test}` sends a message.", done.object), 2)
    })?;
    // This request also makes a running board reload the file.
    match context.client().get::<Vec<TargetView>>("/v1/alerts").await {
        Ok(targets) if !context.json => show(context, targets),
        _ => Ok(()),
    }
}

fn entry(args: AddArgs) -> Outcome<Table> {
    let mut url = args.url;
    if url == "-" {
        url.clear();
        let read = io::stdin().read_line(&mut url);
        read.map_err(|error| Failure::failed(format!("cannot read standard input: {error}")))?;
    }
    let values = [
        ("url", Some(url.trim().into())),
        ("format", args.format.and_then(|it| Value::try_from(it).ok())),
        ("header", args.header.map(Value::from)),
        ("name", args.name.map(|it| it.to_string().into())),
        ("after", args.after.map(Value::from)),
    ];
    Ok(values.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect())
}

/// The file keeps its owner and its comments. Other users lose the right to read it.
fn append(path: &std::path::Path, entry: &Table) -> io::Result<()> {
    let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
    let (before, more) = (fs::read_to_string(path)?, format!("\n[[alert]]\n{entry}"));
    // For instance after `alert = []`.
    if format!("{before}{more}").trim_start_matches('\u{feff}').parse::<Table>().is_err() {
        return Err(io::Error::other("no [[alert]] can follow its content; edit it by hand"));
    }
    file.set_permissions(Permissions::from_mode(0o600))?;
    let written = file.write_all(more.as_bytes()).and_then(|()| file.sync_all());
    if written.is_err() {
        // With half an entry, the board would not start.
        let _ = file.set_len(before.len() as u64);
    }
    written
}
