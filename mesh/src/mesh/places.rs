//! The addresses of services, now and after each move.

use std::collections::BTreeMap;
use std::fmt;

use futures::stream::{self, BoxStream, StreamExt as _};
use hedgerow_core::interface::io::{Command, Reply, ResolvedView};
use hedgerow_core::trust::record::Name;

use super::{Mesh, MeshError};
use crate::agent::{AskError, Client};

/// The address of a service. `Display` writes `host:port` of its first port.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Resolved {
    /// The name of the board that runs it.
    pub board: String,
    /// The epoch that it runs under. Ignore messages of the service with a lower epoch: they are out of date.
    pub epoch: u64,
    /// `host:port` for each port name.
    pub endpoints: BTreeMap<String, String>,
}

impl Resolved {
    pub(super) fn new(view: ResolvedView) -> Self {
        Self { board: view.name, epoch: view.epoch, endpoints: view.endpoints }
    }

    /// `http://host:port` of its port `http`, or of its first one.
    pub fn url(&self) -> String {
        let port = self.endpoints.get("http").or(self.endpoints.values().next());
        format!("http://{}", port.map(String::as_str).unwrap_or_default())
    }
}

impl fmt::Display for Resolved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.endpoints.values().next().map(String::as_str).unwrap_or_default())
    }
}

impl Mesh {
    /// Returns the current address of a service. A takeover changes the address, so ask again when a connection
    /// breaks.
    ///
    /// # Errors
    /// [`MeshError::Refused`] with the code `not-found` or `not-serving`: try again in a moment. A service
    /// without a named port cannot be resolved.
    pub async fn resolve(&self, service: &str) -> Result<Resolved, MeshError> {
        Ok(resolve(&self.client, Name::capped(service)).await?)
    }

    /// Returns the address of a service now, and again after each change. The stream ends when this node
    /// stops.
    ///
    /// ```no_run
    /// # async fn example(mesh: hedgerow::Mesh) -> anyhow::Result<()> {
    /// use futures::StreamExt;
    ///
    /// let mut places = mesh.follow("shop");
    /// while let Some(place) = places.next().await {
    ///     println!("shop runs on {}: {}", place.board, place.url());
    /// }
    /// # Ok(()) }
    /// ```
    pub fn follow(&self, service: &str) -> BoxStream<'static, Resolved> {
        let (client, name) = (self.client.clone(), Name::capped(service));
        let (mut moves, members) = (client.moves(), self.members.clone());
        moves.mark_changed();
        let last: Option<Resolved> = None;
        let places = stream::unfold((client, name, moves, members, last), async |mut state| {
            let (client, name, moves, members, last) = &mut state;
            loop {
                // A board that was declared down may be back, with the service.
                tokio::select! {
                    changed = moves.changed() => changed.ok()?,
                    changed = members.changed() => changed.ok()?,
                }
                match resolve(client, name.clone()).await {
                    Ok(place) if last.as_ref() != Some(&place) => {
                        *last = Some(place.clone());
                        return Some((place, state));
                    }
                    Err(AskError::Gone(_)) => return None,
                    Ok(_) | Err(AskError::Refused(_)) => {}
                }
            }
        });
        places.boxed()
    }
}

pub(super) async fn resolve(client: &Client, service: Name) -> Result<Resolved, AskError> {
    match client.answer(Command::Resolve(service)).await? {
        Reply::Resolved(view) => Ok(Resolved::new(view)),
        _ => Err(AskError::bug()),
    }
}
