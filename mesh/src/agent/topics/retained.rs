//! Retained messages on this board. A new subscription gets them from here, without a question to their publishers.

use std::collections::BTreeMap;
use std::sync::Arc;

use hedgerow_core::base::id::NodeId;

use super::Published;

/// The topics on which one board retains a message, and the length of those messages together.
pub(crate) const RETAINED_TOPICS_MAX: usize = 512;
pub(crate) const RETAINED_BYTES_MAX: usize = 1 << 20;
/// The copies of the messages of other boards. Together, they fit into a mailbox.
const COPIES_MAX: usize = 8192;
const COPIES_BYTES_MAX: usize = 3 << 20;

/// One message for each topic and publisher.
#[derive(Debug, Default)]
pub(super) struct Store<const COUNT_MAX: usize, const BYTES_MAX: usize> {
    messages: BTreeMap<(Arc<str>, NodeId), Published>,
    bytes: usize,
}

/// The messages of this board.
pub(super) type Own = Store<RETAINED_TOPICS_MAX, RETAINED_BYTES_MAX>;
/// The messages of other boards, on the topics that this board subscribes to.
pub(super) type Copies = Store<COPIES_MAX, COPIES_BYTES_MAX>;

impl<const COUNT_MAX: usize, const BYTES_MAX: usize> Store<COUNT_MAX, BYTES_MAX> {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Published> {
        self.messages.values()
    }

    pub(super) fn contains(&self, topic: &str, from: NodeId) -> bool {
        self.messages.contains_key(&(topic.into(), from))
    }

    /// Replaces the earlier message. Returns false, and changes nothing, if that would exceed a limit.
    pub(super) fn insert(&mut self, message: &Published) -> bool {
        let key = (message.topic.clone(), message.from);
        let earlier = self.messages.get(&key);
        let count = self.messages.len() + usize::from(earlier.is_none());
        let bytes = self.bytes + message.body.len() - earlier.map_or(0, |it| it.body.len());
        if count > COUNT_MAX || bytes > BYTES_MAX {
            return false;
        }

        self.bytes = bytes;
        self.messages.insert(key, message.clone());
        true
    }

    pub(super) fn remove(&mut self, topic: &str, from: NodeId) {
        self.bytes -= self.messages.remove(&(topic.into(), from)).map_or(0, |it| it.body.len());
    }

    pub(super) fn keep_topics(&mut self, is_wanted: impl Fn(&str) -> bool) {
        self.messages.retain(|(topic, _), _| is_wanted(topic));
        self.bytes = self.iter().map(|it| it.body.len()).sum();
    }
}
