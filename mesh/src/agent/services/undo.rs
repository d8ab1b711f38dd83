//! Lists the [states from before updates](hedgerow_copies::worker::undo), and finds the command that undoes the last update.

mod replicate;
#[cfg(feature = "control")]
pub(crate) mod view;

use std::path::PathBuf;

use hedgerow_copies::aside::Aside;
use hedgerow_copies::kept::History;
use hedgerow_copies::kept::undo_list::{DAY_S, DAYS_DEFAULT, UndoList, UndoState};
use hedgerow_copies::offline::stored_bytes;
use hedgerow_copies::progress::{Meter, Phase, unless_stalled};
use hedgerow_copies::queue::Queue;
use hedgerow_copies::uploads::{self, Opened};
use hedgerow_core::base::id::{Digest16, NodeId};
use hedgerow_core::interface::io::ReplyError;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::remote::Verb;
use hedgerow_replication::chunk::ChunkSource as _;
use hedgerow_sys::clock::unix_now;
use tokio::time::timeout;

use crate::agent::Client;
use crate::board::home::Home;
use crate::board::revisions::{Head, RevisionStore};
use crate::remote::pipe::{NO_STATE, error, failed};
use crate::remote::states::chunks::distinct;
use crate::remote::states::on_thread;
use crate::remote::undo::{Advice, LIST_TIMEOUT, Listing, Question};
use crate::remote::{Asker, Channel, service_task};

type Result<T> = std::result::Result<T, ReplyError>;

impl Client {
    /// What this board has of an instance.
    pub(in crate::agent) async fn undo_listing(
        &self,
        name: &Name,
        question: Question,
    ) -> Result<Listing> {
        let (store, name) = (self.store_folder(name).await?, name.clone());
        let found = self.query(move |services, node| {
            let instance = node.directory().instance_named(&name);
            let lacks_disk = services.copies.stores().is_missing(&instance);
            let spec = node.ordered(&instance).map(|(spec, _)| spec);
            let is_history_off = spec.is_some_and(|spec| History::of(spec) == History::Off);
            (spec.map(ServiceSpec::digest), is_history_off, lacks_disk, instance, node.root())
        });
        let (current, is_history_off, lacks_disk, instance, root) = found.await.map_err(failed)?;
        let mut periods = Vec::new();
        if question.wants_space {
            let checked = async {
                self.drop_lost_states(&instance).await;
                self.scrub_job(&instance, |worker| worker.storage.periods()).await
            };
            // A busy store drops lost states with its next capture.
            periods
                .extend(timeout(LIST_TIMEOUT / 2, checked).await.into_iter().flatten().flatten());
        }

        let aside = Aside::of(&self.service_folder(&instance.to_string()));
        let service = instance.service;
        let revisions = RevisionStore::of(&self.home);
        on_thread(move || {
            let list = UndoList::try_read(&store);
            let unreadable = list.as_ref().err().map(ToString::to_string);
            let UndoList { states, before_takeovers, fault, .. } = list.unwrap_or_default();
            let (is_unreadable, fault) = (unreadable.is_some(), unreadable.or(fault));

            let advice = current.filter(|_| question.wants_advice).and_then(|current| {
                let sealed = revisions.read(&service, &[]);
                let heads: Vec<Head> =
                    sealed.iter().filter_map(|it| it.open(&root, &service)).collect();
                advice(&heads, current, &states, unix_now())
            });
            let stored_bytes = if question.wants_space { stored_bytes(&store) } else { None };
            Listing {
                states,
                before_takeovers,
                before_restores: aside.kept_states(),
                fault,
                advice,
                is_unreadable,
                lacks_disk,
                stored_bytes,
                periods,
                is_history_off,
            }
        })
        .await
    }

    /// Opens an undo state of this board. None: there is no such state, or it is in place.
    pub(in crate::agent) async fn open_undo_state(
        &self,
        name: &Name,
        id: CheckpointId,
    ) -> Result<Option<Opened>> {
        let store = self.store_folder(name).await?;
        on_thread(move || uploads::open_undo_state(&store, id)).await?.map_err(failed)
    }

    /// Reads all of an undo state. A damaged one leaves the store, so that the copy of another board takes its place.
    pub(in crate::agent) async fn check_undo_state(
        &self,
        name: &Name,
        id: CheckpointId,
    ) -> Result<()> {
        let opened = self.open_undo_state(name, id).await?;
        let gone = || error(NO_STATE, "the snapshot is gone");
        let queue = self.store_queue(name).await?.ok_or_else(gone)?;
        let (folder, of) = (self.service_folder(name), queue.clone());
        let read = on_thread(move || {
            let Some(opened) = opened else { return of.read_given(id) };
            let _meter = Meter::start(&folder, Phase::Read);
            let chunks = opened.chunks();
            distinct(&opened.manifest)
                .iter()
                .try_for_each(|(id, _)| chunks.read_chunk(id).map(drop))?;
            Ok(true)
        });
        match unless_stalled(&self.service_folder(name), read).await?? {
            Ok(is_here) => is_here.then_some(()).ok_or_else(gone),
            Err(damage) => {
                queue.put(move |worker| drop(worker.storage.discard_damaged(id)));
                Err(failed(damage))
            }
        }
    }

    /// Asks a board about an instance, as a member. None: it does not answer.
    pub(super) async fn ask_for_undo(
        &self,
        board: NodeId,
        instance: &str,
        question: Question,
    ) -> Option<Listing> {
        let ask = async {
            let channel = Channel::new(self.open_remote(board).await.ok()?);
            let task = service_task(instance, Verb::ListUndo, &question).ok()?;
            channel.begin(board, Asker::Member, task).await.ok()?;
            Listing::read(&channel).await
        };
        timeout(LIST_TIMEOUT, ask).await.ok()?
    }

    pub(in crate::agent) async fn store_queue(&self, name: &Name) -> Result<Option<Queue>> {
        let name = name.clone();
        self.query(move |services, node| {
            services.copies.store(&node.directory().instance_named(&name))
        })
        .await
        .map_err(failed)
    }

    pub(super) async fn store_folder(&self, name: &Name) -> Result<PathBuf> {
        let name = name.clone();
        let instance = self.query(move |_, node| node.directory().instance_named(&name));
        Ok(Home::at(&self.home).store(&instance.await.map_err(failed)?))
    }
}

/// The rollback that undoes the update to the version `current`. `heads` are the revisions, oldest first.
fn advice(heads: &[Head], current: Digest16, states: &[UndoState], now: u64) -> Option<Advice> {
    let numbered = |number: u32| heads.iter().rfind(|it| it.number == number);
    let before = |it: &&Head| numbered(it.previous.filter(|number| *number < it.number)?);
    let has_data = |old: &Head| {
        let mut of_version = states.iter().filter(|it| it.version == old.digest && !it.is_empty);
        of_version.any(|it| it.revision.is_none_or(|number| number == old.number))
    };
    // Later revisions may have changed only the files, or the number of shards.
    let chain = std::iter::successors(heads.iter().rfind(|it| it.digest == current), before);
    let update = chain.take_while(|it| it.digest == current).last()?;
    if let Some(target) = update.cause.strip_prefix("rollback to ") {
        // The old version may be unable to read what the newer one has written.
        let target = numbered(target.parse().ok()?).filter(|it| has_data(it))?;
        return Some(Advice { revision: target.number, with_data: true });
    }
    let old = before(&update)?;
    let is_recent = now.abs_diff(update.at) < u64::from(DAYS_DEFAULT) * DAY_S;
    (is_recent || has_data(old)).then(|| Advice { revision: old.number, with_data: has_data(old) })
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::Epoch;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_advice_names_the_version_before_a_recent_update_and_never_undoes_a_rollback() {
        let digest = |version| Digest16([version; 16]);
        let all = [
            (1, "run"),
            (2, "pull"),
            (2, "scale"),
            (1, "rollback to 1"),
            (3, "rollback to 1 with data"),
        ];
        let head = |(number, (version, cause)): (u32, (u8, &str))| {
            let head = json!({"service": "db", "number": number, "previous": number - 1, "digest": digest(version),
                "cause": cause, "is_everywhere": false});
            serde_json::from_str(&head.to_string()).unwrap()
        };
        let heads: Vec<Head> = (1..).zip(all).map(head).collect();
        let (id, epoch) = (CheckpointId::given(1), Epoch(1));
        let kept = [UndoState {
            id,
            version: digest(1),
            revision: Some(1),
            epoch,
            at: 0,
            age_s: 0,
            is_empty: false,
        }];
        let after = |count: usize, states: &[UndoState], day: u64| {
            let found = advice(&heads[..count], heads[count - 1].digest, states, day * DAY_S);
            found.map(|it| (it.revision, it.with_data))
        };
        assert_eq!(after(1, &[], 0), None);
        assert_eq!((after(2, &[], 6), after(2, &[], 7)), (Some((1, false)), None));
        assert_eq!(after(3, &kept, 9_000), Some((1, true)), "the clock is wrong");
        assert_eq!((after(4, &kept, 0), after(4, &[], 0)), (Some((1, true)), None));
        assert_eq!(after(5, &kept, 0), None);
    }
}
