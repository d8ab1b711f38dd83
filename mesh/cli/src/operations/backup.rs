//! Makes and restores backups. The crate `hedgerow-backup` has the repository.

pub(crate) mod contents;
pub(crate) mod extract;
pub(crate) mod files;
pub(crate) mod job;
pub(crate) mod make;
pub(crate) mod plan;
pub(crate) mod restore;

use hedgerow_backup::{Error, Fault, Repository};

use crate::base::exit::{Exit, Failure};
use crate::base::passphrase;

/// The folder in the data folder that has the indexes of backups on servers.
pub(crate) const CACHE: &str = "backup-cache";

pub(crate) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Why a repository does not open with this passphrase.
pub(crate) fn open_failure(error: Error, given: &str) -> Failure {
    let is_wrong = matches!(error, Error::WrongPassphrase(_));
    let mut failure = Failure::from(error);
    failure.message.extend(is_wrong.then(|| passphrase::remark(given)));
    failure
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match error {
            Error::NoRepository(_) | Error::NoParent(_) => Exit::NotFound,
            Error::Target(..) => Exit::Usage,
            _ => Exit::Failed,
        };
        Self::new(exit, error.code(), error.to_string())
    }
}

/// The failure that names each damaged file.
pub(crate) fn damage(repository: &Repository, faults: &[Fault], advice: &str) -> Failure {
    let lines: String = faults.iter().map(|fault| format!("\n  {fault}")).collect();
    let message =
        format!("the backups in {} are damaged:{lines}\n{advice}", repository.path().display());
    Failure::new(Exit::Failed, "backup-damaged", message)
}
