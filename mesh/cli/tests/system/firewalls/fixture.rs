//! Boards that forward nothing at first, other computers with a web page, and containers that a test can enter.

use std::fs;
use std::path::PathBuf;
use std::process::Output;

use hedgerow_testkit::{Board, Lan, Outcome, TempDir, finish, skip, temp_dir, until};

pub(super) struct Fixture {
    pub(super) boards: Vec<Board>,
    pub(super) lan: Lan,
    places: usize,
    dir: TempDir,
}

impl Fixture {
    /// None if that is not possible, with a message. The image also has these programs of this computer.
    pub(super) fn new(places: usize, programs: &str) -> Option<Self> {
        let (lan, place) = (Lan::new(places)?, temp_dir());
        let tools = format!("runc nft iptables umoci busybox curl {programs}");
        let missing = format!("for it in {tools}; do command -v $it || exit 1; done");
        if !lan.output(0, &missing).status.success() {
            skip(&format!("one of these is not installed: {tools}"));
            return None;
        }
        let this = Self { boards: Vec::new(), lan, places, dir: place };
        // A new network inherits the setting of this computer.
        (0..places)
            .for_each(|place| drop(this.on(place, "echo 0 > /proc/sys/net/ipv4/ip_forward")));
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/containers/image.sh");
        this.on(
            0,
            &format!("{script} image '' {programs}; mkdir www bin; echo hello > www/index.html"),
        );
        this.on(0, "echo '# no lease yet' > resolv.conf");
        Some(this)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs a script at a place, in the folder of the test.
    pub(super) fn on(&self, place: usize, script: &str) -> String {
        self.lan.shell(place, &format!("set -e; cd {}; {script}", self.dir.path().display()))
    }

    /// Serves `hello` on port 80 of a place.
    pub(super) fn serve(&self, place: usize) {
        self.on(place, "busybox httpd -h www > /dev/null 2>&1");
    }

    /// Joins two places by a further cable with this name, in the network `10.NUMBER.0.0/24`. They get the addresses 1 and 2.
    pub(super) fn join(&self, near: usize, far: usize, name: &str, number: u8) {
        self.lay(near, far, name);
        for (place, host) in [(near, 1), (far, 2)] {
            self.lan.ip(place, &format!("addr add 10.{number}.0.{host}/24 dev {name}"));
        }
    }

    /// The same without addresses.
    pub(super) fn lay(&self, near: usize, far: usize, name: &str) {
        // The far end is made in the network of this shell, which is alive for that long.
        let enter = self.lan.enter(near);
        let words: Vec<_> = enter.get_args().map(|word| word.to_str().unwrap()).collect();
        let add = format!("ip link add name {name} type veth peer name {name} netns $$");
        self.on(far, &format!("nsenter {} {add}; ip link set {name} up", words.join(" ")));
        self.lan.ip(near, &format!("link set {name} up"));
    }

    /// Starts a board at a place. It joins the first one, unless it `founds` a mesh.
    pub(super) fn add(&mut self, board: Board, place: usize, founds: bool) {
        match founds {
            true => board.json(&["init", "home"]),
            false => board.joins(&self.boards[0].ticket()).json(),
        };
        self.boards.push(board);
        self.up(self.boards.len() - 1, place);
    }

    /// Starts an agent. It has the test's `resolv.conf`, and finds the programs in the test's `bin`.
    pub(super) fn up(&mut self, board: usize, place: usize) {
        let here = self.dir.path().display();
        let boot = format!(
            r#"mount --bind {here}/resolv.conf /etc/resolv.conf && PATH={here}/bin:$PATH exec "$@""#
        );
        let through = ["unshare", "--mount", "sh", "-c", &boot, "sh"];
        let listen = format!("/ip4/0.0.0.0/tcp/{}", 4711 + board - place);
        let options = ["--preset", "wan", "--no-mdns", "--listen", &listen];
        let name = format!("pi-{board}");
        self.lan.up_through(&mut self.boards[board], place, &name, &through, &options);
    }

    /// Runs a file with these containers, each with further keys. They get their page `/first` from the script `first`, and
    /// serve it on port 80.
    pub(super) fn run(&self, board: usize, name: &str, first: &str, containers: &[(&str, &str)]) {
        let mut text = format!("name: {name}\nservices:\n");
        for (container, keys) in containers {
            let mark = self.mark(container);
            text += &format!(
                "  {container}: {{image: ./image/image, stop_grace_period: 0s, {keys}\n    \
                 command: [sh, -c, '({first}) > /www/first; exec httpd -f -h /www -r {mark}']}}\n"
            );
        }
        let file = self.path(&format!("{name}.yaml"));
        fs::write(&file, text).unwrap();
        self.boards[board].json(&["run", file.to_str().unwrap()]);
    }

    fn mark(&self, container: &str) -> String {
        self.path(container).display().to_string()
    }

    /// The process of a container.
    pub(super) fn process(&self, container: &str) -> String {
        let (end, mut found) = (format!("\0{}\0", self.mark(container)), None);
        until(&format!("{container} runs"), || {
            let all = fs::read_dir("/proc").unwrap().flatten();
            found = all.flat_map(|it| it.file_name().into_string()).find(|id| {
                let words = fs::read_to_string(format!("/proc/{id}/cmdline")).unwrap_or_default();
                let status = fs::read_to_string(format!("/proc/{id}/status")).unwrap_or_default();
                let is_first =
                    status.lines().any(|it| it.starts_with("NSpid") && it.ends_with("\t1"));
                words.ends_with(&end) && is_first
            });
            found.is_some()
        });
        found.unwrap()
    }

    /// The output of a script in a container.
    pub(super) fn inside(&self, container: &str, script: &str) -> String {
        let mut enter = std::process::Command::new("nsenter");
        enter.args(["-t", &self.process(container), "-n", "-m", "-r", "-w", "/bin/sh", "-c"]);
        enter.arg(format!("PATH=/bin; {script}"));
        finish(enter, "").out
    }

    /// The page that a container gets from a host, which options of curl may follow. Empty if there is none.
    pub(super) fn fetches(&self, container: &str, host: &str) -> String {
        let curl = format!("nsenter -t {} -n {CURL} http://{host}", self.process(container));
        text(self.lan.output(0, &curl))
    }

    /// The same for a place.
    pub(super) fn gets(&self, place: usize, host: &str) -> String {
        text(self.lan.output(place, &format!("{CURL} http://{host}")))
    }

    /// The lines of `doctor` about the forwarding of the first board, each with its result, text and fix.
    pub(super) fn doctor(&self) -> Vec<[String; 3]> {
        let (board, mut doctor) = (&self.boards[0], self.lan.enter(0));
        doctor.arg(&board.program).arg("--home").arg(&board.home).args(["doctor", "--json"]);
        let Outcome { out, .. } = finish(doctor, "");
        let all: Vec<serde_json::Value> = serde_json::from_str(&out).unwrap();
        let lines = all.iter().filter(|line| line["check"] == "forwarding");
        let fields = ["result", "text", "fix"];
        lines
            .map(|line| fields.map(|it| line[it].as_str().unwrap_or_default().to_owned()))
            .collect()
    }

    /// Removes the service of a board that is alone in its mesh, and lets it leave.
    pub(super) fn leave(&mut self, board: usize, service: &str) {
        self.boards[board].json(&["rm", service]);
        self.boards[board].json(&["leave", "--force"]);
        assert_eq!(self.boards[board].ends(), Some(0));
    }

    pub(super) fn rules(&self) -> String {
        self.on(0, "nft --handle --stateless list ruleset")
    }

    pub(super) fn forwards(&self) -> bool {
        self.on(0, "cat /proc/sys/net/ipv4/ip_forward") != "0\n"
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.boards.iter().for_each(|board| eprintln!("{}", board.log()));
            eprintln!("{}", text(self.lan.output(0, "ip route; nft list ruleset")));
        }
        (0..self.places).for_each(|place| self.lan.kill_all(place));
    }
}

fn text(output: Output) -> String {
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// The kernel connects at once, however busy the computer is.
const CURL: &str = "curl -sf --noproxy '*' --connect-timeout 1 -m 15";
