//! The clients that come from other boards: what each of them may reach.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::base::codec;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::{PublishedView, Target};
use hedgerow_core::service::networks::Protocol;
use hedgerow_sys::tasks::spawn;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{OPEN_TIMEOUT, Request, Tunnels, owner_of, pieces, session};
use crate::publish::Places;
use crate::publish::local::{LocalCall, Loopback};
use crate::publish::supervisor_socket::{
    Call, Client, Descriptions, NeighbourCall, Operation, SupervisorSocket, WITH_USAGE,
};
use crate::publish::upstream::{Port, accepts_protocol};
use crate::swarm::BulkStream;

impl Tunnels {
    /// Serves the clients of another board, until that board ends the stream.
    pub fn accept(self: &Arc<Self>, peer: NodeId, stream: BulkStream) {
        let this = self.clone();
        spawn(session::serve(stream, move |client| this.clone().serve(peer, client)));
    }

    async fn serve(
        self: Arc<Self>,
        peer: NodeId,
        mut inbound_client: yamux::Stream,
    ) -> io::Result<()> {
        let mut first = Vec::new();
        timeout(OPEN_TIMEOUT, pieces::read(&mut inbound_client, &mut first)).await??;
        let request: Request = codec::decode(&first).map_err(io::Error::other)?;
        if let Some(named) = request.named {
            return self.listeners.serve(peer, named, inbound_client).await;
        }
        let instance = request.instance.to_string();
        if let Some(requester) = request.describe_for {
            let all = self.descriptions(peer, &requester, &instance, request.with_usage).await?;
            let json = serde_json::to_vec(&all)?;
            pieces::write(&mut inbound_client, &[]).await?;
            return timeout(OPEN_TIMEOUT, pieces::write_all(&mut inbound_client, &json)).await?;
        }
        let protocol = if request.datagrams { Protocol::Udp } else { Protocol::Tcp };
        let local_call = match request.visit {
            Some(neighbour_call) => self.admit(peer, instance, neighbour_call)?,
            None => {
                let port = Port { instance, name: request.port_name.to_string() };
                self.resolve_port(peer, port, protocol, request.client)?
            }
        };
        let owner = owner_of(&local_call.instance, &local_call.call);
        if request.datagrams {
            // Datagrams are forwarded or dropped at once, so their stream never stalls.
            let server = self.local.datagrams(&local_call).await?;
            pieces::write(&mut inbound_client, &[]).await?;
            return tokio::select! {
                ended = pieces::proxy_datagrams(&server, &mut inbound_client) => ended,
                _ = self.datagram_clients.register(owner, &server.last_use) => Ok(()),
            };
        }
        // Fail at once: a client that waited for memory would still hold its receive window.
        let is_neighbour = matches!(local_call.call, Call::Visit(_));
        let _memory = timeout(Duration::ZERO, self.memory_for(owner, is_neighbour)).await?;
        let mut server = self.local.connect(&local_call).await?;
        pieces::write(&mut inbound_client, &[]).await?;
        // The board at which the client has arrived counts its bytes.
        pieces::proxy(&mut server, &mut inbound_client, &Default::default()).await
    }

    /// Resolves a client's request for a named port. Fails unless the instance runs on this board.
    fn resolve_port(
        &self,
        peer: NodeId,
        port: Port,
        protocol: Protocol,
        client: Option<Client>,
    ) -> io::Result<LocalCall> {
        let is_allowed = |it: &PublishedView| {
            accepts_protocol(it, protocol)
                && (it.scope.boards.is_empty() || it.scope.boards.contains(&peer))
        };
        let published =
            local_target(&self.published, &port, is_allowed).map(|it| (it, Loopback::Last));
        let named =
            || local_target(&self.endpoints, &port, |_| true).map(|it| (it, Loopback::Never));
        let (target, loopback) = published.or_else(named).ok_or(io::ErrorKind::NotFound)?;
        Ok(LocalCall {
            instance: port.instance,
            target,
            call: Call::Port(port.name, client),
            loopback,
        })
    }

    /// Resolves the request of a service that runs on `peer` and shares a network with `instance`. Fails unless the
    /// orders of both services allow the connection.
    pub(in crate::publish) fn admit(
        &self,
        peer: NodeId,
        instance: String,
        neighbour_call: NeighbourCall,
    ) -> io::Result<LocalCall> {
        let destination = self.neighbours.admit(peer, &instance, &neighbour_call)?;
        let target = match destination.process_ports {
            None => destination.target,
            Some(ports) => {
                ports.into_iter().find(|it| it.0 == neighbour_call.port).and_then(|(_, name)| {
                    local_target(
                        &self.endpoints,
                        &Port { instance: instance.clone(), name },
                        |_| true,
                    )
                })
            }
        };
        let target = target.ok_or(io::ErrorKind::ConnectionRefused)?;
        Ok(LocalCall {
            instance,
            target,
            call: Call::Visit(neighbour_call),
            loopback: Loopback::Last,
        })
    }

    /// The descriptions of those containers of an instance on this board that share a network with `requester`.
    pub(super) async fn descriptions(
        &self,
        peer: NodeId,
        requester: &str,
        instance: &str,
        with_usage: bool,
    ) -> io::Result<Descriptions> {
        let mut networks = self.neighbours.shared(peer, requester, instance)?;
        networks.extend(with_usage.then(|| WITH_USAGE.to_owned()));
        let folder = (self.local.folders)(instance).ok_or(io::ErrorKind::NotFound)?;
        let answer =
            SupervisorSocket::ask(&folder, instance, Operation::Describe(networks)).await?;
        Ok(answer.ok_or(io::ErrorKind::NotFound)?.value)
    }
}

fn local_target(
    places: &watch::Receiver<Places>,
    port: &Port,
    is_open: impl Fn(&PublishedView) -> bool,
) -> Option<Target> {
    let places = places.borrow();
    places.iter().find(|it| port.is(it) && is_open(it))?.target.clone().filter(|it| it.is_here)
}
