//! `backup --copy-to` and `backup fetch`: the copy of a folder of backups in another cluster.

use std::io;
use std::path::Path;

use hedgerow::federation::backups::{Copied, fetch as download, push_verified, repair};
use hedgerow::federation::{Cluster, full_id};
use hedgerow::net::remote::Stream;
use hedgerow::orders::Progress;
use hedgerow_backup::{Fault, Repository};
use indicatif::HumanBytes;

use crate::base::client::Client;
use crate::base::context::{Context, progress};
use crate::base::exit::{Exit, Failure, Outcome, fault};
use crate::base::text;
use crate::operations::backup::make::BackupReport;
use crate::operations::backup::{counted, damage};
use crate::operations::clusters;

/// Repairs the repository from its copy in `cluster`, and then updates that copy. The requests go through `board` to a
/// gateway of the local cluster.
pub(super) async fn send(
    context: &Context,
    board: &Client,
    (repository, cluster): (&Repository, &str),
    report: &BackupReport,
) -> Outcome {
    let (dir, _held) = (repository.path(), repository.hold());
    let sent = async {
        let faults = repair_from(context, (board, cluster), repository).await?;
        push_intact((board, cluster), repository, &faults, report).await
    };
    let (copied, name) = sent.await.map_err(|why| {
        let why = why.message;
        let message =
            format!("the backup is in {}, but its copy is incomplete: {why}", dir.display());
        Failure::new(Exit::Incomplete, "not-copied", message)
    })?;
    context
        .note(&format!("The copy in {name} is up to date. It got {}.", HumanBytes(copied.bytes)));
    Ok(())
}

/// Replaces the files that are known to be damaged or missing. Returns the faults that remain.
async fn repair_from(
    context: &Context,
    (board, cluster): (&Client, &str),
    repository: &Repository,
) -> Outcome<Vec<Fault>> {
    let mut faults = repository.known_faults()?;
    if faults.is_empty() {
        return Ok(faults);
    }
    let (stream, name) = open(board, cluster).await?;
    let files: Vec<&str> = faults.iter().map(|it| &*it.file).collect();
    let is_intact =
        |file: &str, path: &Path| repository.is_intact(file, path).map_err(io::Error::other);
    let repaired = repair(stream, repository.path(), &files, &is_intact).await;
    let repaired = repaired.map_err(|error| Failure::failed(format!("{name}: {error}")))?;
    if repaired.files > 0 {
        let (files, dir) = (counted(repaired.files as usize, "file"), repository.path().display());
        let warning = format!("repaired {files} in {dir} from the copy in {name}. Check the disk.");
        progress::printer(context.clone())(Progress::Warning(&warning));
        faults = repository.known_faults()?;
    }
    Ok(faults)
}

/// Sends only verified files. While there are `faults`, the copy loses nothing, and gets no backup but the new one: an
/// older one may need a damaged pack.
async fn push_intact(
    (board, cluster): (&Client, &str),
    repository: &Repository,
    faults: &[Fault],
    report: &BackupReport,
) -> Outcome<(Copied, String)> {
    let is_new_intact =
        faults.iter().flat_map(|it| &it.affected).all(|it| it.backup != report.backup);
    let is_held_back = |file: &str| match file.split_once('/') {
        _ if faults.is_empty() => false,
        Some(("backups", id)) => !(is_new_intact && id.starts_with(&report.backup)),
        Some(("inventory", _)) => true,
        _ => faults.iter().any(|it| it.file == file),
    };
    let accept = |file: &str, path: &Path| {
        if is_held_back(file) {
            return Ok(false);
        }
        let is_intact = repository.is_intact(file, path).map_err(io::Error::other)?;
        let why = || {
            format!(
                "{file} is damaged on this side, and was not sent. Run `hedgerow backup check`, and repeat the backup"
            )
        };
        if is_intact { Ok(true) } else { Err(io::Error::other(why())) }
    };
    let prunes = faults.is_empty() && !report.pruned.removed.is_empty();
    let (stream, name) = open(board, cluster).await?;
    let copied = push_verified(stream, repository.path(), prunes, &accept).await;
    let copied = copied.map_err(|error| Failure::failed(format!("{name}: {error}")))?;
    let advice = format!(
        "{name} has no intact copy of these files. It keeps all its backups until you remove the affected ones: \
         `hedgerow backup prune DIR --remove BACKUP`."
    );
    if faults.is_empty() { Ok((copied, name)) } else { Err(damage(repository, faults, &advice)) }
}

pub(super) async fn fetch(context: &Context, cluster: &str, dir: &Path) -> Outcome {
    Repository::check_new(dir)?;
    let (stream, name) = open(&context.client(), cluster).await?;
    std::fs::create_dir_all(dir).map_err(|error| fault("make", dir, &error))?;
    let copied = download(stream, dir).await;
    let copied = copied.map_err(|error| Failure::failed(format!("{name}: {error}")))?;
    context.show(&copied, |it| {
        let (files, bytes) = (counted(it.files as usize, "file"), HumanBytes(it.bytes));
        let restore = context.command(&format!("restore --from {}", dir.display()));
        format!(
            "{}\n  {restore}",
            text::wrap(&format!("Fetched {files}, {bytes}, from {name}. Next:"), 2)
        )
    })
}

/// Opens a stream to the backup store of `cluster`. Also returns the name of the cluster.
async fn open(board: &Client, cluster: &str) -> Outcome<(Box<dyn Stream>, String)> {
    let all: Vec<Cluster> = board.get("/v1/clusters").await?;
    let Cluster { mesh, name, .. } = clusters::named(&all, cluster)?;
    let mesh = full_id(*mesh);
    Ok((Box::new(board.upgrade(&format!("/v1/clusters/{mesh}/backups")).await?), name.clone()))
}
