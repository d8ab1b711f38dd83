//! Linux namespaces that end with this process.
//!
//! A shell holds each namespace and waits for the end of its standard input, a pipe from this process. The shell
//! of a PID namespace is its process 1, so the kernel kills all other processes there when the shell ends.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

pub(crate) struct Namespace {
    holder: Child,
    has_processes: bool,
}

impl Namespace {
    /// An empty network.
    pub(crate) fn network() -> Result<Self> {
        let mut unshare = Command::new("unshare");
        unshare.arg("--net");
        let network = Self { holder: hold(unshare, "true")?, has_processes: false };
        network.ip("link set lo up").context("the lab needs the package iproute2")?;
        Ok(network)
    }

    /// Processes and mounts of their own, in this network. They get a new `/run` and a `/sys` without cgroups, so
    /// a board leaves nothing in those of the computer.
    pub(crate) fn processes(&self) -> Result<Self> {
        let mut unshare = self.command("unshare");
        unshare.args(["--pid", "--kill-child", "--mount-proc"]);
        let mounts = "mount -n -t tmpfs -o mode=755 run /run && mount -n -t sysfs sys /sys";
        Ok(Self { holder: hold(unshare, mounts)?, has_processes: true })
    }

    /// The number by which `ip` and `nsenter` find the namespace.
    pub(crate) fn id(&self) -> u32 {
        self.holder.id()
    }

    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut enter = self.enter_network();
        if self.has_processes {
            let pid = format!("--pid=/proc/{}/ns/pid_for_children", self.id());
            enter.args(["--mount", "--wd", &pid]);
        }
        enter.arg("--").arg(program);
        enter
    }

    /// Gives each line to `ip`.
    pub(crate) fn ip(&self, lines: &str) -> Result<()> {
        self.feed("ip", "-batch", lines)
    }

    pub(crate) fn nft(&self, rules: &str) -> Result<()> {
        self.feed("nft", "-f", rules)
    }

    /// Runs `work` on a thread in this network. A socket stays in the network where it was made.
    pub(crate) fn within<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let network = File::open(format!("/proc/{}/ns/net", self.id()))?;
        let enter = || {
            move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
            work()
        };
        std::thread::scope(|scope| scope.spawn(enter).join())
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    fn enter_network(&self) -> Command {
        let mut enter = Command::new("nsenter");
        enter.args(["--target", &self.id().to_string(), "--net"]);
        enter
    }

    fn feed(&self, program: &str, flag: &str, input: &str) -> Result<()> {
        let mut command = self.enter_network();
        command.args([program, flag, "-"]).stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().context("the lab needs `nsenter` of util-linux")?;
        // If the program has ended already, its own message says more.
        let _ = child.stdin.take().map(|mut pipe| writeln!(pipe, "{input}"));
        let ended = child.wait_with_output()?;
        ensure!(
            ended.status.success(),
            "{program}: {}",
            String::from_utf8_lossy(&ended.stderr).trim()
        );
        Ok(())
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // `wait` closes the standard input.
        let _ = self.holder.wait();
    }
}

/// Returns only when the shell is in the new namespace. An earlier command would change the computer's own network.
fn hold(mut unshare: Command, setup: &str) -> Result<Child> {
    // The shell reaps orphans while it waits for `cat`.
    unshare.args(["sh", "-c", &format!("{setup} && echo && cat; exit")]);
    unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut holder = unshare.spawn().context("the lab needs `unshare` of util-linux")?;
    if holder.stdout.take().is_some_and(|mut ready| ready.read_exact(&mut [0]).is_ok()) {
        holder.stderr = None;
        return Ok(holder);
    }
    let why = holder.wait_with_output()?.stderr;
    bail!("cannot make a namespace: {}", String::from_utf8_lossy(&why).trim())
}
