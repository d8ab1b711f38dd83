//! The requests of one board to the service of the maps.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OnceCell, watch};
use tokio::time::{Instant, timeout};

use super::cache::Cache;
use crate::agent::Client;
use crate::agent::application::Pairs;
use crate::agent::maps::{
    Key, NAME, OPEN_WRITES_MAX, Request, Response, SERVICE, Versioned, WriteId,
};
use crate::board::home::HOSTED;
use crate::mesh::call::call;
use crate::mesh::route::Target;
use crate::mesh::{Limit, MeshError, NodeId, random_id};

#[derive(Debug)]
pub(in crate::mesh) struct Session {
    client: Client,
    me: NodeId,
    process: u64,
    writes: watch::Sender<Writes>,
    cache_path: PathBuf,
    cache: OnceCell<Arc<Cache>>,
}

#[derive(Debug, Default)]
struct Writes {
    next: u64,
    open: BTreeSet<u64>,
}

/// A write whose caller still waits.
struct OpenWrite<'a> {
    session: &'a Session,
    id: WriteId,
}

impl Session {
    pub(in crate::mesh) fn new(client: Client, me: NodeId, home: &Path) -> Self {
        let cache_path = home.join(HOSTED).join(NAME);
        let (writes, cache) = Default::default();
        Self { client, me, process: random_id(), writes, cache_path, cache }
    }

    pub(in crate::mesh) async fn ask(
        &self,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, MeshError> {
        // A board with an operator's key sees this entry, and orders the service.
        let ask_for_service = |meta: &mut Pairs| drop(meta.insert(NAME.to_owned(), String::new()));
        self.client.application.change_meta(self.me, ask_for_service);

        // Each request can be repeated (rule `written-once`).
        let to = Target::Service(SERVICE);
        call(&self.client, to, NAME, request, timeout, true).await.map_err(|error| match error {
            MeshError::NotDelivered(why) => MeshError::NotDelivered(format!(
                "{why}. The first use of a map needs a board with an operator's key"
            )),
            MeshError::OutcomeUnknown(why) => {
                MeshError::OutcomeUnknown(format!("{why}; `{SERVICE}` may lack a standby"))
            }
            other => other,
        })
    }

    pub(super) async fn read(
        &self,
        key: &Key,
        unless: Option<u64>,
        timeout: Duration,
    ) -> Result<Versioned, MeshError> {
        let cache = self.cache().await;
        let before = cache.get(key);

        let request = Request::Get { key: key.clone(), unless };
        match self.ask(&request, timeout).await.map_err(MeshError::without_effect)? {
            Response::Value(found) => {
                cache.put(key.clone(), found.clone(), before);
                Ok(found)
            }
            other => Err(MeshError::Json(format!("`{SERVICE}` has answered {other:?}"))),
        }
    }

    /// Returns whether the key had the `expected` version.
    pub(super) async fn write(
        &self,
        key: Key,
        json: Option<String>,
        expected: Option<u64>,
        within: Duration,
    ) -> Result<bool, MeshError> {
        let cache = self.cache().await;
        let began = Instant::now();

        let is_late = |_| {
            MeshError::NotDelivered("earlier writes of this board still wait: try again".to_owned())
        };
        let open = timeout(within, self.begin_write()).await.map_err(is_late)?;

        let before = cache.get(&key);
        let request =
            Request::Write { id: open.id, key: key.clone(), json: json.clone(), expected };
        match self.ask(&request, within.saturating_sub(began.elapsed())).await? {
            Response::Done(version) => {
                // An absent key has the version 0.
                let version = if json.is_some() { version } else { 0 };
                cache.put(key, Versioned { version, json }, before);
                Ok(true)
            }
            other => Limit::MapBytes.check(other != Response::Full).map(|()| false),
        }
    }

    pub(super) async fn cache(&self) -> &Cache {
        self.cache.get_or_init(|| Cache::open(self.cache_path.clone(), self.client.clone())).await
    }

    /// Call it before the board stops.
    pub(in crate::mesh) async fn flush(&self) {
        if let Some(cache) = self.cache.get() {
            cache.save().await;
        }
    }

    /// Numbers a write. Waits while the oldest open write is too far behind.
    async fn begin_write(&self) -> OpenWrite<'_> {
        let mut ended = self.writes.subscribe();
        let mut id = None;
        loop {
            self.writes.send_if_modified(|Writes { next, open }| {
                let oldest = open.first().copied().unwrap_or(*next);
                if *next - oldest < OPEN_WRITES_MAX {
                    id = Some(WriteId { process: self.process, number: *next, oldest });
                    open.insert(*next);
                    *next += 1;
                }
                // Only the end of a write wakes those that wait.
                false
            });

            match id {
                Some(id) => return OpenWrite { session: self, id },
                None => drop(ended.changed().await),
            }
        }
    }
}

impl Drop for OpenWrite<'_> {
    fn drop(&mut self) {
        self.session.writes.send_if_modified(|writes| writes.open.remove(&self.id.number));
    }
}
