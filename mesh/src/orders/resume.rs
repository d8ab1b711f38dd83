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
use hedgerow_core::interface::io::NodeView;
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

use super::left_behind::volumes_of;
use super::{Error, Orders, Progress, Result, Run, Source, images};
use crate::remote::pipe::Pipe;
use crate::remote::service_task;

/// How many boards are asked at the same time.
const BOARDS_AT_ONCE: usize = 16;
/// How long a board may take to accept a task. It may have died just now.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether new instances continue with the data of a removed service of their name. That data stays set aside, unless
/// a copy of it does not fit on its disk.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub enum Resume {
    /// They begin without it, and a warning says how to get it.
    #[default]
    Warn,
    /// They begin without it.
    Fresh,
    /// They continue with the newest data, if there is any.
    Newest,
    /// They continue with the newest data up to this epoch, which must exist.
    UpTo(u64),
    /// If there is such data, this function gets its description, and says whether to continue with it. It may block.
    /// Without an answer, the order is refused with the code `data-set-aside`.
    Ask(fn(&str) -> Option<bool>),
}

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

impl Orders {
    /// Decides with which data the new instances of an order continue, and gives the order the images of that data.
    pub(super) async fn choose_data(&self, spec: &mut ServiceSpec, run: &Run) -> Result<Resumed> {
        if run.is_release || matches!(run.resume, Resume::Fresh) {
            return Ok(Resumed::default());
        }
        let new = self.new_with_data(spec, run.resume).await?;
        if new.is_empty() {
            let why = format!(
                "this order adds no instance with data to {0}, so nothing is resumed. To replace the data of a \
                 service that exists, remove it with `{1} rm {0}`, and give `--resume=EPOCH` with an epoch from `{1} prune --dry-run`",
                spec.name, self.program
            );
            return self.without_data(run.resume, why);
        }
        let search = self.search(spec, run.resume, &new).await?;
        if search.found.is_empty() {
            return self.not_found(spec, run.resume, &search);
        }
        let about = search.describe(spec, run);
        match run.resume {
            Resume::Warn | Resume::Fresh => {
                let advice = self.advice(spec, run, &search.found);
                self.report(Progress::Warning(&format!("{about} {advice}")));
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
            Resume::Newest | Resume::UpTo(_) if search.is_plain(run) && !self.is_preview() => {
                self.report(Progress::Note(&about));
            }
            Resume::Newest | Resume::UpTo(_) => self.report(Progress::Warning(&about)),
        }
        // Further shards get the version of the service that exists.
        if let Some((_, data)) = search.found.0.get(&0) {
            images::keep_moved_tags(self, spec, &data.images).await?;
        }
        self.check_volumes(spec, run, &search.found).await?;
        Ok(search.found)
    }

    /// Lets the boards copy the chosen data into uploads. Returns orders that name them.
    pub(super) async fn resuming(&self, spec: &ServiceSpec, chosen: &Resumed) -> Result<Self> {
        let mut orders = self.clone();
        for (ordinal, (board, data)) in &chosen.0 {
            let (instance, name) = (instance(spec, *ordinal), &board.name);
            let step = self.step(Progress::Began(&format!("{name} reads the data of {instance}")));
            let which = (*ordinal, data.id.clone(), spec.later.log.is_some());
            let upload = self.call(board.node, spec, Verb::UploadRemoved, which);
            let state = self.showing_progress(board.node, &instance, upload).await.map_err(|why| {
                Error::Failed(format!("{name} cannot prepare the data of {instance}, so nothing was changed: {why}"))
            })?;
            orders.initial_states.push((*ordinal, state));
            drop(step);
            self.report(Progress::Note(&format!(
                "{instance} continues with a copy of that data. The original stays until `{} prune {instance}`. \
                 If a copy does not fit on its disk, the service gets the original.",
                self.program
            )));
        }
        // The question and the uploads take time, and the order would replace the data of an instance that exists.
        if !chosen.is_empty()
            && self
                .instances_of(&spec.name)
                .await?
                .iter()
                .any(|it| chosen.0.contains_key(&it.ordinal))
        {
            return Err(Error::Conflict(format!(
                "another command has run {} meanwhile, so this one has changed nothing",
                spec.name
            )));
        }
        Ok(orders)
    }

    /// The ordinals of the instances that the order adds, if they can have data.
    async fn new_with_data(&self, spec: &ServiceSpec, resume: Resume) -> Result<Vec<u16>> {
        let first = self.find(&spec.name).await?.map(|it| it.service_state());
        // For the master, the service may be gone already. It would then begin empty.
        match (first, resume) {
            (_, Resume::Warn) => {}
            (Some(ServiceState::Removing), _) => self.await_surplus(&spec.name, 0).await?,
            (Some(ServiceState::Unknown), Resume::Newest | Resume::UpTo(_)) => {
                let why = format!(
                    "no master has told this board whether {} exists: repeat the command later",
                    spec.name
                );
                return Err(Error::refused("no-master", why));
            }
            _ => {}
        }
        let (placement, existing) = (&spec.later.placement, self.instances_of(&spec.name).await?);
        let count = if placement.is_sharded { placement.instances() } else { 1 };
        let new: Vec<u16> =
            (0..count).filter(|new| existing.iter().all(|it| it.ordinal != *new)).collect();
        Ok(if new.is_empty() || self.has_data(spec).await == Some(false) {
            Vec::new()
        } else {
            new
        })
    }

    async fn search(&self, spec: &ServiceSpec, resume: Resume, new: &[u16]) -> Result<Search> {
        let (status, mut search) = (self.board.status().await?, Search::default());
        let is_required = matches!(resume, Resume::Newest | Resume::UpTo(_));
        if let Err(error) = self.operator().await {
            // The order fails with the same error, and a preview needs no key.
            return if is_required { Err(error) } else { Ok(search) };
        }
        if status.wire < WIRE_RESUMES {
            search.unasked.push("the boards (update all of them first)".to_owned());
            return Ok(search);
        }
        let mut nodes = status.nodes;
        self.remove_witnesses(&mut nodes).await;
        let members = nodes.into_iter().filter(|it| it.board_state() != BoardState::Left);
        let lists: Vec<_> = members.map(|board| self.list_on(board, spec, new)).collect();
        let mut answers = stream::iter(lists).buffered(BOARDS_AT_ONCE);
        let last = if let Resume::UpTo(epoch) = resume { epoch } else { u64::MAX };
        while let Some((board, answer)) = answers.next().await {
            let all = answer.unwrap_or_else(|why| {
                search.is_early |= is_up(&board);
                search.unasked.push(format!("{} ({why})", board.name));
                Vec::new()
            });
            for data in all.into_iter().filter(|it| it.origin.epoch <= last) {
                if new.contains(&data.ordinal) {
                    search.found.keep_newest(&board, data, spec.replicate.commit);
                } else if spec.later.placement.is_sharded
                    && data.ordinal >= spec.later.placement.instances()
                {
                    search.further.insert(data.ordinal);
                }
            }
        }
        Ok(search)
    }

    async fn list_on(
        &self,
        board: NodeView,
        spec: &ServiceSpec,
        new: &[u16],
    ) -> (NodeView, Result<Vec<Removed>>) {
        let list = match is_up(&board) {
            true => self.call(board.node, spec, Verb::FindRemoved, new.to_vec()).await,
            false => Err(Error::Failed(format!("it is {}", board.state))),
        };
        (board, list)
    }

    /// Gives a board a task, and waits for as long as the board works on it.
    async fn call<T: DeserializeOwned>(
        &self,
        board: NodeId,
        spec: &ServiceSpec,
        verb: Verb,
        details: impl Serialize,
    ) -> Result<T> {
        let task = service_task(&spec.name, verb, &details).map_err(Error::Refused)?;
        let begun = timeout(BEGIN_TIMEOUT, self.begin(board, task)).await;
        let channel = begun.map_err(|_| Error::Failed("it does not answer".to_owned()))??;
        Pipe::of_asker(&channel).without_work_limit().expect_json().await.map_err(Error::Refused)
    }

    fn not_found(&self, spec: &ServiceSpec, resume: Resume, search: &Search) -> Result<Resumed> {
        let (name, boards) = (&spec.name, search.unasked.join(", "));
        if boards.is_empty() {
            return self.without_data(
                resume,
                format!("no board has such data of a removed service {name}"),
            );
        }
        let why = format!("could not ask {boards} for data of a removed service {name}");
        if matches!(resume, Resume::Newest | Resume::UpTo(_)) {
            let why = format!(
                "{why}, and found none elsewhere. Nothing was changed: `--fresh` begins without it"
            );
            return Err(Error::refused("unreachable", why));
        }
        self.report(Progress::Note(&format!("Hedgerow {why}.")));
        Ok(Resumed::default())
    }

    /// A script may give `--resume` each time, so only a missing epoch is an error.
    fn without_data(&self, resume: Resume, why: String) -> Result<Resumed> {
        match resume {
            Resume::UpTo(_) => {
                let list =
                    format!("`{} prune --dry-run` lists the data that is set aside", self.program);
                return Err(Error::refused("no-such-state", format!("{why}: {list}")));
            }
            Resume::Newest => self.report(Progress::Warning(&why)),
            Resume::Warn | Resume::Fresh | Resume::Ask(_) => {}
        }
        Ok(Resumed::default())
    }

    /// Names the volumes with data that the order does not mount. Refuses it if they seem to be renamed.
    async fn check_volumes(&self, spec: &ServiceSpec, run: &Run, chosen: &Resumed) -> Result<()> {
        let (Some(all), had) = (spec.containers(), chosen.volumes()) else { return Ok(()) };
        let Some(of_images) = self.image_volumes(spec).await else { return Ok(()) };
        let mounted = &volumes_of(&all) | &of_images;
        let dropped = Vec::from_iter(had.difference(&mounted).map(|it| format!("`{}`", clean(it))));
        if dropped.is_empty() {
            return Ok(());
        }
        let parts = format!(
            "The resumed data is also in {}, which no container mounts",
            dropped.join(", ")
        );
        let begins_empty = |name: &String| all.can_write(name) || of_images.contains(name);
        if !run.set_aside && mounted.difference(&had).any(begins_empty) {
            return self.refuse(Error::LeavesData { name: spec.name.to_string(), parts });
        }
        self.report(Progress::Warning(&parts));
        Ok(())
    }

    /// The commands name the epoch, because the data of the new service is the newest after the next `rm`.
    fn advice(&self, spec: &ServiceSpec, run: &Run, found: &Resumed) -> String {
        if self.is_preview() {
            return "`--resume` continues with that data, and `--fresh` begins without it."
                .to_owned();
        }
        let (program, epoch) = (&self.program, found.epoch());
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
            "This order begins without that data. To continue with it, run `{program} rm {new}`, and then {again}. \
             `--fresh` turns this warning off."
        )
    }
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
    let is_behind = origin.lost_power && commit == Commit::Standby;
    (origin.epoch, origin.copy.unwrap_or(if is_behind { 0 } else { u64::MAX }))
}

fn is_up(board: &NodeView) -> bool {
    matches!(board.board_state(), BoardState::Up | BoardState::Suspect)
}

fn instance(spec: &ServiceSpec, ordinal: u16) -> String {
    Instance { service: spec.name.clone(), ordinal }.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_newer_than_the_copies_of_its_epoch_unless_it_may_lack_commits() {
        let copy = |epoch, seq| Origin { epoch, copy: Some(seq), lost_power: false };
        let folder = |epoch, lost_power| Origin { epoch, copy: None, lost_power };
        let rises =
            |all: &[Origin], commit| all.is_sorted_by(|a, b| rank(*a, commit) < rank(*b, commit));
        assert!(rises(&[folder(3, false), copy(4, 1), copy(4, 9), folder(4, true)], Commit::Async));
        assert!(rises(
            &[copy(3, 9), folder(4, true), copy(4, 1), folder(4, false)],
            Commit::Standby
        ));
    }
}
