//! What the driver shares with an application, so that a message or a call needs no command.

use std::collections::BTreeMap;
use std::sync::Arc;

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::ResolvedView;
use hedgerow_core::interface::topics::TopicEffect;
use hedgerow_core::node::Node;
use hedgerow_core::wire::{WIRE_MAP_LOG, WIRE_TOPICS};
use tokio::sync::watch;

use super::topics::Topics;

/// Pairs of key and value.
pub(crate) type Pairs = BTreeMap<String, String>;

#[derive(Debug, Default)]
pub(crate) struct Application {
    pub(crate) topics: Topics,
    pub(crate) boards: watch::Sender<BTreeMap<NodeId, Board>>,
    /// The instances that may get calls.
    pub(crate) running: watch::Sender<Vec<ResolvedView>>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Board {
    pub(crate) labels: Pairs,
    /// Keys that begin with a dot are the library's own.
    pub(crate) meta: Pairs,
    pub(crate) is_up: bool,
    /// Its release has no streams and calls.
    pub(crate) is_outdated: bool,
    /// Its release cannot list or watch maps over a stream.
    pub(crate) lacks_watch_streams: bool,
}

/// The driver's end. Dropping it ends all subscriptions.
pub(crate) struct Feed(pub(super) Arc<Application>);

impl Application {
    /// Changes the metadata of this board, which is `me`.
    pub(crate) fn change_meta(&self, me: NodeId, change: impl FnOnce(&mut Pairs)) {
        self.boards.send_if_modified(|boards| {
            let meta = &mut boards.entry(me).or_default().meta;
            let before = meta.clone();
            change(meta);
            (*meta != before).then(|| self.topics.set_meta(meta.clone())).is_some()
        });
    }
}

impl Feed {
    /// Returns whether a member has a new record.
    pub(super) fn execute(&self, effect: TopicEffect) -> bool {
        let is_record = matches!(effect, TopicEffect::Meta(..));
        match effect {
            TopicEffect::Delivery(delivery) => self.0.topics.deliver(&delivery, false),
            TopicEffect::Retained(from, topic, message) => {
                self.0.topics.on_retained(from, &topic, message);
            }
            TopicEffect::Meta(node, meta) => {
                self.0.boards.send_modify(|all| all.entry(node).or_default().meta = meta)
            }
            _ => {}
        }
        is_record
    }

    /// Call it when members or instances may have changed.
    pub(super) fn on_moved(&self, node: &Node) {
        self.0.running.send_if_modified(|known| replace(known, node.running_instances()));
        self.0.boards.send_if_modified(|boards| {
            let mut is_changed = false;
            for (id, member) in node.members().iter() {
                let (board, labels) = (boards.entry(*id).or_default(), member.record.labels.iter());
                let labels = labels.map(|(key, value)| (key.to_string(), value.to_string()));
                let (_, wire) = member.record.board.wire;
                is_changed |= replace(&mut board.labels, labels.collect())
                    | replace(&mut board.is_up, node.members().is_up(id))
                    | replace(&mut board.is_outdated, wire < WIRE_TOPICS)
                    | replace(&mut board.lacks_watch_streams, wire < WIRE_MAP_LOG);
            }
            is_changed
        });
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.0.topics.close();
    }
}

/// Returns whether the value has changed.
fn replace<T: PartialEq>(known: &mut T, new: T) -> bool {
    std::mem::replace(known, new) != *known
}
