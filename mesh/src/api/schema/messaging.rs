//! The requests and answers of the routes for topics, queues, maps and leaders.
//!
//! A value of a user is a [`Json`], which keeps its text. So no number loses digits, and no object changes its order.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

/// The text of one JSON value.
pub type Json = Box<RawValue>;

/// The media type of a message that is not JSON.
pub const RAW_BYTES: &str = "application/octet-stream";
/// The largest body of a request, bytes.
pub const BODY_BYTES_MAX: usize = 256 << 10;

/// The parameters of a publication.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct PublishQuery {
    /// Also give this message to later subscribers, until it is replaced or cleared, or this board restarts.
    pub retain: bool,
}

/// The parameters of a subscription.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct SubscribeQuery {
    /// Send each message as `base64`, also if it is valid JSON.
    pub raw: bool,
}

/// The parameters of a read of one key.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct GetQuery {
    /// If the mesh does not answer within 2 s, return what this board has read or written last.
    pub stale: bool,
}

/// The parameters of a write of one key.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PutQuery {
    /// Write only if the key has this version. 0: only if it is absent.
    pub version: Option<u64>,
    /// Remove the key after this many milliseconds, unless it is written again.
    pub ttl_ms: Option<std::num::NonZeroU64>,
}

/// The parameters of a removal of one key.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RemoveQuery {
    /// Remove the key only if it has this version.
    pub version: Option<u64>,
}

/// The parameters of a list of keys.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ListQuery {
    /// Only the keys that begin with this text.
    pub prefix: String,
    /// Send the present keys, and then each change, as server-sent events.
    pub follow: bool,
}

/// Changes of several keys of one map. Either all of them take effect, or none.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct MapTransaction {
    /// The version that each of these keys must have. 0: the key must be absent.
    pub expect: BTreeMap<String, u64>,
    /// The new value of each key.
    #[cfg_attr(feature = "schema", schemars(with = "BTreeMap<String, serde_json::Value>"))]
    pub put: BTreeMap<String, Json>,
    /// The keys to remove.
    pub remove: Vec<String>,
    /// Remove the keys of `put` after this many milliseconds, unless they are written again.
    pub ttl_ms: Option<std::num::NonZeroU64>,
}

/// The board has accepted the request.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Accepted {
    /// Always true.
    pub done: bool,
}

/// A write to a map has taken effect.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct MapWritten {
    /// The version of each key that was put.
    pub version: u64,
}

/// One key of a map.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct MapEntry {
    /// The key.
    pub key: String,
    /// Its value. The event of a removal lacks this field.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<serde_json::Value>"))]
    pub value: Option<Json>,
    /// Each write has a higher version. 0: the key is absent.
    pub version: u64,
    /// The mesh has not answered, so this is what this board has read or written last.
    pub stale: bool,
}

/// The present leader of a name.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct LeaderView {
    /// The id of its board. Null if that board has an older release.
    pub board: Option<String>,
    /// Its fencing token. Each later leader has a higher one.
    pub epoch: u64,
}

/// The event `message` of a topic. It has either `value` or `base64`.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicMessage {
    /// The name of its topic.
    pub topic: String,
    /// The id of the board that has published it.
    pub from: String,
    /// Whether it was published before the subscription began.
    pub retained: bool,
    /// The message, if it is JSON.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub value: Option<Json>,
    /// The bytes of any other message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base64: Option<String>,
}

/// The event `lagged` of a topic.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Lagged {
    /// At least this many messages are lost.
    pub missed: u64,
}

/// The event `batch` of a queue: the next messages of one board.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueBatch {
    /// Names the batch in its acknowledgement.
    pub receipt: String,
    /// The id of the board that has sent the messages.
    pub from: String,
    /// The messages, oldest first.
    pub messages: Vec<QueueMessage>,
}

/// One message of a queue. It has either `value` or `base64`.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueMessage {
    /// Rises with each message of its board. A message that comes again has the same id.
    pub id: u64,
    /// The message, if it is JSON.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub value: Option<Json>,
    /// The bytes of any other message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base64: Option<String>,
}

/// The event `leading`.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Leading {
    /// The fencing token.
    pub epoch: u64,
    /// It lets this leader resign.
    pub receipt: String,
    /// For how long no other leader can exist, from the moment at which the board made this event.
    pub time_left_ms: u64,
    /// The same end, counted from the arrival of the request. It stays true if the event is read late.
    pub until_ms: u64,
}

/// Tells the value `null` from a missing field.
fn present<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Json>, D::Error> {
    Json::deserialize(from).map(Some)
}
