//! One change of a repository: open, edit, sign, store, and say what is still missing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Component, Path, PathBuf};

use hedgerow_sys::clock::unix_now;
use hedgerow_tuf::author::{AuthorError, Repository, Waiting};
use hedgerow_tuf::{Files, Target, date};
use hedgerow_updates::federation::CANARIES_KEY;
use serde::Serialize;
use serde_json::Value;

use super::keys::{Keyring, short};
use super::store::{self, DRAFTS, METADATA, PUBLIC, Store, fault};
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::text;

/// The folders of a repository and of its keys.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Location {
    /// The folder of the repository. It holds no secret.
    #[arg(long, env = "HEDGEROW_REPO", value_name = "DIR", default_value = "updates")]
    pub(crate) repo: PathBuf,
    /// The folder with your secret keys [default: the folder of the repository with `-keys` added].
    #[arg(long, env = "HEDGEROW_KEYS", value_name = "DIR")]
    pub(crate) keys: Option<PathBuf>,
    /// Read the passphrase from the first line of this file. It also encrypts new keys.
    #[arg(long, env = "HEDGEROW_PASSPHRASE_FILE", value_name = "FILE")]
    pub(crate) passphrase_file: Option<PathBuf>,
}

/// An open repository. Only [`Draft::finish`] changes its documents.
pub(super) struct Draft {
    pub(super) repository: Repository,
    pub(super) keyring: Keyring,
    /// Whether the user knows all changes. Drafts in the folder may come from anybody who can write there.
    pub(super) approved: bool,
    /// A new lifetime for timestamps, in seconds.
    pub(super) valid: Option<u64>,
    location: Location,
    store: Store,
    content_before: BTreeSet<PathBuf>,
}

#[derive(Serialize)]
struct Signed {
    published: bool,
    timestamp: u64,
    expires: u64,
    waiting: Vec<Waiting>,
}

impl Location {
    /// The published documents, verified.
    pub(super) fn files(&self) -> Outcome<Files> {
        let files = Repository::open(&self.store()?.documents(METADATA)?, &Files::new())?.files();
        if files.is_empty() {
            let message = "nothing is published yet; `hedgerow update sign` shows who must sign";
            return Err(Failure::new(Exit::Failed, "not-published", message));
        }
        Ok(files)
    }

    /// The file with the content of a target. No path leads out of the repository.
    pub(super) fn content(&self, path: &str, target: &Target) -> PathBuf {
        let place = PathBuf::from(target.location(path));
        let parts = place.components().filter(|part| matches!(part, Component::Normal(_)));
        self.repo.join("targets").join(parts.collect::<PathBuf>())
    }

    /// Opens the repository for a change.
    pub(super) fn edit(&self) -> Outcome<Draft> {
        self.draft(self.store()?)
    }

    /// Opens a new, empty repository.
    pub(super) fn create(&self) -> Outcome<Draft> {
        fs::create_dir_all(&self.repo).map_err(fault("create", &self.repo))?;
        let store = Store::open(&self.repo)?;
        if self.exists()? {
            let message = format!(
                "{} holds a repository; choose another folder with --repo",
                self.repo.display()
            );
            return Err(Failure::new(Exit::Failed, "repository-exists", message));
        }
        self.draft(store)
    }

    /// Drops the drafts, and the content that only they name.
    pub(super) fn discard(&self) -> Outcome {
        let store = self.store()?;
        let files = store.documents(METADATA)?;
        let contents = |drafts| Some(self.contents(&Repository::open(&files, &drafts).ok()?));
        // A damaged draft is dropped, too. Its content files are unknown, so they stay.
        let drafted = store.documents(DRAFTS).ok().and_then(contents);
        let published = contents(Files::new());
        store.save(files, Files::new())?;
        if let (Some(drafted), Some(published)) = (drafted, published) {
            self.remove_contents(drafted.difference(&published));
        }
        Ok(())
    }

    /// Removes only files that resolve to a path inside `targets`. An attacker may have written the draft, and a
    /// symbolic link beside it.
    fn remove_contents<'a>(&self, files: impl Iterator<Item = &'a PathBuf>) {
        let Ok(targets) = self.repo.canonicalize().map(|it| it.join("targets")) else { return };
        for file in files.filter(|it| it.canonicalize().is_ok_and(|it| it.starts_with(&targets))) {
            // A file that stays only takes space.
            let _ = fs::remove_file(file);
        }
    }

    fn store(&self) -> Outcome<Store> {
        match self.repo.exists().then(|| Store::open(&self.repo)).transpose()? {
            Some(store) if self.exists()? => Ok(store),
            _ => {
                let message = format!(
                    "{} holds no repository; create one with `hedgerow update init`, or give its folder with --repo",
                    self.repo.display()
                );
                Err(Failure::new(Exit::NotFound, "no-repository", message))
            }
        }
    }

    pub(super) fn keyring(&self) -> Outcome<Keyring> {
        // `.` and `..` have no name to extend.
        let repo = match self.repo.file_name() {
            Some(_) => self.repo.clone(),
            None => self.repo.canonicalize().map_err(fault("open", &self.repo))?,
        };
        let beside = repo.with_file_name(format!("{}-keys", store::name_of(&repo)));
        Keyring::new(self.keys.clone().unwrap_or(beside), self.passphrase_file.as_deref())
    }

    fn exists(&self) -> Outcome<bool> {
        let has = |part| store::list(&self.repo.join(part), "json").map(|files| !files.is_empty());
        Ok(has(METADATA)? || has(DRAFTS)?)
    }

    fn draft(&self, store: Store) -> Outcome<Draft> {
        let (files, drafts) = (store.documents(METADATA)?, store.documents(DRAFTS)?);
        let published = Repository::open(&files, &Files::new())?;
        let repository = Repository::open(&files, &drafts).map_err(|error| {
            let message = format!(
                "a draft is not usable ({error}); `hedgerow update discard` drops the drafts"
            );
            Failure::new(Exit::Failed, "bad-draft", message)
        })?;
        let keyring = self.keyring()?;
        keyring.bind(published.files().get(FIRST_ROOT))?;
        let (approved, location) = (drafts.is_empty(), self.clone());
        let content_before = self.contents(&published);
        Ok(Draft { repository, keyring, approved, valid: None, location, store, content_before })
    }

    fn contents(&self, repository: &Repository) -> BTreeSet<PathBuf> {
        repository.targets().into_iter().map(|(path, target)| self.content(path, target)).collect()
    }
}

impl Draft {
    /// All targets by path, published or not.
    pub(super) fn targets(&self) -> BTreeMap<&str, &Target> {
        self.repository.targets()
    }

    /// Copies `file` into the repository as the target `path`.
    pub(super) fn add(&mut self, path: &str, file: &Path, custom: Value) -> Outcome {
        let open = |path: &Path| File::open(path).map_err(fault("read", path));
        let target = Target::of(open(file)?, custom).map_err(fault("read", file))?;
        self.repository.add(path, target.clone())?;
        let copy = self.location.content(path, &target);
        store::write(&copy, open(file)?, PUBLIC)?;
        let changed = format!("{} changed while it was copied; try again", file.display());
        target.verify(open(&copy)?).map_err(|_| Failure::failed(changed))
    }

    /// Replaces the signed fields of a target. Its canary clusters stay.
    pub(super) fn set_custom(&mut self, path: &str, mut custom: Value) -> Outcome {
        let target = self.repository.target(path).cloned().ok_or_else(|| {
            Failure::new(
                Exit::NotFound,
                "no-target",
                format!("the repository has no target {path}"),
            )
        })?;
        if let Some(canaries) = target.custom.get(CANARIES_KEY) {
            custom[CANARIES_KEY] = canaries.clone();
        }
        Ok(self.repository.add(path, Target { custom, ..target })?)
    }

    /// Removes a target. Its content is deleted when the change is published.
    pub(super) fn remove(&mut self, path: &str) -> Outcome {
        Ok(self.repository.remove(path).map(drop)?)
    }

    /// Signs with the available keys, publishes what is complete, and prints the result.
    pub(super) fn finish(mut self, context: &Context) -> Outcome {
        let keys = if self.approved { self.keyring.keys()? } else { Vec::new() };
        let waiting = self.repository.sign_for(&keys, now(), self.valid)?;
        let files = self.repository.files();
        self.store.save(files.clone(), self.repository.drafts())?;
        self.keyring.bind(files.get(FIRST_ROOT))?;
        let published = waiting.is_empty();
        if published {
            let used = self.location.contents(&self.repository);
            self.location.remove_contents(self.content_before.difference(&used));
        }
        if !self.approved {
            context.note("Nothing was signed, because earlier drafts wait, too.");
        }
        let role = self.repository.role("timestamp");
        let (timestamp, expires) = role.map_or((0, 0), |role| (role.version, role.expires));
        context.show(&Signed { published, timestamp, expires, waiting }, Signed::to_text)
    }
}

impl Signed {
    fn to_text(&self) -> String {
        if self.published {
            return format!(
                "Signed: timestamp {}, valid until {}.",
                self.timestamp,
                date(self.expires)
            );
        }
        let lines = self.waiting.iter().map(|Waiting { role, missing, keys }| {
            let keys = keys.iter().map(|id| short(id)).collect::<Vec<_>>().join(", ");
            text::wrap(&format!("`{role}` waits for {missing} more of these keys: {keys}"), 2)
                + "\n"
        });
        let next = "Each signer checks the changes with `hedgerow update sign --dry-run`, \
                    and then runs `hedgerow update sign`.";
        lines.chain([text::wrap(next, 0)]).collect()
    }
}

impl From<AuthorError> for Failure {
    fn from(error: AuthorError) -> Self {
        let (exit, code, advice) = match error {
            AuthorError::NoRole(_) => (
                Exit::NotFound,
                "no-role",
                "; `hedgerow update keys` lists the roles, and `hedgerow update channel NAME` creates a channel",
            ),
            AuthorError::Signer(_) => (Exit::Failed, "signing-key", ""),
            AuthorError::Clock { .. } => (Exit::Failed, "clock", ""),
            AuthorError::Refused(_) => (Exit::Failed, "bad-repository", ""),
            _ => (Exit::Usage, "usage", ""),
        };
        Self::new(exit, code, format!("{error}{advice}"))
    }
}

/// The current time, but not earlier than the build time, as on boards. Otherwise a new signature could be expired at
/// once.
fn now() -> u64 {
    unix_now().max(hedgerow_tuf::BUILD_TIME)
}

const FIRST_ROOT: &str = "1.root.json";
