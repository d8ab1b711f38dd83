//! Conditional writes of several keys.

use std::fmt;

use hedgerow_messaging::maps::{self, KEY_BYTES_MAX, TRANSACTION_KEYS_MAX};
use serde::Serialize;

use super::Map;
use crate::mesh::limit::value_json;
use crate::mesh::{Limit, MeshError};

/// Changes of one map that take effect together, or not at all; see [`Map::transaction`].
#[must_use = "nothing happens before commit()"]
pub struct Transaction<T> {
    map: Map<T>,
    write: maps::Transaction,
    /// The first value that could not be encoded.
    error: Option<MeshError>,
}

impl<T> Map<T> {
    /// Begins a write of several keys, which may depend on the versions of several keys.
    ///
    /// ```no_run
    /// # async fn example(mesh: hedgerow::Mesh) -> anyhow::Result<()> {
    /// let jobs = mesh.map::<String>("jobs")?;
    /// for (key, job) in jobs.list("open/").await? {
    ///     let claim = jobs.transaction().expect(&key, job.version).remove(&key);
    ///     let claim = claim.put(&key.replace("open/", "taken/"), &mesh.name().to_owned());
    ///     if claim.commit().await?.is_some() {
    ///         println!("this board alone has {key}");
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    pub fn transaction(&self) -> Transaction<T> {
        let ttl_ms = self.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        let write = maps::Transaction { map: self.name.clone(), ttl_ms, ..Default::default() };
        Transaction { map: self.clone(), write, error: None }
    }
}

impl<T> Transaction<T> {
    /// Adds the condition that a key has this [version](super::Entry::version). An absent key has the version 0.
    pub fn expect(mut self, key: &str, version: u64) -> Self {
        self.write.expected.push((key.to_owned(), version));
        self
    }

    /// Sets a value. Of several changes of one key, the last one counts.
    pub fn put(mut self, key: &str, value: &T) -> Self
    where
        T: Serialize,
    {
        match value_json(value) {
            Ok(json) => self.write.changes.push((key.to_owned(), Some(json))),
            Err(error) => _ = self.error.get_or_insert(error),
        }
        self
    }

    /// Removes a key.
    pub fn remove(mut self, key: &str) -> Self {
        self.write.changes.push((key.to_owned(), None));
        self
    }

    /// Makes all changes if all conditions hold, and returns the version that the new values have. None: a condition does not
    /// hold, and nothing has changed.
    ///
    /// # Errors
    /// As [`Map::put`]. Also [`Limit::TransactionKeys`], and [`Limit::CallBytes`] for all values together.
    pub async fn commit(self) -> Result<Option<u64>, MeshError> {
        let Self { map, mut write, error } = self;
        error.map_or(Ok(()), Err)?;

        let (expected, changes) = (&write.expected, &write.changes);
        let mut keys =
            expected.iter().map(|(key, _)| key).chain(changes.iter().map(|(key, _)| key));
        Limit::KeyBytes.check(keys.all(|key| key.len() <= KEY_BYTES_MAX))?;
        Limit::TransactionKeys.check(expected.len() + changes.len() <= TRANSACTION_KEYS_MAX)?;

        write.ttl_ms.take_if(|_| changes.iter().all(|(_, json)| json.is_none()));
        map.session.write(write, map.timeout).await
    }
}

impl<T> fmt::Debug for Transaction<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Transaction({})", self.write.map)
    }
}
