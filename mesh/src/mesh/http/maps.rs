//! `/v1/maps`. Each write is a transaction, so that it can tell its version.

use std::convert::Infallible;
use std::time::Duration;

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use futures::channel::mpsc;
use futures::{SinkExt as _, StreamExt as _};
use hedgerow_core::service::containers::Right;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use super::events::{Event, StreamSlot};
use super::{Answer, Api, Shared, json_of};
use crate::api::schema::messaging::{
    GetQuery, Json, ListQuery, MapEntry, MapTransaction, MapWritten, PutQuery, RemoveQuery,
};
use crate::api::{Peer, Problem};
use crate::mesh::{Entry, MeshError};

/// The maximum number of lists that are made at once, because each one is in memory as a whole. Further ones wait.
pub(super) const LISTS_MAX: usize = 4;
/// The most bytes in the keys and values of one list.
const LIST_BYTES_MAX: usize = 32 << 20;
const LIST_SEND_TIMEOUT: Duration = Duration::from_secs(60);
const CHUNK_BYTES: usize = 64 << 10;

/// The name of a map, and a key.
type KeyPath = Result<Path<(String, String)>, PathRejection>;

pub(super) async fn get(
    State(api): Shared,
    Extension(peer): Extension<Peer>,
    path: KeyPath,
    query: Result<Query<GetQuery>, QueryRejection>,
) -> Answer<MapEntry> {
    let Path((name, key)) = path?;
    peer.require(Right::Read, &name)?;

    let map = api.messaging.map::<Json>(&name)?;
    let entry = if query?.stale { map.get_or_stale(&key).await? } else { map.get(&key).await? };
    if entry.value.is_none() {
        let known = if entry.is_stale { ", as far as this board knows" } else { "" };
        let message = format!("the map `{name}` has no key {key:?}{known}");
        return Err(Problem::new(StatusCode::NOT_FOUND, "not-found", message));
    }
    Ok(axum::Json(described((key, entry))))
}

pub(super) async fn list(
    State(api): Shared,
    Extension(peer): Extension<Peer>,
    name: Result<Path<String>, PathRejection>,
    query: Result<Query<ListQuery>, QueryRejection>,
) -> Result<Response, Problem> {
    let (Path(name), Query(ListQuery { prefix, follow })) = (name?, query?);
    peer.require(Right::Read, &name)?;
    let map = api.messaging.map::<Json>(&name)?;

    if !follow {
        let slot = api.lists.clone().acquire_owned().await.ok();
        let json = list_json(map.list(&prefix).await?)?;
        return Ok(send_in_chunks(json, slot));
    }

    let slot = StreamSlot::take(&api)?;
    let events = map.watch_prefix(&prefix).map(|change| match change.map(described) {
        Ok(entry) if entry.value.is_some() => Event::new("put", &entry),
        Ok(entry) => Event::new("remove", &entry),
        Err(error) => Event::error(error),
    });
    Ok(slot.send(peer, events.boxed()))
}

fn list_json(entries: Vec<(String, Entry<Json>)>) -> Result<Vec<u8>, Problem> {
    let entries = Vec::from_iter(entries.into_iter().map(described));
    let bytes_of = |it: &MapEntry| it.key.len() + it.value.as_ref().map_or(0, |it| it.get().len());

    if entries.iter().map(bytes_of).sum::<usize>() > LIST_BYTES_MAX {
        let message = format!(
            "these keys and values exceed {LIST_BYTES_MAX} bytes: use a longer prefix, or `follow`"
        );
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", message));
    }
    Ok(serde_json::to_vec(&entries).map_err(MeshError::json)?)
}

/// A caller that does not read its list keeps neither the memory nor the `slot` for longer than [`LIST_SEND_TIMEOUT`].
fn send_in_chunks(json: Vec<u8>, slot: Option<OwnedSemaphorePermit>) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "application/json".to_owned()),
        (header::CONTENT_LENGTH, json.len().to_string()),
    ];
    let (mut sender, chunks) = mpsc::channel::<Result<Bytes, Infallible>>(1);

    tokio::spawn(timeout(LIST_SEND_TIMEOUT, async move {
        let _slot = slot;
        for chunk in json.chunks(CHUNK_BYTES) {
            if sender.send(Ok(Bytes::copy_from_slice(chunk))).await.is_err() {
                return;
            }
        }
    }));
    (headers, Body::from_stream(chunks)).into_response()
}

pub(super) async fn put(
    State(api): Shared,
    Extension(peer): Extension<Peer>,
    path: KeyPath,
    query: Result<Query<PutQuery>, QueryRejection>,
    body: Bytes,
) -> Answer<MapWritten> {
    let (Path((name, key)), Query(PutQuery { version, ttl_ms })) = (path?, query?);
    let changes = MapTransaction {
        expect: version.map(|version| (key.clone(), version)).into_iter().collect(),
        put: [(key, json_of(&body)?)].into(),
        ttl_ms,
        ..MapTransaction::default()
    };
    commit(&api, &peer, &name, changes).await
}

pub(super) async fn remove(
    State(api): Shared,
    Extension(peer): Extension<Peer>,
    path: KeyPath,
    query: Result<Query<RemoveQuery>, QueryRejection>,
) -> Answer<MapWritten> {
    let (Path((name, key)), Query(RemoveQuery { version })) = (path?, query?);
    let changes = MapTransaction {
        expect: version.map(|version| (key.clone(), version)).into_iter().collect(),
        remove: vec![key],
        ..MapTransaction::default()
    };
    commit(&api, &peer, &name, changes).await
}

pub(super) async fn transact(
    State(api): Shared,
    Extension(peer): Extension<Peer>,
    name: Result<Path<String>, PathRejection>,
    body: Bytes,
) -> Answer<MapWritten> {
    let bad_body = |why: String| Problem::bad_request("bad-body", why);
    // Serde would also take an array for a struct.
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(bad_body("the body must be a JSON object".to_owned()));
    }
    let changes: MapTransaction =
        serde_json::from_slice(&body).map_err(|error| bad_body(error.to_string()))?;

    if let Some(key) = changes.remove.iter().find(|key| changes.put.contains_key(*key)) {
        return Err(bad_body(format!("the key {key:?} is in both `put` and `remove`")));
    }
    commit(&api, &peer, &name?, changes).await
}

async fn commit(api: &Api, peer: &Peer, name: &str, changes: MapTransaction) -> Answer<MapWritten> {
    peer.require(Right::Write, name)?;
    let mut map = api.messaging.map::<Json>(name)?;
    if let Some(ttl_ms) = changes.ttl_ms {
        map = map.expiring(Duration::from_millis(ttl_ms.get()));
    }

    let mut transaction = map.transaction();
    for (key, version) in &changes.expect {
        transaction = transaction.expect(key, *version);
    }
    for (key, value) in &changes.put {
        transaction = transaction.put(key, value);
    }
    for key in &changes.remove {
        transaction = transaction.remove(key);
    }

    let version = transaction.commit().await?.ok_or_else(|| {
        let message =
            "a key has another version than expected, so nothing is written: read it again";
        Problem::new(StatusCode::CONFLICT, "conflict", message)
    })?;
    Ok(axum::Json(MapWritten { version }))
}

fn described((key, entry): (String, Entry<Json>)) -> MapEntry {
    MapEntry { key, value: entry.value, version: entry.version, stale: entry.is_stale }
}
