//! Builds `config.json`, which describes one container for runc (OCI runtime specification).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use hedgerow_core::service::containers::{Container, Propagation, Source};
use rustix::thread::{CapabilitySet, capability_is_in_bounding_set};
use serde_json::{Value, json};

use super::cgroup::Parent;
use super::error::SetupError;
use super::mounts::Staged;
use super::plan::Planned;
use super::user::User;
use super::{apparmor, devices, init, seccomp};

/// The variable with the number of the instance.
const ORDINAL: &str = "HEDGEROW_ORDINAL";

/// What the supervisor provides to a container, in addition to the container's settings.
pub(super) struct Environment<'a> {
    /// The mounted root.
    pub(super) root: &'a Path,
    pub(super) mounts: &'a [Staged],
    /// The path of the network namespace. None: the container uses the board's network.
    pub(super) network: Option<String>,
    /// The files for `/etc/hosts` and `/etc/resolv.conf`.
    pub(super) names: [PathBuf; 2],
    /// The control group of the service.
    pub(super) cgroup: &'a Parent,
    /// The config file of CRIU, if the memory is replicated.
    pub(super) criu: Option<PathBuf>,
}

/// Docker's default capabilities.
const CAPABILITIES: [&str; 14] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "NET_RAW",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
/// The capabilities that need `privileged` or `cap_add`.
const EXTRA_CAPABILITIES: [&str; 27] = [
    "AUDIT_CONTROL",
    "AUDIT_READ",
    "BLOCK_SUSPEND",
    "BPF",
    "CHECKPOINT_RESTORE",
    "DAC_READ_SEARCH",
    "IPC_LOCK",
    "IPC_OWNER",
    "LEASE",
    "LINUX_IMMUTABLE",
    "MAC_ADMIN",
    "MAC_OVERRIDE",
    "NET_ADMIN",
    "NET_BROADCAST",
    "PERFMON",
    "SYSLOG",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_MODULE",
    "SYS_NICE",
    "SYS_PACCT",
    "SYS_PTRACE",
    "SYS_RAWIO",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "WAKE_ALARM",
];
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const CPU_PERIOD_US: u64 = 100_000;
const SHM_BYTES: u64 = 64 << 20;
/// Files that would show the container more of the board than it needs.
const MASKED: [&str; 11] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
];
/// The energy counters. Only some boards have this path.
const POWERCAP: &str = "/sys/devices/virtual/powercap";
const READ_ONLY: [&str; 5] =
    ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// Describes a container.
///
/// # Errors
/// The container cannot run on this board. The text is for users.
pub(super) fn describe(planned: &Planned, env: &Environment<'_>) -> Result<Value, SetupError> {
    let container = &planned.container;
    let user = container.user.as_ref().or(planned.image.user.as_ref());
    let user = User::find(&planned.root, user.map_or("", String::as_str), &container.groups)?;
    // A setgid program must not let the user drop the primary group.
    let groups: BTreeSet<_> = user.groups.iter().chain([&user.gid]).collect();
    let argv = planned.argv();
    if argv.is_empty() {
        return Err(SetupError::NoProgram);
    }
    let is_masked = !container.privileged && !container.options().no_masks;
    let is_shared = env.mounts.iter().any(|it| it.propagation.is_some_and(Propagation::is_shared));
    let rlimits = container.ulimits.iter().map(|(name, (soft, hard))| {
        json!({"type": format!("RLIMIT_{}", name.to_uppercase()), "soft": soft, "hard": hard})
    });
    let working_dir = container.working_dir.as_ref().or(planned.image.working_dir.as_ref());
    let working_dir = working_dir.filter(|folder| !folder.is_empty());
    let annotations = env.criu.as_ref().map(|path| json!({"org.criu.config": path}));
    let mut config = json!({
        "ociVersion": "1.0.2",
        "annotations": annotations.unwrap_or(json!({})),
        "process": {
            "terminal": has_terminal(container, env),
            "user": {"uid": user.uid, "gid": user.gid, "additionalGids": groups},
            "args": init::wrap_argv(planned, argv),
            "env": environment(planned, &user),
            "cwd": working_dir.map_or("/", String::as_str),
            "capabilities": capability_sets(planned),
            "rlimits": rlimits.collect::<Vec<_>>(),
            "noNewPrivileges": container.no_new_privileges,
            "apparmorProfile": apparmor::prepare(container, env.criu.is_some())?,
            "oomScoreAdj": hedgerow_shim::memory::workload_oom_score(),
        },
        "root": {"path": env.root, "readonly": container.read_only},
        "hostname": planned.hostname(),
        "mounts": mounts(planned, env),
        "linux": {
            "namespaces": namespaces(container, env),
            "resources": resources(container, env.cgroup),
            "cgroupsPath": env.cgroup.group(&container.name),
            "sysctl": sysctls(container),
            "maskedPaths": is_masked.then(|| masked(env.criu.is_some())),
            "readonlyPaths": is_masked.then_some(READ_ONLY),
            "seccomp": is_filtered(container).then(|| seccomp::profile(&capabilities(planned))),
            // Without this, runc stops all mounts from propagating back.
            "rootfsPropagation": is_shared.then_some("shared"),
        },
    });
    devices::describe(&mut config, container)?;
    Ok(config)
}

fn namespaces(container: &Container, env: &Environment<'_>) -> Vec<Value> {
    let mut all = ["pid", "ipc", "uts", "mount"].map(|kind| json!({"type": kind})).to_vec();
    all.extend(env.network.iter().map(|path| json!({"type": "network", "path": path})));
    // With cgroup v1, the container has only its own groups mounted anyway.
    match (super::cgroup::is_version_2(), &env.criu) {
        (true, None) => all.push(json!({"type": "cgroup"})),
        // The root of a cgroup namespace would be a group that does not exist on the board that restores the memory.
        (true, Some(_)) if limits(container).next().is_some() => eprintln!(
            "hedgerow: container {} does not find its limits at the top of /sys/fs/cgroup, because its memory is kept",
            container.name
        ),
        _ => {}
    }
    all
}

/// Whether the container gets a terminal. A container with replicated memory gets none, because runc holds the other
/// end of the terminal and is not part of a checkpoint.
fn has_terminal(container: &Container, env: &Environment<'_>) -> bool {
    let is_wanted = container.options().tty;
    if is_wanted && env.criu.is_some() {
        let name = &container.name;
        eprintln!("hedgerow: container {name} gets no terminal, because its memory is kept");
        return false;
    }
    is_wanted
}

fn sysctls(container: &Container) -> BTreeMap<String, String> {
    let domain = container.options().domainname.map(|name| ("kernel.domainname".to_owned(), name));
    domain.into_iter().chain(container.sysctls.clone()).collect()
}

/// [`MASKED`], and the energy and thermal counters. The counters are not masked if the memory is replicated: their
/// paths differ between boards, and a checkpoint cannot be restored on a board that lacks a masked path.
fn masked(keeps_memory: bool) -> Vec<PathBuf> {
    let always = MASKED.iter().map(PathBuf::from);
    if keeps_memory {
        return always.collect();
    }
    let cores = fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
    let counters = cores.map(|core| core.path().join("thermal_throttle")).filter(|it| it.exists());
    always.chain([PathBuf::from(POWERCAP)]).chain(counters).collect()
}

fn is_filtered(container: &Container) -> bool {
    let is_wanted = !container.privileged && !container.options().no_seccomp;
    if is_wanted && !seccomp::is_available() {
        let name = &container.name;
        eprintln!(
            "hedgerow: container {name} may use all system calls: this kernel has no seccomp"
        );
        return false;
    }
    is_wanted
}

/// The limits that this board can enforce.
fn resources(container: &Container, cgroup: &Parent) -> Value {
    let mut resources = json!({});
    for (controller, limit) in limits(container) {
        match cgroup.has(controller) {
            true => resources[controller] = limit,
            false => eprintln!(
                "hedgerow: the {controller} limit of container {} is not enforced: `hedgerow doctor` says why",
                container.name
            ),
        }
    }
    resources
}

/// The limits that the container has, each with the name of its controller.
fn limits(container: &Container) -> impl Iterator<Item = (&'static str, Value)> {
    let Container { memory_bytes, millicores, pids, .. } = *container;
    let quota = millicores.saturating_mul(CPU_PERIOD_US / 1000);
    let all = [
        (memory_bytes, "memory", json!({"limit": memory_bytes})),
        (millicores, "cpu", json!({"quota": quota, "period": CPU_PERIOD_US})),
        (pids, "pids", json!({"limit": pids})),
    ];
    all.into_iter().filter(|(max, ..)| *max > 0).map(|(_, controller, limit)| (controller, limit))
}

pub(super) fn environment(planned: &Planned, user: &User) -> Vec<String> {
    let mut all = BTreeMap::from([("PATH".to_owned(), PATH.to_owned())]);
    all.insert("HOME".to_owned(), user.home.clone().unwrap_or_else(|| "/".to_owned()));
    all.insert("HOSTNAME".to_owned(), planned.hostname().to_owned());
    if planned.container.options().tty {
        all.insert("TERM".to_owned(), "xterm".to_owned());
    }
    let image = planned.image.env.iter().filter_map(|pair| pair.split_once('='));
    all.extend(image.map(|(name, value)| (name.to_owned(), value.to_owned())));
    all.extend(planned.container.env.clone());
    // The shim sets this variable for the supervisor.
    all.extend(std::env::var(ORDINAL).ok().map(|number| (ORDINAL.to_owned(), number)));
    all.iter().map(|(name, value)| format!("{name}={value}")).collect()
}

fn capabilities(planned: &Planned) -> Vec<String> {
    let container = &planned.container;
    let normalize = |name: &String| name.to_uppercase().trim_start_matches("CAP_").to_owned();
    let added: Vec<String> = container.cap_add.iter().map(normalize).collect();
    let dropped: Vec<String> = container.cap_drop.iter().map(normalize).collect();
    let has = |list: &[String], name: &str| list.iter().any(|it| it == name);
    let all_added = container.privileged || has(&added, "ALL");
    let defaults =
        CAPABILITIES.iter().filter(|name| !has(&dropped, "ALL") || has(&added, name) || all_added);
    let extra = EXTRA_CAPABILITIES.iter().filter(|name| all_added || has(&added, name));
    let wanted = defaults.chain(extra).filter(|name| !has(&dropped, name));
    wanted.map(|name| format!("CAP_{name}")).collect()
}

fn capability_sets(planned: &Planned) -> Value {
    let mut all = capabilities(planned);
    if planned.container.privileged {
        all.retain(|name| can_grant(name));
    }
    // A user other than root loses them with the exec. With `no-new-privileges`, a file can grant only what was held before.
    json!({"bounding": all, "effective": all, "permitted": all})
}

/// Whether this process can grant the capability. An agent that itself runs in a container may lack some capabilities.
fn can_grant(capability: &str) -> bool {
    CapabilitySet::from_name(capability.trim_start_matches("CAP_"))
        .is_some_and(|it| capability_is_in_bounding_set(it) == Ok(true))
}

fn mounts(planned: &Planned, env: &Environment<'_>) -> Vec<Value> {
    let mount = |target: &str, kind: &str, source: &str, options: &[&str]| json!({"destination": target, "type": kind, "source": source, "options": options});
    let container = &planned.container;
    let shm = if container.shm_bytes == 0 { SHM_BYTES } else { container.shm_bytes };
    let sys = if container.privileged { "rw" } else { "ro" };
    let mut all = vec![
        mount("/proc", "proc", "proc", &["nosuid", "noexec", "nodev"]),
        mount("/dev", "tmpfs", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
        mount(
            "/dev/pts",
            "devpts",
            "devpts",
            &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"],
        ),
        mount(
            "/dev/shm",
            "tmpfs",
            "shm",
            &["nosuid", "noexec", "nodev", "mode=1777", &format!("size={shm}")],
        ),
        mount("/dev/mqueue", "mqueue", "mqueue", &["nosuid", "noexec", "nodev"]),
        mount("/sys", "sysfs", "sysfs", &["nosuid", "noexec", "nodev", sys]),
        mount(
            "/sys/fs/cgroup",
            "cgroup",
            "cgroup",
            &["nosuid", "noexec", "nodev", "relatime", sys],
        ),
    ];
    let root_mode = if container.read_only { "ro" } else { "rw" };
    for (target, path) in ["/etc/hosts", "/etc/resolv.conf"].iter().zip(&env.names) {
        all.push(mount(target, "bind", &path.to_string_lossy(), &["bind", "rprivate", root_mode]));
    }
    for Staged { mount: wanted, staging, propagation, tmpfs } in env.mounts {
        let mode = if wanted.read_only { "ro" } else { "rw" };
        all.push(match &wanted.source {
            Source::Tmpfs(bytes) => {
                let size = (*bytes > 0).then(|| format!("size={bytes}"));
                let mut options = vec!["nosuid", "nodev", "mode=1777", mode];
                options.extend(size.iter().chain(tmpfs).map(String::as_str));
                mount(&wanted.target, "tmpfs", "tmpfs", &options)
            }
            Source::Volume(_) | Source::Board(_) => {
                let propagation = propagation.map_or("rprivate", Propagation::name);
                mount(
                    &wanted.target,
                    "bind",
                    &staging.to_string_lossy(),
                    &["rbind", propagation, mode],
                )
            }
        });
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Defaults;

    fn planned(change: impl FnOnce(&mut Container)) -> Planned {
        let mut container = Container { name: "web".to_owned(), ..Container::default() };
        change(&mut container);
        let image = Defaults {
            entrypoint: vec!["/entry".to_owned()],
            command: vec!["serve".to_owned()],
            env: vec!["A=image".to_owned(), "B=image".to_owned()],
            ..Defaults::default()
        };
        Planned { container, root: PathBuf::from("/nowhere"), image }
    }

    #[test]
    fn settings_of_the_file_come_before_those_of_the_image() {
        assert_eq!(planned(|_| ()).argv(), ["/entry", "serve"]);
        assert_eq!(planned(|it| it.command = Some(vec!["x".to_owned()])).argv(), ["/entry", "x"]);
        assert_eq!(planned(|it| it.entrypoint = Some(vec!["/e".to_owned()])).argv(), ["/e"]);
        let own = planned(|it| drop(it.env.insert("A".to_owned(), "file".to_owned())));
        let all = environment(&own, &User::default());
        assert!(all.contains(&"A=file".to_owned()) && all.contains(&"B=image".to_owned()));
    }

    #[test]
    fn a_container_that_keeps_its_memory_has_no_masks_for_counters() {
        assert_eq!(masked(true), MASKED.map(PathBuf::from));
        assert!(masked(false).contains(&PathBuf::from(POWERCAP)));
    }

    #[test]
    fn capabilities_are_those_of_docker_unless_the_file_changes_them() {
        let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        assert_eq!(capabilities(&planned(|_| ())).len(), CAPABILITIES.len());
        let few =
            planned(|it| (it.cap_drop, it.cap_add) = (set(&["ALL"]), set(&["NET_ADMIN", "CHOWN"])));
        assert_eq!(capabilities(&few), ["CAP_CHOWN", "CAP_NET_ADMIN"]);
        assert_eq!(capabilities(&planned(|it| it.privileged = true)).len(), 41);
    }
}
