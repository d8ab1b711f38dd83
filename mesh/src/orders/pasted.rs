//! A service description that arrives as text over the network. It has no access to the files, variables or local
//! images of this computer.
//!
//! Anything else that the text refers to must be in the revision that the text edits.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use hedgerow_compose::{Compose, Files, Kept, Options, PASTED, Reason, Resolved, not_pasted};
use hedgerow_core::service::containers::{Containers, Source};

use super::revisions::HIDDEN;
use super::{Error, FileKind, Result, Revision, WrittenFile};

/// The file with the variables of a compose project.
pub(super) const ENV: &str = ".env";
/// The name of a compose project whose file and folder have none.
pub(super) const NAMELESS: &str = "compose";

/// A compose file or a service file as text.
#[derive(Default)]
#[non_exhaustive]
pub struct Pasted {
    /// The name of the service. The file must give the same one, or none.
    pub name: Option<String>,
    /// Whether it is a compose file.
    pub is_compose: bool,
    /// The text of the file.
    pub file: String,
    /// The text of `.env`, for a compose file. None: that of `base`.
    pub env: Option<String>,
    /// The revision whose first file this one replaces. Its other files, its variables and its imports stay.
    pub base: Option<Revision>,
}

impl Pasted {
    /// Merges the compose files of a revision again. None: it has none, or they are not complete.
    pub(super) fn resolve(revision: &Revision) -> Option<Resolved> {
        let first = revision.written.files.first().filter(|it| it.kind == FileKind::Compose)?;
        let pasted = Self {
            name: Some(revision.service.clone()),
            is_compose: true,
            file: first.text.clone(),
            env: None,
            base: Some(revision.clone()),
        };
        pasted.project().resolve(&|name| pasted.variable(name)).ok()
    }

    /// A variable that the shell had for `base`. A line of a new `.env` replaces it.
    pub(super) fn variable(&self, name: &str) -> Option<String> {
        let sets = |line: &&str| {
            let line = line.trim_start().trim_start_matches("export ").trim_start();
            line.strip_prefix(name).is_some_and(|rest| rest.trim_start().starts_with(['=', ':']))
        };
        let mut lines = self.env.iter().flat_map(|it| it.lines()).filter(sets);
        let written = self.base.as_ref().map(|it| &it.written);
        if let Some(kept) = written.and_then(|it| it.variables.get(name)) {
            return lines.next().is_none().then(|| kept.clone());
        }
        if !self.is_compose {
            return None;
        }
        // Variables of the shell took precedence over the existing lines of `.env`.
        if let Some(kept) = written.and_then(|it| it.computer.variables.get(name)) {
            return lines.all(|line| self.has_line(line)).then(|| kept.clone());
        }
        let folder = || Some(self.project().first().parent()?.display().to_string());
        (name == "PWD" && lines.next().is_none()).then(folder)?
    }

    /// A file of `base` with a secret.
    pub(super) fn secret(&self, path: &Path) -> Option<String> {
        let mut secrets = self.files().iter().filter(|it| it.kind == FileKind::Secret);
        secrets.find(|it| it.path == path).map(|it| it.text.clone())
    }

    /// The options, whose relative paths begin in the folder of `files`.
    pub(super) fn options(files: &Files, options: &Options) -> Options {
        let folder = files.first().parent().unwrap_or(files.first());
        let absolute = |all: &[PathBuf]| all.iter().map(|it| folder.join(it)).collect();
        Options { state: absolute(&options.state), local: absolute(&options.local) }
    }

    /// `deployed` gives the present containers of the service. It is awaited only if they are needed.
    ///
    /// # Errors
    /// `base` lacks the content of a mounted path, or the containers would use a placeholder folder in place of a real one.
    pub(super) async fn check_paths(
        &self,
        files: &Files,
        compose: &Compose,
        containers: &Containers,
        deployed: impl Future<Output = Result<Option<Containers>>>,
    ) -> Result<()> {
        let folder = files.first().parent().unwrap_or(files.first());
        let shown = |path: &Path| {
            let path = path.strip_prefix(folder).map_or(path.into(), |it| Path::new(".").join(it));
            path.display().to_string()
        };
        let refused = |path: &Path| Err(Error::Containers(not_pasted(shown(path))));
        let before = self.containers();
        if let Some(it) = compose.imports.iter().find(|it| !before.seeds.contains_key(&it.volume)) {
            return refused(&it.path);
        }
        if !folder.starts_with(PASTED) {
            return Ok(());
        }
        let current = deployed.await?.unwrap_or(before);
        let (had, has) = (board_paths(&current), board_paths(containers));
        for it in &compose.paths {
            let Ok(beside) = it.path.strip_prefix(folder) else { continue };
            if it.kept != Kept::State {
                return refused(&it.path);
            }
            let was_local = |old: &&PathBuf| old.ends_with(beside) && !has.contains(old);
            if let Some(old) = had.iter().find(was_local).filter(|_| it.reason != Reason::Given) {
                let (new, old) = (shown(&it.path), old.display());
                return Err(Error::Containers(format!(
                    "{new} would be an empty volume, but {} has {old} of its board: write that path, or add `--state={new}` \
                     to `options`",
                    compose.name
                )));
            }
        }
        if containers.to_json()?.contains(PASTED) {
            let message = "a pasted file is in no folder, so `${PWD}` can only begin the source of a mount: write the path, \
                           or set `PWD` in `.env`";
            return Err(Error::Containers(message.to_owned()));
        }
        Ok(())
    }

    /// Gives each mounted volume the content with which it begins in `base`. None: there is no such volume.
    pub(super) fn with_imports(&self, mut all: Containers) -> Option<Containers> {
        let Containers { mut seeds, files, .. } = self.containers();
        let mounts = || all.containers.iter().flat_map(|it| &it.mounts);
        seeds.retain(|key, _| mounts().any(|it| it.source.volume() == key.split('/').next()));
        for (name, text) in files {
            if name.split_once('/').is_some_and(|(volume, _)| seeds.contains_key(volume)) {
                all.files.entry(name).or_insert(text);
            }
        }
        (!seeds.is_empty()).then_some(Containers { seeds, ..all })
    }

    /// The containers of `base`.
    fn containers(&self) -> Containers {
        self.base.as_ref().and_then(|it| it.spec.containers()).unwrap_or_default()
    }

    /// The files of `base`, unless they are of the other kind.
    pub(super) fn files(&self) -> &[WrittenFile] {
        let files = self.base.as_ref().map_or(&[][..], |it| &it.written.files);
        let fits = |first: &WrittenFile| (first.kind == FileKind::Compose) == self.is_compose;
        if files.first().is_some_and(fits) { files } else { &[] }
    }

    /// The files of variables that `base` lacks.
    pub(super) fn withheld(&self) -> &[PathBuf] {
        self.base.as_ref().filter(|_| self.is_compose).map_or(&[][..], |it| &it.written.withheld)
    }

    /// Whether a file of `base` has this line.
    fn has_line(&self, line: &str) -> bool {
        self.files().iter().any(|it| it.text.lines().any(|old| old == line))
    }

    pub(super) fn project(&self) -> Files {
        let files = self.files();
        let mut texts: BTreeMap<PathBuf, String> =
            files.iter().map(|it| (it.path.clone(), it.text.clone())).collect();
        let first = files.first().map_or("compose.yaml".into(), |it| it.path.clone());
        texts.insert(first.clone(), self.file.clone());
        match &self.env {
            Some(env) if env.is_empty() && !texts.contains_key(Path::new(ENV)) => {}
            Some(env) => drop(texts.insert(ENV.into(), env.clone())),
            None => {}
        }
        let others = files.iter().skip(1).filter(|it| it.kind == FileKind::Compose);
        let imports = self.base.iter().flat_map(|it| it.written.imports.values().cloned());
        let folder = self.base.as_ref().and_then(|it| it.written.computer.folder.clone());
        Files::listed(first, others.map(|it| it.path.clone())).pasted(
            (self.name.as_deref().unwrap_or(NAMELESS), folder),
            texts,
            imports.collect(),
        )
    }

    pub(super) fn check_name(&self, written: &str) -> Result<()> {
        match self.name.as_deref().filter(|name| *name != written) {
            Some(name) => Err(Error::Usage(format!(
                "the file describes the service {written}, and not {name}: give both the same name"
            ))),
            None => Ok(()),
        }
    }

    /// Refuses texts that would lose a secret.
    pub(super) fn check_texts(&self) -> Result<()> {
        let env = self.env.as_deref().unwrap_or_default();
        for (what, text) in [("the file", &*self.file), (ENV, env)] {
            if let Some(at) = text.lines().position(|it| it.contains(HIDDEN) && !self.has_line(it))
            {
                return Err(Error::Secrets(format!(
                    "line {} of {what} has `{HIDDEN}` in the place of a secret: edit the real text, or write the value",
                    at + 1
                )));
            }
        }
        if !self.is_compose && !env.trim().is_empty() {
            let message = "a service file has no `.env`: write the values in `env` and `secrets`";
            return Err(Error::Usage(message.to_owned()));
        }
        if let Some(path) = self.withheld().first().filter(|_| env.trim().is_empty()) {
            return Err(Error::Usage(format!(
                "the mesh has not kept `{}`, because the service runs everywhere: send its variables again in `env`, or a \
                 comment if it needs none",
                path.display()
            )));
        }
        // A revision without a folder may be from a release that did not record the files that it left out.
        let lacks_folder = |it: &Revision| it.is_everywhere && it.written.computer.folder.is_none();
        if self.is_compose
            && self.base.as_ref().is_some_and(lacks_folder)
            && env.trim().is_empty()
            && self.file.contains('$')
        {
            let message = "the mesh keeps no `.env` for a service that runs everywhere: send its variables again in `env`, or a \
                           comment if it needs none";
            return Err(Error::Usage(message.to_owned()));
        }
        Ok(())
    }
}

impl std::fmt::Debug for Pasted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pasted").field("name", &self.name).finish_non_exhaustive()
    }
}

fn board_paths(all: &Containers) -> Vec<PathBuf> {
    let mounts = all.containers.iter().flat_map(|it| &it.mounts);
    let paths = mounts.filter_map(|mount| match &mount.source {
        Source::Board(path) => Some(path.into()),
        _ => None,
    });
    paths.collect()
}
