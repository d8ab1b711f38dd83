//! `backup` and `restore --from`: save the services of a mesh in a folder, and bring them back.

mod copy;
mod files;
mod maintenance;
mod restore;
mod schedule;
mod unfinished;

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use hedgerow::net::Home;
use hedgerow::orders::{Board as _, Progress};
use hedgerow_backup::{Error, Keep, Repository, Target};
use indicatif::HumanBytes;

pub(crate) use self::restore::{RestoreArgs, restore};
use crate::base::context::{Context, progress};
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::passphrase::{self, Passphrase};
use crate::base::text;
use crate::operations::backup::make::{BackupReport, Options, make};
use crate::operations::backup::{CACHE, counted, open_failure};

/// The file that lists the folders of earlier backups, one in each line. It is in the data folder, or in the state
/// folder of the backup job.
const KNOWN_FOLDERS: &str = "backup-folders";

/// The arguments of `backup`.
#[derive(clap::Args, Debug)]
#[command(subcommand_negates_reqs = true, disable_help_subcommand = true)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    command: Option<maintenance::Command>,
    /// Where the backups go: a folder, USER@HOST:FOLDER, or s3://BUCKET/FOLDER. The folder above it, or the bucket, must exist.
    #[arg(required = true)]
    dir: Option<PathBuf>,
    /// Only these services [default: all].
    #[arg(value_name = "SERVICE")]
    services: Vec<ShortName>,
    /// Also save the images that come from a registry. Other images are always saved.
    #[arg(long)]
    images: bool,
    /// Also save the root key and the operator's key of this data folder.
    #[arg(long)]
    keys: bool,
    /// Fail if the folder has no backups yet, as when its disk is not mounted.
    #[arg(long, conflicts_with = "new")]
    existing: bool,
    /// Begin again in a folder whose backups are gone.
    #[arg(long)]
    new: bool,
    /// Then bring the copy of the folder in this cluster of the federation up to date.
    #[arg(long, value_name = "CLUSTER")]
    copy_to: Option<String>,
    #[command(flatten)]
    keep: KeepArgs,
    #[command(flatten)]
    schedule: schedule::ScheduleArgs,
    /// Read the passphrase from the first line of this file.
    #[arg(long, env = "HEDGEROW_PASSPHRASE_FILE", value_name = "FILE", global = true)]
    passphrase_file: Option<PathBuf>,
}

/// The flags of the retention.
#[derive(clap::Args, Clone, Copy, Debug)]
pub(crate) struct KeepArgs {
    /// Keep the newest N backups of each service. Without any `--keep-…`, every backup stays.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep_last: Option<u32>,
    /// Keep the newest backup of each of N hours.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep_hourly: Option<u32>,
    /// Keep the newest backup of each of N days.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep_daily: Option<u32>,
    /// Keep the newest backup of each of N weeks.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep_weekly: Option<u32>,
    /// Keep the newest backup of each of N months.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep_monthly: Option<u32>,
}

impl KeepArgs {
    /// The rule that the flags give.
    pub(crate) fn rule(self) -> Keep {
        let mut keep = Keep::default();
        keep.last = self.keep_last.unwrap_or(0);
        keep.hourly = self.keep_hourly.unwrap_or(0);
        keep.daily = self.keep_daily.unwrap_or(0);
        keep.weekly = self.keep_weekly.unwrap_or(0);
        keep.monthly = self.keep_monthly.unwrap_or(0);
        keep
    }
}

/// Makes a backup, or runs one of the commands for a repository.
///
/// # Errors
/// The repository or the mesh cannot be used, or the backup is incomplete.
pub(crate) async fn backup(context: &Context, mut args: BackupArgs) -> Outcome {
    let file = args.passphrase_file.take();
    let file = file.as_deref();
    let target = match (args.command.take(), args.dir.take()) {
        (Some(command), None) if args.keep.rule().is_all() => {
            return maintenance::run(context, command, file).await;
        }
        (None, Some(dir)) => target_of(context, &dir, &args)?,
        _ => {
            let message = "write the command first, as in `hedgerow backup check DIR`";
            return Err(Failure::new(Exit::Usage, "usage", message));
        }
    };
    let dir = target.path().to_owned();
    if args.schedule.is_given() {
        return schedule::order(context, &args, &target, file).await;
    }
    let job = args.schedule.job(context)?;
    let list_dir = job.as_ref().map_or(&*context.home, |_| Path::new(schedule::STATE));
    let is_new = !target.has_repository()?;
    if is_new {
        check_new(context, (&target, list_dir), args.existing, args.new)?;
    }
    let mesh = context.client().status().await?.mesh.to_string();
    let (orders, passphrase) = match job {
        Some(job) => job,
        None => {
            let orders = context.orders();
            // Without the key, each service would fail, and an empty backup would be stored.
            orders.operator().await?;
            let passphrase = match is_new {
                true => new_passphrase(file, &format!("Passphrase for new backups in {dir:?}"))?,
                false => old_passphrase(file, &dir)?,
            };
            (orders, passphrase)
        }
    };
    let options = Options {
        target: target.clone(),
        mesh,
        services: args.services.iter().map(ToString::to_string).collect(),
        images: args.images,
        keys: args.keys.then(|| context.home.clone()),
        must_exist: !is_new,
        keep: args.keep.rule(),
    };
    let (report, repository) =
        make(&orders, &passphrase, &options, &progress::printer(context.clone())).await?;
    if is_new {
        context.note(
            "Keep the passphrase outside the mesh. Without it, nobody can read these backups.",
        );
    }
    remember(list_dir, &dir);
    if report.keys && !context.is_client() {
        record_key_copy(context, &target);
    }
    context.show(&report, |report| to_text(report, &dir))?;
    let has_content = report.keys || report.services.iter().any(|it| it.failure.is_none());
    if let Some(cluster) = args.copy_to.as_ref().filter(|_| has_content) {
        copy::send(context, &args.schedule.client(context)?, (&repository, cluster), &report)
            .await?;
    }
    report.outcome()
}

fn parse_target(context: &Context, typed: &Path) -> Outcome<Target> {
    let (target, print) = (Target::parse(typed)?, progress::printer(context.clone()));
    target.on_outage(move |warning| print(Progress::Warning(warning)));
    Ok(target.with_cache(&context.home.join(CACHE)))
}

fn target_of(context: &Context, typed: &Path, args: &BackupArgs) -> Outcome<Target> {
    let (target, text) = (parse_target(context, typed)?, typed.to_string_lossy());
    if args.copy_to.is_some() && !target.is_folder() {
        return Err(Failure::new(
            Exit::Usage,
            "usage",
            "--copy-to needs a folder of this computer",
        ));
    }
    if target.is_folder() && text.split('/').next().is_some_and(|it| it.contains(':')) {
        context.note(&format!(
            "warning: this backup stays on this computer, because the folder ./{text} has backups. To reach the server, rename that folder."
        ));
    }
    Ok(target)
}

/// A folder without backups may be the mount point of a disk that is not mounted.
fn check_new(
    context: &Context,
    (target, list_dir): (&Target, &Path),
    must_exist: bool,
    begins_again: bool,
) -> Outcome {
    let (dir, gone) = (target.path(), no_backups(target));
    if must_exist {
        return Err(gone);
    }
    if !begins_again && is_known(list_dir, dir) {
        let message =
            format!("{} It had backups before. To begin again there, add --new", gone.message);
        return Err(Failure { message, ..gone });
    }
    target.check_new()?;
    let disk = |path: &Path| path.ancestors().find_map(|it| it.metadata().ok()).map(|it| it.dev());
    if target.is_folder() && disk(dir) == disk(&context.home) {
        context.note(&format!(
            "warning: {} is on the same disk as the data folder. If it should be on another disk, mount that one.",
            dir.display()
        ));
    }
    Ok(())
}

/// Ends the notice `keys-in-one-place`. The backup has succeeded, so a failure is only a note.
fn record_key_copy(context: &Context, target: &Target) {
    let (address, names) = (target.path().to_string_lossy(), rustix::system::uname());
    let host = address
        .split(['/', ':'])
        .find(|it| !["", "s3", "sftp", "ssh", "http", "https"].contains(it));
    let host = host.and_then(|it| it.rsplit('@').next()).unwrap_or_default();
    if !target.is_folder()
        && (["localhost", &names.nodename().to_string_lossy()].contains(&host)
            || host.starts_with("127."))
    {
        return context.note("Also save the keys on another computer.");
    }
    match Home::at(&context.home).record_key_copy(target.path(), !target.is_folder()) {
        Ok(true) => {}
        Ok(false) => context.note("Also save the keys on another disk, or on a share."),
        Err(error) => context.note(&format!("warning: cannot record the keys' copy: {error}")),
    }
}

fn is_known(list_dir: &Path, dir: &Path) -> bool {
    let known = fs::read_to_string(list_dir.join(KNOWN_FOLDERS)).unwrap_or_default();
    known.lines().any(|line| line == dir.to_string_lossy())
}

fn remember(list_dir: &Path, dir: &Path) {
    if !is_known(list_dir, dir) {
        let file = fs::File::options().append(true).create(true).open(list_dir.join(KNOWN_FOLDERS));
        // The backup has succeeded, so an error is ignored. The list is only needed for a later warning.
        let _ = file.and_then(|mut file| writeln!(file, "{}", dir.display()));
    }
}

fn to_text(report: &BackupReport, dir: &Path) -> String {
    let saved = report.services.iter().filter(|it| it.failure.is_none()).count();
    let mut text = format!(
        "Backup {} in {} has {}{}, {}. It added {}.",
        report.backup,
        dir.display(),
        counted(saved, "service"),
        if report.keys { " and the keys" } else { "" },
        HumanBytes(report.bytes),
        HumanBytes(report.written_bytes)
    );
    if !report.pruned.removed.is_empty() {
        text += &format!(" {}", maintenance::removed(&report.pruned));
    }
    text::wrap(&text, 2)
}

/// Opens a repository with the passphrase from `file` or from the terminal.
fn open(context: &Context, dir: &Path, file: Option<&Path>) -> Outcome<Repository> {
    let target = parse_target(context, dir)?;
    if !target.has_repository()? {
        return Err(no_backups(&target));
    }
    let passphrase = old_passphrase(file, dir)?;
    target.open(&passphrase).map_err(|error| open_failure(error, &passphrase))
}

fn no_backups(target: &Target) -> Failure {
    let mut failure = Failure::from(Error::NoRepository(target.path().to_owned()));
    if !target.is_folder() {
        failure.message = format!("{} holds no backups.", target.path().display());
    }
    failure
}

fn old_passphrase(file: Option<&Path>, dir: &Path) -> Outcome<Passphrase> {
    file.map_or_else(
        || passphrase::ask(&format!("Passphrase for {dir:?}")).map_err(passphrase_failure),
        |file| check_read(file, passphrase::read(file)),
    )
}

fn new_passphrase(file: Option<&Path>, question: &str) -> Outcome<Passphrase> {
    file.map_or_else(
        || passphrase::ask_new(question).map_err(passphrase_failure),
        |file| check_read(file, passphrase::read_new(file)),
    )
}

fn check_read(file: &Path, read: std::io::Result<Passphrase>) -> Outcome<Passphrase> {
    match read {
        Ok(line) if line.is_empty() => Err(passphrase_failure(passphrase::missing_in(file))),
        read => read.map_err(|error| {
            passphrase_failure(format!("cannot read {}: {error}", file.display()))
        }),
    }
}

fn passphrase_failure(why: String) -> Failure {
    Failure::new(Exit::Failed, "passphrase", why)
}
