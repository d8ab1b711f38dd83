//! The requests of one board to the service of the maps.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hedgerow_messaging::maps::{
    Key, Request, Response, Selector, Transaction, Versioned, WriteId, WriteNumbers,
};
use tokio::sync::{OnceCell, watch};
use tokio::time::{Instant, timeout};

use super::cache::Cache;
use super::watcher::{Watch, Watcher};
use crate::agent::Client;
use crate::agent::maps::{NAME, SERVICE};
use crate::board::home::HOSTED;
use crate::mesh::call::call;
use crate::mesh::route::Target;
use crate::mesh::{Limit, MeshError, RefusalCode, random_id};

#[derive(Debug)]
pub(in crate::mesh) struct Session {
    client: Client,
    /// Set when this board has asked for the service.
    is_used: OnceLock<()>,
    writes: watch::Sender<WriteNumbers>,
    watcher: OnceLock<Arc<Watcher>>,
    cache_folder: PathBuf,
    cache: OnceCell<Arc<Cache>>,
}

/// A write whose caller still waits.
struct OpenWrite<'a> {
    session: &'a Session,
    id: WriteId,
}

impl Session {
    pub(in crate::mesh) fn new(client: Client, home: &Path) -> Self {
        let writes = watch::Sender::new(WriteNumbers::new(random_id()));
        let (is_used, watcher, cache) = Default::default();
        Self { client, is_used, writes, watcher, cache_folder: home.join(HOSTED), cache }
    }

    pub(in crate::mesh) async fn ask(
        &self,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, MeshError> {
        self.ask_for_service();
        let is_new = matches!(request, Request::Transact { .. } | Request::Leader { .. });

        // Each request can be repeated (rule `written-once`).
        let to = Target::Service(SERVICE);
        call(&self.client, to, NAME, request, timeout, true).await.map_err(|error| match error {
            MeshError::NotDelivered(why) => MeshError::NotDelivered(format!(
                "{why}. If no map was used before, a board with an operator's key must be up"
            )),
            MeshError::OutcomeUnknown(why) => {
                MeshError::OutcomeUnknown(format!("{why}; see Mesh::why for `{SERVICE}`"))
            }
            // Release 0.4.0 cannot read this request.
            MeshError::Json(_) if is_new => update_first(),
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
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the new version. None: a key has not had its expected version.
    pub(super) async fn write(
        &self,
        write: Transaction,
        within: Duration,
    ) -> Result<Option<u64>, MeshError> {
        let cache = self.cache().await;
        let began = Instant::now();

        let is_late = |_| {
            MeshError::NotDelivered("earlier writes of this board still wait: try again".to_owned())
        };
        let open = timeout(within, self.begin_write()).await.map_err(is_late)?;

        let with_cached = |(key, json): &(String, Option<String>)| {
            let key = (write.map.clone(), key.clone());
            (cache.get(&key), key, json.clone())
        };
        let changes = Vec::from_iter(write.changes.iter().map(with_cached));

        let request = write.into_request(open.id);
        let version = match self.ask(&request, within.saturating_sub(began.elapsed())).await? {
            Response::Done(version) => version,
            Response::Conflict => return Ok(None),
            Response::Full => return Err(MeshError::Limit(Limit::MapBytes)),
            Response::Outdated => return Err(update_first()),
            other => return Err(unexpected(&other)),
        };

        for (before, key, json) in changes {
            // An absent key has the version 0.
            let version = if json.is_some() { version } else { 0 };
            cache.put(key, Versioned { version, json }, before);
        }
        Ok(Some(version))
    }

    pub(super) fn watch(&self, selector: Selector, is_list: bool) -> Result<Watch, MeshError> {
        self.ask_for_service();
        self.watcher.get_or_init(|| Watcher::start(&self.client)).add(selector, is_list)
    }

    pub(super) async fn cache(&self) -> &Cache {
        self.cache.get_or_init(|| Cache::open(self.cache_folder.clone(), self.client.clone())).await
    }

    /// Call it before the board stops.
    pub(in crate::mesh) async fn flush(&self) {
        if let Some(cache) = self.cache.get() {
            cache.save().await;
        }
    }

    /// A board with an operator's key sees this mark, and orders the service.
    fn ask_for_service(&self) {
        self.is_used.get_or_init(|| self.client.set_mark(NAME, Some("")));
    }

    /// Numbers a write. Waits while the oldest open write is too far behind.
    async fn begin_write(&self) -> OpenWrite<'_> {
        let mut ended = self.writes.subscribe();
        let mut id = None;
        loop {
            self.writes.send_if_modified(|writes| {
                id = writes.begin();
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
        self.session.writes.send_modify(|writes| writes.end(self.id));
    }
}

/// The error for a call that the maps of release 0.4.0 do not have.
pub(super) fn update_first() -> MeshError {
    let message = "the maps of this mesh still work as in release 0.4.0, which cannot do that. Update all boards, and try \
                   again ten minutes later, while a board with an operator's key is up";
    RefusalCode::UpdateFirst.error(message.to_owned())
}

pub(in crate::mesh) fn unexpected(response: &Response) -> MeshError {
    MeshError::Json(format!("`{SERVICE}` has answered {response:?}"))
}
