//! The background task that copies undo states between the active and the standby, and lets them expire.

use std::collections::BTreeMap;
use std::time::Duration;

use hedgerow_copies::disk::{is_nearly_full, lacks_space};
use hedgerow_copies::kept::undo_list::{SPACE_FACTOR, UndoState, days_of};
use hedgerow_copies::kept::{History, log_hours_of};
use hedgerow_copies::queue::Queue;
use hedgerow_copies::worker::undo::adopt;
use hedgerow_core::base::id::{Digest16, Epoch, NodeId};
use hedgerow_core::node::Node;
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::spec::Commit;
use hedgerow_core::state::specs::SpecHash;
use hedgerow_core::state::table::{CheckpointId, Row};
use hedgerow_core::trust::remote::Verb;
use tokio::time::{Instant, sleep, timeout};

use super::super::states::with_names;
use super::super::uploads::download;
use super::Result;
use crate::agent::Client;
use crate::agent::error::Gone;
use crate::remote::pipe::failed;
use crate::remote::states::chunks::distinct;
use crate::remote::states::{BY_BULK, StateReader, Which};
use crate::remote::undo::Question;

/// The least time between two looks at the placement table.
const PAUSE: Duration = Duration::from_millis(500);
/// The longest time between two looks, and the first delay after a failure.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The ages are written to the disk, and the boards compare their lists, at this interval.
const AGE_INTERVAL: Duration = Duration::from_secs(3600);

/// What the node knows about an instance with a state. Any change may mean a new undo state.
#[derive(Clone, PartialEq, Eq)]
struct Situation {
    base: CheckpointId,
    days: u16,
    history: History,
    log_hours: u16,
    has_log: bool,
    commits: bool,
    /// Changes when this board loses an undo state, which the other board may still have.
    losses: u64,
    /// The ordered version and its epoch, if this board is the active.
    here: Option<(Digest16, Epoch)>,
    /// The order that has started last.
    started: Option<(Epoch, SpecHash)>,
    /// The other board of the instance, if this board is to copy its undo states.
    peer: Option<(NodeId, String)>,
}

/// The schedule of one instance.
struct Schedule {
    seen: Option<Situation>,
    due: Instant,
    delay: Duration,
    aged_at: Instant,
}

impl Situation {
    fn of(node: &Node, row: &Row, losses: u64) -> Option<Self> {
        let (instance, me) = (row.instance(), node.id());
        let (spec, epoch) = node.ordered(&instance).filter(|(spec, _)| spec.state.is_some())?;
        let peer = match row.active == me {
            true => row.standby,
            // A standby gets the present data first.
            false => (row.standby == Some(me) && row.ready).then_some(row.active),
        };
        Some(Self {
            base: row.base,
            days: days_of(spec),
            history: History::of(spec),
            log_hours: log_hours_of(spec),
            has_log: spec.later.log.is_some(),
            commits: spec.replicate.commit == Commit::Standby,
            losses,
            here: (row.active == me).then(|| (spec.digest(), epoch)),
            started: node.directory().serving(&instance).map(|it| (it.epoch, it.spec)),
            peer: with_names(node, peer.into_iter()).pop(),
        })
    }
}

impl Client {
    /// Runs until the node stops.
    pub(in crate::agent::services) async fn replicate_undo_states(self) {
        let (mut moves, mut schedules) = (self.moves(), BTreeMap::new());
        while self.poll_undo_states(&mut schedules).await.is_ok() {
            sleep(PAUSE).await;
            if let Ok(Err(_)) = timeout(POLL_INTERVAL, moves.changed()).await {
                return;
            }
        }
    }

    async fn poll_undo_states(
        &self,
        schedules: &mut BTreeMap<Instance, Schedule>,
    ) -> std::result::Result<(), Gone> {
        let all = self.query(|services, node| {
            let rows = node.directory().newest().into_iter().flat_map(|it| &it.table.rows);
            let is_here = |row: &&Row| {
                row.active == node.id() || services.copies.store(&row.instance()).is_some()
            };
            let rows = rows.filter(|row| !row.removing).filter(is_here);
            let losses = services.copies.given_losses;
            rows.filter_map(|row| Some((row.instance(), Situation::of(node, row, losses)?)))
                .collect()
        });
        let all: BTreeMap<Instance, Situation> = all.await?;
        schedules.retain(|instance, _| all.contains_key(instance));
        for (instance, situation) in all {
            let now = Instant::now();
            let first = Schedule { seen: None, due: now, delay: POLL_INTERVAL, aged_at: now };
            let it = schedules.entry(instance.clone()).or_insert(first);
            if it.seen.replace(situation.clone()).as_ref() != Some(&situation) {
                it.delay = POLL_INTERVAL;
            } else if now < it.due {
                continue;
            }
            let elapsed =
                Some(now - it.aged_at).filter(|it| *it >= AGE_INTERVAL).unwrap_or_default();
            it.aged_at += elapsed;
            it.due = now + AGE_INTERVAL;
            if let Err(error) = self.maintain(&instance, situation, elapsed).await {
                tracing::debug!(%instance, error.message, "its snapshots from before updates are not complete here");
                (it.due, it.delay) = (now + it.delay, (2 * it.delay).min(AGE_INTERVAL));
            }
        }
        Ok(())
    }

    async fn maintain(
        &self,
        instance: &Instance,
        situation: Situation,
        elapsed: Duration,
    ) -> Result<()> {
        let (Situation { base, days, history, log_hours, has_log, commits, here, peer, .. }, of) =
            (situation, instance.clone());
        let queue = self.query(move |services, _| services.copies.store_for(&of));
        let queue = queue.await.map_err(failed)?.map_err(failed)?;
        let own = queue.run(move |worker| {
            worker.storage.catalog.history = history;
            worker.storage.catalog.log_hours = Some(log_hours);
            worker.storage.has_log = has_log;
            worker.storage.maintain_history();
            let adopted = here.map_or(Ok(()), |writer| adopt(worker, writer, commits));
            let expired = worker.storage.expire_undo_states(elapsed.as_secs(), days, Some(base));
            expired.map_err(failed)?;
            adopted.map(|()| worker.storage.catalog.undo_list()).map_err(failed)
        });
        let own = own.await.map_err(failed)??;
        let Some((board, board_name)) = peer else { return Ok(()) };
        let name = instance.to_string();
        let listing = self.ask_for_undo(board, &name, Question::default()).await;
        let mut result = Ok(());
        for state in listing.ok_or_else(|| failed("no answer"))?.states.into_iter().rev() {
            if own.wants(&state, days) {
                result = result
                    .and(self.copy_undo_state(&queue, (board, &board_name), instance, state).await);
            }
        }
        result
    }

    async fn copy_undo_state(
        &self,
        queue: &Queue,
        from: (NodeId, &str),
        instance: &Instance,
        state: UndoState,
    ) -> Result<()> {
        let id = state.id;
        let (_pin, is_here) = queue
            .run(move |worker| worker.storage.pin_given(id))
            .await
            .map_err(failed)?
            .map_err(failed)?;
        if !is_here {
            let which = Which { state: Some(id), by_bulk: true, ..Which::default() };
            match self.open_state(from, &instance.to_string(), Verb::GetUpload, &which).await {
                Ok(Some(reader)) => self.copy_manifest(queue, &reader, id).await?,
                Ok(None) => return Err(failed("the snapshot is gone")),
                Err(error) if error.code == BY_BULK => {
                    self.fetch_by_bulk(instance, id, from.0).await.map(drop)?
                }
                Err(error) => return Err(error),
            }
        }
        let listed = queue.run(move |worker| worker.storage.change_undo_list(|it| it.add(state)));
        listed.await.map_err(failed)?.map_err(failed)
    }

    async fn copy_manifest(
        &self,
        queue: &Queue,
        reader: &StateReader,
        id: CheckpointId,
    ) -> Result<()> {
        let (manifest, home) = (reader.manifest().clone(), self.home.clone());
        let fits = queue.run(move |worker| {
            worker.storage.lacking(distinct(&manifest)).is_ok_and(|chunks| {
                let bytes: u64 = chunks.iter().map(|(_, length)| u64::from(*length)).sum();
                !is_nearly_full(&home) && !lacks_space(&home, bytes * SPACE_FACTOR)
            })
        });
        if !fits.await.map_err(failed)? {
            return Err(failed("the disk has no space for the snapshot"));
        }
        download(queue, reader, id).await.map(drop)
    }
}
