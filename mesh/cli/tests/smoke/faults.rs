//! Each error has its own message and its own exit code.

use std::fs;
use std::net::TcpListener;

use hedgerow_testkit::{Board, finish, temp_dir, until};

use crate::harness::program::{FailsWith as _, HEDGEROW, assert_fits_screen, hedgerow};

#[test]
fn each_kind_of_damaged_ticket_has_its_own_message() {
    let founder = Board::founder(HEDGEROW);
    let ticket = founder.ticket();
    let guest = Board::new(HEDGEROW);
    let foreign = guest.try_json(&["join", "https://example.org/join"]).failure(5, "not-a-ticket");
    assert!(foreign.contains("does not begin with `hedge1`"), "{foreign}");
    let cut = guest.try_json(&["join", &ticket[..ticket.len() - 9]]).failure(5, "ticket-damaged");
    assert!(cut.contains("not copied completely"), "{cut}");
    guest.try_json(&["join", "hedge2abc"]).fails_with(5, "ticket-newer", "update this board");
    let empty = finish(guest.command(&["join", "-", "-o", "json"]), "");
    empty.failure(5, "not-a-ticket");
    assert!(!guest.home.exists(), "an invalid ticket must not create a folder");

    // Line breaks from a mail program do no harm.
    let broken: Vec<&str> =
        ticket.as_bytes().chunks(60).map(|c| str::from_utf8(c).unwrap()).collect();
    guest.join(&broken.join("\r\n  "));
    // The explanation that `ticket new` prints around the ticket does no harm either.
    Board::new(HEDGEROW).join(&format!("A ticket for the mesh home.\n\nhedgerow join {ticket}\n"));
}

#[test]
fn without_a_daemon_every_command_that_needs_one_says_so() {
    let board = Board::new(HEDGEROW);
    for args in [&["status"][..], &["nodes"], &["why", "x"], &["events"], &["leave"]] {
        let message = board.try_json(args).failure(3, "no-daemon");
        assert!(
            message.contains("hedgerow join TICKET"),
            "the message must say what to do: {message}"
        );
    }
    assert!(board.try_json(&["version"]).json()["daemon"].is_null());
    board.try_json(&["ticket", "new"]).failure(7, "no-key");
    assert!(!board.home.exists(), "a question must not create a folder");
    let text = board.text(&["status"]);
    assert_eq!((text.code, text.out.as_str()), (Some(3), ""));
    assert_fits_screen(&text.err);
    board.json(&["init", "home"]);
    let message = board.try_json(&["status"]).failure(3, "no-daemon");
    assert!(message.contains("start it: `hedgerow") && message.contains(" up"), "{message}");
}

#[test]
fn a_broken_configuration_is_reported_with_file_line_and_column() {
    let board = Board::initialized(HEDGEROW);
    let file = board.home.join("hedgerow.toml");
    for (text, report) in [
        ("mdns = true\nnmae = \"x\"\n", ":2:1: unknown field `nmae`"),
        ("listen = [\n  7]\n", ":2:3: invalid type: integer `7`, expected a string in `listen"),
        ("name = \"a b\"\n", ":1:8: ' ' cannot be part of a name"),
        ("name = \"a\n", ":1:"),
    ] {
        fs::write(&file, text).unwrap();
        let message = finish(board.up_command("x"), "").failure(6, "config");
        let expected = format!("{}{report}", file.display());
        assert!(message.starts_with(&expected), "{message} / {expected}");
    }
    let mut command = board.up_command("x");
    command.env("HEDGEROW_LOG", "hedgerow=loudly");
    finish(command, "").failure(6, "log-filter");
}

#[test]
fn flags_beat_the_environment_which_beats_the_file() {
    let mut board = Board::initialized(HEDGEROW);
    let tcp = "listen = [\"/ip4/127.0.0.1/tcp/0\"]\nmdns = false\n";
    fs::write(board.home.join("hedgerow.toml"), format!("name = \"file\"\n{tcp}")).unwrap();
    for (environment, flag, expected) in [
        (None, None, "file"),
        (Some("environment"), None, "environment"),
        (Some("environment"), Some("flag"), "flag"),
    ] {
        let mut command = board.command(&["up"]);
        command.args(flag.map(|name| ["--name", name]).iter().flatten());
        command.envs(environment.map(|name| ("HEDGEROW_NAME", name)));
        let null = || std::process::Stdio::null();
        let spawned = command.stdin(null()).stdout(null()).stderr(null()).spawn().unwrap();
        board.daemon = Some(spawned);
        hedgerow_testkit::until("it answers", || board.status().is_some());
        assert_eq!(board.status().unwrap()["name"], expected);
        board.signal(rustix::process::Signal::INT);
        assert_eq!(board.wait_exit(), Some(0));
    }
}

#[test]
fn a_port_in_use_and_a_wrong_address_are_reported() {
    let board = Board::initialized(HEDGEROW);
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let address = format!("/ip4/127.0.0.1/tcp/{port}");
    let up = |listen: &str| board.try_json(&["up", "--no-mdns", "--listen", listen]);
    let message = up(&address).err;
    assert!(message.contains("the port is in use") && message.contains("--listen"), "{message}");
    assert_eq!(up(&address).code, Some(8));
    assert_eq!(up("127.0.0.1:4711").code, Some(8), "not a multiaddr");
}

#[test]
fn a_data_folder_that_cannot_be_used_is_reported() {
    // A file in place of the folder. Permissions would test nothing, since root may write to any folder.
    let dir = temp_dir();
    let file = dir.path().join("file");
    fs::write(&file, "").unwrap();
    for args in [&["init", "home"][..], &["up"]] {
        let mut command = hedgerow();
        command.arg("--home").arg(&file).args(args).args(["-o", "json"]);
        let message = finish(command, "").failure(7, "data-folder");
        assert!(message.contains(file.to_str().unwrap()), "{message}");
    }
    let no_mesh = Board::new(HEDGEROW);
    no_mesh
        .try_json(&["up", "--no-mdns", "--listen", "/ip4/127.0.0.1/tcp/0"])
        .failure(1, "no-mesh");
    // The user may have named the wrong folder.
    let left = fs::read_dir(&no_mesh.home).map_or(0, Iterator::count);
    assert_eq!(left, 0, "a failed start must create no files");
    no_mesh.json(&["init", "home"]);
}

#[test]
fn a_folder_is_for_one_daemon_and_one_mesh() {
    let board = Board::founder(HEDGEROW);
    finish(board.up_command("second"), "").failure(7, "locked");
    assert!(board.status().is_some(), "the first one still answers");
    board.try_json(&["init", "other"]).failure(7, "locked");

    let other = Board::new(HEDGEROW);
    other.json(&["init", "other"]);
    other.try_json(&["init", "third"]).fails_with(7, "belongs-already", "never changes its mesh");
    let foreign = board.ticket();
    other.try_json(&["join", &foreign]).failure(5, "other-mesh");
}

#[test]
fn the_command_line_is_checked_before_anything_happens() {
    let board = Board::new(HEDGEROW);
    for args in [
        &["init", "a b"][..],
        &["ticket", "new", "--expires", "soon"],
        &["up", "--label", "nothing"],
        &["ticket", "revoke"],
        &["demo", "--nodes", "2"],
        &["nonsense"],
    ] {
        assert_eq!(board.text(args).code, Some(2), "{args:?}");
    }
    assert!(!board.home.exists());
}

#[test]
fn the_name_of_a_mesh_in_a_ticket_cannot_control_the_terminal() {
    use hedgerow::proto::bounded::{List, Text};
    use hedgerow::proto::id::Keypair;
    use hedgerow::proto::ticket::{Role, Ticket, TicketRequest};

    let ticket = |seed, name| {
        let (mesh_name, bootstrap) = (Text::capped(name), List::new());
        let request =
            TicketRequest { mesh_name, role: Role::Member, issued: 0, expires: 0, bootstrap };
        let root = Keypair::from_seed(&[seed; 32]);
        Ticket::issue(&root, request, hedgerow::net::random_seed()).unwrap().to_string()
    };
    let board = Board::new(HEDGEROW);
    board.join(&ticket(1, "a\u{1b}]0;b\u{7}\u{9b}2J\u{202e}c"));
    let report = board.text(&["join", &ticket(2, "home")]);
    assert_eq!(report.code, Some(5), "{report:?}");
    assert!(report.err.replace('\n', " ").contains("a]0;b2Jc"), "{report:?}");
}

#[test]
fn a_board_with_an_expired_or_revoked_ticket_learns_who_refused_it_and_what_to_do() {
    let founder = Board::founder(HEDGEROW);
    let expired = founder.json(&["ticket", "new", "--expires", "1s"]);
    let revoked = founder.json(&["ticket", "new"]);
    founder.json(&["ticket", "revoke", revoked["id"].as_str().unwrap()]);
    // A node reads the wall clock in whole seconds and adds the elapsed time, so its time may be almost two seconds
    // late.
    let late = std::time::Duration::from_secs(expired["expires"].as_u64().unwrap() + 2);
    until("one has expired", || std::time::UNIX_EPOCH.elapsed().unwrap() > late);
    let listed = founder.json(&["ticket", "ls"]);
    assert!(listed.as_array().unwrap().iter().any(|ticket| ticket["state"] == "expired"));
    for (ticket, why) in [(expired, "the ticket has expired"), (revoked, "the ticket was revoked")]
    {
        let mut guest = Board::new(HEDGEROW);
        guest.join(ticket["ticket"].as_str().unwrap());
        let mut command = guest.up_command("guest");
        let null = || std::process::Stdio::null();
        command.stdin(null()).stdout(null()).stderr(null());
        guest.daemon = Some(command.spawn().unwrap());
        until("the guest is told why", || {
            guest.status().is_some_and(|status| {
                let output = status["view_why"].as_str().unwrap();
                status["view"] == "joining" && output.contains(why) && output.contains("ticket new")
            })
        });
        let text = guest.text(&["status"]).out;
        assert!(text.contains(why), "{text}");
        assert_fits_screen(&text);
        assert_eq!(founder.json(&["nodes"]).as_array().unwrap().len(), 1, "the guest was let in");
    }
}
