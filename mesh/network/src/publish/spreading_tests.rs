//! A port with several instances behind it, on loopback.

use hedgerow_core::base::id::{NodeId, PublicKey};
use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(30);

fn board(ordinal: u8) -> NodeId {
    PublicKey([ordinal; 32])
}

/// An instance of `web` on a board of its own. It answers each byte and each datagram with its ordinal.
async fn instance(ordinal: u8) -> PublishedView {
    let (listener, datagrams) = loop {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        if let Ok(datagrams) = UdpSocket::bind(listener.local_addr().unwrap()).await {
            break (listener, datagrams);
        }
    };
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                while client.read_u8().await.is_ok() && client.write_u8(ordinal).await.is_ok() {}
            });
        }
    });
    tokio::spawn(async move {
        while let Ok((_, client)) = datagrams.recv_from(&mut [0]).await {
            datagrams.send_to(&[ordinal], client).await.unwrap();
        }
    });
    let (node, hosts) = (board(ordinal), Vec::new());
    PublishedView {
        service: if ordinal == 0 { "web".to_owned() } else { format!("web.{ordinal}") },
        ordinal: ordinal.into(),
        name: "http".to_owned(),
        port: 80,
        target: Some(Target {
            node,
            epoch: 1,
            address,
            is_here: false,
            hosts,
            is_unsteady: false,
            dial: Default::default(),
        }),
        addresses: Vec::new(),
        scope: Default::default(),
    }
}

/// The published port of `web`.
struct Web {
    address: SocketAddr,
    places: watch::Sender<Places>,
    _frontend: [Frontend; 2],
}

impl Web {
    async fn with(count: u8) -> (Self, Vec<PublishedView>) {
        Self::at(80, count, &Capacity::new(64)).await
    }

    async fn at(port: u16, count: u8, capacity: &Capacity) -> (Self, Vec<PublishedView>) {
        let mut all = futures::future::join_all((0..count).map(instance)).await;
        all.iter_mut().for_each(|it| it.port = port);
        let listener = listen((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = listener.local_addr().unwrap();
        let places = watch::Sender::new(Places::new(all.clone(), (0..count).map(board)));
        let open = |(protocol, listener)| {
            let upstream =
                Upstream::new(Destination::of(&all[0], protocol), places.subscribe(), None);
            let at = (address.port(), address.ip(), protocol);
            Frontend::open(at, listener, upstream, Faults::default(), capacity)
        };
        let frontend = [(Protocol::Tcp, Some(listener)), (Protocol::Udp, None)].map(open);
        (Self { address, places, _frontend: frontend }, all)
    }

    fn set_routes(&self, ports: &[PublishedView], up: &[u8]) {
        self.places.send_replace(Places::new(ports.to_vec(), up.iter().copied().map(board)));
    }

    /// Opens `count` connections. Returns them by the ordinal of their instance.
    async fn clients(&self, count: usize) -> BTreeMap<u8, TcpStream> {
        let mut clients = BTreeMap::new();
        for _ in 0..count {
            let mut client = TcpStream::connect(self.address).await.unwrap();
            clients.insert(query_ordinal(&mut client).await.unwrap(), client);
        }
        clients
    }

    /// Sends datagrams until one is answered.
    async fn datagram(&self, client: &UdpSocket) -> u8 {
        let mut answer = [0];
        loop {
            client.send_to(&[0], self.address).await.unwrap();
            if timeout(Duration::from_secs(1), client.recv(&mut answer)).await.is_ok() {
                return answer[0];
            }
        }
    }
}

async fn query_ordinal(client: &mut TcpStream) -> io::Result<u8> {
    client.write_u8(0).await?;
    timeout(TIMEOUT, client.read_u8()).await.unwrap()
}

async fn is_reset(client: &mut TcpStream) -> bool {
    let ended = timeout(TIMEOUT, client.read_u8()).await.unwrap();
    ended.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionReset)
}

#[tokio::test]
async fn a_connection_outlives_the_withdrawal_of_its_instance_but_not_its_board_or_epoch() {
    let (web, mut all) = Web::with(3).await;
    let mut clients: Vec<TcpStream> = web.clients(3).await.into_values().collect();
    assert_eq!(clients.len(), 3);

    // One instance is stopping, and another one was removed from the list of ports.
    let moved = all[0].target.take().map(|target| Target { epoch: 2, ..target });
    web.set_routes(&all[..2], &[0, 1, 2]);
    assert_eq!(web.clients(3).await.into_keys().collect::<Vec<_>>(), [1]);
    for (ordinal, client) in (0..).zip(&mut clients) {
        assert_eq!(query_ordinal(client).await.unwrap(), ordinal);
    }

    web.set_routes(&all[..2], &[0, 1]);
    assert!(is_reset(&mut clients[2]).await);
    assert_eq!(query_ordinal(&mut clients[0]).await.unwrap(), 0);
    all[0].target = moved;
    web.set_routes(&all[..2], &[0, 1]);
    assert!(is_reset(&mut clients[0]).await);
    assert_eq!(query_ordinal(&mut clients[1]).await.unwrap(), 1);
}

#[tokio::test]
async fn a_connection_ends_when_the_only_instance_withdraws() {
    let (web, mut all) = Web::with(1).await;
    let mut client = web.clients(1).await.remove(&0).unwrap();
    all[0].target = None;
    web.set_routes(&all, &[0]);
    assert!(is_reset(&mut client).await);
}

#[tokio::test]
async fn a_session_stays_with_its_instance_until_that_withdraws() {
    let (web, mut all) = Web::with(2).await;
    let mut clients = BTreeMap::new();
    for _ in 0..2 {
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        clients.insert(timeout(TIMEOUT, web.datagram(&client)).await.unwrap(), client);
    }
    for ordinal in [0, 0, 1, 1] {
        assert_eq!(web.datagram(&clients[&ordinal]).await, ordinal);
    }
    all[0].target = None;
    web.set_routes(&all, &[0, 1]);
    let moved = async { while web.datagram(&clients[&0]).await == 0 {} };
    timeout(TIMEOUT, moved).await.unwrap();
}

#[tokio::test]
async fn idle_clients_of_one_port_do_not_block_another_port() {
    let capacity = Capacity::new(32);
    let ((busy, _), (other, _)) =
        (Web::at(80, 1, &capacity).await, Web::at(81, 1, &capacity).await);
    let mut idle = Vec::new();
    for web in [&busy; 40].into_iter().chain([&other]) {
        let mut client = TcpStream::connect(web.address).await.unwrap();
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        timeout(TIMEOUT, web.datagram(&socket)).await.unwrap();
        idle.push((query_ordinal(&mut client).await.is_ok(), client, socket));
    }
    assert_eq!([0, 39, 40].map(|at| idle[at].0), [true, false, true]);
}
