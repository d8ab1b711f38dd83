//! `backup --schedule`: a job of the mesh that runs `backup`.
//!
//! The job gets no operator's key. Its order has `reads_all`, so the other boards give its board what a backup needs.

use std::path::Path;
use std::sync::Arc;

use hedgerow::control::schema::{BoardState, READER_TOKEN};
use hedgerow::orders::{Board as _, Orders, Revision, Run, Source, Started};
use hedgerow_backup::Target;
use toml::Value;
use zeroize::Zeroizing;

use super::{BackupArgs, KeepArgs, new_passphrase, old_passphrase};
use crate::base::client::Client;
use crate::base::context::{Context, progress};
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::passphrase::Passphrase;
use crate::commands::service::show_started;
use crate::operations::backup::job::{
    ABOUT, AS_JOB, PASSPHRASE, is_backup_job, looks_like_backup_job,
};
use crate::operations::backup::open_failure;
use crate::operations::service::show_stuck;
use crate::operations::{board_lookup, clusters};

/// The state folder of the job.
pub(super) const STATE: &str = "state";
/// A service is started by the program of its board, so this path means `hedgerow` there, wherever it is installed.
const THIS_PROGRAM: &str = "/proc/self/exe";
/// The data folder, relative to the folder of a service.
const HOME: &str = "../..";
/// A backup that hangs must not keep the next one from running.
const TIMEOUT: &str = "23h";

#[derive(clap::Args, Debug)]
pub(super) struct ScheduleArgs {
    /// Let a board make this backup now and at these times, such as "0 3 * * *". DIR is a folder of that board.
    #[arg(long, value_name = "CRON", conflicts_with_all = ["keys", "new"])]
    schedule: Option<String>,
    /// The time zone of the schedule, such as Europe/Berlin [default: that of this computer].
    #[arg(long, value_name = "ZONE", requires = "schedule")]
    time_zone: Option<String>,
    /// The board that has DIR [default: this board].
    #[arg(long, value_name = "BOARD", requires = "schedule")]
    board: Option<String>,
    /// Every board can reach DIR, so any board can make the backup.
    #[arg(long, requires = "schedule", conflicts_with = "board")]
    any_board: bool,
    /// The name of the job that makes the backups.
    #[arg(long, value_name = "NAME", default_value = "backup", requires = "schedule")]
    job: ShortName,
    /// This process is that job.
    #[arg(long, hide = true, conflicts_with_all = ["schedule", "keys"])]
    as_job: bool,
}

impl ScheduleArgs {
    pub(super) fn is_given(&self) -> bool {
        self.schedule.is_some()
    }

    /// A client for the board. It has the job's credential if this process is the job.
    pub(super) fn client(&self, context: &Context) -> Outcome<Client> {
        Ok(match self.as_job {
            true => {
                context.client().of_job(&variable("HEDGEROW_SERVICE")?, &variable(READER_TOKEN)?)
            }
            false => context.client(),
        })
    }

    /// If this process is the job: its access to the boards, and its passphrase.
    pub(super) fn job(&self, context: &Context) -> Outcome<Option<(Orders, Passphrase)>> {
        if !self.as_job {
            return Ok(None);
        }
        let client = self.client(context)?;
        let orders =
            Orders::new(context.home.clone(), Arc::new(client), progress::printer(context.clone()));
        Ok(Some((orders.as_member(), Zeroizing::new(variable(PASSPHRASE)?))))
    }
}

fn variable(name: &str) -> Outcome<String> {
    std::env::var(name).map_err(|_| {
        Failure::failed(format!("the job has no secret {name}: repeat `backup --schedule`"))
    })
}

/// Orders the job and runs it once, so that a wrong folder is reported at once.
///
/// # Errors
/// The job cannot be ordered, or its first backup fails.
pub(super) async fn order(
    context: &Context,
    args: &BackupArgs,
    target: &Target,
    file: Option<&Path>,
) -> Outcome {
    let (flags, orders) = (&args.schedule, context.orders());
    let name = flags.job.to_name();
    let cron = flags.schedule.as_deref().unwrap_or_default();
    let schedule = hedgerow::orders::schedule(cron, flags.time_zone.as_deref())?;
    let board = board(context, flags).await?;
    let seed = blake3::derive_key("hedgerow/reader-token/1", &*orders.operator().await?.key.seed());
    let existing = existing(context, &name, board.as_deref()).await?;
    let is_here = !context.is_client() && flags.board.is_none();
    let (dir, passphrase) = (target.path(), passphrase(target, is_here, file)?);
    // The same command gives the same order.
    let token = blake3::keyed_hash(&seed, name.as_bytes()).to_string();
    let text = |it: &str| Value::from(it).to_string();
    let lines = [
        "# Written by `hedgerow backup --schedule`. Repeat that command to change the job."
            .to_owned(),
        format!("name = {}", text(&name)),
        format!("about = {}", text(ABOUT)),
        format!("command = {}", Value::from(command(context, args, dir).await?)),
        format!("schedule = {}", text(&schedule.cron)),
        format!("time_zone = {}", text(&schedule.time_zone)),
        format!("timeout = {}", text(TIMEOUT)),
        format!("state = {}", text(STATE)),
        "reads_all = true".to_owned(),
        format!(
            "\n[secrets]\n{PASSPHRASE} = {}\n{READER_TOKEN} = {}\n",
            text(&passphrase),
            text(&token)
        ),
    ];
    let secret = |name: &&str| Some(format!("{name} = {}\n", text(&std::env::var(name).ok()?)));
    let secrets: String = target.variables().iter().filter_map(secret).collect();
    let mut run = Run::new(Source::Text(lines.join("\n") + &secrets));
    if let Some(board) = board {
        (run.placing.spare, run.placing.constraints) =
            (Some(0), vec![format!("node.id == {board}")]);
        run.options = vec!["--spare=0".to_owned(), format!("--constraint=node.id == {board}")];
    }
    if let Existing::Stranded(board) = &existing {
        orders.remove(&name, true).await?;
        context.note(&format!(
            "The job {name} was on {board}, which is down. It is removed: until this command succeeds, the mesh makes no backups."
        ));
    }
    show_stuck(context, orders.run(&run).await)?;
    let done = orders.run_job(&name).await;
    match (&done, existing) {
        (Ok(_), _) => {}
        (Err(_), Existing::Job(existing)) => {
            orders.rollback(&name, Some(existing.number), false).await?;
            context.note(&format!("The job {name} is as it was before this command."));
        }
        (Err(_), _) => context.note(&format!(
            "The job {name} stays, and tries again at its times. Repeat this command to correct it, or remove it with `{}`.",
            context.command(&format!("rm {name}"))
        )),
    }
    let done = done?;
    context.note(
        "The job has made a backup. Keep the passphrase outside the mesh: without it, nobody can read the backups. \
         The job does not save the keys of the mesh: run `hedgerow backup DIR --keys` once on the board that has them.",
    );
    show_started(context, Started::Running(Box::new(done))).await
}

/// `is_here`: this computer can check the target.
fn passphrase(target: &Target, is_here: bool, file: Option<&Path>) -> Outcome<Passphrase> {
    if is_here && target.has_repository()? {
        let passphrase = old_passphrase(file, target.path())?;
        target.open(&passphrase).map_err(|error| open_failure(error, &passphrase))?;
        return Ok(passphrase);
    }
    if is_here {
        target.check_new()?;
    }
    new_passphrase(file, &format!("Passphrase for the backups in {:?}", target.path()))
}

/// The existing service that has the name of the job, if any.
enum Existing {
    Nothing,
    Job(Box<Revision>),
    /// A job on the named board, which is down. Only that board could hand the job over, so the job has to be removed.
    Stranded(String),
}

/// `target` is the id of the board that is to make the backups.
async fn existing(context: &Context, name: &str, target: Option<&str>) -> Outcome<Existing> {
    let orders = context.orders();
    let Some(view) = orders.find(name).await? else { return Ok(Existing::Nothing) };
    let nodes = context.client().status().await?.nodes;
    let is_down =
        |id: &_| nodes.iter().any(|it| it.node == *id && it.board_state() == BoardState::Down);
    let is_target_up = target.is_none_or(|id| {
        nodes.iter().any(|it| it.node.to_string() == id && it.board_state() == BoardState::Up)
    });
    let is_stranded = !view.boards.is_empty() && view.boards.iter().all(is_down);
    if is_stranded && is_target_up && looks_like_backup_job(&view) {
        return Ok(Existing::Stranded(view.active));
    }
    let revision = orders.present_revision(name).await.map_err(|error| {
        let mut failure = Failure::from(error);
        if is_stranded {
            failure.message += &format!(
                ". If {} is gone permanently, run `{}`, and schedule the backup on a board that is up",
                view.active,
                context.command(&format!("rm {name} --force"))
            );
        }
        failure
    })?;
    if !is_backup_job(&revision) {
        let message = format!(
            "a service has the name {name} already: give the job another one with --job NAME"
        );
        return Err(Failure::new(Exit::Failed, "conflict", message));
    }
    Ok(Existing::Job(Box::new(revision)))
}

/// The id of the board that makes the backups. None: any.
async fn board(context: &Context, flags: &ScheduleArgs) -> Outcome<Option<String>> {
    Ok(match &flags.board {
        Some(name) => Some(board_lookup::board(context, name).await?.node.to_string()),
        None if flags.any_board => None,
        None if context.is_client() => {
            let message = "a board makes scheduled backups, because a client has no agent: name the one that has the folder with \
                           --board BOARD, or give --any-board for a share. For a folder of this computer, let its cron run \
                           `hedgerow backup --existing DIR`";
            return Err(Failure::new(Exit::Usage, "usage", message));
        }
        None => Some(context.client().status().await?.node.to_string()),
    })
}

async fn command(context: &Context, args: &BackupArgs, dir: &Path) -> Outcome<Vec<String>> {
    let dir = dir
        .to_str()
        .ok_or_else(|| Failure::new(Exit::Usage, "usage", "the name of the folder is not UTF-8"))?;
    let mut words: Vec<String> =
        [THIS_PROGRAM, "--home", HOME, "backup", AS_JOB, dir].map(str::to_owned).into();
    words.extend(args.services.iter().map(ToString::to_string));
    if let Some(name) = &args.copy_to {
        // Another cluster may take the same name later.
        let mesh = clusters::named(&clusters::all(context).await?, name)?.mesh;
        words.push(format!("--copy-to={}", hedgerow::federation::full_id(mesh)));
    }
    let switches = [("--images", args.images), ("--existing", args.existing)];
    words.extend(switches.iter().filter(|(_, is_on)| *is_on).map(|(flag, _)| (*flag).to_owned()));
    let KeepArgs { keep_last, keep_hourly, keep_daily, keep_weekly, keep_monthly } = args.keep;
    let counts = [keep_last, keep_hourly, keep_daily, keep_weekly, keep_monthly];
    let kept = ["last", "hourly", "daily", "weekly", "monthly"].iter().zip(counts);
    words.extend(kept.filter_map(|(span, count)| Some(format!("--keep-{span}={}", count?))));
    Ok(words)
}
