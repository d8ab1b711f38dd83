//! `run` after `rm`: lets new instances continue with the data that was set aside.
//!
//! ```text
//! all boards list their data ─▶ the newest ─▶ the answer ─▶ its board makes an upload ─▶ the order names that upload
//! ```
//!
//! An instance whose order names an upload starts from it, or not at all (rule `given-state-or-no-start`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use hedgerow_copies::aside::Origin;
use hedgerow_copies::removed::Removed;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{InstanceView, NodeView};
use hedgerow_core::interface::views::{BoardState, ServiceState};
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::{Commit, ServiceSpec};
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::wire::WIRE_RESUMES;
use hedgerow_core::words::plain::{clean, date};
use hedgerow_core::words::shell::{quote, quoted};
use hedgerow_sys::clock::unix_now;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::board::is_reachable;
use super::specs::volumes_of;
use super::states::upload::Uploads;
use super::{
    Error, Progress, Result, Resume, Run, Session, Source, image_volumes, images, lifecycle,
    progress,
};
use crate::remote::pipe::Pipe;
use crate::remote::service_task;

/// How many boards are asked at the same time.
const BOARDS_AT_ONCE: usize = 16;
/// How long a board may take to accept a task. It may have died just now.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The newest data of each instance, by ordinal.
#[derive(Default)]
pub(super) struct Resumed(BTreeMap<u16, (NodeView, Removed)>);

/// What the boards have answered.
#[derive(Default)]
struct Search {
    found: Resumed,
    /// The shards with data that the order does not have.
    further: BTreeSet<u16>,
    /// Each board that has given no list, and why.
    unasked: Vec<String>,
    /// Whether one of those boards is up, so that it may answer soon.
    is_early: bool,
}

/// Decides with which data the new instances of an order continue, and gives the order the images of that data.
pub(super) async fn choose_data(
    session: &Session,
    spec: &mut ServiceSpec,
    run: &Run,
) -> Result<Resumed> {
    if run.is_release || matches!(run.resume, Resume::Fresh) {
        return Ok(Resumed::default());
    }

    let new = new_with_data(session, spec, run.resume).await?;
    if new.is_empty() {
        let why = format!(
            "this deployment adds no instance with data to {0}, so nothing is resumed. To replace the data of a \
             service that exists, remove it with `{1} rm {0}`, and give `--resume=EPOCH` with an epoch from `{1} prune --dry-run`",
            spec.name, session.program
        );
        return without_data(session, run.resume, why);
    }

    let search = search_boards(session, spec, run.resume, &new).await?;
    if search.found.is_empty() {
        return not_found(session, spec, run.resume, &search);
    }

    let about = search.describe(spec, run);
    match run.resume {
        Resume::Warn | Resume::Fresh => {
            let advice = advice(session, spec, run, &search.found);
            session.warn(&format!("{about} {advice}"));
            return Ok(Resumed::default());
        }
        Resume::Ask(ask) => {
            let why = format!(
                "{about} Nothing was changed: choose whether to continue with that data, and run it again"
            );
            if !ask(&about).ok_or_else(|| Error::refused("data-set-aside", why))? {
                return Ok(Resumed::default());
            }
        }
        Resume::Newest if search.is_early => {
            let epoch = search.found.epoch();
            let why = format!(
                "{about} Nothing was changed: repeat the command, or accept that data with `--resume={epoch}`"
            );
            return Err(Error::refused("unreachable", why));
        }
        Resume::Newest | Resume::UpTo(_) if search.is_plain(run) && !session.is_preview() => {
            session.note(&about);
        }
        Resume::Newest | Resume::UpTo(_) => session.warn(&about),
    }

    // Further shards get the version of the service that exists.
    if let Some((_, data)) = search.found.0.get(&0) {
        images::keep_moved_tags(session, spec, &data.images).await?;
    }
    check_volumes(session, spec, run, &search.found).await?;
    Ok(search.found)
}

/// The volumes of the data with which a removed service may continue. A compose file depends on them, so this comes
/// before [`choose_data`], which reports all obstacles.
pub(super) async fn resumable_volumes(
    session: &Session,
    service: &str,
    run: &Run,
) -> Result<BTreeSet<String>> {
    let begins_empty = run.is_release || matches!(run.resume, Resume::Warn | Resume::Fresh);
    if begins_empty || session.find(service).await?.is_some() {
        return Ok(BTreeSet::new());
    }

    let mut boards = session.board.status().await?.nodes;
    session.remove_witnesses(&mut boards).await;
    let lists =
        Vec::from_iter(boards.into_iter().map(|board| list_on(session, board, service, &[0])));
    let answers: Vec<_> = stream::iter(lists).buffered(BOARDS_AT_ONCE).collect().await;

    let last = if let Resume::UpTo(epoch) = run.resume { epoch } else { u64::MAX };
    let found = answers.into_iter().flat_map(|(_, list)| list.unwrap_or_default());
    let newest = found
        .filter(|data| data.origin.epoch <= last)
        .max_by_key(|data| rank(data.origin, Commit::Async));
    Ok(newest.into_iter().flat_map(|data| data.volumes).collect())
}

/// Lets the boards copy the chosen data into uploads, and adds those to `uploads`.
pub(super) async fn upload(
    session: &Session,
    spec: &ServiceSpec,
    chosen: &Resumed,
    uploads: &mut Uploads,
) -> Result<()> {
    for (ordinal, (board, data)) in &chosen.0 {
        let (instance, name) = (instance(spec, *ordinal), &board.name);
        let step = session.step(Progress::Began(&format!("{name} reads the data of {instance}")));
        let which = (*ordinal, data.id.clone(), spec.later.log.is_some());
        let upload = call(session, board.node, &spec.name, Verb::UploadRemoved, which);
        let state = progress::showing_progress(session, board.node, &instance, upload).await;
        let failure =
            format!("{name} cannot prepare the data of {instance}, so nothing was changed");
        let state = state.map_err(|why| Error::Failed(format!("{failure}: {why}")))?;
        uploads.states.push((*ordinal, state));
        drop(step);
        session.note(&format!(
            "{instance} continues with a copy of that data. The original stays until `{} prune {instance}`. \
             If a copy does not fit on its disk, the service gets the original.",
            session.program
        ));
    }

    // The question and the uploads take time, and the order would replace the data of an instance that exists.
    let is_chosen = |view: &InstanceView| chosen.0.contains_key(&view.ordinal);
    if !chosen.is_empty() && session.instances_of(&spec.name).await?.iter().any(is_chosen) {
        return Err(Error::Conflict(format!(
            "another command has run {} meanwhile, so this one has changed nothing",
            spec.name
        )));
    }
    Ok(())
}

/// The ordinals of the instances that the order adds, if they can have data.
async fn new_with_data(session: &Session, spec: &ServiceSpec, resume: Resume) -> Result<Vec<u16>> {
    let first = session.find(&spec.name).await?.map(|it| it.service_state());
    // For the master, the service may be gone already. It would then begin empty.
    if first == Some(ServiceState::Removing) && !matches!(resume, Resume::Warn) {
        lifecycle::await_surplus(session, &spec.name, 0).await?;
    } else if first == Some(ServiceState::Unknown) && resume.is_required() {
        let why = format!(
            "no master has told this board whether {} exists: repeat the command later",
            spec.name
        );
        return Err(Error::refused("no-master", why));
    }

    let (placement, existing) = (&spec.later.placement, session.instances_of(&spec.name).await?);
    let count = if placement.is_sharded { placement.instances() } else { 1 };
    let new: Vec<u16> =
        (0..count).filter(|new| existing.iter().all(|it| it.ordinal != *new)).collect();
    let has_none = new.is_empty() || image_volumes::has_data(session, spec).await == Some(false);
    Ok(if has_none { Vec::new() } else { new })
}

async fn search_boards(
    session: &Session,
    spec: &ServiceSpec,
    resume: Resume,
    new: &[u16],
) -> Result<Search> {
    let (status, mut search) = (session.board.status().await?, Search::default());

    if let Err(error) = session.signer().operator().await {
        // The order fails with the same error, and a preview needs no key.
        return if resume.is_required() { Err(error) } else { Ok(search) };
    }
    if status.wire < WIRE_RESUMES {
        search.unasked.push("the boards (update all of them first)".to_owned());
        return Ok(search);
    }

    let mut nodes = status.nodes;
    session.remove_witnesses(&mut nodes).await;
    let members = nodes.into_iter().filter(|it| it.board_state() != BoardState::Left);
    let lists: Vec<_> = members.map(|board| list_on(session, board, &spec.name, new)).collect();
    let mut answers = stream::iter(lists).buffered(BOARDS_AT_ONCE);

    let placement = &spec.later.placement;
    let last = if let Resume::UpTo(epoch) = resume { epoch } else { u64::MAX };
    while let Some((board, answer)) = answers.next().await {
        let all = answer.unwrap_or_else(|why| {
            search.is_early |= is_reachable(&board);
            search.unasked.push(format!("{} ({why})", board.name));
            Vec::new()
        });
        for data in all.into_iter().filter(|it| it.origin.epoch <= last) {
            if new.contains(&data.ordinal) {
                search.found.keep_newest(&board, data, spec.replicate.commit);
            } else if placement.is_sharded && data.ordinal >= placement.instances() {
                search.further.insert(data.ordinal);
            }
        }
    }
    Ok(search)
}

async fn list_on(
    session: &Session,
    board: NodeView,
    service: &str,
    new: &[u16],
) -> (NodeView, Result<Vec<Removed>>) {
    let list = if is_reachable(&board) {
        call(session, board.node, service, Verb::FindRemoved, new.to_vec()).await
    } else {
        Err(Error::Failed(format!("it is {}", board.state)))
    };
    (board, list)
}

/// Gives a board a task, and waits for as long as the board works on it.
async fn call<T: DeserializeOwned>(
    session: &Session,
    board: NodeId,
    service: &str,
    verb: Verb,
    details: impl Serialize,
) -> Result<T> {
    let task = service_task(service, verb, &details).map_err(Error::Refused)?;
    let begun = timeout(BEGIN_TIMEOUT, session.begin(board, task)).await;
    let channel = begun.map_err(|_| Error::Failed("it does not answer".to_owned()))??;
    Pipe::of_asker(&channel).without_work_limit().expect_json().await.map_err(Error::Refused)
}

fn not_found(
    session: &Session,
    spec: &ServiceSpec,
    resume: Resume,
    search: &Search,
) -> Result<Resumed> {
    let (name, boards) = (&spec.name, search.unasked.join(", "));
    if boards.is_empty() {
        let why = format!("no board has such data of a removed service {name}");
        return without_data(session, resume, why);
    }
    let why = format!("could not ask {boards} for data of a removed service {name}");
    if resume.is_required() {
        let why = format!(
            "{why}, and found none elsewhere. Nothing was changed: `--fresh` begins without it"
        );
        return Err(Error::refused("unreachable", why));
    }
    session.note(&format!("Hedgerow {why}."));
    Ok(Resumed::default())
}

/// A script may give `--resume` each time, so only a missing epoch is an error.
fn without_data(session: &Session, resume: Resume, why: String) -> Result<Resumed> {
    match resume {
        Resume::UpTo(_) => {
            let list =
                format!("`{} prune --dry-run` lists the data that is set aside", session.program);
            return Err(Error::refused("no-such-state", format!("{why}: {list}")));
        }
        Resume::Newest => session.warn(&why),
        Resume::Warn | Resume::Fresh | Resume::Ask(_) => {}
    }
    Ok(Resumed::default())
}

/// Names the volumes with data that the order does not mount. Refuses it if they seem to be renamed.
async fn check_volumes(
    session: &Session,
    spec: &ServiceSpec,
    run: &Run,
    chosen: &Resumed,
) -> Result<()> {
    let (Some(all), had) = (spec.containers(), chosen.volumes()) else { return Ok(()) };
    let Some(of_images) = image_volumes::find(session, spec).await else { return Ok(()) };
    let mounted = &volumes_of(&all) | &of_images;
    let dropped = Vec::from_iter(had.difference(&mounted).map(|it| format!("`{}`", clean(it))));
    if dropped.is_empty() {
        return Ok(());
    }
    let parts =
        format!("The resumed data is also in {}, which no container mounts", dropped.join(", "));
    let begins_empty = |name: &String| all.can_write(name) || of_images.contains(name);
    if !run.set_aside && mounted.difference(&had).any(begins_empty) {
        return session.refuse(Error::LeavesData { name: spec.name.to_string(), parts });
    }
    session.warn(&parts);
    Ok(())
}

/// The commands name the epoch, because the data of the new service is the newest after the next `rm`.
fn advice(session: &Session, spec: &ServiceSpec, run: &Run, found: &Resumed) -> String {
    if session.is_preview() {
        return "`--resume` continues with that data, and `--fresh` begins without it.".to_owned();
    }
    let (program, epoch) = (&session.program, found.epoch());
    let new = match found.0.contains_key(&0) {
        true => spec.name.to_string(),
        false => Vec::from_iter(found.0.keys().map(|it| instance(spec, *it))).join(" "),
    };
    let command = |mut words: Vec<String>| {
        words.extend(run.options.iter().map(|it| quote(it)));
        format!("`{program} run {} --resume={epoch}`", words.join(" "))
    };
    let again = match &run.source {
        Source::File(path) => command(vec![quoted(path)]),
        Source::Compose(files) => {
            command(files.paths().iter().map(|it| format!("-f {}", quoted(it))).collect())
        }
        Source::Pasted(_) => format!("this request with `\"resume_epoch\": {epoch}`"),
        // The options of an image may have passwords.
        _ => format!("this command with `--resume={epoch}`"),
    };
    format!(
        "This deployment begins without that data. To continue with it, run `{program} rm {new}`, and then {again}. \
         `--fresh` turns this warning off."
    )
}

impl Resumed {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The volumes that have data.
    pub(super) fn volumes(&self) -> BTreeSet<String> {
        self.0.values().flat_map(|(_, data)| data.volumes.clone()).collect()
    }

    fn epoch(&self) -> u64 {
        self.0.values().map(|(_, data)| data.origin.epoch).max().unwrap_or(0)
    }

    fn keep_newest(&mut self, board: &NodeView, data: Removed, commit: Commit) {
        let known = self.0.get(&data.ordinal).map(|(_, it)| rank(it.origin, commit));
        if known <= Some(rank(data.origin, commit)) {
            self.0.insert(data.ordinal, (board.clone(), data));
        }
    }
}

impl Search {
    /// Whether the description has nothing that needs a warning.
    fn is_plain(&self, run: &Run) -> bool {
        let has_copy = self.found.0.values().any(|(_, data)| data.origin.copy.is_some());
        !has_copy && self.unasked.is_empty() && self.further.is_empty() && run.imports.is_empty()
    }

    fn describe(&self, spec: &ServiceSpec, run: &Run) -> String {
        let mut sentences = Vec::new();
        for (ordinal, (board, Removed { origin, age, .. })) in &self.found.0 {
            let (instance, at) = (instance(spec, *ordinal), date(unix_now().saturating_sub(*age)));
            sentences.push(format!(
                "{} has data of the removed service {instance}: epoch {}, set aside {at} UTC.",
                board.name, origin.epoch
            ));
            sentences.extend(
                origin.copy.map(|_| "It is a copy, which may lack the last writes.".to_owned()),
            );
        }
        if !self.unasked.is_empty() {
            sentences.push(format!("Newer data may be on {}.", self.unasked.join(", ")));
        }
        if let Some(last) = self.further.last() {
            let count = last.saturating_add(1);
            sentences.push(format!(
                "Further shards have data, too: `--shards {count} --resume` includes them."
            ));
        }
        if !run.imports.is_empty() {
            sentences.push("`--import` brings nothing into a volume that is resumed.".to_owned());
        }
        sentences.join(" ")
    }
}

/// Newer data has a higher rank. A folder is newer than the copies of its epoch. But a service that commits need not sync
/// its files, so a power cut can leave its folder behind the copies.
fn rank(origin: Origin, commit: Commit) -> (u64, u64) {
    let is_behind = origin.lost_power && origin.is_unsynced.unwrap_or(commit == Commit::Standby);
    (origin.epoch, origin.copy.unwrap_or(if is_behind { 0 } else { u64::MAX }))
}

fn instance(spec: &ServiceSpec, ordinal: u16) -> String {
    Instance { service: spec.name.clone(), ordinal }.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_newer_than_the_copies_of_its_epoch_unless_it_may_lack_commits() {
        let copy = |epoch, seq| Origin { epoch, copy: Some(seq), ..Origin::default() };
        let folder =
            |epoch, lost_power| Origin { epoch, copy: None, lost_power, is_unsynced: None };
        let rises =
            |all: &[Origin], commit| all.is_sorted_by(|a, b| rank(*a, commit) < rank(*b, commit));
        assert!(rises(&[folder(3, false), copy(4, 1), copy(4, 9), folder(4, true)], Commit::Async));
        assert!(rises(
            &[copy(3, 9), folder(4, true), copy(4, 1), folder(4, false)],
            Commit::Standby
        ));
        // The removed service had another setting than the new one.
        let noted = |is_unsynced| Origin { is_unsynced: Some(is_unsynced), ..folder(4, true) };
        assert!(rises(&[noted(true), copy(4, 1)], Commit::Async));
        assert!(rises(&[copy(4, 1), noted(false)], Commit::Standby));
    }
}
