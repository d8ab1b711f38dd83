//! Boards behind real NATs, in the network namespaces of `hedgerow_lab`. No packet leaves the namespaces.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream, UdpSocket};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use hedgerow_lab::{Board, Host, Lab, Link, Nat, until};
use hedgerow_testkit::skip;

const TIMEOUT: Duration = Duration::from_secs(120);
const PUBLISHED: &str = "127.0.0.1:7000";

fn host(lab: &Lab, nat: Nat, name: &str) -> Host {
    lab.site(nat, Link::WAN).unwrap().host(name).unwrap()
}

fn start_hub(lab: &Lab) -> Board {
    let program = Path::new(env!("CARGO_BIN_EXE_hedgerow"));
    Board::found(program, host(lab, Nat::Public, "hub"), &[]).unwrap()
}

#[track_caller]
fn wait(board: &Board, what: &str, condition: impl FnMut() -> bool) {
    assert!(until(what, TIMEOUT, condition).is_ok(), "{what}:\n{}", board.log());
}

#[track_caller]
fn until_path(from: &Board, to: &str, path: &str) {
    wait(from, &format!("{to}: {path}"), || from.ping(to, 1).is_ok_and(|it| it.path == path));
}

#[track_caller]
fn until_output(board: &Board, command: &[&str], part: &str) {
    wait(board, part, || {
        let text = String::from_utf8(board.command(command).output().unwrap().stdout).unwrap();
        text.split_whitespace().collect::<Vec<_>>().join(" ").contains(part)
    });
}

fn connect(board: &Board, address: &str) -> Option<TcpStream> {
    let stream = board.host.within(|| Ok(TcpStream::connect(address)?)).ok()?;
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    Some(stream)
}

/// Sends the bytes, and returns the whole answer. None if the connection breaks.
fn exchange(board: &Board, address: &str, bytes: &[u8]) -> Option<Vec<u8>> {
    let (stream, mut answer) = (connect(board, address)?, Vec::new());
    std::thread::scope(|scope| {
        scope.spawn(|| (&stream).write_all(bytes).and_then(|()| stream.shutdown(Shutdown::Write)));
        (&stream).read_to_end(&mut answer).ok()
    })?;
    Some(answer)
}

/// Runs the service `echo` on the board with the label `runs=yes`.
fn run_echo(lab: &Lab, hub: &Board) {
    let (file, program) = (lab.folder().join("echo.toml"), lab.folder().join("echo.py"));
    std::fs::write(&program, include_str!("nat/echo.py")).unwrap();
    let service = format!(
        "name = 'echo'\ncommand = ['python3', {program:?}]\nplace = {{ labels = {{ runs = 'yes' }} }}
         port = [{{ name = 'echo', publish = 7000 }}, {{ name = 'plain' }}, {{ name = 'local' }}]"
    );
    std::fs::write(&file, service).unwrap();
    wait(hub, "the service runs", || hub.json(&["run", file.to_str().unwrap()]).is_ok());
}

#[test]
fn boards_behind_nats_find_their_paths_and_outlive_their_relay() {
    let Some(lab) = Lab::or_skip() else { return };
    let mut hub = start_hub(&lab);
    let barn = hub.invite(host(&lab, Nat::PortChanging, "barn"), &[]).unwrap();
    let mut car = hub.invite(host(&lab, Nat::Symmetric, "car"), &[]).unwrap();
    until_path(&barn, "hub", "direct");
    until_path(&barn, "car", "relay via hub");
    until_output(&barn, &["status", "-v"], "relay via hub");

    let mut spare = hub.invite(host(&lab, Nat::Public, "spare"), &[]).unwrap();
    until_output(&barn, &["why", "car"], "the NAT of car uses another port for each peer");
    until_path(&barn, "spare", "direct");
    hub.power_off().unwrap();
    until_path(&barn, "car", "relay via spare");

    car.host.move_to(&lab.site(Nat::Double, Link::WAN).unwrap()).unwrap();
    until_path(&barn, "car", "punched");
    car.host.site().forget_mappings().unwrap();
    car.sleep(Duration::from_secs(3)).unwrap();
    wait(&barn, "car answers again", || barn.ping("car", 1).is_ok());
    car.host.move_to(barn.host.site()).unwrap();
    until_path(&barn, "car", "lan");
    let unknown = barn.ping("bus", 1).unwrap_err().to_string();
    assert!(unknown.contains("no board is called"), "{unknown}");

    spare.power_off().unwrap();
    until_output(&barn, &["status"], "this board has no relay");
}

#[test]
fn boards_find_their_relay_by_its_name_after_its_address_has_changed() {
    let Some(lab) = Lab::or_skip() else { return };
    let hosts = lab.folder().join("hosts");
    let point_at =
        |host: &Host| std::fs::write(&hosts, format!("{} hub.test\n", host.address())).unwrap();
    std::fs::write(&hosts, "").unwrap();
    // Each host has mounts of its own.
    let host = |nat, name| {
        let host = host(&lab, nat, name);
        let bind =
            host.command("mount").args(["-n", "--bind"]).arg(&hosts).arg("/etc/hosts").status();
        assert!(bind.unwrap().success());
        host
    };
    let (program, first) = (Path::new(env!("CARGO_BIN_EXE_hedgerow")), host(Nat::Public, "hub"));
    point_at(&first);
    let mut hub =
        Board::found(program, first, &["--announce", "hub.test", "--label", "runs=yes"]).unwrap();
    let [barn, car] =
        ["barn", "car"].map(|name| hub.invite(host(Nat::Symmetric, name), &[]).unwrap());
    until_path(&barn, "car", "relay via hub");
    run_echo(&lab, &hub);

    // The hub cannot dial a board behind a NAT, so the boards can reconnect only through the hub's DNS name.
    hub.host.move_to(&lab.site(Nat::Public, Link::WAN).unwrap()).unwrap();
    let old = std::fs::read_to_string(&hosts).unwrap();
    wait(&barn, "the hub is lost", || barn.ping("hub", 1).is_err());
    point_at(&hub.host);
    assert_ne!(old, std::fs::read_to_string(&hosts).unwrap());
    until_path(&barn, "hub", "direct");
    until_path(&car, "barn", "relay via hub");
    for board in [&hub, &car] {
        wait(board, "the published port", || {
            exchange(board, PUBLISHED, b"hello").is_some_and(|it| it == b"hello")
        });
    }
}

#[test]
fn clients_reach_a_service_through_a_relay() {
    let Some(lab) = Lab::or_skip() else { return };
    let hub = start_hub(&lab);
    let _barn = hub.invite(host(&lab, Nat::Symmetric, "barn"), &["--label", "runs=yes"]).unwrap();
    let car = hub.invite(host(&lab, Nat::Symmetric, "car"), &[]).unwrap();
    until_path(&car, "barn", "relay via hub");
    run_echo(&lab, &hub);

    let large: Vec<u8> = (0..100_000_u32).flat_map(u32::to_le_bytes).collect();
    wait(&car, "the published port", || exchange(&car, PUBLISHED, &large).as_ref() == Some(&large));
    let mut broken = connect(&car, PUBLISHED).unwrap();
    broken.write_all(b"break").unwrap();
    assert!(broken.read_to_end(&mut Vec::new()).is_err(), "half an answer is no whole one");

    let socket = car.host.within(|| Ok(UdpSocket::bind("127.0.0.1:0")?)).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
    wait(&car, "a datagram comes back", || {
        let mut answer = [0; 4000];
        socket.send_to(&large[..3000], PUBLISHED).unwrap();
        socket.recv(&mut answer).is_ok_and(|length| answer[..length] == large[..3000])
    });

    // Like DNS clients, each client has a port of its own. There are more clients than a tunnel holds, but no client
    // may have to wait for a timeout.
    let bind = || (0..320).map(|_| Ok(UdpSocket::bind("127.0.0.1:0")?)).collect();
    let clients: Vec<UdpSocket> = car.host.within(bind).unwrap();
    for batch in clients.chunks(32) {
        let mut waiting: Vec<_> = batch.iter().collect();
        let answered = until("each new client is answered", TIMEOUT / 4, || {
            waiting.retain(|client| {
                client.set_nonblocking(true).unwrap();
                client.send_to(b"?", PUBLISHED).unwrap();
                client.recv(&mut [0]).is_err()
            });
            waiting.is_empty()
        });
        answered.unwrap();
    }

    let echo = |port: &str| {
        let resolved = car.json(&["resolve", "echo"]).ok()?;
        exchange(&car, resolved["endpoints"][port].as_str()?, b"hello")
    };
    wait(&car, "the resolved port", || echo("plain").is_some_and(|answer| answer == b"hello"));
    assert!(echo("local").is_none_or(|answer| answer.is_empty()), "loopback stays private");
}

#[test]
fn a_router_with_upnp_makes_a_board_reachable() {
    const DAEMON: &str = "/usr/sbin/miniupnpd";
    // miniupnpd refuses an address from a range for tests. miniupnpd only reports `ext_ip`, and no board asks for that
    // address.
    const CONFIG: &str = "ext_ifname=wan\nlistening_ip=lan\next_ip=11.0.0.1\nipv6_disable=yes\n\
        enable_upnp=yes\nsecure_mode=yes\nuuid=00000000-0000-4000-8000-000000000001\n\
        upnp_table_name=upnp\nupnp_nat_table_name=upnp\nupnp_forward_chain=through\n\
        upnp_nat_chain=inward\nupnp_nat_postrouting_chain=outward\n";
    const CHAINS: &str = "add table inet upnp; add chain inet upnp through; add chain inet upnp outward; \
        add chain inet upnp inward { type nat hook prerouting priority -101; }";
    let Some(lab) = Lab::or_skip() else { return };
    if !Path::new(DAEMON).exists() {
        return skip("miniupnpd-nftables is not installed");
    }
    let (site, config) = (lab.site(Nat::Symmetric, Link::WAN).unwrap(), lab.folder().join("upnp"));
    std::fs::write(&config, CONFIG).unwrap();
    assert!(site.router_command("nft").arg(CHAINS).status().unwrap().success());
    let mut daemon = site.router_command(DAEMON);
    let mut daemon = daemon.arg("-d").arg("-f").arg(config).stderr(Stdio::null()).spawn().unwrap();

    let hub = start_hub(&lab);
    let barn = hub.invite(site.host("barn").unwrap(), &[]).unwrap();
    let car = hub.invite(host(&lab, Nat::Symmetric, "car"), &[]).unwrap();
    until_path(&car, "barn", "direct");
    until_output(&barn, &["why", "barn"], "UPnP: the router forwards port 4711");
    until_output(&car, &["why", "car"], "UPnP on this board: no router answers");
    assert!(!barn.log().contains("panicked"), "{}", barn.log());
    drop((barn, site));
    daemon.wait().unwrap();
}

#[test]
fn a_router_that_takes_no_lease_time_forwards_the_port_until_the_board_stops() {
    let Some(lab) = Lab::or_skip() else { return };
    let (site, log) = (lab.site(Nat::Symmetric, Link::WAN).unwrap(), lab.folder().join("router"));
    let mut router = site.router_command("python3");
    router.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/nat/permanent_router.py"));
    let mut router = router.stdout(std::fs::File::create(&log).unwrap()).spawn().unwrap();
    let logged = || std::fs::read_to_string(&log).unwrap();

    let hub = start_hub(&lab);
    wait(&hub, "the router listens", || !logged().is_empty());
    let barn = hub.invite(site.host("barn").unwrap(), &[]).unwrap();
    until_output(&barn, &["why", "barn"], "the router forwards port 4711");
    barn.json(&["leave"]).unwrap();
    wait(&barn, "the ports are closed", || logged().contains("delete TCP"));
    assert_eq!(logged(), "listens\nadd UDP 4711\nadd TCP 4711\ndelete UDP 4711\ndelete TCP 4711\n");
    drop((barn, site));
    router.wait().unwrap();
}
