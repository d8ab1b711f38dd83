//! Recognizes the jobs that `--schedule` creates.

use hedgerow::control::schema::InstanceView;
use hedgerow::orders::Revision;

/// The flag that follows the command in the order of such a job.
pub(crate) const AS_JOB: &str = "--as-job";
pub(crate) const BACKUP: Kind = Kind { command: "backup", about: "makes backups of the mesh" };
pub(crate) const PULL: Kind = Kind { command: "pull", about: "tries newer images" };

/// A command that has `--schedule`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Kind {
    pub(crate) command: &'static str,
    pub(crate) about: &'static str,
}

impl Kind {
    /// Whether an instance is such a job, by the data that every board has. The revisions are lost if the board of the job is
    /// lost.
    pub(crate) fn looks_like(self, view: &InstanceView) -> bool {
        view.job.is_some() && view.about == self.about
    }

    /// The arguments of the command. None: this command has not ordered the revision.
    pub(crate) fn arguments(self, revision: &Revision) -> Option<Vec<String>> {
        revision.spec.later.job.as_ref().filter(|job| job.reads_all)?;
        let mut words = Vec::from_iter(revision.spec.command.iter().map(ToString::to_string));
        let start = words.windows(2).position(|it| *it == [self.command, AS_JOB])?;
        Some(words.split_off(start + 2))
    }
}
