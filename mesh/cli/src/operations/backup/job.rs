//! Opens the backups of the job that `backup --schedule` creates.

use std::sync::{Mutex, PoisonError};

use hedgerow_backup::{Repository, Target};

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::operations::scheduled::BACKUP;

/// The secret of the job with the passphrase.
pub(crate) const PASSPHRASE: &str = "BACKUP_PASSPHRASE";

/// Opens the backups of a job from this computer, with the passphrase and the credentials in its order. Blocks.
///
/// # Errors
/// No valid operator has ordered such a job, or this computer does not reach its backups.
pub(crate) async fn open(context: &Context, job: &str) -> Outcome<Repository> {
    /// A passphrase takes 64 MiB to check, which a small board has only once.
    static UNLOCKING: Mutex<()> = Mutex::new(());

    let revision = context.orders().present_revision(job).await?;
    // Otherwise a board could choose the server that this computer calls, and the data that it restores.
    if revision.is_revoked || revision.ended_by.is_empty() {
        let message = format!("no valid operator has deployed {job}: repeat `backup --schedule`");
        return Err(Failure::new(Exit::Failed, "untrusted-revision", message));
    }
    let variables = revision.spec.variables();
    let variable = |name: &str| variables.get(name).cloned();
    let dir = BACKUP.arguments(&revision).and_then(|it| it.into_iter().next());
    let found = dir.zip(variable(PASSPHRASE));
    let (dir, passphrase) = found.ok_or_else(|| {
        Failure::new(Exit::NotFound, "not-found", format!("{job} is not a job that makes backups"))
    })?;
    let target =
        Target::parse_with(dir.as_ref(), &variable)?.with_cache(&context.home.join(super::CACHE));
    let caller = context.clone();
    target.on_outage(move |warning| caller.warn(warning));
    if target.is_folder() && !target.has_repository()? {
        let board = context.orders().find(job).await?.map(|it| it.active).unwrap_or_default();
        let message = format!(
            "this computer has no backups in {dir}. The job {job} runs on {board}: use the dashboard of that board, and check that the disk is mounted"
        );
        return Err(Failure::new(Exit::NotFound, "no-repository", message));
    }
    let _turn = UNLOCKING.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(target.open(&passphrase)?)
}
