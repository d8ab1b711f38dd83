//! The lab's routers and links do what their names say. Plain sockets find that out, as a STUN client does.
#![expect(clippy::unwrap_used, reason = "functions that only tests call")]

use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use hedgerow_lab::{Host, Lab, Link, Nat, until};

const TIMEOUT: Duration = Duration::from_secs(1);

fn host(lab: &Lab, nat: Nat, name: &str) -> Host {
    lab.site(nat, Link::default()).unwrap().host(name).unwrap()
}

fn socket(host: &Host, port: u16) -> UdpSocket {
    let socket = host.within(|| Ok(UdpSocket::bind((host.address(), port))?)).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket
}

/// Sends to an address. Returns the sender as `to` sees it, if the packet arrives.
fn send_via(from: &UdpSocket, address: SocketAddr, to: &UdpSocket) -> Option<SocketAddr> {
    from.send_to(b"x", address).unwrap();
    to.recv_from(&mut [0]).ok().map(|(_, sender)| sender)
}

fn mapped_address(from: &UdpSocket, by: &UdpSocket) -> Option<SocketAddr> {
    send_via(from, by.local_addr().unwrap(), by)
}

/// As [`mapped_address`], for the first packet between two hosts. A new link may lose the first ARP request, and the next one follows a
/// second later.
fn first_mapped_address(from: &UdpSocket, by: &UdpSocket) -> SocketAddr {
    mapped_address(from, by).unwrap_or_else(|| {
        let sender = (0..4).find_map(|_| mapped_address(from, by)).unwrap();
        // The earlier packets may still arrive.
        while by.recv_from(&mut [0]).is_ok() {}
        sender
    })
}

#[test]
fn each_nat_maps_and_filters_as_its_name_says() {
    // Keeps the port; one port for all peers; lets another port in; lets another address in.
    let kinds = [
        (Nat::Public, [true, true, true, true]),
        (Nat::FullCone, [true, true, true, true]),
        (Nat::Cone, [true, true, true, false]),
        (Nat::PortRestricted, [true, true, false, false]),
        (Nat::PortChanging, [false, true, false, false]),
        (Nat::Double, [false, true, false, false]),
        (Nat::Symmetric, [false, false, false, false]),
    ];
    let examine = |nat, expected: [bool; 4]| {
        let Some(lab) = Lab::or_skip() else { return };
        let (one, two) = (host(&lab, Nat::Public, "one"), host(&lab, Nat::Public, "two"));
        let (peer, other_port, other_host) = (socket(&one, 1), socket(&one, 2), socket(&two, 1));
        let site = lab.site(nat, Link::default()).unwrap();
        // The second host cannot keep its port, which the first host has.
        for (name, skipped) in [("first", 0), ("second", 1)] {
            let host = site.host(name).unwrap();
            let inner = socket(&host, 4711);
            let outer = first_mapped_address(&inner, &peer);
            let enters = |from| send_via(from, outer, &inner).is_some();
            assert!(enters(&peer), "{nat}");
            let (port, address) = (enters(&other_port), enters(&other_host));
            let same = first_mapped_address(&inner, &socket(&two, 3)) == outer;
            let found = [outer.port() == 4711, same, port, address];
            assert_eq!(found[skipped..], expected[skipped..], "{nat}, {name} host");
            if name == "second" {
                site.forget_mappings().unwrap();
                assert_eq!(enters(&peer), nat == Nat::Public, "{nat} forgets");
            }
        }
    };
    std::thread::scope(|scope| {
        for (nat, expected) in kinds {
            scope.spawn(move || examine(nat, expected));
        }
    });
}

#[test]
fn the_firewall_lets_only_tcp_443_out() {
    let Some(lab) = Lab::or_skip() else { return };
    let (server, office) = (host(&lab, Nat::Public, "server"), host(&lab, Nat::Tcp443, "office"));
    let connects = |port| {
        let address = SocketAddr::from((server.address(), port));
        let _listener = server.within(|| Ok(TcpListener::bind(address)?)).unwrap();
        office.within(|| Ok(TcpStream::connect_timeout(&address, 2 * TIMEOUT)?)).is_ok()
    };
    assert_eq!([connects(443), connects(4711)], [true, false]);
    assert_eq!(mapped_address(&socket(&office, 1), &socket(&server, 443)), None);
}

#[test]
fn links_delay_lose_and_limit() {
    let Some(lab) = Lab::or_skip() else { return };
    let (a, b) = (host(&lab, Nat::Public, "a"), host(&lab, Nat::Public, "b"));
    let (from, to) = (socket(&a, 1), socket(&b, 1));
    first_mapped_address(&from, &to);
    // The time of each arrival. A packet has 4,000 bits.
    let burst = |at: &Host, link| {
        at.site().set_link(link);
        let start = Instant::now();
        for _ in 0..100 {
            from.send_to(&[0; 472], to.local_addr().unwrap()).unwrap();
        }
        let times: Vec<_> =
            std::iter::from_fn(|| to.recv(&mut [0]).ok().map(|_| start.elapsed())).collect();
        at.site().set_link(Link::default());
        times
    };
    assert!(burst(&a, Link::WAN)[0] >= Link::WAN.delay);
    assert!((50..90).contains(&burst(&a, Link { loss: 0.3, ..Link::default() }).len()));
    for end in [&a, &b] {
        let times = burst(end, Link { rate: Some(100_000), ..Link::default() });
        assert!(times[4] >= Duration::from_millis(200) && times.len() < 100, "{times:?}");
    }
}

#[test]
fn partitions_heal_and_hosts_move() {
    let Some(lab) = Lab::or_skip() else { return };
    let (mut car, hub) = (host(&lab, Nat::Cone, "car"), host(&lab, Nat::Public, "hub"));
    let to = socket(&hub, 1);
    lab.partition(&[car.site()]);
    assert_eq!(mapped_address(&socket(&car, 1), &to), None);
    lab.heal();
    let before = first_mapped_address(&socket(&car, 2), &to);
    car.move_to(&lab.site(Nat::Double, Link::default()).unwrap()).unwrap();
    // The packet from the time of the partition may still arrive at `to`.
    assert_ne!(first_mapped_address(&socket(&car, 3), &socket(&hub, 2)).ip(), before.ip());
}

#[test]
fn a_killed_lab_leaves_no_process_and_no_file() {
    let Some(lab) = Lab::or_skip() else { return };
    if std::env::var_os("LAB_TO_KILL").is_some() {
        let host = host(&lab, Nat::Double, "host");
        host.command("setsid").args(["--fork", "sleep", "120"]).status().unwrap();
        println!("\nfolder {}", lab.folder().display());
        return std::thread::sleep(Duration::from_secs(120));
    }
    let mut again = Command::new(std::env::current_exe().unwrap());
    again.env("LAB_TO_KILL", "1").args(["a_killed_lab", "--nocapture"]);
    // All processes of the other lab inherit this working directory.
    let mut other = again.current_dir(lab.folder()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(other.stdout.take().unwrap()).lines();
    let folder =
        lines.find_map(|line| Some(line.ok()?.strip_prefix("folder ")?.to_owned())).unwrap();
    let count = || {
        let all = std::fs::read_dir("/proc").unwrap().flatten();
        let places = all.filter_map(|it| std::fs::read_link(it.path().join("cwd")).ok());
        places.filter(|it| it.file_name() == lab.folder().file_name()).count()
    };
    assert!(count() > 5);
    other.kill().unwrap();
    other.wait().unwrap();
    until("all is gone", 60 * TIMEOUT, || count() == 0 && !std::fs::exists(&folder).unwrap())
        .unwrap();
}
