//! Published ports: every board answers, and a client that knows one address notices a takeover only as a delay.

use std::fs;
use std::net::TcpStream;
use std::time::Duration;

use hedgerow_testkit::{Board, Lan, form_mesh, round_trip, skip, until, until_formed};

use crate::harness::boards::until_elected;
use crate::harness::program::HEDGEROW;

/// Each board has an address of its own, 127.0.0.N, so that all of them can answer on one port.
const FIRST: u8 = 11;
const PORT: u16 = 28_401;

/// A key-value store that serves HTTP.
const STORE: &str = r#"
name = "store"
command = ["/bin/sh", "-c", "exec PROGRAM kv --data state --port $PORT_HTTP --listen 0.0.0.0 --commit standby"]
state = "state"
port = [{ name = "http", publish = 28401 }]
replicate = { every = "200ms", commit = "standby" }
"#;

fn boards() -> Vec<Board> {
    let boards = form_mesh(HEDGEROW, 3, |board, number| {
        let address = format!("/ip4/127.0.0.{}/tcp/28400", usize::from(FIRST) + number);
        let name = format!("pi-{number}");
        let flags = ["up", "--name", &name, "--no-mdns", "--preset", "sd", "-o", "json"];
        let mut command = board.command(&flags);
        command.args(["--listen", &address]);
        board.up_as(command);
    });
    until_formed(&boards);
    boards
}

/// Sends one request to a board and returns the answer.
fn ask(board: usize, request: &str, body: &str) -> std::io::Result<String> {
    let stream = TcpStream::connect((format!("127.0.0.{}", usize::from(FIRST) + board), PORT))?;
    let length = body.len();
    let request = format!(
        "{request} HTTP/1.1\r\nHost: any\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    round_trip(stream, &request, Duration::from_secs(12))
}

#[test]
fn every_board_answers_on_a_published_port_also_while_another_one_takes_over() {
    let mut boards = boards();
    let file = boards[0].home.join("store.toml");
    fs::write(&file, STORE.replace("PROGRAM", env!("CARGO_BIN_EXE_hedgerow"))).unwrap();
    boards[0].json(&["run", &file.display().to_string()]);
    let store = |board: &Board| board.ps()[0].clone();
    until("it is protected", || store(&boards[0])["ready"] == true);
    until("every board answers", || {
        (0..3).all(|board| ask(board, "GET /k/x", "").is_ok_and(|it| it.contains(" 404 ")))
    });
    assert!(ask(1, "PUT /k/x", "kept").unwrap().starts_with("HTTP/1.1 2"));
    for board in 0..3 {
        assert!(ask(board, "GET /k/x", "").unwrap().ends_with("kept"));
    }

    let published = boards[1].status().unwrap()["published"][0].clone();
    assert_eq!((&published["service"], &published["port"]), (&"store".into(), &PORT.into()));
    assert!(boards[1].text(&["ps", "store"]).out.contains("every board: 28401 (http)"));
    assert!(boards[1].text(&["ps"]).out.contains("  28401  "));

    let other = STORE.replace("PROGRAM", "true").replace("\"store\"", "\"other\"");
    fs::write(&file, other).unwrap();
    let refused =
        boards[0].try_json(&["run", &file.display().to_string()]).failure(1, "port-taken");
    assert!(refused.contains("`store` uses port 28401"), "{refused}");

    let active = store(&boards[0])["active"].as_str().unwrap().to_owned();
    let died: usize = active.strip_prefix("pi-").unwrap().parse().unwrap();
    boards[died].crash();
    let others = [(died + 1) % 3, (died + 2) % 3];
    let mut broken = 0;
    until("another board has taken over", || {
        for board in others {
            // The old store outlives its agent. When the lease expires, the store refuses requests, and is then killed
            // with requests still open.
            match ask(board, "GET /k/x", "") {
                Ok(answer) if answer.ends_with("kept") || answer.contains("lease has run out") => {}
                Ok(answer) if answer.is_empty() => broken += 1,
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => broken += 1,
                other => panic!("no client is refused: {other:?}"),
            }
            assert!(broken <= others.len(), "new clients wait for the next store");
        }
        store(&boards[others[0]])["active"] != *active
    });
    for board in others {
        assert!(ask(board, "GET /k/x", "").unwrap().ends_with("kept"));
    }
}

/// Resolves a name with mDNS (RFC 6762), and prints the address.
const MDNS_QUERY: &str = r#"
import socket, struct, sys
name = sys.argv[1]
labels = b"".join(bytes([len(part)]) + part.encode() for part in name.split(".")) + b"\0"
ask = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
ask.settimeout(1)
ask.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(sys.argv[2]))
ask.sendto(struct.pack(">6H", 1, 0, 1, 0, 0, 0) + labels + struct.pack(">2H", 1, 1), ("224.0.0.251", 5353))
answer = ask.recv(9000)
at = answer.index(b"\0\x01", answer.index(labels) + len(labels) - 1)
# The last four bytes of the first A record.
place = answer.index(struct.pack(">H", 4), at + 6)
print(socket.inet_ntoa(answer[place + 2:place + 6]))
"#;

/// A UDP echo service.
const ECHO: &str = r#"
name = "echo"
command = ["python3", "-c", """
import os, socket
echo = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
echo.bind(("", int(os.environ["PORT_UDP"])))
while True:
    datagram, client = echo.recvfrom(9000)
    echo.sendto(datagram, client)
"""]
port = [{ name = "udp", publish = 28402 }]
"#;

/// Sends datagrams to an address until one comes back from there.
const SEND: &str = r#"
import socket, sys, time
phone = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
phone.connect((sys.argv[1], 28402))
phone.settimeout(0.2)
deadline = time.monotonic() + 60
while True:
    try:
        phone.send(b"x" * 4000)
        phone.recv(9000)
        sys.exit(0)
    except OSError as error:
        if time.monotonic() > deadline:
            sys.exit(f"no answer; the last error: {error!r}")
        # An ICMP error comes at once.
        time.sleep(0.1)
"#;

#[test]
fn a_board_with_two_addresses_answers_a_datagram_from_the_one_it_was_sent_to() {
    let Some(lan) = Lan::new(3) else { return };
    let phone = 2;
    if !lan.output(phone, "command -v python3").status.success() {
        return skip("python3 is not installed");
    }
    let (mut founder, mut guest) = (Board::new(HEDGEROW), Board::new(HEDGEROW));
    founder.json(&["init", "home"]);
    lan.ip(0, "addr add 192.0.2.101/24 dev cable");
    // By default, a process replies from the board's first address, also to a datagram that was sent to the second
    // address.
    let second = |address| ["--preset", "sd", "--announce", address];
    lan.up_with(&mut founder, 0, "founder", &second("/ip4/192.0.2.101/tcp/4711"));
    guest.join(&founder.ticket());
    lan.ip(1, "addr add 192.0.2.102/24 dev cable");
    lan.up_with(&mut guest, 1, "guest", &second("/ip4/192.0.2.102/tcp/4711"));
    founder.run("echo.toml", ECHO);
    let script = founder.home.join("send.py");
    fs::write(&script, SEND).unwrap();
    for address in ["192.0.2.1", "192.0.2.101", "192.0.2.2", "192.0.2.102"] {
        let sent = lan.output(phone, &format!("python3 {} {address}", script.display()));
        assert!(sent.status.success(), "{address}: {sent:?}");
    }
}

#[test]
fn a_phone_on_the_lan_finds_the_service_by_name_after_the_cable_of_its_board_was_pulled() {
    let Some(lan) = Lan::new(4) else { return };
    let phone = 3;
    if !lan.output(phone, "command -v curl && command -v python3").status.success() {
        return skip("curl or python3 is not installed");
    }
    let boards = lan.mesh(HEDGEROW, "sd", &["--listen", "/ip4/0.0.0.0/tcp/0"]);
    boards[0].run("store.toml", &STORE.replace("PROGRAM", env!("CARGO_BIN_EXE_hedgerow")));
    let store = |board: usize| boards[board].ps()[0].clone();
    until("it is protected", || store(0)["ready"] == true);

    let script = boards[0].home.join("ask.py");
    fs::write(&script, MDNS_QUERY).unwrap();
    let ask = format!("python3 {} store.local 192.0.2.4", script.display());
    let address = || String::from_utf8(lan.output(phone, &ask).stdout).unwrap().trim().to_owned();
    let active = |board: usize| {
        let name = store(board)["active"].as_str().unwrap().to_owned();
        name.strip_prefix("pi-").unwrap().parse::<usize>().unwrap()
    };
    let first = active(0);
    until("the name leads to its board", || address() == format!("192.0.2.{}", first + 1));
    let curl = |address: &str| {
        let put = format!("curl -sf -m 12 http://{address}:{PORT}/k/x -T /etc/hostname");
        lan.output(phone, &put).status.success()
    };
    until("it answers at its name", || curl(&address()));

    assert!(lan.plug(first, false));
    let other = (first + 1) % 3;
    // This client knows only another board, and waits for the takeover.
    until("another board answers", || curl(&format!("192.0.2.{}", other + 1)));
    until("the name leads to another board", || {
        let address = address();
        !address.is_empty() && address != format!("192.0.2.{}", first + 1)
    });
    until("it answers at its name", || curl(&address()));
}

/// Simulates the machine `nas.local` at 192.0.2.2. Prints a line when it listens, and when another machine answers for
/// its name.
const NAS: &str = r#"
import socket, struct
name, own, group = b"\x03nas\x05local\0", socket.inet_aton("192.0.2.2"), "224.0.0.251"
nas = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
nas.bind(("", 5353))
nas.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(group) + own)
nas.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, own)
print("listens", flush=True)
while True:
    packet, (sender, _) = nas.recvfrom(9000)
    if sender == "192.0.2.2" or b"\x03nas" not in packet:
        continue
    if packet[2] & 0x80:
        print("conflict", flush=True)
    else:
        record = name + struct.pack(">HHIH", 1, 0x8001, 120, 4) + own
        nas.sendto(struct.pack(">6H", 0, 0x8400, 0, 1, 0, 0) + record, (group, 5353))
"#;

#[test]
fn a_service_leaves_its_name_to_a_machine_that_has_it() {
    let Some(lan) = Lan::new(2) else { return };
    if !lan.output(1, "command -v python3").status.success() {
        return skip("python3 is not installed");
    }
    let mut board = Board::initialized(HEDGEROW);
    let nas_log = board.home.join("heard");
    let mut nas = lan.enter(1);
    nas.args(["timeout", "120", "python3", "-c", NAS]).stdout(fs::File::create(&nas_log).unwrap());
    let mut nas = nas.spawn().unwrap();
    until("the machine listens", || !fs::read(&nas_log).unwrap().is_empty());
    lan.up(&mut board, 0, "Pihole", "sd");
    until_elected(&board);
    for (name, port, owner) in
        [("nas", "28402", "the machine at 192.0.2.2"), ("pihole", "28403", "a board of the mesh")]
    {
        board.run(
            "echo.toml",
            &ECHO.replace("\"echo\"", &format!("{name:?}")).replace("28402", port),
        );
        let message = format!("{name}.local does not lead to this service: {owner} has that name");
        until(&message, || board.ps().to_string().contains(&message));
    }
    assert_eq!(fs::read_to_string(&nas_log).unwrap(), "listens\n");
    lan.kill_all(1);
    nas.wait().unwrap();
}

/// An MQTT broker that saves its retained messages in its state folder.
const BROKER: &str = r#"
name = "mqtt"
command = ["/bin/sh", "-c", """
printf '%s\\n' "listener $PORT_MQTT" "allow_anonymous true" "user root" "persistence true" \\
  "persistence_location $PWD/state/" "autosave_on_changes true" "autosave_interval 1" > mqtt.conf
PATH=$PATH:/usr/sbin exec mosquitto -c mqtt.conf
"""]
state = "state"
port = [{ name = "mqtt", publish = 28403 }]
address = "192.0.2.50/24"
replicate = { every = "200ms" }
"#;

#[test]
fn a_sensor_that_knows_one_board_finds_its_broker_after_another_board_took_over() {
    let Some(lan) = Lan::new(4) else { return };
    let sensor = 3;
    let tools = "PATH=$PATH:/usr/sbin; command -v mosquitto && command -v mosquitto_pub";
    if !lan.output(sensor, tools).status.success() {
        return skip("mosquitto or mosquitto-clients is not installed");
    }
    for host in 0..4 {
        lan.ip(host, &format!("addr add fd00::{}/64 dev cable nodad", host + 1));
    }
    let boards = lan.mesh(HEDGEROW, "sd", &[]);
    boards[0].run("mqtt.toml", BROKER);
    let broker = |board: usize| boards[board].ps()[0].clone();
    until("it is protected", || broker(0)["ready"] == true);

    let publish = |address: &str, value: &str| {
        let to = format!("-h {address} -p 28403 -t yard/heat -r -m {value}");
        lan.output(sensor, &format!("mosquitto_pub {to}")).status.success()
    };
    let newest = |address: &str| {
        let from = format!("-h {address} -p 28403 -t yard/heat -C 1 -W 12");
        String::from_utf8(lan.output(sensor, &format!("mosquitto_sub {from}")).stdout).unwrap()
    };
    // From now on the sensor knows the hardware address of each board.
    for host in 1..4 {
        for address in [format!("192.0.2.{host}"), format!("fd00::{host}")] {
            until(&format!("{address} answers"), || publish(&address, "21"));
        }
    }
    until("the broker has its address", || publish("192.0.2.50", "21"));
    let first = broker(0)["active"].as_str().unwrap().to_owned();
    let died: usize = first.strip_prefix("pi-").unwrap().parse().unwrap();
    let home = boards[died].home.display();
    until("the broker has saved the reading", || {
        lan.output(died, &format!("grep -rqs --include=mosquitto.db yard/heat {home}"))
            .status
            .success()
    });
    boards[0].sync_standby("mqtt");
    assert!(lan.plug(died, false));
    let other = (died + 1) % 3 + 1;
    until("the next broker has the reading", || newest(&format!("192.0.2.{other}")) == "21\n");
    until("its address leads to the next board", || newest("192.0.2.50") == "21\n");
    until("it answers over IPv6", || publish(&format!("fd00::{other}"), "22"));
    until("it has the new reading", || newest(&format!("fd00::{other}")) == "22\n");
}
