//! Services that run as another user than the board's agent. That user has a different uid on each board.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use hedgerow_testkit::{Board, TIMEOUT, finish, round_trip, skip, temp_dir, until, until_formed};
use rustix::process::geteuid;
use serde_json::json;

use crate::harness::program::{HEDGEROW, hedgerow};

/// Whether this process has the privileges that the tests need. Skips the test if not.
fn can_run() -> bool {
    if !geteuid().is_root() {
        skip("only root can start services as other users");
        return false;
    }
    let works = Command::new("unshare").args(["--mount", "true"]).output();
    if !works.is_ok_and(|outcome| outcome.status.success()) {
        skip("`unshare` cannot make a mount namespace");
        return false;
    }
    true
}

/// Starts a board on which the user `sensor` has `number` as its uid, or does not exist.
fn up(board: &mut Board, name: &str, number: Option<u32>) {
    for (file, line) in [("passwd", ":/srv/sensor:/bin/sh"), ("group", "")] {
        let own = PathBuf::from("/etc").join(file);
        let mut text = fs::read_to_string(&own).unwrap();
        if let Some(number) = number {
            let (middle, further) = match file {
                "passwd" => (format!("{number}:{number}:"), String::new()),
                _ => (
                    format!("{number}:"),
                    format!("dialout-{number}:x:{}:sensor\n", number + 1_000),
                ),
            };
            text += &format!("sensor:x:{middle}{line}\n{further}");
        }
        fs::write(board.home.join(file), text).unwrap();
    }
    let up = board.up_command(name);
    let script =
        "mount --bind $0/passwd /etc/passwd && mount --bind $0/group /etc/group && exec \"$@\"";
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", script]).arg(&board.home);
    command.arg(up.get_program()).args(up.get_args());
    board.up_as(command);
}

/// Two boards. On the second board, the user `sensor` has `number` as its uid.
fn boards(number: Option<u32>) -> [Board; 2] {
    let (mut founder, mut guest) = (Board::new(HEDGEROW), Board::new(HEDGEROW));
    founder.json(&["init", "home"]);
    up(&mut founder, "sensor-1", Some(61_001));
    guest.join(&founder.ticket());
    up(&mut guest, "sensor-2", number);
    founder.until_master();
    let boards = [founder, guest];
    until_formed(&boards);
    boards
}

fn http(port: u16, request: &str) -> Option<String> {
    let socket = TcpStream::connect(("127.0.0.1", port)).ok()?;
    round_trip(socket, request, TIMEOUT).ok()
}

#[test]
fn a_service_and_its_files_belong_to_its_user_on_each_board() {
    if !can_run() {
        return;
    }
    let dir = temp_dir();
    let program = dir.path().join("hedgerow");
    // Other users may be unable to enter the folder of the build.
    fs::copy(env!("CARGO_BIN_EXE_hedgerow"), &program).unwrap();
    let is_free = |port: &u16| TcpListener::bind(("0.0.0.0", *port)).is_ok();
    let port = (700..1_024).find(is_free).unwrap();
    let [founder, guest] = boards(Some(61_002));
    let script = "echo $(id) $HOME $USER $LOGNAME > /dev/stdout
        echo asked: $($PROGRAM --home ../.. nodes | grep -c sensor-)
        exec $PROGRAM kv --port $PORT_HTTP --commit standby --data state";
    founder.run(
        "service.toml",
        &format!(
            "name = \"till\"\nuser = \"sensor\"\nstate = \"state\"\ncommand = [\"/bin/sh\", \"-c\", {script:?}]\n\
             port = [{{ name = \"http\", port = {port} }}]\nenv = {{ PROGRAM = {program:?} }}\n\
             replicate = {{ every = \"100ms\", commit = \"standby\" }}\n"
        ),
    );
    let active = |board: &Board| board.ps()[0]["active"].clone();
    let (mut first, second) = match active(&founder) == "sensor-1" {
        true => ((founder, 61_001), (guest, 61_002)),
        false => ((guest, 61_002), (founder, 61_001)),
    };
    // The answer comes when the standby has the write: the service has reached its control socket.
    let head = "HTTP/1.1\r\nhost: x\r\nconnection: close\r\n";
    let put = format!("PUT /k/a {head}content-length: 3\r\n\r\none");
    until("a write is kept", || http(port, &put).is_some_and(|answer| answer.contains(" 204 ")));
    let owned = |(board, number): &(Board, u32)| {
        let number = *number;
        let log = board.text(&["logs", "till"]).out;
        let groups = format!("groups={number}(sensor),{0}(dialout-{number})", number + 1_000);
        let who =
            format!("uid={number}(sensor) gid={number}(sensor) {groups} /srv/sensor sensor sensor");
        assert!(log.contains(&who) && log.contains("asked: 2"), "{log}");
        let service = board.home.join("services/till");
        for (name, mode) in [("", 0o755), ("state", 0o755), ("state/kv.log", 0o600)] {
            let found = fs::metadata(service.join(name)).unwrap();
            let (uid, gid, found) = (found.uid(), found.gid(), found.permissions().mode() & 0o777);
            assert_eq!((uid, gid, found), (number, number, mode), "{name}");
        }
    };
    owned(&first);

    first.0.crash();
    let successor = format!("sensor-{}", second.1 - 61_000);
    until("the other board has it", || active(&second.0) == *successor);
    let get = format!("GET /k/a {head}\r\n");
    until("it goes on with its data", || {
        http(port, &get).is_some_and(|answer| answer.ends_with("one"))
    });
    owned(&second);
}

#[test]
fn a_board_without_the_user_says_so_before_it_is_needed() {
    if !can_run() {
        return;
    }
    let [founder, guest] = boards(None);
    founder.run(
        "service.toml",
        "name = \"till\"\nuser = \"sensor\"\nstate = \"state\"\ncommand = [\"sleep\", \"1000\"]\n",
    );
    until("the standby says what it lacks", || {
        guest.json(&["why", "till"])["findings"].to_string().contains("no user `sensor`")
    });
    until("the other one runs it", || {
        let row = &founder.ps()[0];
        row["active"] == "sensor-1" && row["state"] == "running"
    });
    let ran = founder.try_run(
        "service.toml",
        "name = \"other\"\nuser = \"nobody-here\"\ncommand = [\"sleep\", \"1000\"]\n",
    );
    assert_eq!(ran.code, Some(1));
    assert!(ran.out.contains("no user `nobody-here`"), "{ran:?}");
}

/// Mosquitto changes its user in this way, and reports the write error only in its own log.
#[test]
fn a_service_that_changes_its_user_itself_and_cannot_write_is_reported() {
    if !can_run() {
        return;
    }
    let founder = Board::founder(HEDGEROW);
    founder.until_master();
    founder.run(
        "service.toml",
        "name = \"mqtt\"\nstate = \"state\"\ncommand = [\"setpriv\", \"--reuid\", \"daemon\", \"--regid\", \
         \"daemon\", \"--clear-groups\", \"sleep\", \"1000\"]\n",
    );
    let advice = "add `user = \\\"daemon\\\"`";
    until("`ps` says it", || founder.ps()[0]["why"].to_string().contains(advice));
    assert!(founder.json(&["why", "mqtt"])["findings"].to_string().contains(advice));
    let state = founder.home.join("services/mqtt/state");
    fs::set_permissions(state, fs::Permissions::from_mode(0o777)).unwrap();
    until("it is right", || !founder.ps()[0]["why"].to_string().contains(advice));
}

/// A standby uses `shim --rehearse` to find out whether it could start a service.
#[test]
fn what_only_root_can_reach_or_run_is_found_before_a_start() {
    if !can_run() {
        return;
    }
    let dir = temp_dir();
    let (folder, program) = (dir.path().join("data/services/till"), dir.path().join("till"));
    fs::create_dir_all(&folder).unwrap();
    fs::write(&program, "#!/bin/sh\n").unwrap();
    let rehearse = |hidden: Option<&str>| {
        let mut command = hedgerow();
        command.args(["shim", "--rehearse"]);
        let data = hidden.map(|name| json!({ "path": dir.path().join(name), "own": ["services"] }));
        let owner = json!({ "uid": 1, "gid": 1, "groups": [1], "name": "daemon", "home": "/" });
        let sought = json!({ "program": program, "folder": folder, "state": null, "path": null });
        let request =
            json!({ "owner": owner, "data": data, "sockets": "/run/x", "sought": sought });
        finish(command, &request.to_string()).json().to_string()
    };
    let set =
        |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    set(&program, 0o700);
    assert!(rehearse(None).contains("cannot run"));
    set(&program, 0o755);
    assert_eq!(rehearse(None), r#"{"Ok":null}"#);
    set(&dir.path().join("data"), 0o700);
    let closed = format!("{}/data denies it access", dir.path().display());
    assert!(rehearse(None).contains(&closed));
    // The service gets its own view of the data folder, which the service's user may enter.
    assert_eq!(rehearse(Some("data")), r#"{"Ok":null}"#);
}
