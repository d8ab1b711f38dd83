//! A virtual LAN: each host has its own network namespace, and a cable to one switch.

use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use anyhow::Result;

use crate::process::run;
use crate::{Board, Namespace, form_mesh, has_programs, has_root, process_ids, skip, until_formed};

/// Hosts are numbered from 0. The interface of each host is called `cable`.
pub struct Lan {
    switch: Namespace,
    hosts: Vec<Namespace>,
}

impl Lan {
    /// A LAN with `count` hosts. Calls [`skip`] and returns None if this computer cannot make one.
    pub fn new(count: usize) -> Option<Self> {
        (has_root() && has_programs(&["unshare", "nsenter", "ip"])).then_some(())?;
        Self::create(count).inspect_err(|error| skip(&format!("{error:#}"))).ok()
    }

    fn create(count: usize) -> Result<Self> {
        let mut lan = Self { switch: Namespace::network()?, hosts: Vec::new() };
        lan.switch.ip("link add hub type bridge\nlink set hub up")?;
        lan.hosts = (0..count).map(|host| lan.connect(host)).collect::<Result<_>>()?;
        Ok(lan)
    }

    fn connect(&self, host: usize) -> Result<Namespace> {
        let network = Namespace::network()?;
        // The MAC address is fixed, so the ARP caches of other hosts stay valid when this one reboots.
        let peer =
            format!("name cable address 02:00:c0:00:02:{:02x} netns {}", host + 1, network.id());
        self.switch.ip(&format!(
            "link add wire{host} type veth peer {peer}\nlink set wire{host} master hub up"
        ))?;
        network.ip(&format!("addr add {}/24 dev cable\nlink set cable up", Self::address(host)))?;
        Ok(network)
    }

    /// Gives a host a new network stack. As after a reboot, its sockets, added addresses and firewall rules are gone.
    pub(crate) fn reset(&mut self, host: usize) {
        self.switch.ip(&format!("link del wire{host}")).unwrap();
        self.hosts[host] = self.connect(host).unwrap();
    }

    pub(crate) fn namespace(&self, host: usize) -> &Namespace {
        &self.hosts[host]
    }

    /// The IPv4 address of a host.
    pub fn address(host: usize) -> String {
        format!("192.0.2.{}", host + 1)
    }

    /// Pulls the cable of a host, or plugs it in again. Returns whether that worked.
    pub fn plug(&self, host: usize, plugged: bool) -> bool {
        let state = if plugged { "up" } else { "down" };
        self.switch.ip(&format!("link set wire{host} {state}")).is_ok()
    }

    /// Limits the cable of a host to this rate in each direction.
    pub fn limit_rate(&self, host: usize, bits_per_second: u64) {
        // The traffic of 10 ms, and at least two full frames.
        let burst_bytes = (bits_per_second / 800).max(3200);
        let filter = format!("root tbf rate {bits_per_second}bit burst {burst_bytes} latency 50ms");
        for (end, device) in [(&self.switch, &*format!("wire{host}")), (&self.hosts[host], "cable")]
        {
            run(end
                .command("tc")
                .args(["qdisc", "replace", "dev", device])
                .args(filter.split(' ')));
        }
    }

    /// Kills all processes on a host at once. Their unsynced data remains.
    pub fn kill_all(&self, host: usize) {
        let network = |id: u32| std::fs::read_link(format!("/proc/{id}/ns/net")).ok();
        let (guard, target) = (self.hosts[host].id(), network(self.hosts[host].id()));
        let all = process_ids();
        // After `go_to`, the test process may be in that namespace, too.
        let spared = [guard, std::process::id()];
        let victims: Vec<u32> =
            all.filter(|id| !spared.contains(id) && network(*id) == target).collect();
        for id in victims {
            let process = rustix::process::Pid::from_raw(id.cast_signed()).unwrap();
            // The process may have exited together with another process.
            let _ = rustix::process::kill_process(process, rustix::process::Signal::KILL);
        }
    }

    /// Runs `ip` with these arguments on a host.
    pub fn ip(&self, host: usize, line: &str) {
        run(self.enter(host).arg("ip").args(line.split(' ')));
    }

    /// Runs a shell command on a host, and returns its output.
    pub fn shell(&self, host: usize, line: &str) -> String {
        run(self.enter(host).args(["sh", "-c", line]))
    }

    /// Moves this thread to a host, with all threads that it starts from now on.
    pub fn go_to(&self, host: usize) {
        self.hosts[host].move_thread().unwrap();
    }

    /// Starts a program on a host, without output.
    pub fn spawn(&self, host: usize, args: &[&str]) -> Child {
        let mut command = self.enter(host);
        command.args(args).stdout(Stdio::null()).stderr(Stdio::null());
        command.spawn().unwrap()
    }

    /// An `nsenter` command for a host. The caller appends the program and its arguments.
    pub fn enter(&self, host: usize) -> Command {
        self.hosts[host].enter_network()
    }

    /// Runs a shell command on a host. The command may fail.
    pub fn output(&self, host: usize, line: &str) -> Output {
        self.hosts[host].enter_network().args(["sh", "-c", line]).output().unwrap()
    }

    /// Starts a mesh of three boards, `pi-0` to `pi-2`, on the first hosts. Waits until all three vote.
    pub fn mesh(&self, program: impl AsRef<Path>, preset: &str, options: &[&str]) -> Vec<Board> {
        self.mesh_through(program, preset, &[], options)
    }

    /// Like [`Lan::mesh`], with a wrapper as in [`Lan::up_through`].
    pub fn mesh_through(
        &self,
        program: impl AsRef<Path>,
        preset: &str,
        wrapper: &[&str],
        options: &[&str],
    ) -> Vec<Board> {
        let options = [&["--preset", preset], options].concat();
        let boards = form_mesh(program, 3, |board, host| {
            self.up_through(board, host, &format!("pi-{host}"), wrapper, &options);
        });
        until_formed(&boards);
        boards
    }

    /// Starts the daemon of a board on a host.
    pub fn up(&self, board: &mut Board, host: usize, name: &str, preset: &str) {
        self.up_with(board, host, name, &["--preset", preset, "--listen", "/ip4/0.0.0.0/tcp/0"]);
    }

    /// Starts the daemon of a board on a host, with these options.
    pub fn up_with(&self, board: &mut Board, host: usize, name: &str, options: &[&str]) {
        self.up_through(board, host, name, &[], options);
    }

    /// Starts the daemon of a board on a host, through `wrapper`: a program with its arguments.
    pub fn up_through(
        &self,
        board: &mut Board,
        host: usize,
        name: &str,
        wrapper: &[&str],
        options: &[&str],
    ) {
        let daemon = board.command(&["up", "--name", name]);
        let mut command = self.hosts[host].enter_network();
        command
            .args(wrapper)
            .arg(daemon.get_program())
            .args(daemon.get_args())
            .args(options)
            .args(["-o", "json"]);
        board.up_as(command);
    }
}
