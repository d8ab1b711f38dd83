//! `exec` and `cp` with a service that is a process, and `exec` in a real terminal.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use hedgerow_lab::{Lab, Link, Nat};
use hedgerow_testkit::{Board, TempDir, finish, has_programs, skip, temp_dir, until};
use rustix::process::{Pid, Signal, geteuid, kill_process};

use crate::harness::program::HEDGEROW;
use crate::proxy::{Programs, mount_cgroups};

/// A shell in a terminal of 90 × 30, in a tmux server of its own.
struct Terminal(TempDir);

impl Terminal {
    /// In the terminal, the shell function `h` runs the command `hedgerow`. Skips the test if tmux is not installed.
    fn new(hedgerow: &Command) -> Option<Self> {
        has_programs(&["tmux"]).then_some(())?;
        let terminal = Self(temp_dir());
        fs::create_dir_all(terminal.0.path()).unwrap();
        let args = [hedgerow.get_program()].into_iter().chain(hedgerow.get_args());
        let args: Vec<_> = args.map(|it| format!("'{}'", it.display())).collect();
        let start = terminal.0.path().join("start");
        let h = format!("h() {{ {} \"$@\"; echo \"exit $?\"; }}", args.join(" "));
        fs::write(&start, format!("PS1='here> '; {h}\nmodes=$(stty -g)\n")).unwrap();
        let shell = format!("ENV='{}' sh -i", start.display());
        terminal.tmux(&["new-session", "-d", "-x", "90", "-y", "30", &shell]);
        terminal.wait_for("here>");
        Some(terminal)
    }

    fn tmux(&self, args: &[&str]) -> String {
        let mut tmux = Command::new("tmux");
        tmux.arg("-S").arg(self.0.path().join("tmux")).args(["-f", "/dev/null"]).args(args);
        String::from_utf8(tmux.output().unwrap().stdout).unwrap()
    }

    #[track_caller]
    fn enter(&self, line: &str, expected: &str) {
        // tmux treats a trailing `;` as its own command separator.
        let line = line.strip_suffix(';').map_or_else(|| line.to_owned(), |it| format!(r"{it}\;"));
        self.tmux(&["send-keys", "-l", &line]);
        self.press("Enter", expected);
    }

    #[track_caller]
    fn press(&self, key: &str, expected: &str) {
        self.tmux(&["send-keys", key]);
        self.wait_for(expected);
    }

    fn resize(&self, columns: &str, rows: &str) {
        self.tmux(&["resize-window", "-x", columns, "-y", rows]);
    }

    #[track_caller]
    fn wait_for(&self, text: &str) {
        self.until(text, |screen| screen.contains(text));
    }

    #[track_caller]
    fn until(&self, what: &str, condition: impl Fn(&str) -> bool) {
        let screen = || self.tmux(&["capture-pane", "-p"]);
        let shown = hedgerow_lab::until(what, Duration::from_secs(60), || condition(&screen()));
        assert!(shown.is_ok(), "{what}:\n{}", screen());
        println!("── {what}\n{}", screen().trim_end());
    }

    /// Checks that the terminal's modes are restored, and clears the screen.
    #[track_caller]
    fn assert_restored(&self) {
        self.enter(r#"[ "$(stty -g)" = "$modes" ]; echo "modes $?""#, "modes 0");
        self.enter(r"printf '\033[H\033[2J'", "");
        self.until("it is empty", |screen| screen.trim() == "here>");
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.tmux(&["kill-server"]);
    }
}

/// Runs a service that has the name of its board.
fn run_process(board: &Board, keys: &str) {
    let service =
        "name = 'founder'\nstate = 'data'\ncommand = ['sleep', '1000']\nenv.WORD = 'moo'\n";
    board.run("founder.toml", &(service.to_owned() + keys));
}

#[test]
fn a_program_and_a_copy_are_a_part_of_their_service() {
    let board = Board::founder(HEDGEROW);
    if !geteuid().is_root() {
        return skip("only root can start a service as another user");
    }
    run_process(&board, "user = 'daemon'");
    let sh = |target, line| board.text(&["exec", target, "sh", "-c", line]).out;
    let folder = board.home.join("services/founder");
    assert_eq!(sh("founder", "pwd"), "/\n", "a board keeps its name");
    assert_eq!(
        sh("founder/", "id -un; pwd; echo $WORD"),
        format!("daemon\n{}\nmoo\n", folder.display())
    );
    assert_eq!(sh("founder/", "ls -d ../../identity* ../../operator.key"), "", "it has the view");
    let is_part = "cmp /proc/1/cgroup /proc/self/cgroup && grep PPid /proc/$PPID/status";
    assert_eq!(sh("founder/", is_part), "PPid:\t1\n");
    assert_eq!(
        board.text(&["exec", "-u", "root", "-w", "data", "founder/", "id", "-u"]).out,
        "0\n"
    );
    assert_eq!(board.text(&["exec", "founder/", "no-such-program"]).code, Some(127));
    assert_eq!(board.text(&["exec", "founder/", "./data"]).code, Some(126));
    assert_eq!(board.text(&["exec", "founder/db", "true"]).code, Some(4));
    board.text(&["-o", "json", "exec", "-it", "founder/", "sh"]).failure(2, "no-terminal");
    assert_eq!(finish(board.command(&["exec", "-itT", "founder/", "cat"]), "a\n").out, "a\n");
    let cat = |target| finish(board.command(&["exec", target, "cat"]), "a\n").out;
    assert_eq!(["founder/", "founder"].map(cat), ["a\n", ""]);

    let line = "trap 'exit 7' TERM; echo; sleep 100 & wait";
    let mut command = board.command(&["exec", "founder/", "sh", "-c", line]);
    let mut command = command.stdout(Stdio::piped()).spawn().unwrap();
    BufReader::new(command.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    kill_process(Pid::from_child(&command), Signal::TERM).unwrap();
    assert_eq!(command.wait().unwrap().code(), Some(7));

    let local = board.home.join("founder.toml");
    let local = local.to_str().unwrap();
    assert_eq!(board.text(&["cp", local, "founder:data/first"]).err, "");
    symlink(&board.home, folder.join("data/out")).unwrap();
    board.json(&["stop", "founder"]);
    until("it has stopped", || board.ps()[0]["state"] == "stopped");
    assert_eq!(board.text(&["cp", local, "founder:data/second"]).err, "");
    let owner = |name| fs::metadata(folder.join(name)).unwrap().uid();
    assert_eq!(["data/first", "data/second"].map(owner), [1, 1]);
    for path in ["founder:data/out/operator.key", "founder:../../operator.key"] {
        board.try_json(&["cp", path, "-"]).failure(4, "not-found");
    }
}

#[test]
fn a_terminal_is_as_before_however_the_command_ends() {
    let mut board = Board::founder(HEDGEROW);
    let Some(terminal) = Terminal::new(&board.command(&[])) else { return };
    let shell = "h exec -it -e 'PS1=there> ' founder sh";
    let begin = || {
        terminal.enter(shell, "\nthere>");
        terminal.enter("stty size; echo $TERM", "30 90\nxterm");
    };
    begin();
    terminal.enter("sh -c 'echo sleeps$?; exec sleep 100'", "sleeps0");
    terminal.press("C-c", "^C");
    terminal.enter("exit 5", "exit 5\nhere>");
    terminal.assert_restored();

    run_process(&board, "");
    terminal.enter("h exec -e 'PS1=inside> ' founder/ sh", "\ninside>");
    terminal.enter("exit 6", "exit 6\nhere>");
    terminal.enter("h exec -T founder/ tty", "not a tty");
    terminal.wait_for("exit 1\nhere>");
    terminal.assert_restored();

    terminal.enter("h exec -it founder no-such-program", "exit 127");
    terminal.assert_restored();

    begin();
    board.crash();
    terminal.wait_for("exit 1\n");
    terminal.assert_restored();
}

#[test]
fn psql_and_vi_work_in_a_container_behind_a_nat() -> anyhow::Result<()> {
    let Some(programs) = Programs::find() else { return Ok(()) };
    let Some(lab) = Lab::or_skip() else { return Ok(()) };
    let host = |nat, name| lab.site(nat, Link::WAN)?.host(name);
    let (program, up) = (Path::new(env!("CARGO_BIN_EXE_hedgerow")), ["--preset", "sd"]);
    let hub = hedgerow_lab::Board::found(program, host(Nat::Public, "hub")?, &up)?;
    let Some(terminal) = Terminal::new(&hub.command(&[])) else { return Ok(()) };
    let barn = host(Nat::Symmetric, "barn")?;
    mount_cgroups(&barn);
    let _barn = hub.invite(barn, &up)?;
    until("both boards are up", || hub.sees_up(2));
    programs.run(&lab, &hub, &["postgres"]);
    let psql = "psql -h 127.0.0.1 -U postgres";
    until("the database answers", || {
        let args = ["exec", "postgres", "sh", "-c", &format!("{psql} -c ''")];
        hub.command(&args).output().unwrap().status.success()
    });

    terminal.enter(&format!("h exec -it -u postgres postgres {psql}"), "postgres=#");
    terminal.enter("select * from words;", "hawthorn");
    terminal.enter("select pg_sleep(100);", "pg_sleep");
    until("the query runs", || {
        let args = ["exec", "postgres", "busybox", "ps"];
        String::from_utf8_lossy(&hub.command(&args).output().unwrap().stdout).contains("SELECT")
    });
    terminal.press("C-c", "canceling statement due to user request");
    terminal.press("C-d", "exit 0");
    terminal.assert_restored();

    let status_in = |row: usize| {
        move |screen: &str| screen.lines().nth(row - 1).is_some_and(|it| it.contains("/tmp/note"))
    };
    terminal.enter("h exec -it postgres busybox vi /tmp/note", "~");
    terminal.until("vi has 30 rows", status_in(30));
    terminal.resize("100", "40");
    terminal.until("vi has 40 rows", status_in(40));
    terminal.enter("ihedge", "hedge\n");
    terminal.press("Escape", "- /tmp/note");
    terminal.enter(":wq", "exit 0");
    terminal.assert_restored();
    let note = hub.command(&["exec", "postgres", "cat", "/tmp/note"]).output()?;
    assert_eq!(note.stdout, b"hedge\n\n");
    Ok(())
}
