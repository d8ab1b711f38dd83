//! Recognizes the job that `backup --schedule` creates.

use hedgerow::control::schema::InstanceView;
use hedgerow::orders::Revision;

pub(crate) const AS_JOB: &str = "--as-job";
pub(crate) const ABOUT: &str = "makes backups of the mesh";

/// As [`is_backup_job`], but uses only data that every board has. The revisions are lost if the board of the job is
/// lost.
pub(crate) fn looks_like_backup_job(view: &InstanceView) -> bool {
    view.job.is_some() && view.about == ABOUT
}

/// Whether `backup --schedule` has ordered this revision.
pub(crate) fn is_backup_job(revision: &Revision) -> bool {
    let mut words = revision.spec.command.iter();
    revision.spec.later.job.as_ref().is_some_and(|job| job.reads_all)
        && words.any(|it| **it == *AS_JOB)
}
