//! Lists and watches.

use futures::stream::{self, BoxStream, StreamExt as _};
use hedgerow_messaging::maps::{Key, POLL_TIME, Selector, Versioned, Watches};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::session::update_first;
use super::watcher::{Link, Watch};
use super::{Entry, Map, STALE_AFTER, Session, TIMEOUT, entry};
use crate::agent::maps::SERVICE;
use crate::mesh::MeshError;

/// The watch of a single key.
struct KeyWatch {
    watch: Watch,
    key: Key,
    /// What it has returned last, and whether that was stale.
    last: Option<(Versioned, bool)>,
}

impl<T: DeserializeOwned> Map<T> {
    /// All keys that begin with `prefix`, sorted, as they were at one moment during the call. The prefix `""` lists the whole map.
    ///
    /// # Errors
    /// As [`Map::get`]. Also [`Limit::Watches`](crate::mesh::Limit::Watches), [`Limit::WatchBytes`](crate::mesh::Limit::WatchBytes), and
    /// [`RefusalCode::UpdateFirst`](crate::mesh::RefusalCode::UpdateFirst).
    pub async fn list(&self, prefix: &str) -> Result<Vec<(String, Entry<T>)>, MeshError> {
        let mut list =
            self.session.watch(Selector { key: self.key(prefix)?, is_prefix: true }, true)?;
        let complete = async {
            loop {
                match list.read(Watches::take_list) {
                    Some(all) => return Ok(all),
                    None if list.link() == Link::Outdated => return Err(update_first()),
                    None => list.changed().await?,
                }
            }
        };

        let is_late = |_| {
            MeshError::NotDelivered(format!(
                "`{SERVICE}` has not sent the list in time: see Mesh::why"
            ))
        };
        let all = timeout(self.timeout, complete).await.map_err(is_late)??;
        all.into_iter().map(|(key, found)| keyed_entry(key, &found)).collect()
    }

    /// Returns each key that begins with `prefix`, and then each change of such a key. A removed or expired key comes without a
    /// value.
    ///
    /// The changes of one key come in order, but a value that is replaced quickly may be skipped. While the mesh does not
    /// answer, the stream waits, and afterwards it returns the differences. It ends when this board stops.
    ///
    /// An item is an error if a value is no `T`. The other errors of [`Map::list`] are the last item.
    pub fn watch_prefix(
        &self,
        prefix: &str,
    ) -> BoxStream<'static, Result<(String, Entry<T>), MeshError>>
    where
        T: Send + 'static,
    {
        let added = self
            .key(prefix)
            .and_then(|key| self.session.watch(Selector { key, is_prefix: true }, false));
        let watch = match added {
            Ok(watch) => watch,
            Err(error) => return stream::iter([Err(error)]).boxed(),
        };

        let changes = stream::unfold(Some(watch), async |watch| {
            let mut watch = watch?;
            loop {
                match watch.read(Watches::next_change) {
                    Some((key, found)) => return Some((keyed_entry(key, &found), Some(watch))),
                    None if watch.link() == Link::Outdated => {
                        return Some((Err(update_first()), None));
                    }
                    None => match watch.changed().await {
                        Ok(()) => {}
                        Err(MeshError::Gone) => return None,
                        Err(error) => return Some((Err(error), None)),
                    },
                }
            }
        });
        changes.boxed()
    }

    /// Returns what [`Map::get_or_stale`] does, now and after each change. It may skip values that are replaced quickly.
    /// Within 7 s without an answer, the last value comes again as stale. The stream ends when this board stops.
    ///
    /// An item is an error if the value is no `T`, if the key is too long, or at [`Limit::Watches`](crate::mesh::Limit::Watches).
    pub fn watch(&self, key: &str) -> BoxStream<'static, Result<Entry<T>, MeshError>>
    where
        T: Send + 'static,
    {
        let added = self.key(key).and_then(|key| {
            let watch =
                self.session.watch(Selector { key: key.clone(), is_prefix: false }, false)?;
            Ok(KeyWatch { watch, key, last: None })
        });
        let start = match added {
            Ok(watch) => (watch, self.session.clone()),
            Err(error) => return stream::iter([Err(error)]).boxed(),
        };

        let changes = stream::unfold(start, async |(mut watch, session)| {
            let (found, is_stale) = watch.next(&session).await?;
            Some((entry(&found, is_stale), (watch, session)))
        });
        changes.boxed()
    }
}

impl KeyWatch {
    /// The next content of the key, and whether it is stale. None: this board has stopped.
    async fn next(&mut self, session: &Session) -> Option<(Versioned, bool)> {
        let cache = session.cache().await;
        let (stale_at, cached_at_start) = (Instant::now() + STALE_AFTER, cache.get(&self.key));

        loop {
            let (link, before) = (self.watch.link(), cache.get(&self.key));
            let fresh = match self.watch.read(Watches::next_change) {
                None if link == Link::Outdated => self.poll_outdated(session).await?,
                change => change.map(|(_, found)| found),
            };

            // Only the first value is awaited for a shorter time than a silent stream.
            let is_overdue = self.last.is_none() && stale_at <= Instant::now();
            let next = match fresh {
                Some(found) => {
                    // A lower version replaces the cached one after a restore, but not if this board has written that one
                    // since. A removal has no version to compare.
                    let known = self
                        .last
                        .as_ref()
                        .map(|(last, _)| last.clone())
                        .or(cached_at_start.clone());
                    cache.put(
                        self.key.clone(),
                        found.clone(),
                        if found.json.is_some() { known } else { before },
                    );
                    Some((found, link == Link::Silent))
                }
                None if link != Link::Up || is_overdue => {
                    before.or(self.last.clone().map(|(last, _)| last)).map(|last| (last, true))
                }
                None => None,
            };
            if next.is_some() && next != self.last {
                self.last.clone_from(&next);
                return next;
            }

            match link {
                Link::Outdated => {}
                _ if self.last.is_none() && !is_overdue => {
                    timeout_at(stale_at, self.watch.changed()).await.unwrap_or(Ok(())).ok()?;
                }
                _ => self.watch.changed().await.ok()?,
            }
        }
    }

    /// Asks a service of release 0.4.0, which waits for a change before it answers. The inner None: it has not answered.
    async fn poll_outdated(&self, session: &Session) -> Option<Option<Versioned>> {
        let unless = self.last.as_ref().filter(|(_, is_stale)| !is_stale).map(|it| it.0.version);
        let within = if unless.is_some() { STALE_AFTER + POLL_TIME } else { TIMEOUT };

        match session.read(&self.key, unless, within).await {
            Ok(found) => Some(Some(found)),
            Err(MeshError::Gone) => None,
            Err(_) => {
                sleep(STALE_AFTER).await;
                Some(None)
            }
        }
    }
}

fn keyed_entry<T: DeserializeOwned>(
    key: String,
    found: &Versioned,
) -> Result<(String, Entry<T>), MeshError> {
    match entry(found, false) {
        Ok(entry) => Ok((key, entry)),
        Err(MeshError::Json(why)) => Err(MeshError::Json(format!("the value of {key:?}: {why}"))),
        Err(other) => Err(other),
    }
}
