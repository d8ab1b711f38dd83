//! Keeps the revisions of a service on the boards that the placement table names for it.
//!
//! The command that gives an order sends its revision to these boards. A board that the table names later fetches the revisions
//! from the others.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use hedgerow_core::base::id::{Digest16, NodeId};
use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::Version;
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::remote::Verb;
use hedgerow_sys::tasks::spawn;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::data::on_thread;
use crate::agent::Client;
use crate::agent::error::Gone;
use crate::board::revisions::{Held, REVISIONS_MAX, RevisionStore, Sealed, Wanted, to_text};
use crate::remote::{Asker, Channel, service_task};
use crate::runtime::Images;

/// The delay before the first request. The command that gave the order usually delivers the revision within this time.
const DELAY_MIN: Duration = Duration::from_millis(500);
/// The delay doubles while the current revision is missing, up to this time. Then boards compare their revisions at
/// this interval.
const DELAY_MAX: Duration = Duration::from_secs(3600);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of other boards that are asked for one service.
const PEERS_MAX: usize = 3;
/// A revision may come before the table that names its service.
const TABLE_WAIT: Duration = Duration::from_secs(600);

/// Passes the assignments in the table to the background task.
#[derive(Default)]
pub(super) struct Assignments {
    seen: Option<Version>,
    services: watch::Sender<BTreeMap<Name, Option<Assignment>>>,
}

/// A service for which the table names this board.
#[derive(Clone, PartialEq, Eq)]
struct Assignment {
    order: [u8; 32],
    others: Vec<NodeId>,
}

impl Assignments {
    /// Starts the task, which ends when `self` is dropped.
    pub(super) fn start(&self, client: Client) {
        spawn(follow(client, self.services.subscribe()));
    }

    pub(super) fn watch(&mut self, node: &Node) {
        let Some(table) = node.directory().newest().map(|newest| &newest.table) else { return };
        if self.seen.replace(table.version) == Some(table.version) {
            return;
        }
        let services = table.rows.chunk_by(|one, next| one.service == next.service).map(|rows| {
            let boards = rows.iter().flat_map(|row| table.holders(row));
            let (mine, mut others): (Vec<_>, Vec<_>) =
                boards.partition(|board| *board == node.id());
            let mut seen = BTreeSet::new();
            others.retain(|board| seen.len() < PEERS_MAX && seen.insert(*board));
            let assignment =
                (!mine.is_empty()).then_some(Assignment { order: rows[0].spec, others });
            (rows[0].service.clone(), assignment)
        });
        self.services.send_replace(services.collect());
    }
}

async fn follow(client: Client, mut services: watch::Receiver<BTreeMap<Name, Option<Assignment>>>) {
    let mut known = BTreeMap::new();
    // The time of the next check of each service, and the delay before it.
    let mut due: BTreeMap<Name, (Instant, Duration)> = BTreeMap::new();
    loop {
        let next = due.iter().min_by_key(|(_, (at, _))| *at).map(|(name, it)| (name.clone(), *it));
        let at = next.as_ref().map_or_else(|| Instant::now() + DELAY_MAX, |(_, (at, _))| *at);
        tokio::select! {
            changed = services.changed() => {
                let Ok(()) = changed else { return };
                let now = services.borrow_and_update().clone();
                due.retain(|name, _| matches!(now.get(name), Some(Some(_))));
                for (name, assignment) in &now {
                    if assignment.is_some() && known.get(name) != Some(assignment) {
                        due.insert(name.clone(), (Instant::now() + DELAY_MIN, DELAY_MIN));
                    }
                }
                forget(&client, &known, &now).await;
                known = now;
            }
            () = sleep_until(at) => {
                let Some((name, (_, pause))) = next else { continue };
                let Some(Some(assignment)) = known.get(&name) else { continue };
                let Ok(is_complete) = client.fetch_revisions(&name, &assignment.others).await else { return };
                let pause = if is_complete { DELAY_MAX } else { (2 * pause).min(DELAY_MAX) };
                due.insert(name, (Instant::now() + pause, pause));
            }
        }
    }
}

/// Deletes the revisions of removed services, because they contain secrets.
async fn forget<T>(client: &Client, before: &BTreeMap<Name, T>, now: &BTreeMap<Name, T>) {
    let names = |all: &BTreeMap<Name, T>| all.keys().map(ToString::to_string).collect();
    let (before, now): (BTreeSet<String>, BTreeSet<String>) = (names(before), names(now));
    if before.is_empty() || !before.is_subset(&now) {
        let is_gone = move |name: &str, age| {
            !now.contains(name) && (before.contains(name) || age > TABLE_WAIT)
        };
        let store = RevisionStore::of(&client.home);
        let _ = on_thread(move || store.forget(is_gone)).await;
    }
}

impl Client {
    /// What this board knows about the orders for a service.
    pub(crate) async fn held_revisions(&self, service: Name, wanted: Wanted) -> Result<Held, Gone> {
        let Wanted { have, mut parts } = wanted;
        let (store, name) = (RevisionStore::of(&self.home), service.clone());
        let revisions = on_thread(move || store.read(&name, &have)).await?;
        if !parts.is_empty() {
            let held = move |images: &Images| Ok::<_, Gone>(images.having(parts));
            parts = self.with_images(held).await.unwrap_or_default();
        }
        self.query(move |services, node| {
            let revoked = node.members().revocations().map(|(target, _)| *target).collect();
            let order = node.readable_order(&service).as_ref().map(to_text);
            let everywhere = services.workloads.everywhere.spec(&service);
            let everywhere = everywhere.map(|spec| serde_json::json!(spec));
            Held { root: node.root(), revisions, revoked, order, everywhere, parts }
        })
        .await
    }

    /// Keeps these revisions of a service.
    pub(crate) async fn keep_revisions(
        &self,
        service: Name,
        revisions: Vec<Sealed>,
    ) -> Result<io::Result<()>, Gone> {
        let current = self.current_digest(&service).await?;
        let (store, root) =
            (RevisionStore::of(&self.home), self.query(|_, node| node.root()).await?);
        on_thread(move || {
            revisions.iter().take(2 * REVISIONS_MAX).try_for_each(|sealed| {
                let forged =
                    || io::Error::other("no operator of this mesh has signed the revision");
                store.keep(sealed, &sealed.open(&root, &service).ok_or_else(forged)?, current)
            })
        })
        .await
    }

    /// Returns whether a board has answered, and the revision of the current order is here.
    async fn fetch_revisions(&self, service: &Name, others: &[NodeId]) -> Result<bool, Gone> {
        let names = || {
            let (store, service) = (RevisionStore::of(&self.home), service.clone());
            on_thread(move || store.names(&service))
        };
        let mut is_answered = others.is_empty();
        for board in others {
            let wanted = Wanted { have: names().await?, ..Wanted::default() };
            let asked = timeout(ANSWER_TIMEOUT, self.ask_for_revisions(*board, service, &wanted));
            let Ok(Some(held)) = asked.await else { continue };
            match self.keep_revisions(service.clone(), held.revisions).await? {
                Ok(()) => is_answered = true,
                Err(error) => tracing::warn!(%service, %error, "cannot keep its revisions"),
            }
        }
        let (current, names) = (self.current_digest(service).await?, names().await?);
        Ok(is_answered && current.is_some_and(|digest| RevisionStore::has(&names, digest)))
    }

    async fn ask_for_revisions(&self, board: NodeId, of: &str, wanted: &Wanted) -> Option<Held> {
        // A dial to a dead board would make the other services wait.
        self.query(move |_, node| node.members().is_up(&board)).await.ok()?.then_some(())?;
        let channel = Channel::new(self.open_remote(board).await.ok()?);
        let task = service_task(of, Verb::GetRevisions, wanted).ok()?;
        channel.begin(board, Asker::Member, task).await.ok()?;
        serde_json::from_slice(&channel.output().await.ok()?).ok()
    }

    async fn current_digest(&self, service: &Name) -> Result<Option<Digest16>, Gone> {
        let first = Instance { service: service.clone(), ordinal: 0 };
        self.query(move |_, node| node.ordered(&first).map(|(spec, _)| spec.digest())).await
    }
}
