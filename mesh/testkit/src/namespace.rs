//! Linux namespaces that end with this process.
//!
//! A [`Guard`] holds each namespace. The guard of a PID namespace is its process 1, so the kernel kills all other
//! processes there when the guard ends.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::Guard;

/// A network namespace, optionally with its own processes and mounts.
pub struct Namespace {
    guard: Guard,
    has_processes: bool,
}

impl Namespace {
    /// An empty network.
    pub fn network() -> Result<Self> {
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "sh", "-c", "echo; read -r _"]);
        let guard = Guard::spawn(&mut unshare).context("cannot make a network namespace")?;
        let network = Self { guard, has_processes: false };
        network.ip("link set lo up").context("namespaces need the package iproute2")?;
        Ok(network)
    }

    /// Creates a PID namespace and a mount namespace in this network. They have a new `/run`, and a `/sys` without
    /// cgroups, so a board leaves nothing in the computer's `/run` and `/sys`.
    pub fn processes(&self) -> Result<Self> {
        let mut unshare = self.command("unshare");
        unshare.args(["--pid", "--kill-child", "--mount-proc"]);
        let mounts = "mount -n -t tmpfs -o mode=755 run /run && mount -n -t sysfs sys /sys";
        // The shell reaps orphans while it waits for `cat`.
        unshare.args(["sh", "-c", &format!("{mounts} && echo && cat; exit")]);
        let guard = Guard::spawn(&mut unshare).context("cannot make a PID namespace")?;
        Ok(Self { guard, has_processes: true })
    }

    /// The process id by which `ip` and `nsenter` find the namespace.
    pub fn id(&self) -> u32 {
        self.guard.id()
    }

    /// A command that runs in the namespace.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut enter = self.enter_network();
        if self.has_processes {
            let pid = format!("--pid=/proc/{}/ns/pid_for_children", self.id());
            enter.args(["--mount", "--wd", &pid]);
        }
        enter.arg("--").arg(program);
        enter
    }

    /// Runs each line as a command of `ip`.
    pub fn ip(&self, lines: &str) -> Result<()> {
        self.feed("ip", "-batch", lines)
    }

    /// Loads these rules with `nft`.
    pub fn nft(&self, rules: &str) -> Result<()> {
        self.feed("nft", "-f", rules)
    }

    /// Runs `work` on a thread in this network. A socket stays in the network where it was made.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let enter = || {
            self.move_thread()?;
            work()
        };
        std::thread::scope(|scope| scope.spawn(enter).join())
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    pub(crate) fn move_thread(&self) -> Result<()> {
        let network = File::open(format!("/proc/{}/ns/net", self.id()))?;
        Ok(move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?)
    }

    pub(crate) fn enter_network(&self) -> Command {
        let mut enter = Command::new("nsenter");
        enter.args(["--target", &self.id().to_string(), "--net"]);
        enter
    }

    fn feed(&self, program: &str, flag: &str, input: &str) -> Result<()> {
        let mut command = self.enter_network();
        command.args([program, flag, "-"]).stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().context("namespaces need `nsenter` of util-linux")?;
        // If the program has exited already, its error message is more useful than the write error.
        let _ = child.stdin.take().map(|mut pipe| writeln!(pipe, "{input}"));
        let output = child.wait_with_output()?;
        ensure!(
            output.status.success(),
            "{program}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(())
    }
}
