//! Whether this board can contain and limit the processes of services.

use std::fs;
use std::path::Path;
use std::process::Command;

use hedgerow::net::faults::as_root;
use hedgerow::workload::process::{ProcessRuntime, Runtime as _};
use hedgerow::workload::wire::Containment;
use rustix::process::geteuid;

use super::{Board, Finding};

/// The settings of kernels that forbid namespaces to users, and the value that allows them.
const SWITCHES: [(&str, &str); 3] = [
    ("kernel.apparmor_restrict_unprivileged_userns", "0"),
    ("kernel.unprivileged_userns_clone", "1"),
    ("user.max_user_namespaces", "10000"),
];
/// The files with the kernel's command line on a Raspberry Pi, newest location first.
const COMMAND_LINES: [&str; 2] = ["/boot/firmware/cmdline.txt", "/boot/cmdline.txt"];
/// All cgroups.
const CGROUPS: &str = "/sys/fs/cgroup";

/// Finds out in a child process which containment services would get.
pub(super) fn probe() -> Result<Containment, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    // The runtime requires an existing folder, but the probe does not use it.
    let runtime = ProcessRuntime::new(&program, Path::new("/"));
    runtime.and_then(|runtime| runtime.probe()).map_err(|error| error.to_string())
}

/// Whether all processes of a service end with it, and whether it sees the keys of the board.
pub(super) fn containment(board: &Board) -> Vec<Finding> {
    let support = match &board.containment {
        Ok(support) => support,
        Err(why) => return vec![Finding::missing(format!("no service can be started: {why}"))],
    };
    let held = match support.holds_descendants() {
        true => Finding::ok("all processes of a service end together with it"),
        false => allow_namespaces(Finding::weak(
            "a process that a service leaves behind can survive the end of the service",
        )),
    };
    let hidden = match support.exposure() {
        None => Finding::ok("services cannot see the keys of this board"),
        Some(why) => allow_namespaces(Finding::weak(format!("about every service: {why}"))),
    };
    vec![held, hidden]
}

fn allow_namespaces(found: Finding) -> Finding {
    let value = |name: &str| fs::read_to_string(format!("/proc/sys/{}", name.replace('.', "/")));
    let forbids = |(name, allowed): &&(&str, &str)| {
        let forbidden = if *allowed == "0" { "1" } else { "0" };
        value(name).is_ok_and(|value| value.trim() == forbidden)
    };
    match SWITCHES.iter().find(forbids) {
        Some((name, allowed)) if !geteuid().is_root() => found.with_fix(format!(
            "echo '{name} = {allowed}' | sudo tee /etc/sysctl.d/60-hedgerow.conf && sudo sysctl --system"
        )),
        _ if geteuid().is_root() => Finding {
            text: found.text + ". Inside a container: start it with the capability SYS_ADMIN",
            ..found
        },
        _ => Finding { text: found.text + ". Root needs no permission for that", ..found },
    }
}

/// Whether `[limits]` in a service file has an effect.
pub(super) fn limits(board: &Board) -> Vec<Finding> {
    let support = match &board.containment {
        Ok(support) if support.memory_limited && support.pids_limited => {
            return vec![Finding::ok("limits of memory and processes are enforced")];
        }
        Ok(support) => support,
        Err(_) => return Vec::new(),
    };
    let what = match (support.memory_limited, support.pids_limited) {
        (false, true) => "memory",
        (true, false) => "processes",
        _ => "memory and processes",
    };
    let found = Finding::weak(format!("limits of {what} in service files have no effect"));
    let controllers = fs::read_to_string(format!("{CGROUPS}/cgroup.controllers"));
    vec![match controllers {
        Err(_) => add_to_command_line(found, "systemd.unified_cgroup_hierarchy=1"),
        // Raspberry Pi OS disables the memory controller.
        Ok(known) if !known.split_whitespace().any(|known| known == "memory") => {
            add_to_command_line(found, "cgroup_enable=memory")
        }
        Ok(_) => Finding {
            text: found.text
                + " for a board that is started from here. A board that systemd starts as root enforces \
                   them",
            ..found
        },
    }]
}

/// Whether the board can notice that it is out of memory.
pub(super) fn memory_pressure(_: &Board) -> Vec<Finding> {
    if fs::read("/proc/pressure/memory").is_ok() {
        return Vec::new();
    }

    // Raspberry Pi OS turns that measurement off.
    let text = "this board cannot measure memory pressure, so it keeps its services when it is out of memory";
    vec![add_to_command_line(Finding::weak(text), "psi=1")]
}

/// The kernel reads its command line at the next start.
fn add_to_command_line(found: Finding, word: &str) -> Finding {
    let text = format!("{}: the kernel needs `{word}` on its command line", found.text);
    let fix = match COMMAND_LINES.iter().find(|path| Path::new(path).exists()) {
        Some(path) => format!(
            "{} && {}",
            as_root(&format!("sed -i '1s/$/ {word}/' {path}")),
            as_root("reboot")
        ),
        None if Path::new("/etc/default/grub").exists() => format!(
            "{} && {} && {}",
            as_root(&format!("sed -i 's/^GRUB_CMDLINE_LINUX=\"/&{word} /' /etc/default/grub")),
            as_root("update-grub"),
            as_root("reboot")
        ),
        None => return Finding { text, ..found },
    };
    Finding { text, ..found }.with_fix(fix)
}

/// Whether this board can run containers.
pub(super) fn containers(_: &Board) -> Vec<Finding> {
    let missing: Vec<&str> = [("runc", "runc"), ("nft", "nftables")]
        .into_iter()
        .filter_map(|(program, package)| (!has(program)).then_some(package))
        .collect();
    vec![match (missing.is_empty(), geteuid().is_root()) {
        (true, true) if criu_version() >= Some((4, 1)) => {
            Finding::ok("this board can run containers")
        }
        (true, true) => Finding::ok(
            "this board can run containers; to keep their memory, install criu 4.1 or newer and restart the agent",
        ),
        (true, false) => Finding::ok("only an agent that runs as root can run containers"),
        // Most boards need no containers.
        (false, _) => Finding::ok(format!("for containers, install {}", missing.join(" and "))),
    }]
}

/// Whether this program is installed.
pub(super) fn has(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|it| it.join(program).exists())
}

/// The first two numbers in the version of CRIU. Debian 12 has one that is too old.
fn criu_version() -> Option<(u32, u32)> {
    let text =
        String::from_utf8(Command::new("criu").arg("--version").output().ok()?.stdout).ok()?;
    let mut numbers = text.lines().next()?.strip_prefix("Version: ")?.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}
