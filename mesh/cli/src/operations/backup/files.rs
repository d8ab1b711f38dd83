//! Lists and extracts single files of a backup or of an older state.

#[cfg(test)]
mod tests;

use std::io::{self, BufWriter, PipeReader};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use hedgerow::net::remote::DataListing;
use hedgerow::orders::{Board as _, Error, StateReader};
use hedgerow_backup::{Item, Repository};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_replication::manifest::{Entry, Kind};
use hedgerow_replication::path::RelPath;
use hedgerow_sys::database;
use hedgerow_sys::tasks::spawn_blocking;
use serde::Serialize;

use super::contents::{self, Description, SavedState};
use super::plan::{Chosen, Plan};
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::operations::states::selection::{
    Seekable, Selection, next_within, parts_up_to, path_of, successor,
};
use crate::operations::states::{At, export, local};

const BUFFER_BYTES: usize = 64 << 10;

/// Where older files come from.
pub(crate) enum Origin {
    Backup(Box<Saved>),
    /// A state that boards keep of this instance.
    State(ShortName, Option<At>),
}

/// The state of one instance in a backup.
pub(crate) struct Saved {
    repository: Repository,
    pub(crate) chosen: Chosen,
    item: Item,
    pub(crate) spec: ServiceSpec,
}

#[derive(Serialize)]
pub(crate) struct File {
    pub(crate) path: String,
    /// `file`, `folder` or `link`.
    pub(crate) kind: &'static str,
    pub(crate) bytes: Option<u64>,
    /// When it was last changed, unix seconds.
    pub(crate) at: u64,
}

pub(crate) enum Opened {
    Backup(Box<SavedState>),
    Mesh(Box<StateReader>),
}

/// What is in the folder `path`, or that file itself: the first `files_max` entries that [match](DataListing::matches) the
/// filter. None: the state has no such path.
pub(crate) fn list(
    state: &mut dyn Seekable,
    (path, filter): (&Path, &str),
    is_recursive: bool,
    files_max: usize,
) -> Outcome<Option<Vec<File>>> {
    let (mut files, mut is_found) = (Vec::new(), path.as_os_str().is_empty());
    let listed = parts_up_to(state, path, |part, _| {
        for entry in part.pieces().filter(|it| it.begins).map(|it| it.entry) {
            let Ok(below) = path_of(&entry.path).strip_prefix(path) else { continue };
            is_found = true;
            let is_shown = match below.iter().count() {
                _ if entry.path.as_bytes().starts_with(b".hedgerow") => false,
                _ if files.len() >= files_max => false,
                0 => entry.kind != Kind::Folder,
                _ if !DataListing::matches(filter, &below.to_string_lossy()) => false,
                depth => depth == 1 || is_recursive,
            };
            let first =
                if let Kind::HardLink(it) = &entry.kind { part.manifest.entry(it) } else { None };
            files.extend(is_shown.then(|| File::of(path_of(&entry.path), first.unwrap_or(entry))));
        }
        let last = part.manifest.entries.last().filter(|_| !is_found || files.len() < files_max);
        Ok(last.and_then(|it| next_listed(path, is_recursive, &it.path)))
    });
    listed.map_err(failed)?;
    Ok(is_found.then_some(files))
}

/// The lowest path after `last` that a listing of `path` may show.
fn next_listed(path: &Path, is_recursive: bool, last: &RelPath) -> Option<Vec<u8>> {
    let subfolder = path_of(last).ancestors().skip(1).find(|it| it.parent() == Some(path));
    match subfolder.filter(|_| !is_recursive) {
        // All of its content sorts before this.
        Some(it) => Some([it.as_os_str().as_bytes(), &[b'/' + 1]].concat()),
        None => next_within(path, successor(last)),
    }
}

impl Origin {
    /// The state, and its name for people.
    pub(crate) async fn open(&self, context: &Context) -> Outcome<(Opened, String)> {
        match self {
            Self::Backup(saved) => Ok((Opened::Backup(saved.open()?.into()), saved.name())),
            Self::State(name, at) => {
                let reader = export::from_mesh(context, name, *at).await?;
                let found = format!("the snapshot {}", reader.manifest().ckpt);
                Ok((Opened::Mesh(reader.into()), found))
            }
        }
    }

    /// Gives `unpack` one or two archives with `path`, whose names begin at `base`. Returns what they had, and the name of
    /// the state.
    pub(crate) async fn extract(
        &self,
        context: &Context,
        (path, base): (&Path, &Path),
        unpack: impl AsyncFn(PipeReader) -> Outcome,
    ) -> Outcome<(Selection, String)> {
        // Without an extension, the name may well be that of a folder, as `travel-journal`.
        if let Some(main) = database::of_sidecar(path).filter(|main| main.extension().is_some()) {
            let message = format!(
                "{} is a part of a database. Name {} or its folder, and that part comes with it",
                path.display(),
                main.display()
            );
            return Err(Failure::new(Exit::Usage, "usage", message));
        }

        let (mut selection, mut origin) = (Selection::new(path.into(), base.into()), None);
        while selection.needs_pass() {
            let (opened, found) = self.open(context).await?;
            if *origin.get_or_insert(found.clone()) != found {
                let message = "the snapshots have changed meanwhile: repeat the command";
                return Err(Failure::failed(message));
            }
            let (archive, input) = io::pipe().map_err(failed)?;
            let input = BufWriter::with_capacity(BUFFER_BYTES, input);
            let write = opened.read(move |state| match selection.write(state, input) {
                Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(failed(error)),
                // The reader of the pipe reports why it has ended.
                _ => Ok(selection),
            });
            // If both fail, an error of the source is the cause.
            let (written, unpacked) = tokio::join!(write, unpack(archive));
            selection = written?;
            unpacked?;
        }
        let origin = origin.unwrap_or_default();
        if !selection.is_found {
            return Err(not_found(context, &origin, path));
        }
        Ok((selection, origin))
    }
}

impl Saved {
    pub(crate) async fn find(
        context: &Context,
        repository: Repository,
        name: &ShortName,
        at: Option<&str>,
    ) -> Outcome<Self> {
        let (name, mesh) =
            (name.to_string(), context.client().status().await.map(|it| it.mesh.to_string()));
        let plan =
            |name: &str| Plan::new(&repository, mesh.as_deref().ok(), &[name.to_owned()], at);
        let shard =
            name.rsplit_once('.').and_then(|(service, it)| Some((service, it.parse().ok()?)));
        let (mut plan, ordinal) = match (plan(&name), shard) {
            (Err(_), Some((service, ordinal))) => (plan(service)?, ordinal),
            (found, _) => (found?, 0),
        };
        for warning in &plan.warnings {
            if context.is_command_line() {
                context.note(&format!("warning: {warning}"));
            } else {
                context.warn(warning);
            }
        }
        let none = || {
            Failure::new(Exit::NotFound, "not-found", format!("the backup has no data of {name}"))
        };
        let chosen = plan.services.pop().ok_or_else(none)?;
        let item =
            contents::states(&chosen.copy).find(|it| it.0 == ordinal).ok_or_else(none)?.1.clone();
        let spec = Description::read(&repository, &chosen.copy)?.present.spec;
        Ok(Self { repository, chosen, item, spec })
    }

    pub(crate) fn open(&self) -> Outcome<SavedState> {
        SavedState::open_with_hints(&self.repository, &self.chosen.copy, &self.item)
    }

    pub(crate) fn name(&self) -> String {
        format!("the backup {} of {}", self.chosen.backup, local(self.chosen.at))
    }
}

impl Opened {
    /// Runs `work`, which may block, on another thread.
    pub(crate) async fn read<T: Send + 'static>(
        self,
        work: impl FnOnce(&mut dyn Seekable) -> Outcome<T> + Send + 'static,
    ) -> Outcome<T> {
        match self {
            Self::Backup(mut state) => {
                spawn_blocking(move || work(&mut *state)).await.map_err(failed)?
            }
            Self::Mesh(reader) => {
                reader.read_parts(|mut it| work(&mut it)).await.map_err(Error::Refused)?
            }
        }
    }
}

impl File {
    fn of(path: &Path, entry: &Entry) -> Self {
        let (kind, bytes) = match &entry.kind {
            Kind::File(body) => ("file", Some(body.size)),
            Kind::Folder => ("folder", None),
            _ => ("link", None),
        };
        let at = u64::try_from(entry.meta.mtime_ns / 1_000_000_000).unwrap_or(0);
        Self { path: path.display().to_string(), kind, bytes, at }
    }
}

pub(crate) fn not_found(context: &Context, origin: &str, path: &Path) -> Failure {
    let flag = if context.is_command_line() { " with --at" } else { "" };
    let path = path.display();
    let message = format!("{origin} has no {path}. Check the path, or choose another time{flag}");
    Failure::new(Exit::NotFound, "not-found", message)
}

fn failed(error: impl ToString) -> Failure {
    Failure::failed(error.to_string())
}
