//! The task that owns the libp2p swarm.
//!
//! It waits for commands, capacity for the next event, the next decisions about paths, and the swarm. It polls the swarm only
//! when every earlier event has been handed over. This is the back-pressure: libp2p then stops reading from connections, while
//! commands still work.
//!
//! A panic anywhere in libp2p or in here, including the tasks libp2p spawns for its connections,
//! ends the swarm with [`SwarmEvent::Failed`], so that the driver can start another one.

#![expect(unreachable_code, reason = "the derived behaviour wraps an event that cannot exist")]

use std::any::Any;
use std::collections::{HashSet, VecDeque};
use std::future::Future;
use std::net::Ipv6Addr;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use hedgerow_core::base::id::NodeId;
use hedgerow_sys::tasks::spawn;
use libp2p::core::transport::{ListenerId, TransportError};
use libp2p::multiaddr::Protocol;
use libp2p::swarm::behaviour::toggle::Toggle;
use libp2p::swarm::{NetworkBehaviour, SwarmEvent as Libp2pEvent};
use libp2p::{Multiaddr, identify, mdns, ping, relay};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

use super::gate::{Gate, chain, without_peer};
use super::limits::guard;
use super::paths::punch::Punch;
use super::paths::{Paths, relays};
use super::peers::Hub;
use super::{COMMANDS_MAX, FLUSH_TIMEOUT, SwarmConfig, SwarmError, SwarmEvent, key, transport};

/// How long drops are added up before they are reported.
const DROP_REPORT_DELAY: Duration = Duration::from_millis(200);
/// How long a start waits to learn the first address that it listens on.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a start waits for each further address. The system reports all addresses at once. But it reports none for
/// an IPv6 listener if no interface has an IPv6 address.
const LISTEN_NEXT_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a shutdown may take beyond the flush.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(300);
/// TCP itself does not notice a dead peer, so libp2p's ping runs after this much silence.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// A pong that takes longer is a failure; the second in a row closes the connection.
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// Inbound substreams of one connection in negotiation.
const NEGOTIATING_MAX: usize = 16;
/// Events of one connection waiting for the swarm task.
const CONNECTION_EVENTS_MAX: usize = 2;
/// The name in identify. No peer checks it.
const IDENTIFY_PROTOCOL: &str = "/hedgerow/1";

/// A command that the handle cannot execute by itself.
pub(super) enum Command {
    /// Dial a peer that was not connected a moment ago.
    Dial {
        peer: NodeId,
        addresses: Vec<String>,
    },
    /// Give up dialling a peer that is not connected.
    Abort {
        peer: NodeId,
    },
    Shutdown {
        done: oneshot::Sender<()>,
    },
    /// Panics: in the swarm task, or in a task like those that libp2p spawns.
    #[cfg(test)]
    Panic {
        spawned: bool,
    },
}

/// The behaviours of every connection. `gate` is last: it never sees what the others refuse.
#[derive(NetworkBehaviour)]
pub(super) struct Behaviour {
    identify: identify::Behaviour,
    ping: ping::Behaviour,
    mdns: Toggle<mdns::tokio::Behaviour>,
    relay: relay::Behaviour,
    relay_client: relay::client::Behaviour,
    pub(super) punch: Punch,
    gate: Gate,
}

/// The task; see the module.
pub(super) struct Task {
    swarm: libp2p::Swarm<Behaviour>,
    hub: Arc<Hub>,
    paths: Paths,
    commands: mpsc::Receiver<Command>,
    events: mpsc::Sender<SwarmEvent>,
    /// Events that do not fit into the event channel yet.
    outbox: VecDeque<SwarmEvent>,
    drops_due: Option<Instant>,
    /// Dials since the swarm was polled last.
    dials_unpolled: usize,
    /// A task that libp2p spawned has panicked.
    panics: mpsc::Receiver<String>,
    #[cfg(test)]
    panicked: mpsc::Sender<String>,
}

/// Why the task ends.
enum End {
    /// All handles or the event receiver were dropped.
    Abandoned,
    Shutdown(oneshot::Sender<()>),
    Panic(String),
}

impl Task {
    /// Builds the swarm; it does not listen yet.
    pub(super) fn new(
        config: &SwarmConfig,
        hello_timeout: Duration,
        hub: Arc<Hub>,
        commands: mpsc::Receiver<Command>,
        events: mpsc::Sender<SwarmEvent>,
    ) -> Result<Self, SwarmError> {
        let keys = key::to_libp2p(&config.identity);
        let me = keys.public().to_peer_id();
        let transport = match transport::memory::is_wanted(&config.listen) {
            true => transport::memory::build(&keys),
            false => transport::build(&keys),
        };
        let (relayed, relay_client) = relay::client::new(me);
        let transport = transport.and_then(|it| transport::with_relays(it, relayed, &keys));
        let transport = transport.map_err(|error| SwarmError::Transport(error.to_string()))?;
        let mdns = config
            .mdns
            .then(|| mdns::tokio::Behaviour::new(mdns::Config::default(), me))
            .transpose()
            .map_err(SwarmError::Mdns)?;
        // Unadmitted peers learn our agent name and under which address we see them, but not our other addresses.
        let identify = identify::Config::new(IDENTIFY_PROTOCOL.into(), keys.public())
            .with_agent_version(config.agent.clone())
            .with_hide_listen_addrs(true)
            .with_cache_size(0);
        let ping = ping::Config::new().with_interval(PING_INTERVAL).with_timeout(PING_TIMEOUT);
        let behaviour = Behaviour {
            identify: identify::Behaviour::new(identify),
            ping: ping::Behaviour::new(ping),
            mdns: mdns.into(),
            relay: relays::server(me, &hub),
            relay_client,
            punch: Punch::new(me),
            gate: Gate::new(hub.clone(), hello_timeout),
        };
        let (panicked, panics) = mpsc::channel(1);
        let swarm_config =
            libp2p::swarm::Config::with_executor(catching_executor(panicked.clone()))
                .with_max_negotiating_inbound_streams(NEGOTIATING_MAX)
                .with_per_connection_event_buffer_size(CONNECTION_EVENTS_MAX);
        let transport = guard(transport, hub.clone());
        let swarm = libp2p::Swarm::new(transport, behaviour, me, swarm_config);
        Ok(Self {
            swarm,
            paths: Paths::new(config.identity.public(), hub.clone()),
            hub,
            commands,
            events,
            outbox: VecDeque::new(),
            drops_due: None,
            dials_unpolled: 0,
            panics,
            #[cfg(test)]
            panicked,
        })
    }

    /// Listens on all of these addresses, and waits a moment until their real forms are known. A system without
    /// IPv6 cannot listen on `/ip6/::`; this is an error only if there is no other address.
    pub(super) async fn listen(&mut self, addresses: &[String]) -> Result<(), SwarmError> {
        let mut waiting = HashSet::new();
        let mut without_ipv6 = None;
        for address in addresses {
            let parsed: Multiaddr =
                address.parse().map_err(|error: libp2p::multiaddr::Error| SwarmError::Address {
                    address: address.clone(),
                    cause: error.to_string(),
                })?;
            let on_all_of_ipv6 = parsed.iter().next() == Some(Protocol::Ip6(Ipv6Addr::UNSPECIFIED));
            match self.swarm.listen_on(parsed) {
                Ok(listener) => drop(waiting.insert(listener)),
                Err(error) if on_all_of_ipv6 && transport::is_family_missing(&error) => {
                    tracing::debug!(%address, "not listening: this system has no IPv6");
                    without_ipv6 = Some(listen_error(address.clone(), &error));
                }
                Err(error) => return Err(listen_error(address.clone(), &error)),
            }
        }
        if waiting.is_empty()
            && let Some(error) = without_ipv6
        {
            return Err(error);
        }
        self.await_addresses(waiting).await;
        Ok(())
    }

    /// An address that comes too late is still announced by its event.
    async fn await_addresses(&mut self, mut waiting: HashSet<ListenerId>) {
        let mut time_limit = LISTEN_TIMEOUT;
        while !waiting.is_empty() {
            let Ok(event) = timeout(time_limit, self.swarm.select_next_some()).await else {
                return;
            };
            if let Libp2pEvent::NewListenAddr { listener_id, .. } = &event {
                waiting.remove(listener_id);
                time_limit = LISTEN_NEXT_TIMEOUT;
            }
            self.on_event(event);
        }
    }

    /// Runs until the end, and reports a panic as the last event.
    pub(super) async fn supervise(self) {
        let events = self.events.clone();
        let reason = match AssertUnwindSafe(self.run()).catch_unwind().await {
            Ok(None) => return,
            Ok(Some(reason)) => reason,
            Err(panic) => panic_text(&*panic),
        };
        // An error means that there is no receiver. The panic hook has printed the text anyway.
        let _ignored = events.send(SwarmEvent::Failed { reason }).await;
    }

    /// Runs until the end. Returns the text of a panic, if there was one.
    async fn run(mut self) -> Option<String> {
        match self.work().await {
            End::Abandoned => None,
            End::Panic(reason) => Some(reason),
            End::Shutdown(done) => {
                let ports_closed = self.paths.close_ports();
                self.disconnect_all().await;
                ports_closed.await;
                drop(self);
                // An error means that the caller did not wait.
                let _sent_or_closed = done.send(());
                None
            }
        }
    }

    async fn work(&mut self) -> End {
        let (events, hub) = (self.events.clone(), self.hub.clone());
        loop {
            let drops_due = self.drops_due.unwrap_or_else(Instant::now);
            tokio::select! {
                biased;
                Some(reason) = self.panics.recv() => return End::Panic(reason),
                command = self.commands.recv() => match command {
                    None => return End::Abandoned,
                    Some(Command::Shutdown { done }) => return End::Shutdown(done),
                    Some(Command::Dial { peer, addresses }) => self.dial(peer, addresses),
                    Some(Command::Abort { peer }) => self.abort(&peer),
                    #[cfg(test)]
                    Some(Command::Panic { spawned: false }) => panic!("planted"),
                    #[cfg(test)]
                    Some(Command::Panic { spawned: true }) => {
                        catching_executor(self.panicked.clone())(Box::pin(async { panic!("planted") }));
                    }
                },
                capacity = events.reserve(), if !self.outbox.is_empty() => {
                    let (Ok(capacity), Some(event)) = (capacity, self.outbox.pop_front()) else {
                        return End::Abandoned;
                    };
                    capacity.send(event);
                },
                () = events.closed(), if self.outbox.is_empty() => return End::Abandoned,
                () = hub.dropped(), if self.drops_due.is_none() => {
                    self.drops_due = Some(Instant::now() + DROP_REPORT_DELAY);
                },
                () = sleep_until(drops_due), if self.drops_due.is_some() => {
                    self.drops_due = None;
                    self.report_drops();
                },
                () = self.paths.due(), if self.outbox.is_empty() => {
                    self.dials_unpolled = 0;
                    self.paths.tick(&mut self.swarm, &mut self.outbox);
                },
                event = self.swarm.select_next_some(), if self.outbox.is_empty() => {
                    self.dials_unpolled = 0;
                    self.on_event(event);
                },
            }
        }
    }

    /// Flushes and closes all connections. Events are no longer handed over.
    async fn disconnect_all(&mut self) {
        self.hub.peers().iter().for_each(|peer| peer.leave());
        let all_gone = async {
            while self.swarm.connected_peers().next().is_some() {
                self.swarm.select_next_some().await;
            }
        };
        // Connections that are still open by then are cut off.
        let _ignored = timeout(FLUSH_TIMEOUT + SHUTDOWN_GRACE, all_gone).await;
    }

    fn dial(&mut self, peer: NodeId, addresses: Vec<String>) {
        // Each dial may queue a failure event, and the receiver is not reading events now.
        if self.dials_unpolled >= COMMANDS_MAX {
            return;
        }
        self.dials_unpolled += 1;
        self.paths.dial(&mut self.swarm, peer, &addresses);
    }

    fn abort(&mut self, peer: &NodeId) {
        self.paths.abort(peer);
        if let Some(peer_id) = key::peer_id(peer) {
            // An error means that there was no connection. Only dials are to be aborted here.
            let _not_connected = self.swarm.disconnect_peer_id(peer_id);
        }
    }

    fn report_drops(&mut self) {
        for peer in self.hub.peers() {
            let frames = peer.take_dropped();
            if frames > 0 {
                self.outbox.push_back(SwarmEvent::Dropped { peer: peer.id, frames });
            }
        }
    }

    fn on_event(&mut self, event: Libp2pEvent<BehaviourEvent>) {
        self.paths.on_event(&mut self.swarm, &event);
        match event {
            Libp2pEvent::Behaviour(event) => self.on_behaviour_event(event),
            Libp2pEvent::NewListenAddr { address, .. }
            | Libp2pEvent::ExpiredListenAddr { address, .. }
                if is_link_local(&address) || relays::is_circuit(&address) => {}
            Libp2pEvent::NewListenAddr { address, .. } => {
                let address = without_peer(&address);
                self.hub.set_listening(|all| all.push(address.clone()));
                self.outbox.push_back(SwarmEvent::Listening { address });
            }
            Libp2pEvent::ExpiredListenAddr { address, .. } => {
                self.not_listening(&address, "the address left its interface");
            }
            Libp2pEvent::ListenerClosed { addresses, reason, .. } => {
                let reason = match &reason {
                    Ok(()) => "the listener ended".into(),
                    Err(error) => chain(error),
                };
                for address in addresses.iter().filter(|it| !relays::is_circuit(it)) {
                    self.not_listening(address, &reason);
                }
            }
            _ => {}
        }
    }

    fn not_listening(&mut self, address: &Multiaddr, reason: &str) {
        let address = without_peer(address);
        self.hub.set_listening(|all| all.retain(|known| *known != address));
        self.outbox.push_back(SwarmEvent::NotListening { address, reason: reason.into() });
    }

    fn on_behaviour_event(&mut self, event: BehaviourEvent) {
        match event {
            BehaviourEvent::Gate(SwarmEvent::Asked { peer, stream }) => {
                self.paths.answer(peer, stream)
            }
            BehaviourEvent::Gate(event) => self.outbox.push_back(event),
            BehaviourEvent::Identify(event) => self.swarm.behaviour_mut().gate.on_identify(&event),
            BehaviourEvent::Ping(ping::Event { connection, result: Err(failure), .. })
                if !matches!(failure, ping::Failure::Unsupported) =>
            {
                self.swarm.close_connection(connection);
            }
            BehaviourEvent::Mdns(mdns::Event::Discovered(found)) => {
                for (peer, address) in found {
                    let Some(peer) = key::node_id(&peer) else { continue };
                    let address = without_peer(&address);
                    self.outbox.push_back(SwarmEvent::Discovered { peer, address });
                }
            }
            _ => {}
        }
    }
}

/// Such an IPv6 address is useless without the name of an interface, which a multiaddr does not have. Docker
/// adds one for each container that it starts.
fn is_link_local(address: &Multiaddr) -> bool {
    matches!(address.iter().next(), Some(Protocol::Ip6(ip)) if ip.is_unicast_link_local())
}

/// Spawns libp2p's tasks on tokio. A panic in one would leave a connection that is dead but listed.
fn catching_executor(
    panicked: mpsc::Sender<String>,
) -> impl Fn(Pin<Box<dyn Future<Output = ()> + Send>>) + Send {
    move |task| {
        let panicked = panicked.clone();
        spawn(async move {
            if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
                // If the channel is full, another panic is being reported already.
                let _ignored = panicked.try_send(panic_text(&*panic));
            }
        });
    }
}

fn listen_error(address: String, error: &TransportError<std::io::Error>) -> SwarmError {
    match error {
        TransportError::MultiaddrNotSupported(_) => {
            SwarmError::Address { address, cause: "neither QUIC nor TCP".into() }
        }
        TransportError::Other(error) if transport::is_port_in_use(error) => {
            SwarmError::PortInUse { address }
        }
        TransportError::Other(error) => SwarmError::Listen { address, cause: chain(error) },
    }
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "panic".into())
}
