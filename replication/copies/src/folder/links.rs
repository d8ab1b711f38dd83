//! Decides which links in the path of a state folder are followed: the operator's links, but never the service's.
//!
//! Both may be the same user, so the owner of a link says little. The time decides: the operator makes a link while the
//! service does not run here. Two marker files ("marks") that no service sees keep track of that:
//!
//! | file in `services/.marks` | is written | says |
//! |---|---|---|
//! | `NAME.start` | before each start | where the state folder really is. Links may always lead there |
//! | `NAME.end` | when the service has ended; each start removes it | which link it has left behind |
//!
//! Without `NAME.start`, the service has never run here, or only under a release that kept no such marks.

use std::io;
use std::path::{Path, PathBuf};

use hedgerow_sys::beneath::{Folder, Link, Resolution, Status};
use hedgerow_sys::files::READ_ONLY;
use hedgerow_sys::layout::FOLDERS;
use hedgerow_sys::places;
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};

use super::{EpochMarker, notes};
use crate::error::{FolderError, LinkError};
use crate::folder::legacy::live_in;

/// The folder of the marks, beside the folders of the services. No service has a name that begins with a dot.
const MARKS: &str = ".marks";
const START: &str = "start";
const END: &str = "end";

/// What was true before the last start.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Start {
    /// The state folder, as the service file names it. Empty if there is none.
    state: String,
    /// Its path without links, if links led there.
    target: Option<String>,
}

/// What the last run has left at the state folder.
#[derive(Debug, Default, Serialize, Deserialize)]
struct End {
    /// Whether the folder was there, and in its right place.
    in_order: bool,
    /// The first link in the path to it.
    link: Option<LinkId>,
}

/// The identity of a link: its path and its mtime. `cp -a` and `chown` keep both.
#[derive(PartialEq, Eq, Debug, Serialize, Deserialize)]
struct LinkId {
    path: String,
    modified: (i64, u32),
}

/// Resolves the path of the state folder of the service in the folder `service`, if all its links may be followed.
pub fn resolve(service: &Path, state: &str) -> Result<Resolution, FolderError> {
    let (own, resolved) = trace(service, state)?;
    let Some(first) = resolved.links.first().filter(|_| resolved.real != live_in(&own)) else {
        return Ok(resolved);
    };
    let start = Start::read(service)?;
    if start.as_ref().is_some_and(|start| start.target == Some(text(&resolved.real))) {
        return Ok(resolved);
    }
    let (link, target) = (first.path.clone(), resolved.real.clone());
    if !resolved.real.starts_with(&own) && is_reserved(service, &resolved.real) {
        return Err(LinkError::Reserved { link, target }.into());
    }
    let is_operators = match start {
        Some(start) => came_after_the_end(service, first, start.state == state),
        None => resolved.links.iter().all(|link| grants_nothing(link, &resolved.real)),
    };
    if is_operators { Ok(resolved) } else { Err(LinkError::Foreign { link, target }.into()) }
}

/// Call this before the service starts. From then on, links may lead only to the current target.
pub fn starts(service: &Path, state: Option<&str>) -> Result<(), FolderError> {
    let known = Start::read(service)?;
    let start = match state {
        Some(state) => Start::at(state, &resolve(service, state)?),
        None => known.clone().unwrap_or_default(),
    };
    let (path, end) = mark_path(service, END);
    let written = (|| {
        if known.as_ref() != Some(&start) {
            start.write(service)?;
        }
        let marks = Folder::open(&path)?;
        if !marks.has(&end) {
            return Ok(());
        }
        marks.remove_file(&end).and_then(|()| marks.sync())
    })();
    written.map_err(|source| FolderError::Io { path, source })
}

/// The state folder of the last start, without links. The folder itself is not touched: its file server may be dead.
pub fn started_in(service: &Path) -> Option<PathBuf> {
    match Start::read(service).ok()?? {
        Start { state, .. } if state.is_empty() => None,
        Start { target: Some(target), .. } => Some(target.into()),
        Start { state, .. } => {
            Some(Resolution::of(service).ok()?.real.join(state).components().collect())
        }
    }
}

/// As [`started_in`], unless the data of the service has left this board.
pub fn prepared_in(service: &Path) -> Option<PathBuf> {
    Folder::open(service).ok()?.has(super::MARK).then(|| started_in(service))?
}

/// Whether a file server is mounted over the state folder. The agent must not look into it then: a call there can wait for an
/// fsync, which waits for the agent.
pub fn is_served(service: &Path) -> bool {
    started_in(service).is_some_and(|state| hedgerow_files::is_mounted(&state))
}

/// Whether the service was started here, and has not [ended].
pub fn may_run(service: &Path) -> bool {
    is_served(service) || started_in(service).is_some() && End::read(service).is_none()
}

/// The time that identifies the end of the last run. None while the service may run.
pub(crate) fn ended_at(service: &Path) -> Option<(i64, u32)> {
    End::read(service).filter(|_| !is_served(service)).map(|(_, mark)| mark.modified)
}

/// Makes the mark of that end durable. It may be on another disk than the state folder.
pub(crate) fn sync_end(service: &Path) -> Result<(), FolderError> {
    let (path, name) = mark_path(service, END);
    let sync = |marks: Folder| marks.file(name.as_str())?.sync_all().and_then(|()| marks.sync());
    Folder::open(&path).and_then(sync).map_err(|source| FolderError::Io { path, source })
}

/// Removes the mount that a killed file server has left. No process of the service may be left.
pub(super) fn unmount(service: &Path) {
    if let Some(Err(error)) = started_in(service).map(|it| hedgerow_files::unmount_dead(&it)) {
        tracing::warn!(%error, "the state folder in {} stays mounted", service.display());
    }
}

/// Call this when no process of the service is left. Later links are the operator's. A further call does nothing.
pub fn ended(service: &Path) {
    unmount(service);
    let Ok(Some(Start { state, .. })) = Start::read(service) else { return };
    if End::read(service).is_some() {
        return;
    }
    let end = End {
        in_order: resolve(service, &state)
            .is_ok_and(|resolved| Folder::open_real(resolved.real).is_ok()),
        link: trace(service, &state)
            .ok()
            .and_then(|(_, resolved)| resolved.links.first().map(LinkId::of)),
    };
    let (path, name) = mark_path(service, END);
    // The node waits for this write, so the file is not synced. If the file is lost, the next agent writes it.
    let written = Folder::open(path).and_then(|marks| {
        marks.remove_tree(&name)?;
        Ok(serde_json::to_writer(io::BufWriter::new(marks.create(&name, 0o600)?), &end)?)
    });
    if let Err(error) = written {
        tracing::warn!(%error, "a new link in {} will not be followed", service.display());
    }
}

/// Updates the marks of all services in the folder `services`. Called when the agent starts.
pub fn review(services: &Path, may_run: impl Fn(&str) -> bool) {
    let names = Folder::open(services).and_then(|services| services.list());
    for name in names.into_iter().flatten().flatten() {
        let Some(name) = name.to_str().filter(|name| !name.starts_with('.')) else { continue };
        let service = services.join(name);
        if let Err(error) = adopt(&service, may_run(name)) {
            tracing::warn!(%error, "cannot record where the state folder of {name} is");
        }
        if !may_run(name) {
            ended(&service);
        }
    }
}

/// Gives a marker to a service that an earlier release has started.
fn adopt(service: &Path, runs: bool) -> Result<(), FolderError> {
    if Start::read(service)?.is_some() {
        return Ok(());
    }
    let start = match EpochMarker::read(service).ok().flatten() {
        Some(EpochMarker { state, .. }) => match resolve(service, &state) {
            Ok(resolved) => Start::at(&state, &resolved),
            Err(FolderError::Link(_)) => Start { state, target: None },
            Err(error) => return Err(error),
        },
        None if runs => Start::default(),
        None => return Ok(()),
    };
    let path = mark_path(service, START).0;
    start.write(service).map_err(|source| FolderError::Io { path, source })
}

/// The real path of the service's folder, and the resolved path below it.
fn trace(service: &Path, state: &str) -> Result<(PathBuf, Resolution), FolderError> {
    let failed = |source| FolderError::Io { path: service.join(state), source };
    let own = Resolution::of(service).map_err(failed)?.real;
    let resolved = Resolution::from(&own, Path::new(state)).map_err(failed)?;
    Ok((own, resolved))
}

/// Whether `link` was made after the service had ended. `was_seen`: the end mark describes the path that `link` is on.
fn came_after_the_end(service: &Path, link: &Link, was_seen: bool) -> bool {
    let Some((end, mark)) = End::read(service) else { return false };
    // Clocks jump, so the times count only where nothing else is known.
    (was_seen && end.in_order)
        || (end.link != Some(LinkId::of(link)) && link.status.changed > mark.changed)
}

/// Whether `link` belongs to root or to the agent's user, or leads to a folder that has the same owner as the link.
fn grants_nothing(link: &Link, target: &Path) -> bool {
    let owner = link.status.uid;
    [0, geteuid().as_raw()].contains(&owner)
        || Folder::open_real(target).and_then(Status::of).is_ok_and(|found| found.uid == owner)
}

/// Whether `target` is in a folder of Hedgerow, or has one in it.
fn is_reserved(service: &Path, target: &Path) -> bool {
    let Some(data_folder) = service.parent().and_then(Path::parent) else { return false };
    let all = places::data_folders(places::home_of(data_folder));
    all.iter().any(|data_folder| is_reserved_in(data_folder, target))
}

fn is_reserved_in(home: &Path, target: &Path) -> bool {
    let real = |path: &Path| {
        Resolution::of(path).map_or_else(|_| path.to_owned(), |resolved| resolved.real)
    };
    let mut own = FOLDERS.iter().chain(&READ_ONLY).map(|name| real(&home.join(name)));
    real(home).starts_with(target)
        || own.any(|own| target.starts_with(&own) || own.starts_with(target))
}

impl Start {
    fn at(state: &str, resolved: &Resolution) -> Self {
        Self {
            state: state.to_owned(),
            target: resolved.links.first().map(|_| text(&resolved.real)),
        }
    }

    /// A damaged mark allows no link.
    fn read(service: &Path) -> Result<Option<Self>, FolderError> {
        let (path, name) = mark_path(service, START);
        let bytes = notes::read(&path, &name).map_err(|source| FolderError::Io { path, source })?;
        Ok(bytes.map(|bytes| serde_json::from_slice(&bytes).unwrap_or_default()))
    }

    fn write(&self, service: &Path) -> io::Result<()> {
        let (path, name) = mark_path(service, START);
        let services = Folder::open(service.parent().unwrap_or(service))?;
        if !services.has(MARKS) {
            services.make_folders(MARKS, 0o700)?;
            services.sync()?;
        }
        notes::write(&path, &name, &serde_json::to_vec(self)?)
    }
}

impl End {
    fn read(service: &Path) -> Option<(Self, Status)> {
        let (path, name) = mark_path(service, END);
        let end = serde_json::from_slice(&notes::read(&path, &name).ok()??).ok()?;
        Some((end, Folder::open(path).ok()?.status(name).ok()?))
    }
}

impl LinkId {
    fn of(link: &Link) -> Self {
        Self { path: text(&link.path), modified: link.status.modified }
    }
}

/// The paths of the marks of the service in this folder.
pub(crate) fn marks_of(service: &Path) -> [PathBuf; 2] {
    [START, END].map(|kind| mark_path(service, kind)).map(|(folder, name)| folder.join(name))
}

/// The folder and the name of a marker.
fn mark_path(service: &Path, kind: &str) -> (PathBuf, String) {
    let name = service.file_name().unwrap_or_default().to_string_lossy();
    (service.with_file_name(MARKS), format!("{name}.{kind}"))
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}
