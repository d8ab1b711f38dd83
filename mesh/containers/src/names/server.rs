//! The name server of the containers. It runs in the supervisor, with sockets inside each container, and has no cache.
//!
//! The server resolves the containers of its own service and of other services (neighbours), if they share a network
//! with the querying container. All other queries are forwarded.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::service::networks::{Member, OWN, Protocol};
use hedgerow_network::publish::supervisor_socket::NeighbourView;
use hedgerow_sys::tasks::spawn;
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, PTR};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::names_of;
use super::upstream::{self, Upstream};
use crate::network::{BOARD, Host, NameSockets, Peer};
use crate::supervisor_socket::AgentLink;

const TTL_S: u32 = 10;
/// The maximum number of addresses in an answer. The answer then fits into the 512 bytes that every client accepts.
const ADDRESSES_MAX: usize = 12;
/// The maximum number of queries of one container that wait for other servers, and of its TCP connections.
const WAITING_MAX: usize = 256;
const QUESTION_BYTES_MAX: usize = 4096;
/// Programs such as nginx end if a name is unknown at their start. So after its start, the server waits this long for the agent's
/// list of neighbours.
const NEIGHBOUR_WAIT: Duration = Duration::from_secs(2);
/// A TCP connection without a query is closed after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause when no file descriptor is free.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The server of one host.
struct Server {
    agent_link: Arc<AgentLink>,
    number: usize,
    upstream: Upstream,
    permits: Arc<Semaphore>,
    began: Instant,
    /// Whether the host is in a network that other compose files can join.
    has_named_network: bool,
}

/// Starts the server of each host of the layout.
pub(crate) fn start(agent_link: &Arc<AgentLink>, sockets: Vec<NameSockets>) -> io::Result<()> {
    for (number, (udp, tcp)) in sockets.into_iter().enumerate() {
        udp.set_nonblocking(true)?;
        tcp.set_nonblocking(true)?;
        let name = &agent_link.router.layout.hosts[number].member.name;
        let plan = agent_link.group.plan();
        let own = plan.containers.iter().find(|it| it.container.name == *name);
        let upstream = Upstream::new(own.map_or(&[], |it| &it.container.dns));
        let (permits, began) = (Arc::new(Semaphore::new(WAITING_MAX)), Instant::now());
        let networks = own.map(|it| it.container.options().networks).unwrap_or_default();
        let has_named_network = networks.keys().any(|name| !name.starts_with(OWN));
        let server = Arc::new(Server {
            agent_link: agent_link.clone(),
            number,
            upstream,
            permits,
            began,
            has_named_network,
        });
        spawn(server.clone().datagrams(Arc::new(UdpSocket::from_std(udp)?)));
        spawn(server.connections(TcpListener::from_std(tcp)?));
    }
    Ok(())
}

impl Server {
    async fn datagrams(self: Arc<Self>, socket: Arc<UdpSocket>) {
        let mut buffer = vec![0; QUESTION_BYTES_MAX];
        loop {
            // An error is about an earlier datagram.
            let Ok((length, client)) = socket.recv_from(&mut buffer).await else { continue };
            let (this, socket, question) =
                (self.clone(), socket.clone(), buffer[..length].to_vec());
            spawn(async move {
                let answer = this.answer(&question, Protocol::Udp).await?;
                socket.send_to(&answer, client).await.ok()
            });
            // The tasks of a flood must not pile up.
            tokio::task::yield_now().await;
        }
    }

    async fn connections(self: Arc<Self>, listener: TcpListener) {
        let permits = Arc::new(Semaphore::new(WAITING_MAX));
        while let Ok(permit) = permits.clone().acquire_owned().await {
            match listener.accept().await {
                Ok((client, _)) => {
                    let this = self.clone();
                    spawn(async move { (this.serve_tcp(client).await, permit) });
                }
                Err(_) => sleep(ACCEPT_RETRY_DELAY).await,
            }
        }
    }

    async fn serve_tcp(&self, mut client: TcpStream) -> io::Result<()> {
        loop {
            let question = timeout(IDLE_TIMEOUT, upstream::read(&mut client)).await??;
            let answer =
                self.answer(&question, Protocol::Tcp).await.ok_or(io::ErrorKind::InvalidData)?;
            timeout(IDLE_TIMEOUT, upstream::write(&mut client, &answer)).await??;
        }
    }

    /// Answers a query. None: the bytes are not a valid query.
    async fn answer(&self, bytes: &[u8], protocol: Protocol) -> Option<Vec<u8>> {
        let question = Message::from_vec(bytes)
            .ok()
            .filter(|it| it.metadata.message_type == MessageType::Query)?;
        let query = question.queries.first().filter(|_| question.metadata.op_code == OpCode::Query);
        if let Some(records) = query.and_then(|query| self.lookup(query)) {
            return response(&question, ResponseCode::NoError, records);
        }
        let Ok(_permit) = self.permits.try_acquire() else {
            return response(&question, ResponseCode::ServFail, Vec::new());
        };
        let mut neighbours = self.agent_link.neighbours();
        // The orders of neighbours may arrive shortly after the first list. External names have a dot, and need not
        // wait for these orders.
        let may_be_neighbour =
            query.is_some_and(|it| it.name.num_labels() == 1) && self.has_named_network;
        while may_be_neighbour || neighbours.borrow().is_none() {
            if !matches!(
                timeout_at(self.began + NEIGHBOUR_WAIT, neighbours.changed()).await,
                Ok(Ok(()))
            ) {
                break;
            }
            if let Some(records) = query.and_then(|query| self.lookup(query)) {
                return response(&question, ResponseCode::NoError, records);
            }
        }
        let router = &self.agent_link.router;
        let has_egress =
            router.layout.primary_network(self.host()).is_some_and(|(net, _)| !net.is_internal);
        let forwarded = match router.namespace_of(&self.host().member.name) {
            Some(namespace) => self.upstream.ask(bytes, protocol, namespace, has_egress).await,
            None => None,
        };
        forwarded.or_else(|| response(&question, ResponseCode::ServFail, Vec::new()))
    }

    fn host(&self) -> &Host {
        &self.agent_link.router.layout.hosts[self.number]
    }

    /// The records for a name or an address in the networks of the host. None: the name or address is unknown there.
    fn lookup(&self, query: &Query) -> Option<Vec<Record>> {
        let record = |data| Record::from_rdata(query.name.clone(), TTL_S, data);
        if query.query_type == RecordType::PTR {
            let IpAddr::V4(ip) = query.name.parse_arpa_name().ok()?.addr() else { return None };
            let name = Name::from_ascii(format!("{}.", self.name_at(ip)?)).ok()?;
            return Some(vec![record(RData::PTR(PTR(name)))]);
        }
        // An alias may be a public domain, whose other records a certificate client needs.
        let is_ours = [RecordType::A, RecordType::AAAA, RecordType::MX].contains(&query.query_type);
        if !is_ours && query.name.num_labels() > 1 {
            return None;
        }
        let addresses = self.addresses(query.name.to_ascii().trim_end_matches('.'));
        let wanted =
            addresses.iter().filter(|_| query.query_type == RecordType::A).take(ADDRESSES_MAX);
        (!addresses.is_empty()).then(|| wanted.map(|ip| record(RData::A(A(*ip)))).collect())
    }

    /// The addresses for a name. The own service has priority over neighbours, and running neighbours have priority
    /// over the others.
    fn addresses(&self, name: &str) -> Vec<Ipv4Addr> {
        let (router, client) = (&self.agent_link.router, &self.host().member);
        let network_of =
            |other: &Member| client.shared(other).find(|it| other.is_called(it, name)).cloned();
        let own = router.layout.hosts.iter();
        let own: Vec<_> =
            own.filter_map(|it| router.layout.address_in(it, &network_of(&it.member)?)).collect();
        let plan = self.agent_link.group.plan();
        let mut on_board = plan.containers.iter().filter(|it| it.container.host_network);
        if !own.is_empty() {
            return own;
        } else if on_board
            .any(|it| names_of(&it.container).any(|own| own.eq_ignore_ascii_case(name)))
        {
            return vec![BOARD];
        }
        let neighbours = self.agent_link.neighbours();
        let neighbours = neighbours.borrow();
        let virtual_ip = |(neighbour, member): (&NeighbourView, &Member)| {
            let peer = Peer::new(&network_of(member)?, &neighbour.instance, &member.name);
            Some((router.virtual_ip(&peer).ok()?, neighbour.runs))
        };
        let members = neighbours
            .iter()
            .flatten()
            .flat_map(|neighbour| neighbour.members.iter().map(move |it| (neighbour, it)));
        let found: Vec<_> = members.filter_map(virtual_ip).collect();
        let one_runs = found.iter().any(|(_, runs)| *runs);
        let mut found: Vec<_> =
            found.into_iter().filter(|(_, runs)| *runs || !one_runs).map(|it| it.0).collect();
        // Rotates the list to balance the load over replicas, because many programs use only the first address.
        let offset = self.began.elapsed().subsec_micros() as usize % found.len().max(1);
        found.rotate_left(offset);
        found
    }

    /// The name of a container with its network, as docker answers.
    fn name_at(&self, ip: Ipv4Addr) -> Option<String> {
        let router = &self.agent_link.router;
        let (net, _) =
            router.layout.endpoints(self.host()).find(|(net, _)| net.subnet.contains(&ip))?;
        let name = match router.layout.host_at(ip) {
            Some(host) => {
                format!("{}-{}-1", self.agent_link.group.plan().service_name(), host.member.name)
            }
            None => {
                let (peer, neighbours) = (router.peer_at(ip)?, self.agent_link.neighbours());
                let neighbours = neighbours.borrow();
                let neighbour =
                    neighbours.iter().flatten().find(|it| it.instance == peer.instance)?;
                let docker_name = format!("{}-{}-1", neighbour.service, peer.member);
                let is_known =
                    neighbour.members.iter().any(|it| it.is_called(&net.name, &docker_name));
                if is_known { docker_name } else { peer.member }
            }
        };
        Some(format!("{name}.{}", net.name))
    }
}

fn response(question: &Message, code: ResponseCode, records: Vec<Record>) -> Option<Vec<u8>> {
    let mut answer = Message::error_msg(question.metadata.id, question.metadata.op_code, code);
    answer.metadata.recursion_desired = question.metadata.recursion_desired;
    answer.metadata.recursion_available = true;
    answer.add_queries(question.queries.iter().take(1).cloned()).add_answers(records);
    answer.to_vec().ok()
}
