//! A port with HTTP servers behind it, on loopback.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use hedgerow_core::base::id::PublicKey;
use hedgerow_core::interface::io::{PublishedView, Target};
use hedgerow_core::interface::views::Http;
use hedgerow_core::service::networks::Protocol;
use hedgerow_core::service::routing::{Policy, Weighing};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpSocket, UdpSocket};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::*;
use crate::publish::upstream::Destination;
use crate::publish::{Capacity, Faults, Frontend, Places, PortTraffic, listen};

const TIMEOUT: Duration = Duration::from_secs(30);

type Stream = BufReader<TcpStream>;

/// The published port of `web`. The tests simulate its instances.
struct Web {
    address: SocketAddr,
    instances: Vec<TcpListener>,
    ports: Vec<PublishedView>,
    places: watch::Sender<Places>,
    traffic: Traffic,
    _frontends: [Frontend; 2],
}

fn place(ordinal: u8, address: SocketAddr, http: Option<Http>) -> PublishedView {
    let mut place = PublishedView {
        service: if ordinal == 0 { "web".to_owned() } else { format!("web.{ordinal}") },
        ordinal: ordinal.into(),
        name: "http".to_owned(),
        port: 80,
        target: Some(Target {
            node: PublicKey([ordinal; 32]),
            epoch: 1,
            address: address.to_string(),
            is_here: false,
            hosts: Vec::new(),
            is_unsteady: false,
            dial: Default::default(),
        }),
        addresses: Vec::new(),
        scope: Default::default(),
    };
    place.scope.http = http;
    place
}

impl Web {
    fn new(count: u8, concurrency: Option<u16>) -> Self {
        let open = || listen((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let (listener, instances) = (open(), Vec::from_iter((0..count).map(|_| open())));
        let http = concurrency.map(|concurrency| Http { concurrency });
        let ports: Vec<_> = (0..)
            .zip(&instances)
            .map(|(at, it)| place(at, it.local_addr().unwrap(), http))
            .collect();
        let (address, places) = (listener.local_addr().unwrap(), watch::Sender::default());
        let traffic = Traffic::of_ports(places.subscribe());
        let capacity = Capacity { traffic: traffic.clone(), ..Capacity::new(256) };
        let _frontends =
            [(Protocol::Tcp, Some(listener)), (Protocol::Udp, None)].map(|(it, listener)| {
                let upstream =
                    Upstream::new(Destination::of(&ports[0], it), places.subscribe(), None);
                Frontend::open(
                    (address.port(), address.ip(), it),
                    listener,
                    upstream,
                    Faults::default(),
                    &capacity,
                )
            });
        let web = Self { address, instances, ports, places, traffic, _frontends };
        web.set_routes(&Vec::from_iter(0..count));
        web
    }

    fn set_routes(&self, up: &[u8]) {
        let up = up.iter().map(|it| PublicKey([*it; 32]));
        self.places.send_replace(Places::new(self.ports.clone(), up));
    }

    async fn client(&self, text: &str) -> Stream {
        let mut client = BufReader::new(TcpStream::connect(self.address).await.unwrap());
        send(&mut client, text).await;
        client
    }

    /// Accepts the next connection at any instance. Also returns the ordinal of that instance.
    async fn accept(&self) -> (Stream, usize) {
        let all =
            futures::future::select_all(self.instances.iter().map(|it| Box::pin(it.accept())));
        let (accepted, ordinal, _) = timeout(TIMEOUT, all).await.unwrap();
        (BufReader::new(accepted.unwrap().0), ordinal)
    }

    fn sum(&self, of: impl Fn(&PortTraffic) -> u64) -> u64 {
        self.traffic.read().iter().map(of).sum()
    }

    async fn counts(&self, minimum: u64, of: impl Fn(&PortTraffic) -> u64) {
        let counted = async {
            while self.sum(&of) < minimum {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TIMEOUT, counted).await.unwrap();
    }
}

const GET: &str = "GET / HTTP/1.1\r\nHost: web\r\n\r\n";
const POST: &str = "POST / HTTP/1.1\r\nHost: web\r\nContent-Length: 0\r\n\r\n";
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";

fn get_with(header: &str) -> String {
    format!("GET / HTTP/1.1\r\nHost: web\r\n{header}\r\n\r\n")
}

async fn send(to: &mut Stream, text: &str) {
    to.write_all(text.as_bytes()).await.unwrap();
}

async fn read_until(from: &mut Stream, end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        assert!(timeout(TIMEOUT, from.read_line(&mut text)).await.unwrap().unwrap() > 0, "{text}");
    }
    text
}

async fn head(from: &mut Stream) -> String {
    read_until(from, "\r\n\r\n").await
}

async fn status(from: &mut Stream) -> u16 {
    head(from).await[9..12].parse().unwrap()
}

async fn read_rest(from: &mut Stream) -> io::Result<usize> {
    timeout(TIMEOUT, from.read_to_end(&mut Vec::new())).await.unwrap()
}

#[tokio::test]
async fn headers_of_one_hop_stay_behind_and_bodies_pass_piece_by_piece() {
    let web = Web::new(1, Some(0));
    let request = "PUT http://shop/a?b HTTP/1.1\r\nHost: web\r\nConnection: secret, host, upgrade\r\nSecret: 1\r\n\
         Upgrade: h2c\r\nKeep-Alive: 5\r\nX-Forwarded-For: 192.0.2.7\r\nContent-Length: 9\r\n\
         Transfer-Encoding: chunked\r\n\r\n3\r\nup\n\r\n";
    let mut client = web.client(request).await;
    let (mut server, _) = web.accept().await;
    let received = head(&mut server).await;
    let mut lines: Vec<&str> = received.trim().lines().collect();
    lines.sort_unstable();
    let forwarded = ["X-Forwarded-For: 192.0.2.7, 127.0.0.1", "X-Forwarded-Proto: http"];
    assert_eq!(lines[..3], ["Host: shop", "PUT /a?b HTTP/1.1", "Transfer-Encoding: chunked"]);
    assert_eq!(lines[3..], forwarded);
    read_until(&mut server, "up\n").await;
    send(&mut server, "HTTP/1.0 200 OK\r\nConnection: secret\r\nSecret: 1\r\n\r\ndown\n").await;
    let answer = head(&mut client).await;
    assert!(answer.starts_with("HTTP/1.1 200") && !answer.contains("ecret"), "{answer}");
    assert!(answer.contains("Connection: close"), "a request with two lengths is the last one");
    read_until(&mut client, "down\n").await;
}

#[tokio::test]
async fn a_trailer_cannot_give_the_address_of_the_client() {
    let web = Web::new(1, Some(0));
    let request = "PUT / HTTP/1.1\r\nHost: web\r\nTrailer: x-forwarded-for, sum\r\n\
         Transfer-Encoding: chunked\r\n\r\n0\r\nx-forwarded-for: forged\r\nsum: 17\r\n\r\n";
    let _client = web.client(request).await;
    let (mut server, _) = web.accept().await;
    head(&mut server).await;
    let trailers = head(&mut server).await;
    assert!(trailers.contains("17") && !trailers.contains("forged"), "{trailers}");
}

#[tokio::test]
async fn half_an_answer_ends_with_a_reset() {
    let web = Web::new(1, Some(0));
    let mut client = web.client("GET / HTTP/1.0\r\n\r\n").await;
    let (mut server, _) = web.accept().await;
    assert!(head(&mut server).await.contains(&format!("Host: {}", web.address)));
    send(&mut server, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\na\n\r\n").await;
    read_until(&mut client, "a\n").await;
    drop(server);
    assert_eq!(read_rest(&mut client).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn bad_requests_reach_no_instance() {
    let web = Web::new(1, Some(0));
    for (request, expected) in [
        (get_with(&format!("Long: {}", "a".repeat(HEAD_BYTES_MAX))), 431),
        (get_with("Host: other"), 400),
        (get_with("Transfer-Encoding: chunked, chunked"), 501),
        (get_with("Transfer-Encoding: gzip\r\nTransfer-Encoding: chunked"), 501),
        (get_with("Hedgerow-Shard: first"), 400),
        (get_with("Hedgerow-Shard: 1"), 404),
        ("CONNECT web:80 HTTP/1.1\r\nHost: web\r\n\r\n".to_owned(), 501),
        ("hello\r\n\r\n".to_owned(), 400),
    ] {
        assert_eq!(status(&mut web.client(&request).await).await, expected);
    }
    assert_eq!(web.sum(|it| it.bytes_in), 0);
}

#[tokio::test]
async fn a_connection_is_used_again_only_for_the_same_address() {
    let web = Web::new(1, Some(0));
    let mut first = web.client(GET).await;
    let (mut server, _) = web.accept().await;
    head(&mut server).await;
    send(&mut server, OK).await;
    assert_eq!(status(&mut first).await, 200);

    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
    let mut other_client = BufReader::new(socket.connect(web.address).await.unwrap());
    send(&mut other_client, GET).await;
    let _second = web.client(POST).await;
    assert!(head(&mut server).await.starts_with("POST"));
    assert!(head(&mut web.accept().await.0).await.contains("For: 127.0.0.2"));
}

/// The first instance responds after 2 ms. The second instance sends `answer` at once, or never responds. Returns when
/// the second instance gets less than a third of the requests.
async fn latency_avoids(answer: Option<&'static str>) -> Web {
    let mut web = Web::new(2, Some(0));
    web.ports.iter_mut().for_each(|it| it.scope.weighing = Weighing::By(Policy::Latency));
    web.set_routes(&[0, 1]);
    for (listener, is_good) in web.instances.drain(..).zip([true, false]) {
        tokio::spawn(async move {
            while let Ok((server, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let mut server = BufReader::new(server);
                    while server.fill_buf().await.is_ok_and(|it| !it.is_empty()) {
                        head(&mut server).await;
                        if is_good {
                            sleep(Duration::from_millis(2)).await;
                            send(&mut server, OK).await;
                        } else if let Some(answer) = answer {
                            send(&mut server, answer).await;
                        }
                    }
                });
            }
        });
    }
    let is_served = async || {
        let mut client = web.client(GET).await;
        timeout(Duration::from_millis(500), status(&mut client)).await == Ok(200)
    };
    let avoided = async {
        loop {
            let served = futures::future::join_all((0..18).map(|_| is_served())).await;
            if served.iter().filter(|it| **it).count() > 12 {
                return;
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(2 * TIMEOUT, avoided).await.unwrap();
    web
}

#[tokio::test]
async fn an_instance_that_fails_fast_or_hangs_gets_fewer_requests() {
    let failure = "HTTP/1.1 500 Failed\r\nContent-Length: 0\r\n\r\n";
    let (_, hung) = tokio::join!(latency_avoids(Some(failure)), latency_avoids(None));
    let counted = hung.traffic.read().into_iter().find(|it| it.instance == "web.1").unwrap();
    let abandoned = counted.requests[3];
    assert!(abandoned > 0 && counted.latency_sum_us > abandoned * 100_000, "{counted:?}");
}

#[tokio::test]
async fn a_full_queue_of_one_shard_leaves_capacity_for_the_others() {
    let web = Web::new(2, Some(1));
    let (mut clients, mut servers) = (Vec::new(), Vec::new());
    for shard in 0..2 {
        let request = get_with(&format!("Hedgerow-Shard: {shard}"));
        clients.push(web.client(&request).await);
        servers.push(web.accept().await.0);
        for _ in 0..33 {
            clients.push(web.client(&request).await);
        }
        web.counts(shard + 1, |it| it.rejected).await;
    }
    for _ in 0..33 {
        head(&mut servers[1]).await;
        send(&mut servers[1], OK).await;
    }
    assert_eq!(web.sum(|it| it.rejected), 2);
}

#[tokio::test]
async fn an_attempt_without_an_answer_is_a_failure_and_no_time_in_the_queue() {
    let mut web = Web::new(1, Some(0));
    // A listener whose backlog is full ignores further connections.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let unresponsive = socket.listen(0).unwrap();
    let _backlog = TcpStream::connect(unresponsive.local_addr().unwrap()).await.unwrap();
    web.ports[0] = place(0, unresponsive.local_addr().unwrap(), Some(Http::default()));
    web.set_routes(&[0]);
    let client = web.client(GET).await;
    // The attempt counts as a failure after 250 ms, and ends by itself after 2 s.
    sleep(Duration::from_millis(1100)).await;
    drop(client);
    web.counts(1, |it| it.requests[3]).await;
    assert_eq!([web.sum(|it| it.failures), web.sum(|it| it.queue_sum_us)], [1, 0]);
}

#[tokio::test]
async fn a_get_is_sent_three_times_and_a_post_once() {
    let web = Web::new(2, Some(0));
    for (request, sends) in [(GET, 3), (POST, 1)] {
        let mut client = web.client(request).await;
        let mut received = 0;
        let drop_all = async {
            loop {
                let (mut server, _) = web.accept().await;
                head(&mut server).await;
                received += 1;
            }
        };
        let status = tokio::select! { it = status(&mut client) => it, it = drop_all => it };
        assert_eq!((status, received), (502, sends));
    }
}

#[tokio::test]
async fn requests_beyond_the_queue_get_503_and_the_others_wait_for_the_slot() {
    let web = Web::new(1, Some(1));
    let mut clients = vec![web.client(GET).await];
    let (mut server, _) = web.accept().await;
    for _ in 0..40 {
        clients.push(web.client(GET).await);
    }
    web.counts(8, |it| it.rejected).await;
    for _ in 0..33 {
        head(&mut server).await;
        send(&mut server, OK).await;
    }
    for client in &mut clients {
        let answer = head(client).await;
        assert_eq!(answer.contains(" 503 "), answer.contains("Retry-After: 1"));
    }
    assert_eq!([web.sum(|it| it.requests[1]), web.sum(|it| it.requests[4])], [33, 8]);
    assert!(web.sum(|it| it.queue_sum_us) > 0);
}

#[tokio::test]
async fn an_instance_that_withdraws_finishes_its_request_and_a_shard_is_waited_for() {
    let mut web = Web::new(2, Some(0));
    let mut client = web.client(&get_with("Hedgerow-Shard: 1")).await;
    let (mut server, ordinal) = web.accept().await;
    assert_eq!(ordinal, 1);
    head(&mut server).await;
    let target = web.ports[1].target.take();
    web.set_routes(&[0, 1]);
    let mut waiting = web.client(&get_with("Hedgerow-Shard: 1")).await;
    let _other = web.client(GET).await;
    let (_at_other, ordinal) = web.accept().await;
    assert_eq!(ordinal, 0);
    send(&mut server, OK).await;
    assert!(head(&mut client).await.contains("Hedgerow-Shard: 1"));
    assert_eq!(read_rest(&mut server).await.unwrap(), 0);

    // The instance comes back, loses power with the request, and is taken over.
    let mut silent = Vec::new();
    for epoch in [2, 3] {
        web.ports[1].target = target.clone().map(|it| Target { epoch, ..it });
        web.set_routes(&[0, 1]);
        let (mut server, _) = web.accept().await;
        assert!(head(&mut server).await.contains("Shard: 1"));
        silent.push(server);
    }
    send(&mut silent[1], OK).await;
    assert_eq!(status(&mut waiting).await, 200);
}

#[tokio::test]
async fn connections_and_datagrams_are_counted_until_their_port_is_gone() {
    let mut web = Web::new(1, None);
    let mut client = web.client("one\n").await;
    let (mut server, _) = web.accept().await;
    read_until(&mut server, "\n").await;
    send(&mut server, "three\n").await;
    read_until(&mut client, "\n").await;
    let counts = |web: &Web| {
        [web.sum(|it| it.connections), web.sum(|it| it.bytes_in), web.sum(|it| it.bytes_out)]
    };
    assert_eq!(counts(&web), [1, 4, 6]);

    let server = UdpSocket::bind(web.instances[0].local_addr().unwrap()).await.unwrap();
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    for _ in 0..2 {
        client.send_to(&[0; 10], web.address).await.unwrap();
        let (_, from) = timeout(TIMEOUT, server.recv_from(&mut [0; 10])).await.unwrap().unwrap();
        server.send_to(&[0; 100], from).await.unwrap();
        timeout(TIMEOUT, client.recv(&mut [0; 100])).await.unwrap().unwrap();
    }
    assert_eq!(counts(&web), [2, 24, 206]);
    web.ports.clear();
    web.set_routes(&[0]);
    assert_eq!(web.traffic.read(), []);
}
