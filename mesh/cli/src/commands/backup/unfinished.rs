//! The progress of a `restore --from`. A repeated restore skips the finished services, because they may have written new
//! data.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use hedgerow_sys::files::write_durably;
use serde::{Deserialize, Serialize};

use crate::base::exit::{Exit, Failure, Outcome};

/// The file in the data folder.
const FILE: &str = "restoring.json";
/// After this time, the same command may also mean a new restore, seconds.
const RESUME_S_MAX: u64 = 86_400;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Unfinished {
    asked: Asked,
    /// The id of the newest backup that this restore uses.
    backup: String,
    /// When the restore began, unix seconds.
    #[serde(default)]
    at: u64,
    /// The services that the mesh did not have, and that get their history back.
    pub(super) new: BTreeSet<String>,
    pub(super) done: BTreeSet<String>,
    #[serde(skip)]
    file: PathBuf,
}

/// The arguments of a restore.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Asked {
    pub(super) mesh: String,
    pub(super) from: String,
    pub(super) names: BTreeSet<String>,
    pub(super) at: Option<String>,
}

impl Unfinished {
    /// The progress of a recent restore of the same services from `backup`, or else no progress.
    ///
    /// # Errors
    /// The same command was left unfinished with another backup. Only the user knows which one is right: the newer one
    /// may be of the half-restored mesh. Or it was left unfinished long ago, so that both skipping and replacing may be wrong.
    pub(super) fn load(home: &Path, asked: Asked, backup: &str, now: u64) -> Outcome<Self> {
        let file = home.join(FILE);
        let stored = serde_json::from_slice::<Self>(&fs::read(&file).unwrap_or_default()).ok();
        let is_same = |it: &Asked| {
            (&it.mesh, &it.from, &it.names) == (&asked.mesh, &asked.from, &asked.names)
        };
        match stored.filter(|it| is_same(&it.asked)) {
            Some(it) if it.backup == backup && now.abs_diff(it.at) < RESUME_S_MAX => {
                Ok(Self { file, ..it })
            }
            Some(it) if it.backup == backup && !it.done.is_empty() => {
                let message = format!(
                    "an unfinished run of this command restored {} more than a day ago, so there may be newer data. \
                     Nothing was changed. Name only the services to restore, or remove {} to restore all of them again",
                    Vec::from_iter(it.done).join(", "),
                    file.display()
                );
                Err(Failure::new(Exit::Usage, "unfinished-restore", message))
            }
            Some(it) if it.backup != backup && it.asked.at == asked.at => {
                let message = format!(
                    "this command has not finished its restore from the backup {0:.8}, and would now take the backup {backup:.8}. \
                     Nothing was changed. Continue with `--at {0:.8}`, or begin again with `--at {backup:.8}`",
                    it.backup
                );
                Err(Failure::new(Exit::Usage, "unfinished-restore", message))
            }
            _ => Ok(Self { asked, backup: backup.to_owned(), at: now, file, ..Self::default() }),
        }
    }

    pub(super) fn store(&self) {
        let json = serde_json::to_vec(self).expect("all keys are texts");
        // An error is ignored: without the file, a repeated restore asks before it replaces these services.
        let _ = write_durably(&self.file, &json);
    }

    pub(super) fn finish(self) {
        // The file does not exist if there was nothing to do.
        let _ = fs::remove_file(self.file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_restore_from_the_same_backup_is_continued() {
        let home = hedgerow_testkit::temp_dir();
        let load = |at: Option<&str>, backup, now| {
            let asked = Asked { at: at.map(str::to_owned), ..Asked::default() };
            Unfinished::load(home.path(), asked, backup, now)
        };
        let mut first = load(None, "old", 0).unwrap();
        first.done.insert("db".to_owned());
        first.store();
        assert_eq!(load(None, "new", 9).unwrap_err().code, "unfinished-restore");
        assert_eq!(load(None, "old", RESUME_S_MAX).unwrap_err().code, "unfinished-restore");
        for (at, backup, now, skipped) in
            [(None, "old", 9, 1), (Some("old"), "old", 9, 1), (Some("new"), "new", 9, 0)]
        {
            assert_eq!(load(at, backup, now).unwrap().done.len(), skipped, "{at:?} at {now}");
        }
    }
}
