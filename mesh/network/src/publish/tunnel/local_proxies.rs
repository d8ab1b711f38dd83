//! Programs of this board reach a service in another network at a local proxy: a port on loopback that leads into a tunnel.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, PoisonError};

use hedgerow_core::base::id::NodeId;
use hedgerow_core::interface::io::ResolvedView;
use hedgerow_core::service::networks::Protocol;
use hedgerow_core::trust::ticket::host_in;
use hedgerow_sys::tasks::spawn;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::{OPEN_TIMEOUT, Tunnels};
use crate::publish::upstream::{Destination, Port, Upstream};
use crate::publish::{Faults, Frontend, tcp};

/// The maximum number of loopback ports that `resolve` keeps open.
const LOCAL_PROXIES_MAX: usize = 128;

impl Tunnels {
    /// Replaces the addresses that this board cannot reach by loopback ports that lead into a tunnel.
    pub async fn make_reachable(self: &Arc<Self>, view: &mut ResolvedView) {
        if !self.is_in_other_network(view.node).await {
            return;
        }
        let instance = view.instances.first().map_or(&view.service, |first| &first.service).clone();
        for (name, address) in &mut view.endpoints {
            if self.is_reachable(&view.node, address).await {
                continue;
            }
            match self.local_proxy(Port { instance: instance.clone(), name: name.clone() }) {
                Ok(port) => *address = format!("{}:{port}", Ipv4Addr::LOCALHOST),
                Err(error) => tracing::warn!(%error, "cannot open a port for a tunnel"),
            }
        }
    }

    /// Connects this program to a port of one instance, through a tunnel if it runs on another board. Boards below
    /// wire version 4 get a tunnel only if that is needed.
    ///
    /// # Errors
    /// The instance lacks that port, refuses, or does not answer in time.
    pub async fn connect(self: &Arc<Self>, to: &ResolvedView, port: &str) -> io::Result<TcpStream> {
        let address = to.endpoints.get(port).ok_or(io::ErrorKind::NotFound)?;
        if to.node == self.swarm().id() {
            let stream = timeout(tcp::CONNECT_TIMEOUT, TcpStream::connect(address)).await??;
            tcp::keep_alive(&stream);
            return Ok(stream);
        }
        // A local proxy would accept the connection even if the instance is gone.
        let mut upstream =
            self.upstream_for(Port { instance: to.service.clone(), name: port.to_owned() });
        let route = upstream.routes().pop().filter(|route| route.target.epoch == to.epoch);
        let route = route.ok_or(io::ErrorKind::ConnectionAborted)?;
        let server = timeout(OPEN_TIMEOUT, tcp::open(&upstream, route.clone(), None)).await??;
        let (stream, client) = loopback_pair().await?;
        spawn(async move { tcp::proxy(client, server, &upstream, &route, Arc::default()).await });
        Ok(stream)
    }

    /// Whether that board is in another network.
    async fn is_in_other_network(&self, node: NodeId) -> bool {
        if self.is_needed(&node) {
            // The board may be on this LAN. Without a link, the tunnel tries again for each client.
            let _linked_or_not = timeout(OPEN_TIMEOUT / 2, self.swarm().reach(node)).await;
        }
        self.is_needed(&node)
    }

    /// Whether this address of a board in another network can be reached without a tunnel.
    async fn is_reachable(&self, node: &NodeId, address: &str) -> bool {
        let swarm = self.swarm();
        let paths = swarm.seen();
        let is_public = swarm.plan().contacts.get(node).is_some_and(|it| it.is_public);
        let route = paths.routes.get(node).filter(|_| is_public);
        let public_host = route.and_then(|route| host_in(&route.address));
        // The NAT of a cloud server forwards all ports. A home router may forward only the port of the mesh.
        let connect = || timeout(OPEN_TIMEOUT / 8, tcp::connect(vec![address.to_owned()]));
        address.rsplit_once(':').map(|(host, _)| host) == public_host.as_deref()
            && (route.is_some_and(|it| !it.ends_at_nat) || matches!(connect().await, Ok(Ok(_))))
    }

    fn upstream_for(self: &Arc<Self>, port: Port) -> Upstream {
        Upstream::new(Destination::Instance(port), self.endpoints.clone(), Some(self.clone()))
    }

    /// Closes the ports that `resolve` has given out, and the listeners. Call it when the board ends.
    pub fn close(&self) {
        self.listeners.close();
        self.local_proxies.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// The loopback port that leads to a port of an instance, wherever the instance runs.
    fn local_proxy(self: &Arc<Self>, port: Port) -> io::Result<u16> {
        let upstream = self.upstream_for(port);
        let mut all = self.local_proxies.lock().unwrap_or_else(PoisonError::into_inner);
        let (port, frontend) =
            match all.iter().position(|(_, frontend)| frontend[0].to == upstream.to) {
                Some(known) => all.remove(known),
                None => {
                    let host = IpAddr::from(Ipv4Addr::LOCALHOST);
                    let listener = crate::publish::listen((host, 0).into())?;
                    let port = listener.local_addr()?.port();
                    let open = |(protocol, listener)| {
                        Frontend::open(
                            (port, host, protocol),
                            listener,
                            upstream.clone(),
                            Faults::default(),
                            &self.capacity,
                        )
                    };
                    (port, [(Protocol::Tcp, Some(listener)), (Protocol::Udp, None)].map(open))
                }
            };
        all.push((port, frontend));
        if all.len() > LOCAL_PROXIES_MAX {
            all.remove(0);
        }
        Ok(port)
    }
}

/// Both ends of a new connection on loopback.
async fn loopback_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let near = TcpStream::connect(listener.local_addr()?).await?;
    let (far, from) = listener.accept().await?;
    // Another program may have connected first.
    match from == near.local_addr()? {
        true => Ok((near, far)),
        false => Err(io::ErrorKind::AddrInUse.into()),
    }
}
