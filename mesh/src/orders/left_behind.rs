//! Keeps `run` from leaving data behind by accident.
//!
//! The board of the service sets such data aside in any case, when the new version starts. This module only checks
//! before the order. If that board cannot be asked, any board that has the current order tells which volumes a
//! container could write to. If no board answers, the last order that this board gave is used.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::stream::{FuturesOrdered, StreamExt as _};
use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::interface::io::{InstanceView, NodeView};
use hedgerow_core::interface::views::{BoardState, ServiceState};
use hedgerow_core::service::containers::{Container, Containers};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::remote::DataTask;

use super::board::{find_up, is_stopped};
use super::specs::volumes_of;
use super::{Error, Result, Run, Session, Started, imports, lifecycle};
use crate::runtime::data::{Edited, Files, Ordered, ServiceData, VolumeData, is_unnamed_volume_of};

/// How long a board may take to describe a service.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a board may take to inspect the files of a service.
const FILES_WAIT: Duration = Duration::from_secs(60);
/// The kind of record with the digest and the outline of the last order that this board gave for a service.
const OUTLINE: &str = "outline";
/// The kind of record with the new name of a renamed service. The old service is stopped until the new one runs.
const RENAMED: &str = "renamed";

/// What is left to do when the order was given.
pub(super) struct Checked<'a> {
    session: &'a Session,
    name: String,
    /// When the order began, if it changes a service with a state.
    began: Option<Instant>,
    /// The former name of a renamed project. That service is stopped.
    former: Option<Name>,
}

/// A service as it is now.
pub(super) struct Deployed {
    view: InstanceView,
    order: Ordered,
    pub(super) containers: Containers,
    /// The board with its files, if that has answered.
    files: Option<(NodeView, Files)>,
}

/// Checks an order before it is given.
///
/// # Errors
/// It would leave data behind, and [`Run::set_aside`] is not set.
pub(super) async fn check_data<'a>(
    session: &'a Session,
    spec: &ServiceSpec,
    run: &Run,
) -> Result<Checked<'a>> {
    let mut checked = Checked { session, name: spec.name.to_string(), began: None, former: None };
    if !session.is_preview() {
        // A user who runs a former name again wants to keep that service.
        let _ = fs::remove_file(session.record_path(&spec.name, RENAMED));
    }
    if spec.state.is_none() {
        return Ok(checked);
    }
    explain_importer(session, spec);

    // The master refuses a name that an instance of another service has.
    let Some(view) = session.find(&spec.name).await?.filter(|it| it.ordinal == 0) else {
        checked.former = stop_former(session, spec, run).await?;
        return Ok(checked);
    };
    checked.began = Some(Instant::now());
    if !run.is_release {
        checked.former = stopped_for(session, &spec.name).await?;
    }
    warn_of_ignored_imports(session, &view, run).await?;
    if run.set_aside && !session.is_preview() {
        return Ok(checked);
    }

    let Some(current) = deployed(session, view).await? else {
        session.warn(&format!(
            "no board could tell where {} has its data, so nothing has checked that this deployment keeps it",
            spec.name
        ));
        return Ok(checked);
    };
    let mut parts = left_behind(session, &current, spec).await;
    // Each shard has data of its own.
    for shard in session.instances_of(&spec.name).await?.into_iter().skip(1) {
        if parts.is_empty()
            && !matches!(shard.service_state(), ServiceState::Removing | ServiceState::Unknown)
            && let Some(current) = deployed(session, shard).await?
        {
            parts = left_behind(session, &current, spec).await;
        }
    }

    if !parts.is_empty() && !run.set_aside {
        return Err(Error::LeavesData { name: checked.name, parts: parts.join(". ") });
    }
    session.previews(|preview| preview.set_aside.extend(parts));
    Ok(checked)
}

fn explain_importer(session: &Session, spec: &ServiceSpec) {
    let all = spec.containers().filter(|_| spec.later.placement.is_sharded).unwrap_or_default();
    for volume in all.seeds.keys().filter(|volume| all.can_write(volume)) {
        session.note(&format!(
            "Only the first shard gets the imported data of the volume {volume}. If all need these files, mount them read-only."
        ));
    }
}

/// Warns of each `--import` into a volume that keeps its data. It is not an error, because people repeat their
/// commands.
async fn warn_of_ignored_imports(session: &Session, view: &InstanceView, run: &Run) -> Result<()> {
    let pairs = run.imports.iter().filter_map(|text| text.split_once('='));
    let volumes: Vec<String> = pairs.map(|(volume, _)| volume.to_owned()).collect();
    if volumes.is_empty() {
        return Ok(());
    }
    let Some(current) = deployed(session, view.clone()).await? else { return Ok(()) };
    let paths: Vec<&String> = volumes.iter().collect();
    let Some(files) = inspect_files(session, &current, &paths).await else { return Ok(()) };
    let (name, board, program) = (&view.instance, &view.active, &session.program);
    for (volume, _) in files.volumes.iter().filter(|(_, data)| data.ignores_imports) {
        session.warn(&format!(
            "nothing is imported into the volume `{volume}`: it is in use already, and keeps its data. To bring the \
             files in, stop {name} and copy them into services/{name}/volumes/{volume} on {board}. Or import them \
             under a new volume name, or after `{program} rm {name}`"
        ));
    }
    Ok(())
}

/// The current order of a service, from the first board that has it, or else from the record on this board.
pub(super) async fn deployed(session: &Session, view: InstanceView) -> Result<Option<Deployed>> {
    let status = session.board.status().await?;
    let voters = status.master.iter().flat_map(|master| &master.voters);
    let names = [&view.active, &status.name].into_iter().chain(&view.standby).chain(voters);
    // All are asked at once, so that boards which do not answer cost one wait together.
    let (mut asked, mut answers) = (BTreeSet::new(), FuturesOrdered::new());
    for name in names {
        let named = status.nodes.iter().filter(|board| board.name == *name);
        for board in named.filter(|board| board.board_state() == BoardState::Up) {
            if asked.insert(board.node) {
                let answer = inspect(session, board, &view.instance, &[]);
                answers.push_back(async move { (board, answer.await) });
            }
        }
    }

    while let Some((board, data)) = answers.next().await {
        if let Some(ServiceData { order: Some(order), files, .. }) = data {
            let files = files.map(|files| (board.clone(), files));
            return Ok(Some(Deployed::new(view.clone(), order, files)));
        }
    }
    Ok(last_outline(session, &view).map(|order| Deployed::new(view.clone(), order, None)))
}

/// Records an order for containers that the mesh has accepted. Without the record, a later `run` may have to warn.
pub(super) fn save_outline(session: &Session, spec: &ServiceSpec) {
    if !spec.later.containers.is_empty()
        && let Ok(json) = serde_json::to_vec(&(spec.digest().to_string(), Ordered::of(spec)))
    {
        session.write_record(&spec.name, OUTLINE, &json);
    }
}

/// The last order that this board gave, unless the service is known to have another one.
fn last_outline(session: &Session, view: &InstanceView) -> Option<Ordered> {
    let json = fs::read(session.record_path(&view.instance, OUTLINE)).ok()?;
    let (digest, order): (String, Ordered) = serde_json::from_slice(&json).ok()?;
    view.spec.is_none_or(|it| it.to_string() == digest).then_some(order)
}

/// The service that an earlier try has stopped, because its project got this name.
async fn stopped_for(session: &Session, name: &str) -> Result<Option<Name>> {
    let new_name = |old: &str| fs::read_to_string(session.record_path(old, RENAMED)).ok();
    let mut stopped = session.board.instances().await?.into_iter().filter(is_stopped);
    let former = stopped.find(|view| new_name(&view.instance).as_deref() == Some(name));
    Ok(former.map(|it| Name::capped(&it.instance)))
}

/// One sentence for each part of the data that `spec` would leave behind or overwrite.
async fn left_behind(session: &Session, current: &Deployed, spec: &ServiceSpec) -> Vec<String> {
    let (old, new) = (&current.containers, spec.containers().unwrap_or_default());
    if let (Some(was), Some(is)) = (&current.order.state, &spec.state)
        && *was != **is
    {
        let is_empty = current.files.as_ref().is_some_and(|(_, files)| files.is_empty);
        let part = format!(
            "Its data is in the folder `{was}`, and the new version has it in `{is}`: to keep it, change that back"
        );
        return if is_empty { Vec::new() } else { vec![part] };
    }

    let dropped = current.dropped(&new);
    let replaced = new.seeds.keys().filter(|name| !old.can_write(name) && !name.contains('/'));
    let paths: Vec<&String> = dropped.iter().chain(replaced).chain(new.files.keys()).collect();
    let files = inspect_files(session, current, &paths).await;
    let mut parts = Vec::new();
    for name in &dropped {
        if current.has_data(files.as_ref(), name) {
            let place = mounted_at(old, name).unwrap_or_default();
            parts.push(format!(
                "The new version does not mount the volume `{name}`{place}: to keep it, keep that mount, also beside a new mount of a folder above it"
            ));
        }
    }
    if !parts.is_empty() && !volumes_of(&new).is_subset(&volumes_of(old)) {
        parts.push(format!(
            "To rename a volume with its data, stop the service, and run the file on {} with `--set-aside --import \
             NEW=DATA_FOLDER/services/{}/volumes/OLD`",
            current.view.active, current.view.instance
        ));
    }

    let Some(files) = files else {
        if !new.files.is_empty() {
            session.warn(&format!(
                "{} could not tell whether texts were edited in the volumes of {}: a changed text replaces its file",
                current.view.active, spec.name
            ));
        }
        return parts;
    };
    parts.extend(overwritten(&files, &new, &current.view));
    parts
}

/// If a compose project has got a new name, the service with the former name has its data. Stops that one, so that the
/// new one can have its ports.
async fn stop_former(session: &Session, spec: &ServiceSpec, run: &Run) -> Result<Option<Name>> {
    let Some(file) = renamable_file(run)? else { return Ok(None) };
    for view in session.board.instances().await?.into_iter().filter(|it| it.ordinal == 0) {
        let Some(former) = find_former(session, view, spec, &file).await? else { continue };
        let volumes = volumes_of(&former.containers);
        let files = inspect_files(session, &former, &volumes.iter().collect::<Vec<_>>()).await;
        let with_data = volumes.iter().filter(|name| former.has_data(files.as_ref(), name));
        let with_data: Vec<String> = with_data.map(|name| format!("`{name}`")).collect();
        if with_data.is_empty() {
            continue;
        }

        let former = former.view.instance;
        if !run.set_aside {
            let (name, volumes) = (spec.name.to_string(), with_data.join(", "));
            return Err(Error::Renamed { name, former, volumes });
        }
        let removed = format!("The service {former} is removed, with {}", with_data.join(", "));
        if session.previews(|preview| preview.set_aside.push(removed)) {
            return Ok(None);
        }
        let former = Name::capped(&former);
        session.write_record(&former, RENAMED, spec.name.as_bytes());
        return lifecycle::stop(session, &former).await.map(|_| Some(former));
    }
    Ok(None)
}

/// Whether the service of `view` is this project under its former name.
pub(super) async fn is_former(
    session: &Session,
    view: InstanceView,
    spec: &ServiceSpec,
    run: &Run,
) -> Result<bool> {
    let Some(file) = renamable_file(run)? else { return Ok(false) };
    Ok(find_former(session, view, spec, &file).await?.is_some())
}

/// The first compose file, unless a new name of its project means a further service.
fn renamable_file(run: &Run) -> Result<Option<PathBuf>> {
    // With this variable, people run one file several times.
    let is_intended = run.variable("COMPOSE_PROJECT_NAME").is_some_and(|it| !it.is_empty());
    let files = run.compose_files()?.filter(|_| !run.is_release && !is_intended);
    Ok(files.map(|files| files.first().to_owned()))
}

/// The service of `view`, if it is the project of `file` under another name.
async fn find_former(
    session: &Session,
    view: InstanceView,
    spec: &ServiceSpec,
    file: &Path,
) -> Result<Option<Deployed>> {
    let origin = imports::origin(session, &view.instance);
    let is_same_file = origin.is_some() && origin == fs::canonicalize(file).ok();
    let has_moved = origin.as_ref().is_some_and(|origin| !origin.exists());
    // Another board has run the file. Two services with the same ports are not meant to run side by side.
    let ports: BTreeSet<u16> = spec.later.publish.iter().map(|it| it.port).collect();
    let shares = |port: &u16| view.published.iter().any(|it| it.ends_with(&format!("={port}")));
    let may_clash = !ports.is_empty()
        && (view.service_state() == ServiceState::Stopped || ports.iter().any(shares));
    if view.is_everywhere() || !(is_same_file || has_moved || origin.is_none() && may_clash) {
        return Ok(None);
    }

    let new = spec.containers().unwrap_or_default();
    let names = |all: &Containers| -> BTreeSet<String> {
        all.containers.iter().map(|it| it.name.clone()).collect()
    };
    Ok(deployed(session, view).await?.filter(|it| {
        let is_alike =
            names(&it.containers) == names(&new) && volumes_of(&it.containers) == volumes_of(&new);
        is_same_file || is_alike && it.order.published == ports
    }))
}

/// What the board with the files of a service says about these volumes and texts.
async fn inspect_files(session: &Session, current: &Deployed, paths: &[&String]) -> Option<Files> {
    let (board, _) = current.files.as_ref()?;
    if paths.is_empty() {
        return Some(Files::default());
    }
    inspect(session, board, &current.view.instance, paths).await?.files
}

async fn inspect(
    session: &Session,
    board: &NodeView,
    name: &str,
    paths: &[&String],
) -> Option<ServiceData> {
    let wait = if paths.is_empty() { ANSWER_TIMEOUT } else { FILES_WAIT };
    let paths = List::capped(paths.iter().map(|path| Text::capped(path)));
    let task = DataTask::Look { service: Name::capped(name), paths };
    session.ask(board, task, wait).await.ok()
}

impl Checked<'_> {
    /// Removes the service of a former name, and reports what was set aside. Returns `started`.
    pub(super) async fn finish(self, started: Result<Started>) -> Result<Started> {
        let Self { session, name, .. } = &self;
        let program = &session.program;
        if let Some(former) = &self.former {
            if started.is_err() {
                // Only its own file can start the former service: no board reveals the complete order.
                session.note(&format!(
                    "{former} is stopped, and still has its data. The next `run` of {name} that succeeds removes it. \
                     To go back instead, give `{program} rm {name}` if `ps` lists it, write `name: {former}` in the former \
                     file, and give that file to `{program} run`."
                ));
                return started;
            }
            lifecycle::remove(session, former, false).await?;
            let _ = fs::remove_file(session.record_path(former, RENAMED));
            session.note(&format!(
                "{former} is removed, and its data is set aside: `{program} prune --dry-run {former}` lists it."
            ));
        }

        if let Some(began) = self.began
            && let (Ok(Some(view)), Ok(status)) =
                (session.find(name).await, session.board.status().await)
            && let Some(board) = find_up(&status.nodes, &view.active)
            && let Some(data) = inspect(session, board, name, &[]).await
        {
            let is_new = |age: u64| age <= began.elapsed().as_secs() + 1;
            for it in data.set_aside.iter().filter(|it| it.age.is_some_and(is_new)) {
                session.note(&format!(
                    "Set aside: {}. It is in {} on {}, until `{program} prune` removes it.",
                    it.about, it.path, board.name
                ));
            }
        }
        started
    }
}

impl Deployed {
    fn new(view: InstanceView, order: Ordered, files: Option<(NodeView, Files)>) -> Self {
        let containers = Containers::parse(&order.containers).unwrap_or_default();
        Self { view, order, containers, files }
    }

    /// The volumes that are in use, and that `new` does not use.
    fn dropped(&self, new: &Containers) -> BTreeSet<String> {
        let (mut used, kept) = (volumes_of(&self.containers), volumes_of(new));
        // Only the board knows the volumes that an image asks for. They are named after their container and their mount
        // point.
        let names = self.files.iter().flat_map(|(_, files)| &files.names);
        let is_lost = |name: &&String| {
            let has_it = |it: &Container| is_unnamed_volume_of(it, name);
            self.containers.containers.iter().any(has_it) && !new.containers.iter().any(has_it)
        };
        used.extend(names.filter(is_lost).cloned());
        &used - &kept
    }

    fn has_data(&self, files: Option<&Files>, volume: &str) -> bool {
        match files {
            Some(files) => files.volumes.get(volume).is_some_and(|it| it.has_data && it.is_sure),
            None => self.containers.can_write(volume),
        }
    }
}

/// One sentence for each edited text and each edited read-only volume that `new` would overwrite.
fn overwritten(files: &Files, new: &Containers, view: &InstanceView) -> Vec<String> {
    let place = format!("services/{}/volumes on {}", view.instance, view.active);
    let is_replaced = |name: &str, data: &VolumeData| {
        let is_other = |was: &String| new.seeds.get(name).is_some_and(|it| it.digest != *was);
        let is_writable = new.can_write(name) && new.seeds.contains_key(name);
        let gets_other = data.seed.as_ref().is_some_and(|seed| is_writable || is_other(seed));
        data.has_data && data.is_sure && gets_other
    };
    let replaced = files.volumes.iter().filter(|(name, data)| is_replaced(name, data));
    let replaced: BTreeSet<&str> = replaced.map(|(name, _)| &**name).collect();
    let (mut parts, mut named) = (Vec::new(), BTreeSet::new());
    for (name, edited) in &files.texts {
        let Some(text) = new.files.get(name) else { continue };
        let volume = name.split('/').next().unwrap_or(name);
        let is_same = edited.found == Some(Edited::hash(text.as_bytes()));
        if edited.is_overwritten_by(text) || replaced.contains(volume) && !is_same {
            parts.push(format!(
                "The file `{name}` was edited in {place}, and the new version overwrites it: `diff` shows the lines. To keep them, make your file the same"
            ));
        }
        named.insert(volume);
    }
    parts.extend(replaced.difference(&named).map(|name| {
        format!("The read-only volume `{name}` was edited in {place}, and the new version replaces it: `diff` shows the lines. Copy what you want to keep, and then add `--set-aside`")
    }));
    parts
}

fn mounted_at(all: &Containers, volume: &str) -> Option<String> {
    all.containers.iter().find_map(|container| {
        let mount = container.mounts.iter().find(|it| it.source.volume() == Some(volume))?;
        Some(format!(", which `{}` has at {}", container.name, mount.target))
    })
}

/// The outline of the current containers of a service. None: there is no such service, or no board answers.
pub(super) async fn containers_of(session: &Session, name: &str) -> Result<Option<Containers>> {
    let Some(view) = session.find(name).await? else { return Ok(None) };
    Ok(deployed(session, view).await?.map(|current| current.containers))
}
