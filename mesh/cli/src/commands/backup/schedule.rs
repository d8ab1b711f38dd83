//! `backup --schedule`: a [job](crate::commands::schedule) that runs `backup`.
//!
//! The job gets no operator's key. Its order has `reads_all`, so the other boards give its board what a backup needs.

use std::path::Path;
use std::sync::Arc;

use hedgerow::orders::{Board as _, Orders, Started};
use hedgerow_backup::Target;
use zeroize::Zeroizing;

use super::{BackupArgs, KeepArgs, new_passphrase, old_passphrase};
use crate::base::client::Client;
use crate::base::context::{Context, progress};
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::passphrase::Passphrase;
pub(super) use crate::commands::schedule::STATE;
use crate::commands::schedule::{self, Existing, Job};
use crate::commands::service::show_started;
use crate::operations::backup::job::PASSPHRASE;
use crate::operations::backup::open_failure;
use crate::operations::scheduled::BACKUP;
use crate::operations::{board_lookup, clusters};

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
        if self.as_job { schedule::client(context) } else { Ok(context.client()) }
    }

    /// If this process is the job: its access to the boards, and its passphrase.
    pub(super) fn job(&self, context: &Context) -> Outcome<Option<(Orders, Passphrase)>> {
        if !self.as_job {
            return Ok(None);
        }
        let client = self.client(context)?;
        let orders =
            Orders::new(context.home.clone(), Arc::new(client), progress::printer(context.clone()));
        Ok(Some((orders.as_member(), Zeroizing::new(schedule::secret(PASSPHRASE)?))))
    }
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
    let job = Job::new(context, (BACKUP, name.clone()), schedule, board).await?;
    let is_here = !context.is_client() && flags.board.is_none();
    let passphrase = passphrase(target, is_here, file)?;
    let variable = |name: &&'static str| Some((*name, std::env::var(name).ok()?));
    let variables = Vec::from_iter(target.variables().iter().filter_map(variable));
    let mut secrets = vec![(PASSPHRASE, passphrase.as_str())];
    secrets.extend(variables.iter().map(|(name, value)| (*name, value.as_str())));
    job.order(context, arguments(context, args, target.path()).await?, &secrets).await?;
    let done = orders.run_job(&name).await;
    match (&done, job.existing) {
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

async fn arguments(context: &Context, args: &BackupArgs, dir: &Path) -> Outcome<Vec<String>> {
    let dir = dir
        .to_str()
        .ok_or_else(|| Failure::new(Exit::Usage, "usage", "the name of the folder is not UTF-8"))?;
    let mut words = vec![dir.to_owned()];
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
