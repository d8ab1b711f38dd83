//! The jobs of `backup --schedule` and `pull --schedule`: this program runs on a board at certain times.
//!
//! Such a job gets no operator's key. Its order has `reads_all` and a token, by which its board recognizes it.

use hedgerow::control::schema::{BoardState, READER_TOKEN};
use hedgerow::orders::{Board as _, Revision, Run, Source, Started};
use hedgerow_core::service::job::Schedule;
use hedgerow_core::trust::record::Name;
use toml::Value;

use crate::base::client::Client;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::operations::scheduled::{AS_JOB, Kind};
use crate::operations::service::show_stuck;

/// The state folder of a job.
pub(crate) const STATE: &str = "state";
/// A service is started by the program of its board, so this path means `hedgerow` there, wherever it is installed.
const THIS_PROGRAM: &str = "/proc/self/exe";
/// The data folder, relative to the folder of a service.
const HOME: &str = "../..";
/// A run that hangs must not keep the next one from running.
const TIMEOUT: &str = "23h";

/// A job that can be ordered.
pub(crate) struct Job {
    kind: Kind,
    name: Name,
    schedule: Schedule,
    /// The id of its board. None: any.
    board: Option<String>,
    token: String,
    pub(crate) existing: Existing,
}

/// The existing service that has the name of the job, if any.
pub(crate) enum Existing {
    Nothing,
    Job(Box<Revision>),
    /// A job on the named board, which is down. Only that board could hand the job over, so the job has to be removed.
    Stranded(String),
}

impl Job {
    /// # Errors
    /// Another service has the name, or this folder has no operator's key.
    pub(crate) async fn new(
        context: &Context,
        (kind, name): (Kind, Name),
        schedule: Schedule,
        board: Option<String>,
    ) -> Outcome<Self> {
        let key = context.orders().operator().await?.key;
        let seed = blake3::derive_key("hedgerow/reader-token/1", &*key.seed());
        // The same command gives the same order.
        let token = blake3::keyed_hash(&seed, name.as_bytes()).to_string();
        let existing = existing(context, kind, &name, board.as_deref()).await?;
        Ok(Self { kind, name, schedule, board, token, existing })
    }

    /// Orders the job, whose command gets these `arguments`.
    ///
    /// # Errors
    /// As for `run`.
    pub(crate) async fn order(
        &self,
        context: &Context,
        arguments: Vec<String>,
        secrets: &[(&str, &str)],
    ) -> Outcome<Started> {
        let (name, Kind { command, about }) = (&self.name, self.kind);
        let words = [THIS_PROGRAM, "--home", HOME, command, AS_JOB].map(str::to_owned);
        let text = |it: &str| Value::from(it).to_string();
        let mut lines = vec![
            format!(
                "# Written by `hedgerow {command} --schedule`. Repeat that command to change the job."
            ),
            format!("name = {}", text(name)),
            format!("about = {}", text(about)),
            format!("command = {}", Value::from([words.to_vec(), arguments].concat())),
            format!("schedule = {}", text(&self.schedule.cron)),
            format!("time_zone = {}", text(&self.schedule.time_zone)),
            format!("timeout = {}", text(TIMEOUT)),
            format!("state = {}", text(STATE)),
            "reads_all = true\n\n[secrets]".to_owned(),
            format!("{READER_TOKEN} = {}", text(&self.token)),
        ];
        lines.extend(secrets.iter().map(|(name, value)| format!("{name} = {}", text(value))));
        let mut run = Run::new(Source::Text(lines.join("\n") + "\n"));
        if let Some(board) = &self.board {
            (run.placing.spare, run.placing.constraints) =
                (Some(0), vec![format!("node.id == {board}")]);
            run.options = vec!["--spare=0".to_owned(), format!("--constraint=node.id == {board}")];
        }
        if let Existing::Stranded(board) = &self.existing {
            context.orders().remove(name, true).await?;
            context.note(&format!(
                "The job {name} was on {board}, which is down. It is removed: until this command succeeds, no job {about}."
            ));
        }
        show_stuck(context, context.orders().run(&run).await)
    }
}

/// For the process of a job: a client with its token.
///
/// # Errors
/// This process is no such job.
pub(crate) fn client(context: &Context) -> Outcome<Client> {
    Ok(context.client().of_job(&secret("HEDGEROW_SERVICE")?, &secret(READER_TOKEN)?))
}

/// For the process of a job: a secret of its order.
///
/// # Errors
/// The order lacks it.
pub(crate) fn secret(name: &str) -> Outcome<String> {
    std::env::var(name).map_err(|_| {
        Failure::failed(format!(
            "the job has no secret {name}: repeat the command with `--schedule`"
        ))
    })
}

/// `target` is the id of the board that is to run the job.
async fn existing(
    context: &Context,
    kind: Kind,
    name: &str,
    target: Option<&str>,
) -> Outcome<Existing> {
    let orders = context.orders();
    let Some(view) = orders.find(name).await? else { return Ok(Existing::Nothing) };
    let nodes = context.client().status().await?.nodes;
    let is_down =
        |id: &_| nodes.iter().any(|it| it.node == *id && it.board_state() == BoardState::Down);
    let is_target_up = target.is_none_or(|id| {
        nodes.iter().any(|it| it.node.to_string() == id && it.board_state() == BoardState::Up)
    });
    let is_stranded = !view.boards.is_empty() && view.boards.iter().all(is_down);
    if is_stranded && is_target_up && kind.looks_like(&view) {
        return Ok(Existing::Stranded(view.active));
    }
    let revision = orders.present_revision(name).await.map_err(|error| {
        let mut failure = Failure::from(error);
        if is_stranded {
            failure.message += &format!(
                ". If {} is gone permanently, run `{}`, and schedule the {} on a board that is up",
                view.active,
                context.command(&format!("rm {name} --force")),
                kind.command
            );
        }
        failure
    })?;
    if kind.arguments(&revision).is_none() {
        let message = format!(
            "a service has the name {name} already: give the job another one with --job NAME"
        );
        return Err(Failure::new(Exit::Failed, "conflict", message));
    }
    Ok(Existing::Job(Box::new(revision)))
}
