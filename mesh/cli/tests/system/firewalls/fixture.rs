//! Boards that forward nothing at first, other computers with a web page, and containers that a test can enter.

use std::fs;
use std::path::PathBuf;
use std::process::Output;

use hedgerow_testkit::{Board, Lan, Outcome, TempDir, finish, has_programs, temp_dir, until_some};

pub(super) struct Fixture {
    pub(super) boards: Vec<Board>,
    pub(super) lan: Lan,
    hosts: usize,
    dir: TempDir,
}

impl Fixture {
    /// Skips the test if the fixture cannot run here. The container image also gets these programs of this computer.
    pub(super) fn new(hosts: usize, programs: &str) -> Option<Self> {
        let (lan, dir) = (Lan::new(hosts)?, temp_dir());
        let tools = format!("runc nft iptables umoci busybox curl {programs}");
        has_programs(&Vec::from_iter(tools.split_whitespace())).then_some(())?;
        let this = Self { boards: Vec::new(), lan, hosts, dir };
        // A new network namespace inherits the setting of this computer.
        (0..hosts).for_each(|host| drop(this.on(host, "echo 0 > /proc/sys/net/ipv4/ip_forward")));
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

    /// Runs a script on a host, in the test's folder.
    pub(super) fn on(&self, host: usize, script: &str) -> String {
        self.lan.shell(host, &format!("set -e; cd {}; {script}", self.dir.path().display()))
    }

    /// Serves `hello` on port 80 of a host.
    pub(super) fn serve(&self, host: usize) {
        self.on(host, "busybox httpd -h www > /dev/null 2>&1");
    }

    /// Connects two hosts by a veth pair with this name, in the network `10.NUMBER.0.0/24`. `near` gets the address 1,
    /// and `far` the address 2.
    pub(super) fn join(&self, near: usize, far: usize, name: &str, number: u8) {
        self.add_veth(near, far, name);
        for (host, octet) in [(near, 1), (far, 2)] {
            self.lan.ip(host, &format!("addr add 10.{number}.0.{octet}/24 dev {name}"));
        }
    }

    /// Connects two hosts by a veth pair without addresses.
    pub(super) fn add_veth(&self, near: usize, far: usize, name: &str) {
        // `netns $$` puts the far end into the network namespace of the shell on the host `far`.
        let enter = self.lan.enter(near);
        let args: Vec<_> = enter.get_args().map(|word| word.to_str().unwrap()).collect();
        let add = format!("ip link add name {name} type veth peer name {name} netns $$");
        self.on(far, &format!("nsenter {} {add}; ip link set {name} up", args.join(" ")));
        self.lan.ip(near, &format!("link set {name} up"));
    }

    /// Starts a board on a host. The board creates a mesh if `founds` is true, and otherwise joins the first board.
    pub(super) fn add(&mut self, board: Board, host: usize, founds: bool) {
        match founds {
            true => board.json(&["init", "home"]),
            false => board.join(&self.boards[0].ticket()).json(),
        };
        self.boards.push(board);
        self.up(self.boards.len() - 1, host);
    }

    /// Starts an agent. It has the test's `resolv.conf`, and finds the programs in the test's `bin`.
    pub(super) fn up(&mut self, board: usize, host: usize) {
        let here = self.dir.path().display();
        let boot = format!(
            r#"mount --bind {here}/resolv.conf /etc/resolv.conf && PATH={here}/bin:$PATH exec "$@""#
        );
        let wrapper = ["unshare", "--mount", "sh", "-c", &boot, "sh"];
        let listen = format!("/ip4/0.0.0.0/tcp/{}", 4711 + board - host);
        let options = ["--preset", "wan", "--no-mdns", "--listen", &listen];
        let name = format!("pi-{board}");
        self.lan.up_through(&mut self.boards[board], host, &name, &wrapper, &options);
    }

    /// Runs a compose file with these containers, each given as its name and further keys. Each container runs the
    /// script `first`, and serves the output as the page `/first` on port 80.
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

    /// Waits for the first process of a container, and returns its id.
    pub(super) fn process(&self, container: &str) -> String {
        let end = format!("\0{}\0", self.mark(container));
        until_some(&format!("{container} runs"), || {
            let all = fs::read_dir("/proc").unwrap().flatten();
            all.flat_map(|it| it.file_name().into_string()).find(|id| {
                let args = fs::read_to_string(format!("/proc/{id}/cmdline")).unwrap_or_default();
                let status = fs::read_to_string(format!("/proc/{id}/status")).unwrap_or_default();
                let is_first =
                    status.lines().any(|it| it.starts_with("NSpid") && it.ends_with("\t1"));
                args.ends_with(&end) && is_first
            })
        })
    }

    /// The output of a script in a container.
    pub(super) fn inside(&self, container: &str, script: &str) -> String {
        let mut enter = std::process::Command::new("nsenter");
        enter.args(["-t", &self.process(container), "-n", "-m", "-r", "-w", "/bin/sh", "-c"]);
        enter.arg(format!("PATH=/bin; {script}"));
        finish(enter, "").out
    }

    /// The page that a container fetches from `target`: an address, optionally followed by options of curl. Empty if
    /// the request fails.
    pub(super) fn fetches(&self, container: &str, target: &str) -> String {
        let curl = format!("nsenter -t {} -n {CURL} http://{target}", self.process(container));
        text(self.lan.output(0, &curl))
    }

    /// Like `fetches`, but from a host of the LAN.
    pub(super) fn gets(&self, host: usize, target: &str) -> String {
        text(self.lan.output(host, &format!("{CURL} http://{target}")))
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
        assert_eq!(self.boards[board].wait_exit(), Some(0));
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
            self.boards.iter().for_each(|board| println!("{}", board.log()));
            println!("{}", text(self.lan.output(0, "ip route; nft list ruleset")));
        }
        (0..self.hosts).for_each(|host| self.lan.kill_all(host));
    }
}

fn text(output: Output) -> String {
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// A short connect timeout is safe: the kernel connects at once, however busy the computer is.
const CURL: &str = "curl -sf --noproxy '*' --connect-timeout 1 -m 15";
