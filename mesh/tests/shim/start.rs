//! A service never runs without a lease, and its end is reported correctly.

use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use hedgerow::clock;
use hedgerow::workload::client::ClientError;
use hedgerow::workload::process::{Runtime, RuntimeError, free_ports};
use hedgerow::workload::wire::{Cause, Phase, Refusal, Termination};

use crate::support::*;

#[test]
fn after_the_deadline_nothing_starts() {
    let board = Board::new();
    let instance = board.instance("touch ran");
    let mut handle = board.runtime.prepare(&instance).unwrap();
    for until in [0, clock::now_ns(), clock::now_ns() + KILL_BOUND / 2] {
        let refused = handle.start(until).unwrap_err();
        assert!(
            matches!(refused, ClientError::Refused(Refusal::DeadlinePassed { .. })),
            "{refused}"
        );
    }
    assert_eq!(handle.status().unwrap().phase, Phase::Waiting);
    assert!(!board.state("ran").exists());
    // The start was refused early, so the same shim can still start the service.
    handle.start(long_lease()).unwrap();
    let exit = wait_exit(&mut handle);
    assert_eq!(exit.how, Termination::Code(0));
    assert!(
        board.state("ran").exists(),
        "with a lease the service must run: the check above can fail"
    );
}

/// The deadline passes between the request and the exec. If the report says "never ran", the service must not
/// have run.
#[test]
fn a_deadline_that_passes_during_the_start_stops_the_start() {
    let (mut started, mut refused, mut stopped_late) = (0, 0, 0);
    for step in 0..24 {
        let board = Board::new();
        let mut handle = board.runtime.prepare(&board.instance("touch ran")).unwrap();
        let slack = step * step * 60_000;
        match handle.start(clock::now_ns() + KILL_BOUND + slack) {
            Ok(_) => started += 1,
            Err(ClientError::Refused(Refusal::DeadlinePassed { .. })) => {
                refused += 1;
                assert!(board.alive().is_empty());
                // A service that was killed just after its start may have run, within its lease.
                let asked_in_time = handle.status().is_err();
                let never_ran = !asked_in_time || {
                    let exit = wait_exit(&mut handle);
                    matches!(exit.how, Termination::NotStarted(_))
                };
                stopped_late += u32::from(asked_in_time && never_ran);
                assert!(!(never_ran && board.state("ran").exists()), "ran with {slack} ns left");
            }
            Err(other) => panic!("{other}"),
        }
    }
    assert!(stopped_late > 0, "{started} started, {refused} refused, {stopped_late} held back");
}

/// The init is a fork of the shim. A health check such as `pgrep -f nginx` must not find the name of the service there.
#[test]
fn the_init_does_not_show_the_command_line_of_its_shim() {
    let board = Board::new();
    let mut handle = board.start("cat /proc/$PPID/cmdline > line");
    assert_eq!(wait_exit(&mut handle).how, Termination::Code(0));
    let line = fs::read_to_string(board.state("line")).unwrap();
    assert_eq!(line.trim_end_matches('\0'), "hedgerow-init");
}

/// An init process that waits for this test instead of the shim.
fn held_init(board: &Board) -> (Child, UnixStream) {
    let (ours, theirs) = UnixStream::pair().unwrap();
    ours.set_read_timeout(Some(TIMEOUT)).unwrap();
    let init = Command::new(env!("CARGO_BIN_EXE_hedgerow-shim"))
        .arg("shim-init")
        .current_dir(board.folder.join("state"))
        .stdin(OwnedFd::from(theirs))
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    send_json(&ours, r#"{"Prepare":null}"#);
    assert!(receive(&ours).starts_with("{\"Held\""));
    (init, ours)
}

fn release(board: &Board, run_until_ns: u64) -> String {
    let folder = board.folder.join("state");
    serde_json::json!({ "Release": {
        "run_until_ns": run_until_ns,
        "argv": ["/bin/sh", "run.sh"],
        "env": { "PATH": "/usr/bin:/bin" },
        "folder": folder,
        "nice": 0,
    }})
    .to_string()
}

#[test]
fn a_process_that_waits_for_its_start_has_executed_nothing_of_the_service() {
    let board = Board::new();
    board.instance("touch ran");
    let (mut init, socket) = held_init(&board);
    let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", init.id())).unwrap();
    let held = Process::of(children.trim().parse().unwrap()).unwrap();
    let exe = fs::read_link(format!("/proc/{}/exe", held.pid)).unwrap();
    assert!(exe.ends_with("hedgerow-shim"), "{}", exe.display());
    // If the shim dies now, the process dies with it.
    drop(socket);
    assert!(held.ends_within(TIMEOUT));
    init.wait().unwrap();
    assert!(!board.state("ran").exists());

    let (mut init, socket) = held_init(&board);
    send_json(&socket, &release(&board, clock::now_ns() - 1));
    assert!(receive(&socket).starts_with("{\"TooLate\""));
    init.wait().unwrap();
    assert!(!board.state("ran").exists());

    let (mut init, socket) = held_init(&board);
    send_json(&socket, &release(&board, u64::MAX));
    assert_eq!(receive(&socket), "\"Running\"");
    assert_eq!(receive(&socket), "{\"Code\":0}");
    init.wait().unwrap();
    assert!(
        board.state("ran").exists(),
        "after its release the service runs: the checks above can fail"
    );
}

#[test]
fn the_exit_code_or_the_signal_is_reported_and_kept() {
    for (script, how) in [
        ("exit 0", Termination::Code(0)),
        ("exit 7", Termination::Code(7)),
        ("kill -TERM $$", Termination::Signal(15)),
        ("kill -SEGV $$", Termination::Signal(11)),
        ("kill -KILL $$", Termination::Signal(9)),
    ] {
        let board = Board::new();
        let mut handle = board.start(script);
        let exit = wait_exit(&mut handle);
        assert_eq!((exit.how, exit.cause), (how, Cause::Itself), "{script}");
        assert_eq!((exit.epoch, exit.boot_id), (7, clock::boot_id().unwrap()));
    }
}

#[test]
fn stop_asks_first_and_kills_after_the_grace() {
    let board = Board::new();
    let mut handle =
        board.start_until_up("trap 'exit 3' TERM; say up; while :; do sleep 1000 & wait; done");
    handle.stop(TIMEOUT).unwrap();
    let exit = wait_exit(&mut handle);
    assert_eq!((exit.how, exit.cause), (Termination::Code(3), Cause::Stopped));

    let mut handle = board.start_until_up("trap '' TERM; say up; while :; do sleep 1000; done");
    handle.stop(Duration::from_millis(20)).unwrap();
    let exit = wait_exit(&mut handle);
    assert_eq!((exit.how, exit.cause), (Termination::Signal(9), Cause::Stopped));
}

#[test]
fn an_error_names_the_program_or_folder_that_is_missing() {
    let board = Board::new();
    let until = long_lease();
    let mut instance = board.instance("");
    instance.command = vec!["/nonexistent/program".to_owned()];
    let error = board.runtime.start(&instance, until).unwrap_err();
    assert!(error.to_string().contains("/nonexistent/program"), "{error}");
    assert!(matches!(
        error,
        RuntimeError::Client(ClientError::Refused(Refusal::CannotStart { .. }))
    ));

    instance.command = vec!["${NOT_SET}".to_owned()];
    for _ in 0..2 {
        let error = board.runtime.start(&instance, until).unwrap_err();
        assert!(error.to_string().contains("NOT_SET"), "{error}");
    }

    instance = board.instance("exit 0");
    instance.folder = "/nonexistent/folder".into();
    let error = board.runtime.start(&instance, until).unwrap_err();
    assert!(error.to_string().contains("/nonexistent/folder"), "{error}");
}

#[test]
fn the_service_sees_its_environment_its_namespace_and_its_ports() {
    let board = Board::new();
    let mut instance = board.instance("say $HEDGEROW_SERVICE $HEDGEROW_ORDINAL $HEDGEROW_EPOCH $HEDGEROW_NODE $PORT_HTTP $1 [$CARGO]");
    let port = free_ports(1).unwrap()[0];
    instance.ports.insert("http".to_owned(), port);
    instance.command.push("${PORT_HTTP}".to_owned());
    let _handle = board.runtime.start(&instance, long_lease()).unwrap();
    assert_eq!(board.receive(), format!("svc 0 7 node {port} {port} []"));
}

#[test]
fn inside_a_namespace_proc_shows_the_namespace() {
    let board = Board::new();
    let probe = board.runtime.probe().unwrap();
    let mut handle = board.start("say $$ $(ls -d /proc/[0-9]* | wc -l); exec sleep 1000");
    let output = board.receive();
    let containment = handle.status().unwrap().containment.clone();
    assert_eq!(containment.own_proc, probe.own_proc);
    assert_eq!(containment.pid_namespace, probe.pid_namespace);
    if containment.own_proc {
        let (pid, count) = output.split_once(' ').unwrap();
        assert_eq!(pid, "2");
        assert!(count.parse::<u32>().unwrap() < 10, "{output}");
    }
}

#[test]
fn ports_are_free_and_different() {
    let mut ports = free_ports(8).unwrap();
    ports.sort_unstable();
    ports.dedup();
    assert_eq!(ports.len(), 8);
    assert!(!ports.contains(&0));
}

#[test]
fn the_size_of_the_logs_is_limited() {
    let board = Board::new();
    let mut handle = board
        .start("echo first; echo bad >&2; head -c 700000 /dev/zero | tr '\\0' '\\n'; echo last");
    let log = handle.files().log();
    assert_eq!(wait_exit(&mut handle).how, Termination::Code(0));
    // As long as output is being written, the folder is locked.
    let folder = fs::File::open(handle.files().disk()).unwrap();
    rustix::fs::flock(&folder, rustix::fs::FlockOperation::LockShared).unwrap();
    let mut total = 0;
    for entry in fs::read_dir(handle.files().dir()).unwrap() {
        let entry = entry.unwrap();
        if entry.file_name().to_string_lossy().starts_with("service.log") {
            total += entry.metadata().unwrap().len();
        }
    }
    assert!(total <= 16 << 20, "{total} bytes of logs");
    assert!(fs::read_to_string(log).unwrap().ends_with(" out last\n"), "the newest output is kept");
}
