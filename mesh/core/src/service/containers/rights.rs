//! What a container may do with the topics, queues, maps and leaders of its mesh.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::wire::gossip::TOPIC_BYTES_MAX;
use crate::wire::topics::is_match;

/// The names that each right covers. In a name, `*` stands for any one part between colons.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Rights(BTreeMap<Right, BTreeSet<String>>);

/// One kind of use. No right includes another one.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Right {
    /// Publish on a topic, and clear its retained message.
    Publish,
    /// Subscribe to a topic.
    Subscribe,
    /// Send to a queue.
    Send,
    /// Receive from a queue, and acknowledge.
    Receive,
    /// Get, list and watch the keys of a map.
    Read,
    /// Change the keys of a map.
    Write,
    /// Become a leader.
    Lead,
    /// Ask who leads.
    Observe,
}

/// Why a right cannot be granted.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RightsError {
    /// There is no right of this name.
    #[error(
        "`{0}` is not a right: write publish, subscribe, send, receive, read, write, lead or observe"
    )]
    Right(String),
    /// The text can match no name, or only by mistake.
    #[error(
        "`{0}` is not a valid name: use 1 to {TOPIC_BYTES_MAX} bytes, and `*` only for a whole part between colons, as in `barn:*`"
    )]
    Name(String),
}

impl Rights {
    /// Whether no right is granted.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Grants the right with this name for these names.
    ///
    /// # Errors
    /// There is no such right, or a name is not valid.
    pub fn grant(&mut self, right: &str, names: Vec<String>) -> Result<(), RightsError> {
        let right = Right::deserialize(serde_json::Value::from(right))
            .map_err(|_| RightsError::Right(right.to_owned()))?;

        for name in names {
            let has_partial_wildcard = name.split(':').any(|it| it != "*" && it.contains('*'));
            if has_partial_wildcard || !(1..=TOPIC_BYTES_MAX).contains(&name.len()) {
                return Err(RightsError::Name(name));
            }
            self.0.entry(right).or_default().insert(name);
        }
        Ok(())
    }

    /// Whether the right covers this name. A `*` in `name` is covered only by a `*` in the same place.
    pub fn allows(&self, right: Right, name: &str) -> bool {
        self.0.get(&right).into_iter().flatten().any(|pattern| is_match(pattern, name))
    }
}
