//! Revisions: what operators have ordered for a service. The boards of the service keep them.

mod changes;
#[path = "commands/mounted.rs"]
mod mounted;
pub(crate) mod redact;
mod settings;
mod written;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use hedgerow_core::base::id::{CellId, Digest16, MeshId, NodeId};
use hedgerow_core::interface::io::{InstanceView, StatusView};
use hedgerow_core::interface::views::{BoardState, ServiceState};
use hedgerow_core::service::order::{Action, SignedOrder};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::trust::secrets::SecretsKey;
use hedgerow_core::trust::ticket::Revoked;
use hedgerow_core::wire::WIRE_NETWORKS;
use hedgerow_sys::clock::unix_now;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout, timeout_at};

pub use self::changes::MountedChange;
pub(super) use self::changes::is_one_file;
pub(super) use self::redact::HIDDEN;
pub use self::redact::Hider;
pub use self::written::{FileKind, Written, WrittenFile};
use super::{Error, Operator, Orders, POLL_INTERVAL, Progress, Result};
use crate::board::revisions::{Held, REVISION_BYTES_MAX, Sealed, Wanted, from_text};
use crate::remote::{CHUNK_BYTES_MAX, Frame, service_task};

/// How long the first board may take to answer, or to store a revision.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How much longer the other boards may take. One of them may have died just now.
const OTHERS_WAIT: Duration = Duration::from_secs(1);
/// How long the board behind the API may take to learn of a new service.
const APPEAR_WAIT: Duration = Duration::from_secs(2);
/// The maximum number of boards that are asked, or that get a revision.
const BOARDS_MAX: usize = 8;

/// One version of a service, as an operator has ordered it. It has the secrets of the service.
#[derive(Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Revision {
    /// The name of the service.
    pub service: String,
    /// Rises with each revision, from 1.
    pub number: u32,
    /// The time of the order by the operator's clock, unix seconds. 0: unknown.
    pub at: u64,
    /// The key of the operator. Empty: unknown.
    pub operator: String,
    /// The command that has made it, such as `run`, `pull` or `rollback to 3`. Empty: unknown.
    pub cause: String,
    /// The number of the revision that it has replaced.
    pub previous: Option<u32>,
    /// The specification.
    pub spec: ServiceSpec,
    /// The digest of the specification in the order, where its secrets are encrypted.
    pub digest: Digest16,
    /// Whether the service runs on every board that fits.
    pub is_everywhere: bool,
    /// Whether `pull`, not the file, has set `update = "move"`: a trial run of the new version on the standby.
    #[serde(default)]
    pub(super) adds_trial: bool,
    /// The files and options.
    pub written: Written,
    /// Whether the service has this revision now.
    #[serde(skip)]
    pub is_present: bool,
    /// Whether the operator who has signed it is revoked.
    #[serde(skip)]
    pub is_revoked: bool,
    /// Each revocation that would invalidate its signer. Empty: a board has reported the revision without a signature.
    #[serde(skip)]
    pub ended_by: Vec<Revoked>,
}

/// What the boards know about one service.
#[derive(Default)]
pub(super) struct History {
    /// Oldest first.
    pub(super) revisions: Vec<Revision>,
    /// The specification in the current order, with encrypted secrets. None: no board has shown a signed one.
    pub(super) ordered: Option<ServiceSpec>,
    /// Where the current revision comes from, if no board has stored it.
    pub(super) derived: Option<Derived>,
    /// Whether no board has answered.
    is_unknown: bool,
}

/// The origin of a revision that is made from what runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Derived {
    FromOrder,
    /// From a board's unsigned report. It must not be signed (rule `revisions-are-signed`).
    FromBoard,
}

/// A revision whose order is not given yet.
pub(super) struct Draft {
    pub(super) history: History,
    pub(super) written: Written,
    pub(super) cause: String,
    pub(super) adds_trial: bool,
    /// The number and the predecessor of the revision that this one repeats.
    pub(super) source: Option<(u32, Option<u32>)>,
}

impl Orders {
    /// The names of all services, also those that run everywhere but not on this board.
    ///
    /// # Errors
    /// The board does not answer.
    pub async fn services(&self) -> Result<Vec<String>> {
        Ok(self.services_with_doubt().await?.0)
    }

    /// As [`Orders::services`], with a warning if the list may be incomplete.
    ///
    /// # Errors
    /// The board does not answer.
    pub async fn services_with_doubt(&self) -> Result<(Vec<String>, Option<String>)> {
        let (status, instances) = (self.board.status().await?, self.board.instances().await?);
        let mut all: BTreeSet<String> = instances.iter().map(|it| it.service().into()).collect();
        let updates = super::everywhere::known_status(self).await;
        let warning = if status.master.is_none()
            || instances.iter().any(|it| it.service_state() == ServiceState::Unknown)
        {
            Some(format!("no master has told {} what runs", status.name))
        } else if updates.is_none() {
            Some(format!("{} has not told which services run everywhere", status.name))
        } else {
            None
        };
        let orders = updates.unwrap_or_default().decrees;
        all.extend(orders.into_iter().filter(|(_, runs)| *runs).map(|(name, _)| name));
        Ok((all.into_iter().collect(), warning))
    }

    /// The services that a release runs everywhere, with no order in its place.
    pub async fn released_everywhere(&self) -> Vec<String> {
        let status = super::everywhere::known_status(self).await.unwrap_or_default();
        let releases = status.releases.into_iter().map(|it| it.release);
        let everywhere =
            releases.filter(|it| it.kind == hedgerow_updates::Kind::Everywhere && !it.is_removal());
        everywhere.map(|it| it.name).filter(|name| !status.decrees.contains_key(name)).collect()
    }

    /// The revisions of a service, oldest first. There is at least one.
    ///
    /// # Errors
    /// There is no such service, no board that has its revisions answers, or this folder has no operator's key.
    pub async fn revisions(&self, service: &str) -> Result<Vec<Revision>> {
        Ok(self.known_history(service).await?.revisions)
    }

    /// The revisions whose values may be in the logs that this folder can read. There is at least one. Without an
    /// operator's key, these are the revisions that its board has or may fetch.
    ///
    /// # Errors
    /// As for [`Orders::revisions`]. A missing key is an error only if the board knows no revision.
    pub async fn revisions_for_logs(&self, service: &str) -> Result<Vec<Revision>> {
        let Err(no_key) = self.operator().await else { return self.revisions(service).await };
        let (status, views) = (self.board.status().await?, self.views_of(service).await?);
        // Other boards answer only a board that the placement table names for the service.
        let is_named =
            views.iter().any(|it| !it.is_everywhere() && it.boards.contains(&status.node));
        let boards = if is_named { boards_of(&status, &views) } else { vec![status.node] };
        let history = self.clone().as_member().history_on(&boards, service, &views).await?;
        if history.revisions.is_empty() { Err(no_key) } else { Ok(history.revisions) }
    }

    /// The revision that a service has now.
    ///
    /// # Errors
    /// As for [`Orders::revisions`], or no board has the current order.
    pub async fn present_revision(&self, service: &str) -> Result<Revision> {
        self.known_history(service).await?.require_current(service).cloned()
    }

    /// Stores revisions from another mesh on the boards of their services, which must exist.
    ///
    /// # Errors
    /// No board of a service takes them, or this folder has no operator's key.
    pub async fn import_revisions(&self, revisions: &[Revision]) -> Result<()> {
        for revision in revisions {
            self.store(revision).await?;
        }
        Ok(())
    }

    /// As [`Orders::history`], but the result has at least one revision. If the boards of the service are gone, its
    /// former boards are asked.
    pub(super) async fn known_history(&self, service: &str) -> Result<History> {
        let (status, views) = (self.board.status().await?, self.views_of(service).await?);
        let mut found = self.history_on(&boards_of(&status, &views), service, &views).await;
        if !views.is_empty() && !found.as_ref().is_ok_and(|it| !it.revisions.is_empty()) {
            found = self.history_on(&boards_of(&status, &[]), service, &views).await;
        }
        match found {
            Ok(history) if !history.revisions.is_empty() => Ok(history),
            Err(error @ (Error::NoOperator { .. } | Error::Unreachable(_))) => Err(error),
            Err(error) if status.wire >= WIRE_NETWORKS => Err(error),
            _ if views.is_empty() => Err(self.no_service(service).await),
            _ if status.wire < WIRE_NETWORKS => Err(Error::refused(
                "update-first",
                format!(
                    "the boards of {service} run an older release, which keeps no revisions: update them"
                ),
            )),
            _ => Err(Error::refused(
                "no-revision",
                format!(
                    "no board that is up knows what was ordered for {service}: start one of its boards"
                ),
            )),
        }
    }

    /// The history before an order. An order does not depend on it, so it is empty if no board answers.
    pub(super) async fn history(&self, service: &str, is_everywhere: bool) -> Result<History> {
        let views = self.views_of(service).await?;
        if views.is_empty() && !is_everywhere {
            return Ok(History::default());
        }
        let boards = boards_of(&self.board.status().await?, &views);
        let unknown = History { is_unknown: true, ..History::default() };
        Ok(self.history_on(&boards, service, &views).await.unwrap_or(unknown))
    }

    /// For each of these archives, a board of the service that has it.
    pub(super) async fn holders(
        &self,
        service: &str,
        parts: Vec<String>,
    ) -> Result<Vec<(String, NodeId)>> {
        let boards = boards_of(&self.board.status().await?, &self.views_of(service).await?);
        let answers =
            self.ask_boards(&boards, service, &Wanted { parts, ..Wanted::default() }).await?;
        let of_board =
            |(board, held): (NodeId, Held)| held.parts.into_iter().map(move |it| (it, board));
        Ok(answers.into_iter().flat_map(of_board).collect())
    }

    /// Stores the revision of an accepted order, unless it is the current one. `digest` is that of the order.
    pub(super) async fn record(
        &self,
        mut draft: Draft,
        (spec, digest): (&ServiceSpec, Digest16),
        is_everywhere: bool,
    ) {
        if draft.history.is_unknown
            && let Ok(history) = self.history(&spec.name, is_everywhere).await
        {
            draft.history = history;
        }
        let Draft { history, written, source, .. } = &draft;
        let current = history.current();
        let is_same = current.is_some_and(|it| it.digest == digest);
        // An edit through the API needs the folder.
        let lacks_folder = |it: &Revision| {
            it.written.computer.folder.is_none() && written.computer.folder.is_some()
        };
        let is_kept = |it: &Revision| {
            it.written == *written && it.spec == *spec && !it.is_revoked && !lacks_folder(it)
        };
        if is_same && history.derived.is_none() && current.is_some_and(is_kept) {
            return;
        }
        // A derived revision gets its files under its own number, or is kept so that `rollback` can go back to it.
        let is_replaced = is_same && history.derived.is_some();
        let is_ordered = history.derived == Some(Derived::FromOrder);
        let earlier = current.filter(|it| !is_same && is_ordered && !it.is_revoked);
        let numbers = history.revisions.iter().map(|it| it.number).chain(source.map(|it| it.0));
        let previous = match current {
            Some(current) if is_replaced => current.previous,
            Some(current) => Some(current.number),
            None => source.and_then(|(_, previous)| previous),
        };
        let stored = async {
            // Without the history, a number could be used twice, which would hide a revision.
            if history.is_unknown {
                return Err(no_answer());
            }
            let new = Revision {
                number: numbers.max().unwrap_or(0).saturating_add((!is_replaced).into()),
                operator: self.operator().await?.key.public().to_string(),
                previous,
                ..draft.revision(spec.clone(), digest, is_everywhere)
            };
            // Boards fetch no revisions of a service that runs everywhere, so a new board gets them here.
            let signed = history.revisions.iter().filter(|it| {
                is_everywhere && !it.is_revoked && !(it.is_present && history.derived.is_some())
            });
            for revision in [&new].into_iter().chain(earlier).chain(signed) {
                self.store(revision).await?;
            }
            Ok::<_, Error>(())
        };
        if let Err(why) = stored.await
            && self.board.status().await.is_ok_and(|status| status.wire >= WIRE_NETWORKS)
        {
            self.report(Progress::Warning(&format!(
                "the mesh has not stored the files of {} ({why}): keep them, and repeat this command later",
                spec.name
            )));
        }
    }

    /// Succeeds if one board has stored the revision.
    async fn store(&self, revision: &Revision) -> Result<()> {
        let begun = Instant::now();
        let mut views = Vec::new();
        while !revision.is_everywhere && views.is_empty() {
            views = self.views_of(&revision.service).await?;
            if views.is_empty() && begun.elapsed() > APPEAR_WAIT {
                return Err(self.no_service(&revision.service).await);
            }
            if views.is_empty() {
                sleep(POLL_INTERVAL).await;
            }
        }
        let json = sealed(revision, &self.operator().await?)?;
        let mut status = self.board.status().await?;
        self.remove_witnesses(&mut status.nodes).await;
        let boards = boards_of(&status, &views);
        let put = async |board: NodeId| {
            let task = service_task(&revision.service, Verb::PutRevision, &());
            let channel = self.begin(board, task.map_err(Error::Refused)?).await?;
            for chunk in json.chunks(CHUNK_BYTES_MAX).filter_map(|it| it.to_vec().try_into().ok()) {
                // The output tells why the board has closed the stream.
                let _ = channel.send(Frame::Input(chunk)).await;
            }
            let _ = channel.send(Frame::InputEnd).await;
            channel.output().await.map_err(Error::Refused)
        };
        let all = join_all(boards.iter().map(|board| timeout(ANSWER_TIMEOUT, put(*board)))).await;
        let results = all.into_iter().map(|it| it.unwrap_or_else(|_| Err(no_answer())));
        results.reduce(Result::or).unwrap_or_else(|| Err(no_answer())).map(drop)
    }

    async fn views_of(&self, service: &str) -> Result<Vec<InstanceView>> {
        let mut all = self.board.instances().await?;
        all.retain(|it| it.service() == service);
        Ok(all)
    }

    async fn history_on(
        &self,
        boards: &[NodeId],
        service: &str,
        views: &[InstanceView],
    ) -> Result<History> {
        let mesh = self.board.status().await?.mesh;
        let answers = self.ask_boards(boards, service, &Wanted::default()).await?;
        let answers = answers.into_iter().map(|(_, held)| held);
        let answers: Vec<Held> = answers.filter(|it| MeshId::of_root(&it.root) == mesh).collect();
        Ok(History::of(service, views.first(), &answers))
    }

    /// The answers, in the order of `boards`. There is at least one.
    async fn ask_boards(
        &self,
        boards: &[NodeId],
        service: &str,
        wanted: &Wanted,
    ) -> Result<Vec<(NodeId, Held)>> {
        let task = service_task(service, Verb::GetRevisions, wanted).map_err(Error::Refused)?;
        let ask = async |board: NodeId| {
            let json = self.begin(board, task.clone()).await?.output().await;
            let held = serde_json::from_slice(&json.map_err(Error::Refused)?);
            let garbled =
                |error| Error::Failed(format!("a board's answer is not understood: {error}"));
            Ok((board, held.map_err(garbled)?))
        };
        let mut open: FuturesUnordered<_> = boards.iter().map(|board| ask(*board)).collect();
        let (mut answers, mut failure) = (Vec::<(NodeId, Held)>::new(), no_answer());
        let mut end = Instant::now() + ANSWER_TIMEOUT;
        while let Ok(Some(answer)) = timeout_at(end, open.next()).await {
            match answer {
                // Only an answer with the order shortens the wait, because a board that knows nothing answers fastest.
                Ok(answer @ (_, Held { order: Some(_), .. })) => {
                    end = end.min(Instant::now() + OTHERS_WAIT);
                    answers.push(answer);
                }
                Ok(answer) => answers.push(answer),
                Err(error) => failure = error,
            }
        }
        answers.sort_by_key(|(board, _)| boards.iter().position(|it| it == board));
        if answers.is_empty() { Err(failure) } else { Ok(answers) }
    }

    async fn no_service(&self, name: &str) -> Error {
        let all = self.services().await.unwrap_or_default();
        let near = super::syntax::nearest(name, all.iter().map(String::as_str));
        let advice = match near {
            Some(near) => format!("did you mean `{near}`?"),
            None => format!("`{} ps` lists the services", self.program),
        };
        Error::refused("not-found", format!("there is no service `{name}`: {advice}"))
    }
}

impl History {
    fn of(service: &str, first: Option<&InstanceView>, answers: &[Held]) -> Self {
        let (mut history, mut seen) = (Self::default(), BTreeSet::new());
        let revoked: BTreeSet<_> = answers.iter().flat_map(|held| &held.revoked).collect();
        for held in answers {
            for sealed in held.revisions.iter().filter(|it| it.open(&held.root, service).is_some())
            {
                let Ok(revision) = serde_json::from_slice::<Revision>(sealed.body.as_bytes())
                else {
                    continue;
                };
                let ended_by = sealed.ended_by().unwrap_or_default();
                let is_revoked = ended_by.iter().any(|it| revoked.contains(it));
                if seen.insert((revision.number, revision.at, revision.digest)) {
                    history.revisions.push(Revision { is_revoked, ended_by, ..revision });
                }
            }
        }
        // A board that was off during `rm` still has the revisions of the removed service.
        let is_everywhere = first.is_none_or(InstanceView::is_everywhere);
        history.revisions.retain(|it| it.is_everywhere == is_everywhere);
        history.revisions.sort_by_key(|it| (it.number, it.at));
        let digest = first.and_then(|view| view.spec);
        let mut running = answers.iter().filter_map(|held| Revision::running(held, service));
        let running = running.find(|(it, _)| digest.is_none_or(|digest| digest == it.digest));
        let digest = digest.or(running.as_ref().map(|(it, _)| it.digest));
        // The signed order tells what runs. A leaked key could store another specification under its digest.
        let runs = |it: &&mut Revision| {
            Some(it.digest) == digest
                && running.as_ref().is_none_or(|(actual, _)| actual.spec.is_same_version(&it.spec))
        };
        let stored = history.revisions.iter_mut().filter(runs).max_by_key(|it| !it.is_revoked);
        let is_stored = stored.map(|it| it.is_present = true).is_some();
        let Some((mut current, ordered)) = running else { return history };
        if !is_stored {
            current.is_revoked = current.ended_by.iter().any(|it| revoked.contains(it));
            current.previous = history.revisions.last().map(|it| it.number);
            current.number = current.previous.unwrap_or(0).saturating_add(1);
            history.revisions.push(current);
            history.derived =
                Some(ordered.as_ref().map_or(Derived::FromBoard, |_| Derived::FromOrder));
        }
        Self { ordered, ..history }
    }

    pub(super) fn current(&self) -> Option<&Revision> {
        self.revisions.iter().find(|it| it.is_present)
    }

    /// The number of shards that the last `run` or `scale` has set. The placement table cannot tell it: a shard that
    /// `scale` takes away stays as a stopped instance. Also None if a policy may have added shards.
    pub(super) fn shards(&self) -> Option<u16> {
        let later = &self.current()?.spec.later;
        (later.placement.is_sharded && later.scaling.is_none()).then(|| later.placement.instances())
    }

    pub(super) fn require_current(&self, service: &str) -> Result<&Revision> {
        self.current().ok_or_else(|| {
            let message = format!(
                "no board that is up runs {service} or stands by for it, so its present revision is unknown"
            );
            Error::refused("no-revision", message)
        })
    }
}

impl Revision {
    /// What a board runs, without files and without a number. Also the specification in its signed order, if it has one.
    fn running(held: &Held, service: &str) -> Option<(Self, Option<ServiceSpec>)> {
        let mut ended_by = Vec::new();
        let (spec, ordered, at, operator) = match &held.order {
            Some(text) => {
                let (signed, key): (SignedOrder, Option<SecretsKey>) = from_text(text)?;
                let order = signed.verify(&held.root, CellId::default()).ok()?;
                ended_by
                    .extend(signed.credential.ended_by().chain([Revoked::Node(order.operator)]));
                let Action::Run(ordered) = order.action else { return None };
                let spec = match ordered.later.secrets {
                    Some(_) => ordered.decrypt(&key?)?,
                    None => (*ordered).clone(),
                };
                (spec, Some(*ordered), order.issued, order.operator.to_string())
            }
            None => {
                (ServiceSpec::deserialize(held.everywhere.as_ref()?).ok()?, None, 0, String::new())
            }
        };
        let has_secrets = ordered.as_ref().is_some_and(|it| it.later.secrets.is_some());
        let revision = Self {
            service: spec.name.to_string(),
            number: 0,
            at,
            operator,
            cause: String::new(),
            previous: None,
            digest: ordered.as_ref().unwrap_or(&spec).digest(),
            spec,
            is_everywhere: ordered.is_none(),
            adds_trial: false,
            written: Written { has_secrets, ..Written::default() },
            is_present: true,
            is_revoked: false,
            ended_by,
        };
        (revision.service == service).then_some((revision, ordered))
    }
}

impl Draft {
    /// The revision as far as it is known before its order.
    pub(super) fn revision(
        &self,
        spec: ServiceSpec,
        digest: Digest16,
        is_everywhere: bool,
    ) -> Revision {
        Revision {
            service: spec.name.to_string(),
            number: 0,
            at: unix_now(),
            operator: String::new(),
            cause: self.cause.clone(),
            previous: None,
            spec,
            digest,
            is_everywhere,
            adds_trial: self.adds_trial,
            written: self.written.clone(),
            is_present: false,
            is_revoked: false,
            ended_by: Vec::new(),
        }
    }
}

impl std::fmt::Debug for Revision {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "revision {} of {}", self.number, self.service)
    }
}

/// The boards that are up and that `views` name, the first active first. For a service that runs everywhere, any boards.
fn boards_of(status: &StatusView, views: &[InstanceView]) -> Vec<NodeId> {
    let mut up: Vec<_> = status
        .nodes
        .iter()
        .filter(|it| matches!(it.board_state(), BoardState::Up | BoardState::Suspect))
        .collect();
    if views.first().is_none_or(InstanceView::is_everywhere) {
        up.sort_by_key(|it| (!it.me, it.node));
    } else {
        // Never by name: any member can take the name of the active.
        let named: Vec<NodeId> = views.iter().flat_map(|it| &it.boards).copied().collect();
        up.retain(|it| named.contains(&it.node));
        up.sort_by_key(|it| named.iter().position(|node| *node == it.node));
    }
    up.iter().take(BOARDS_MAX).map(|it| it.node).collect()
}

/// The signed revision as JSON.
fn sealed(revision: &Revision, Operator { key, credential, .. }: &Operator) -> Result<Vec<u8>> {
    let failed = |error: serde_json::Error| Error::Failed(error.to_string());
    let body = serde_json::to_string(revision).map_err(failed)?;
    let json = serde_json::to_vec(&Sealed::new(body, key, credential.clone())).map_err(failed)?;
    match json.len() <= REVISION_BYTES_MAX {
        true => Ok(json),
        false => {
            Err(Error::Failed(format!("they have more than {} MiB", REVISION_BYTES_MAX >> 20)))
        }
    }
}

fn no_answer() -> Error {
    Error::refused("unreachable", "no board of the service answers".to_owned())
}
