//! The program `gateway` on a host of the lab.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use hedgerow_lab::Host;
use hedgerow_testkit::{CardReader, Health, Running, Unflushed, children, until};
use rustix::process::{Pid, Signal, kill_process};

pub(crate) const GATEWAY: &str = env!("CARGO_BIN_EXE_gateway");

pub(crate) struct Board {
    pub(crate) host: Host,
    program: PathBuf,
    /// The `nsenter` that waits for the program.
    parent: Option<Running>,
    /// Holds the data folder, if the board is to lose its power.
    reader: Option<CardReader>,
}

impl Board {
    pub(crate) fn new(program: &Path, host: Host, reader: Option<CardReader>, word: &str) -> Self {
        let mut board = Self { host, program: program.to_owned(), parent: None, reader };
        board.start(&[word]);
        board
    }

    pub(crate) fn home(&self) -> PathBuf {
        let card = self.reader.as_ref().map(|it| it.card.path());
        card.as_deref().unwrap_or(self.host.folder()).join(self.host.name())
    }

    pub(crate) fn start(&mut self, args: &[&str]) {
        self.host.set_silent(false).unwrap();
        let log = self.host.folder().join("log");
        let log = File::options().create(true).append(true).open(log).unwrap();
        let mut command = self.command();
        command.arg(self.home()).args(args);
        command.env("RUST_LOG", "hedgerow=info,gateway=debug").env("NO_COLOR", "1");
        command.stdin(Stdio::piped()).stdout(log.try_clone().unwrap()).stderr(log);
        self.parent = Some(Running(command.spawn().unwrap()));
    }

    fn command(&self) -> Command {
        let Some(reader) = &self.reader else { return self.host.command(&self.program) };
        // The card is a link to `/proc/PID/root/…`. The host cannot see that process, so it inherits the namespace as a file.
        let holder = PathBuf::from_iter(reader.card.path().read_link().unwrap().iter().take(3));
        let (mut shell, enter) = (Command::new("sh"), self.host.command("nsenter"));
        shell.args(["-c", r#"exec "$@" 9<"$0/ns/mnt""#]).arg(holder);
        shell.arg(enter.get_program()).args(enter.get_args());
        shell.arg("--mount=/proc/self/fd/9").arg(&self.program);
        shell
    }

    /// Sends SIGTERM, and expects a clean end.
    pub(crate) fn stop(&mut self) {
        kill_process(Pid::from_raw(self.process().cast_signed()).unwrap(), Signal::TERM).unwrap();
        let mut parent = self.parent.take().unwrap();
        until("the gateway ends", || parent.0.try_wait().unwrap().is_some());
        assert!(parent.0.wait().unwrap().success());
    }

    pub(crate) fn cut_power(&mut self) {
        let reader = self.reader.as_mut().unwrap();
        self.host.set_silent(true).unwrap();
        reader.card.set_health(Health::Dead);
        self.host.kill_all().unwrap();
        self.parent = None;
        reader.power_cycle(Unflushed::Torn { seed: 7 }, &[]);
    }

    fn process(&self) -> u32 {
        children(self.parent.as_ref().unwrap().0.id())[0]
    }

    /// Whether the child of the launcher is this file. The programs of these tests differ in length.
    pub(crate) fn runs(&self, release: &Path) -> bool {
        let length = release.metadata().unwrap().len();
        let has_length =
            |id| fs::metadata(format!("/proc/{id}/exe")).is_ok_and(|it| it.len() == length);
        children(self.process()).into_iter().any(has_length)
    }

    pub(crate) fn type_line(&self, line: &str) {
        writeln!(self.parent.as_ref().unwrap().0.stdin.as_ref().unwrap(), "{line}").unwrap();
    }

    /// The complete lines of output and log, of all starts.
    pub(crate) fn log(&self) -> String {
        let bytes = fs::read(self.host.folder().join("log")).unwrap();
        String::from_utf8_lossy(&bytes).rsplit_once('\n').unwrap_or_default().0.to_owned()
    }

    pub(crate) fn ticket(&self) -> String {
        let find = || self.log().lines().find(|it| it.starts_with("hedge1")).map(str::to_owned);
        until("the founder prints a ticket", || find().is_some());
        find().unwrap()
    }
}

impl Drop for Board {
    fn drop(&mut self) {
        if let Some(logs) = std::env::var_os("HEDGEROW_LAB_LOGS") {
            let _ = fs::create_dir_all(&logs);
            let _ = fs::write(Path::new(&logs).join(self.host.name()), self.log());
        } else if std::thread::panicking() {
            eprintln!("--- {}\n{}", self.host.name(), self.log());
        }
    }
}
