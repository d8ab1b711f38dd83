//! Maps: small values that all boards share.

mod cache;
mod session;
mod transaction;
mod watch;
mod watcher;

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_messaging::maps::{KEY_BYTES_MAX, Key, Versioned};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(super) use self::session::{Session, unexpected};
pub use self::transaction::Transaction;
use super::limit::checked_name;
use super::{Limit, Mesh, MeshError, Messaging};

/// Longer than a takeover with an election.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);
/// After this time without an answer, the last known value is returned.
const STALE_AFTER: Duration = Duration::from_secs(2);

/// A linearizable map from text to `T`; see [`Mesh::map`]. Cheap to clone.
pub struct Map<T> {
    session: Arc<Session>,
    name: String,
    timeout: Duration,
    ttl: Option<Duration>,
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

impl Mesh {
    /// A map that all boards share, for settings and other small values. Each call takes effect at one moment between its
    /// start and its end. A write returns when the board that runs the maps and its standby have it on their disks. While no
    /// standby is ready, one disk is enough. Three boards, or two and a witness, continue after the loss of any one. A new mesh
    /// needs some seconds for that: wait until [`Mesh::status`] says `seen.survives == Some(true)`.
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
        Ok(Map { session: self.maps.clone(), name, timeout: TIMEOUT, ttl: None, of: PhantomData })
    }
}

impl<T> Map<T> {
    /// Sets how long each call waits for the mesh. The default, 20 s, outlasts a takeover.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Lets each value that is written through this handle expire after `ttl`. A later write of the key sets a new time, or
    /// none. So a board can announce itself by a write every few seconds.
    ///
    /// A key never expires early, whatever the clocks say. The time in which the maps do not run does not count, and each
    /// takeover may add up to a minute.
    #[must_use]
    pub fn expiring(self, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..self }
    }

    /// Removes a key.
    ///
    /// # Errors
    /// As [`Map::put`].
    pub async fn remove(&self, key: &str) -> Result<(), MeshError> {
        self.transaction().remove(key).commit().await.map(drop)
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
    /// any other error, nothing is written. [`MeshError::Json`] refuses a value that would not arrive exactly, such as NaN.
    pub async fn put(&self, key: &str, value: &T) -> Result<(), MeshError> {
        self.transaction().put(key, value).commit().await.map(drop)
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
        Ok(self.transaction().expect(key, version).put(key, value).commit().await?.is_some())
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
        let (key, cache) = (self.key(key)?, self.session.cache().await);
        // Only a caller that can get a stale value instead gives up early.
        let timeout = cache.get(&key).map_or(self.timeout, |_| self.timeout.min(STALE_AFTER));

        match self.session.read(&key, None, timeout).await {
            Ok(found) => entry(&found, false),
            Err(MeshError::Gone) => Err(MeshError::Gone),
            Err(error) => entry(&cache.get(&key).ok_or(error)?, true),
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::Meshes;
    use crate::mesh::{LeasePreset, RefusalCode};

    #[tokio::test(flavor = "multi_thread")]
    async fn maps_of_release_0_4_get_the_log_and_keep_their_keys_and_leaders() {
        let meshes = Meshes::builder(2).leases(LeasePreset::Wan).start().await.unwrap();
        meshes[0].client.order_legacy_maps().await;

        let map = meshes[1].map::<u8>("m").unwrap().timeout(Duration::from_secs(90));
        map.put("a", &1).await.unwrap();
        let (before, leader) = (map.get("a").await.unwrap(), meshes[1].lead("l").await.unwrap());

        // Only the log can hold a key that expires.
        let expiring = map.clone().expiring(Duration::from_secs(600));
        while let Err(error) = expiring.put("b", &2).await {
            assert_eq!(error.refusal_code(), Some(RefusalCode::UpdateFirst), "{error}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(map.get("a").await.unwrap(), before);
        assert_eq!(meshes[0].leader("l").await.unwrap().unwrap().epoch, leader.epoch());
    }
}
