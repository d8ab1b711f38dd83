//! `experiment`: puts a load on services, changes the mesh meanwhile, and records what happens.
//!
//! The design follows the tool Galileo of Rausch et al., "A System for Operating Energy-Aware Cloudlets". The agents of
//! the boards need no code for it:
//!
//! ```text
//! script, shell ─▶ session ─▶ clients ── as `exec` ──▶ worker ─▶ the published port of its board
//!                     │          └─▶ record ◀─ observe ◀─ telemetry, status, events
//!                     └─▶ orders       └─▶ results: CSV, a page
//! ```

mod clients;
mod energy;
mod observe;
mod protocol;
mod rate;
mod record;
mod results;
mod script;
mod session;
mod shell;
mod tally;
pub(crate) mod worker;

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use self::clients::Clients;
use self::observe::{SAMPLE_INTERVAL, Sampler};
use self::record::{Record, Recorder};
use self::results::{Folder, summary};
use self::script::{DURATION_MAX, Line, Verb};
use self::session::Session;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::output::{Done, OrderResult};
use crate::commands::exec::Signals;

/// The arguments of `experiment`.
#[derive(Debug, clap::Args)]
pub(crate) struct ExperimentArgs {
    /// The script. Without it, a shell reads the same verbs from standard input.
    file: Option<PathBuf>,
    /// The folder for the results [default: a new one here, named after the script and the time].
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
    /// Only check the script, and the names in it.
    #[arg(long, requires = "file")]
    dry_run: bool,
}

/// A script that has passed all checks.
struct Script {
    shown: String,
    lines: Vec<Line>,
}

/// Runs a script or the shell, and writes the results.
///
/// # Errors
/// The script is invalid: then nothing has run. Or the experiment has failed partway: then the results so far are
/// written.
pub(crate) async fn experiment(context: &Context, args: ExperimentArgs) -> Outcome {
    let name = args.file.as_deref().and_then(Path::file_stem);
    let name = name.map_or("experiment".into(), |it| it.to_string_lossy());
    let declared = Recorder::begin(Record::default(), true);
    declared.lock().title = name.to_string();
    let script = match &args.file {
        Some(file) => Some(Script::load(context, file, &declared).await?),
        None => None,
    };
    if let Some(script) = script.as_ref().filter(|_| args.dry_run) {
        return context.show_result(&script.verdict());
    }
    let seen_ms = observe::newest_event_ms(&context.client()).await?;
    let mut signals = Signals::catch()?;
    let folder = Folder::make(args.to, &name)?;

    let session = Session::begin(context, std::mem::take(&mut declared.lock()));
    let (client, recorder) = (context.client(), session.record.clone());
    let ended = tokio::select! {
        ended = run_session(session, script.as_ref(), &mut signals) => ended,
        never = observe::follow_events(&client, &recorder, seen_ms) => match never {},
    };

    let record = std::mem::take(&mut *recorder.lock());
    let summary = folder.write(&record)?;
    let shown = context.show(&summary, summary::to_text);
    ended?;
    match record.flaws.first() {
        Some(flaw) => Err(Failure::new(Exit::Failed, "incomplete", flaw)),
        None => shown,
    }
}

/// Runs the lines, and then stops the clients. None of them is left when this returns.
async fn run_session(
    mut session: Session,
    script: Option<&Script>,
    signals: &mut Signals,
) -> Outcome {
    let record = session.record.clone();
    let mut sampler = Sampler::new(session.context.client(), record.clone());
    // The counters of the boards must be known before the first request.
    let _ = timeout(FINAL_REPORT_TIMEOUT, sampler.sample()).await;
    let mut stopped_at = None;
    let work = async {
        let lines = async {
            match script {
                Some(script) => script.run(&mut session).await,
                None => shell::run(&mut session).await,
            }
        };
        let ended = tokio::select! { ended = lines => ended, full = limit(&record) => Err(full) };
        stopped_at = Some(record.now());
        session.stop(Clients::finish).await;
        ended
    };
    let ended = tokio::select! {
        ended = work => ended,
        never = sampler.run() => match never {},
        _ = signals.next() => {
            Err(Failure::new(Exit::Failed, "interrupted", "the experiment was interrupted"))
        }
    };
    record.lock().seconds = stopped_at.unwrap_or_else(|| record.now()).as_secs_f64();
    if timeout(FINAL_REPORT_TIMEOUT, session.stop(Clients::abort)).await.is_err() {
        record.note_flaw("some clients have not reported their last requests");
    }
    let _ = timeout(FINAL_REPORT_TIMEOUT, sampler.sample()).await;
    ended.inspect_err(|failure| record.note_flaw(&failure.message))
}

/// Returns when the experiment has become too long or too large.
async fn limit(record: &Recorder) -> Failure {
    // A script may sleep for `DURATION_MAX`, and its orders need additional time.
    while record.now() < DURATION_MAX + Duration::from_secs(3600) && !record.lock().is_full() {
        sleep(SAMPLE_INTERVAL).await;
    }
    Failure::new(Exit::Failed, "too-long", "the experiment is too long: split it into several")
}

impl Script {
    async fn load(context: &Context, file: &Path, declared: &Recorder) -> Outcome<Self> {
        let (shown, text) =
            (file.display().to_string(), script::read(file).map_err(invalid_script)?);
        let lines = script::parse(&text, file.parent().unwrap_or(file))
            .map_err(|(number, why)| at_line(&shown, number)(invalid_script(why)))?;
        if lines.is_empty() {
            return Err(invalid_script(format!("{shown} has no line with a verb")));
        }
        for line in &lines {
            let checked = session::check(context, &line.verb, declared).await;
            checked.map_err(at_line(&shown, line.number))?;
        }
        let last = lines.iter().rfind(|it| !it.verb.is_remark());
        if let Some(Line { number, verb: Verb::Rps(_, rate), .. }) = last
            && *rate != rate::Rate::constant(0.0)
        {
            let why = "the experiment would end before this rate begins: add `sleep TIME` below";
            return Err(at_line(&shown, *number)(invalid_script(why)));
        }
        Ok(Self { shown, lines })
    }

    async fn run(&self, session: &mut Session) -> Outcome {
        for line in &self.lines {
            session.run(line).await.map_err(at_line(&self.shown, line.number))?;
        }
        Ok(())
    }

    fn verdict(&self) -> OrderResult<Done> {
        let sleeps = self.lines.iter().filter_map(|it| match it.verb {
            Verb::Sleep(time) => Some(time),
            _ => None,
        });
        let (shown, seconds) = (&self.shown, sleeps.sum::<Duration>().as_secs());
        let sentence = format!("{shown} has no error, and takes at least {seconds} s.");
        OrderResult::done("checked", shown, sentence)
    }
}

fn invalid_script(why: impl Into<String>) -> Failure {
    Failure::new(Exit::Config, "script", why)
}

fn at_line(shown: &str, number: usize) -> impl FnOnce(Failure) -> Failure {
    move |failure| Failure { message: format!("{shown}:{number}: {}", failure.message), ..failure }
}

/// The time for a last report or a last sample.
const FINAL_REPORT_TIMEOUT: Duration = Duration::from_secs(3);
