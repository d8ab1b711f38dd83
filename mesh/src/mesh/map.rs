//! Maps: small values that all boards share.

mod cache;
mod session;

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(super) use self::session::Session;
use super::limit::{checked_name, value_json};
use super::{Limit, Mesh, MeshError, Messaging};
use crate::agent::maps::{KEY_BYTES_MAX, Key, POLL_TIME, Versioned};

/// Longer than a takeover with an election.
const TIMEOUT: Duration = Duration::from_secs(20);
/// After this time without an answer, the last known value is returned.
const STALE_AFTER: Duration = Duration::from_secs(2);

/// A linearizable map from text to `T`; see [`Mesh::map`]. Cheap to clone.
pub struct Map<T> {
    session: Arc<Session>,
    name: String,
    timeout: Duration,
    of: PhantomData<fn(T) -> T>,
}

/// The content of one key.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Entry<T> {
    /// None if the key is absent.
    pub value: Option<T>,
    /// For [`Map::compare_and_set`]. Each write has a higher version. 0: the key is absent.
    pub version: u64,
    /// The mesh has not answered, so this is what this board has read or written last.
    pub is_stale: bool,
}

/// What a watcher has returned last.
#[derive(Clone, Copy, PartialEq)]
struct Seen {
    version: u64,
    is_stale: bool,
}

impl Mesh {
    /// A map that all boards share, for settings and other small values. Each call takes effect at one moment between its
    /// start and its end. A write returns when two boards have it on their disks, unless the mesh has only one. So
    /// it takes three boards to continue after the loss of any one. A new mesh needs some seconds for that:
    /// wait until [`Mesh::status`] says `seen.survives == Some(true)`.
    ///
    /// The service `hedgerow-maps` holds all maps. It starts at the first use, if a board with an operator's key is up then.
    ///
    /// ```no_run
    /// # async fn example(mesh: hedgerow::Mesh) -> anyhow::Result<()> {
    /// let counters = mesh.map::<u64>("counters")?;
    /// loop {
    ///     let old = counters.get("visits").await?;
    ///     if counters.compare_and_set("visits", old.version, &(old.value.unwrap_or(0) + 1)).await? {
    ///         break;
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`MeshError::InvalidName`].
    pub fn map<T>(&self, name: &str) -> Result<Map<T>, MeshError> {
        self.messaging.map(name)
    }
}

impl Messaging {
    pub(super) fn map<T>(&self, name: &str) -> Result<Map<T>, MeshError> {
        let name = checked_name(name)?.to_owned();
        Ok(Map { session: self.maps.clone(), name, timeout: TIMEOUT, of: PhantomData })
    }
}

impl<T> Map<T> {
    /// Sets how long each call waits for the mesh. The default, 20 s, outlasts a takeover.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Removes a key.
    ///
    /// # Errors
    /// As [`Map::put`].
    pub async fn remove(&self, key: &str) -> Result<(), MeshError> {
        self.session.write(self.key(key)?, None, None, self.timeout).await.map(drop)
    }

    fn key(&self, key: &str) -> Result<Key, MeshError> {
        Limit::KeyBytes.check(key.len() <= KEY_BYTES_MAX)?;
        Ok((self.name.clone(), key.to_owned()))
    }
}

impl<T: Serialize> Map<T> {
    /// Sets a value. It is written once, also if a takeover interrupts the call.
    ///
    /// # Errors
    /// After [`MeshError::OutcomeUnknown`] or [`MeshError::Gone`], the write may still take effect. After
    /// [`MeshError::NotDelivered`] or [`MeshError::Limit`], nothing is written.
    pub async fn put(&self, key: &str, value: &T) -> Result<(), MeshError> {
        let key = self.key(key)?;
        self.session.write(key, Some(value_json(value)?), None, self.timeout).await.map(drop)
    }

    /// Sets a value if the key still has this [version](Entry::version). Returns whether it had.
    ///
    /// # Errors
    /// As [`Map::put`].
    pub async fn compare_and_set(
        &self,
        key: &str,
        version: u64,
        value: &T,
    ) -> Result<bool, MeshError> {
        let key = self.key(key)?;
        self.session.write(key, Some(value_json(value)?), Some(version), self.timeout).await
    }
}

impl<T: DeserializeOwned> Map<T> {
    /// The present content of a key. It is never stale.
    ///
    /// # Errors
    /// [`MeshError::NotDelivered`] after the timeout. [`MeshError::Json`]: the value is no `T`.
    pub async fn get(&self, key: &str) -> Result<Entry<T>, MeshError> {
        entry(&self.session.read(&self.key(key)?, None, self.timeout).await?, false)
    }

    /// As [`Map::get`]. After 2 s without an answer, it returns the last known content, marked as stale. A board keeps
    /// that across restarts; after a crash, it may be 10 s older.
    ///
    /// # Errors
    /// As [`Map::get`], if this board has never read or written the key.
    pub async fn get_or_stale(&self, key: &str) -> Result<Entry<T>, MeshError> {
        let (found, is_stale) = self.read_or_stale(key, None).await?;
        entry(&found, is_stale)
    }

    /// Returns what [`Map::get_or_stale`] does, now and after each change. It may skip values that are replaced quickly.
    /// Within 7 s without an answer, the last value comes again as stale. The stream ends when this board stops.
    ///
    /// An item is an error if the value is no `T`, or if the key is too long.
    pub fn watch(&self, key: &str) -> BoxStream<'static, Result<Entry<T>, MeshError>>
    where
        T: Send + 'static,
    {
        if let Err(error) = self.key(key) {
            return stream::iter([Err(error)]).boxed();
        }

        let start = (self.clone().timeout(TIMEOUT), key.to_owned(), None::<Seen>);
        let changes = stream::unfold(start, async |(map, key, last)| {
            loop {
                match map.read_or_stale(&key, last).await {
                    Ok((found, is_stale)) => {
                        let seen = Some(Seen { version: found.version, is_stale });
                        if seen != last {
                            return Some((entry(&found, is_stale), (map, key, seen)));
                        }
                    }
                    Err(MeshError::Gone) => return None,
                    Err(_) => tokio::time::sleep(STALE_AFTER).await,
                }
            }
        });
        changes.boxed()
    }

    /// The content of a key, and whether it is stale. `last` is what the caller has.
    async fn read_or_stale(
        &self,
        key: &str,
        last: Option<Seen>,
    ) -> Result<(Versioned, bool), MeshError> {
        let key = self.key(key)?;
        let cache = self.session.cache().await;

        let (unless, timeout) = match last {
            // The service waits for another version before it answers.
            Some(Seen { version, is_stale: false }) => (Some(version), STALE_AFTER + POLL_TIME),
            // Only a caller that can get a stale value instead gives up early.
            None if cache.get(&key).is_some() => (None, self.timeout.min(STALE_AFTER)),
            _ => (None, self.timeout),
        };

        match self.session.read(&key, unless, timeout).await {
            Ok(found) => Ok((found, false)),
            Err(MeshError::Gone) => Err(MeshError::Gone),
            Err(error) => cache.get(&key).map(|cached| (cached, true)).ok_or(error),
        }
    }
}

fn entry<T: DeserializeOwned>(found: &Versioned, is_stale: bool) -> Result<Entry<T>, MeshError> {
    let value =
        found.json.as_deref().map(serde_json::from_str).transpose().map_err(MeshError::json)?;
    Ok(Entry { value, version: found.version, is_stale })
}

impl<T> Clone for Map<T> {
    fn clone(&self) -> Self {
        Self { session: self.session.clone(), name: self.name.clone(), ..*self }
    }
}

impl<T> fmt::Debug for Map<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Map({})", self.name)
    }
}
