//! The addresses and states of services, now and after each move.

use std::collections::BTreeMap;
use std::fmt;

use futures::stream::{self, BoxStream, StreamExt as _};
use hedgerow_core::interface::io::{Command, Reply, ResolvedView};
use hedgerow_core::trust::record::Name;
use hedgerow_network::publish::RouteView;
use tokio::sync::watch;

use super::{InstanceView, Members, Mesh, MeshError, NodeId, ServiceState};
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
    /// The id of the board that runs it.
    pub node: NodeId,
    /// The number of the replica or shard, from 0. Each one has its own epochs.
    pub ordinal: u16,
}

impl Resolved {
    /// The address of an instance, as this board can reach it.
    async fn of(client: &Client, mut view: ResolvedView) -> Self {
        client.tunnels().make_reachable(&mut view).await;
        let ResolvedView { name: board, epoch, endpoints, node, ordinal, .. } = view;
        Self { board, epoch, endpoints, node, ordinal }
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
    /// Returns the current address of a service. A takeover changes the address, so ask again when a connection breaks.
    /// Calls rotate over replicas and shards by their weights; a name such as `web.2` means one instance, and `web.0`
    /// the first.
    ///
    /// # Errors
    /// [`MeshError::Refused`] with the code `not-found` or `not-serving`: try again in a moment. A service
    /// without a named port cannot be resolved.
    pub async fn resolve(&self, service: &str) -> Result<Resolved, MeshError> {
        let name = Name::capped(service);
        let mut serving = instances(&self.client, name.clone()).await?;
        let picked = self.client.tunnels().picker(&name, "").take(&mut serving);
        let view = picked.ok_or_else(AskError::bug)?;
        Ok(Resolved::of(&self.client, view).await)
    }

    /// Returns the address of a service now, and again after each change. The stream ends when this node
    /// stops. Of several replicas or shards, it follows one for as long as that one serves.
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
        let start = (self.share(), Name::capped(service), self.moves(), None::<Resolved>);
        let places = stream::unfold(start, async |mut state| {
            let (mesh, name, moves, last) = &mut state;
            loop {
                moves.next().await?;
                let mut serving = match instances(&mesh.client, name.clone()).await {
                    Ok(serving) => serving,
                    Err(AskError::Gone(_)) => return None,
                    // No instance serves now. The next move may change that.
                    Err(AskError::Refused(_)) => continue,
                };

                // The stream stays with its instance for as long as that one serves.
                let followed = last.as_ref().map(|last| last.ordinal);
                let same = serving.iter().find(|view| Some(view.ordinal) == followed).cloned();
                let view =
                    same.or_else(|| mesh.client.tunnels().picker(name, "").take(&mut serving))?;

                let place = Resolved::of(&mesh.client, view).await;
                if last.as_ref() != Some(&place) {
                    *last = Some(place.clone());
                    return Some((place, state));
                }
            }
        });
        places.boxed()
    }

    /// Returns what each service of the mesh is doing now, and again after each change, on whichever board. A slow reader
    /// gets only the newest change of each service. The stream ends when this node stops.
    ///
    /// ```no_run
    /// # async fn example(mesh: hedgerow::Mesh) {
    /// use futures::StreamExt;
    /// use hedgerow::mesh::ServiceState;
    ///
    /// let mut changes = mesh.service_changes();
    /// while let Some(change) = changes.next().await {
    ///     if change.state == Some(ServiceState::Running) {
    ///         println!("{} runs on {}", change.service, change.board);
    ///     }
    /// }
    /// # }
    /// ```
    pub fn service_changes(&self) -> BoxStream<'static, ServiceChange> {
        let start = (self.client.clone(), self.moves(), BTreeMap::new());
        let batches = stream::unfold(start, async |(client, mut moves, before)| {
            moves.next().await?;
            let Ok(Reply::Instances(views)) = client.ask(Command::Instances).await else {
                return None;
            };

            let named = |view: InstanceView| (view.instance.clone(), ServiceChange::of(view));
            let now = views.into_iter().map(named).collect();
            Some((stream::iter(changes(&before, &now)), (client, moves, now)))
        });
        batches.flatten().boxed()
    }

    /// Each port of each service, and how this board spreads its clients: those of published ports, and those of [`Mesh::client`].
    ///
    /// # Errors
    /// [`MeshError::Gone`]: this board has stopped.
    pub async fn routes(&self) -> Result<Vec<RouteView>, MeshError> {
        Ok(self.client.routes().await?)
    }

    pub(super) fn moves(&self) -> Moves {
        Moves::new(&self.client, self.members.clone())
    }
}

/// What a service is doing after a change; see [`Mesh::service_changes`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ServiceChange {
    /// The name of the service.
    pub service: String,
    /// Its state. None: it was removed.
    pub state: Option<ServiceState>,
    /// The name of its board.
    pub board: String,
    /// The epoch that it runs under.
    pub epoch: u64,
}

impl ServiceChange {
    fn of(view: InstanceView) -> Self {
        let state = Some(view.service_state());
        Self { service: view.instance, state, board: view.active, epoch: view.epoch }
    }
}

type ByName = BTreeMap<String, ServiceChange>;

fn changes(before: &ByName, now: &ByName) -> Vec<ServiceChange> {
    let removed = before.values().filter(|old| !now.contains_key(&old.service));
    let removed = removed.map(|old| ServiceChange { state: None, ..old.clone() });
    let changed = now.values().filter(|new| before.get(&new.service) != Some(new));
    removed.chain(changed.cloned()).collect()
}

/// Says when a service may have another state or another board.
#[derive(Debug)]
pub(super) struct Moves {
    table: watch::Receiver<u64>,
    members: watch::Receiver<Members>,
}

impl Moves {
    pub(super) fn new(client: &Client, members: watch::Receiver<Members>) -> Self {
        let mut table = client.moves();
        table.mark_changed();
        Self { table, members }
    }

    /// Waits for the next such moment. The first call returns at once. None: the node has stopped.
    pub(super) async fn next(&mut self) -> Option<()> {
        // A board that was declared down may be back, with the service.
        tokio::select! {
            changed = self.table.changed() => changed.ok(),
            changed = self.members.changed() => changed.ok(),
        }
    }
}

/// The instances that this name means and that serve: one at least. Their addresses are those that their boards announce.
pub(super) async fn instances(client: &Client, name: Name) -> Result<Vec<ResolvedView>, AskError> {
    match client.ask(Command::Resolve(name)).await? {
        Reply::Resolved(view) => Ok(view.instances),
        Reply::Error(error) => Err(AskError::Refused(error)),
        _ => Err(AskError::bug()),
    }
}
