//! Builds `config.json`, which describes one container for runc (OCI runtime specification).
//!
//! The defaults of `oci-spec` describe a sample container, with capabilities, limits and masks. So each field that has such a
//! default is set here, even to `None`.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::{fs, io};

use hedgerow_core::service::containers::{Container, Propagation, Source};
use hedgerow_sys::overlay;
use oci_spec::OciSpecError;
use oci_spec::runtime::{
    Capabilities, Capability, Linux, LinuxCapabilities, LinuxCpuBuilder, LinuxMemoryBuilder,
    LinuxNamespace, LinuxNamespaceType, LinuxPidsBuilder, LinuxResources, Mount, PosixRlimit,
    PosixRlimitBuilder, PosixRlimitType, Process, RootBuilder, Spec, SpecBuilder,
};
use rustix::thread::{CapabilitySet, capability_is_in_bounding_set};

use super::cgroup::Parent;
use super::error::SetupError;
use super::mounts::Staged;
use super::plan::Planned;
use super::user::User;
use super::{apparmor, devices, init, seccomp};

/// The name of the description in a bundle.
pub(super) const CONFIG: &str = "config.json";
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
const CAPABILITIES: [Capability; 14] = [
    Capability::AuditWrite,
    Capability::Chown,
    Capability::DacOverride,
    Capability::Fowner,
    Capability::Fsetid,
    Capability::Kill,
    Capability::Mknod,
    Capability::NetBindService,
    Capability::NetRaw,
    Capability::Setfcap,
    Capability::Setgid,
    Capability::Setpcap,
    Capability::Setuid,
    Capability::SysChroot,
];
/// The capabilities that need `privileged` or `cap_add`.
const EXTRA_CAPABILITIES: [Capability; 27] = [
    Capability::AuditControl,
    Capability::AuditRead,
    Capability::BlockSuspend,
    Capability::Bpf,
    Capability::CheckpointRestore,
    Capability::DacReadSearch,
    Capability::IpcLock,
    Capability::IpcOwner,
    Capability::Lease,
    Capability::LinuxImmutable,
    Capability::MacAdmin,
    Capability::MacOverride,
    Capability::NetAdmin,
    Capability::NetBroadcast,
    Capability::Perfmon,
    Capability::Syslog,
    Capability::SysAdmin,
    Capability::SysBoot,
    Capability::SysModule,
    Capability::SysNice,
    Capability::SysPacct,
    Capability::SysPtrace,
    Capability::SysRawio,
    Capability::SysResource,
    Capability::SysTime,
    Capability::SysTtyConfig,
    Capability::WakeAlarm,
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

/// Reads the description in a bundle. A supervisor of an earlier release may have written it.
pub(super) fn read(bundle: &Path) -> io::Result<Spec> {
    Ok(serde_json::from_slice(&fs::read(bundle.join(CONFIG))?)?)
}

/// Describes a container.
///
/// # Errors
/// The container cannot run on this board. The text is for users.
pub(super) fn describe(planned: &Planned, env: &Environment<'_>) -> Result<Spec, SetupError> {
    let criu =
        env.criu.iter().map(|path| ("org.criu.config".to_owned(), path.display().to_string()));
    let root = RootBuilder::default().path(env.root).readonly(planned.container.read_only);
    let config = SpecBuilder::default()
        .version("1.0.2")
        .annotations(criu.collect::<HashMap<_, _>>())
        .process(process(planned, env)?)
        .root(root.build()?)
        .hostname(planned.hostname())
        .mounts(mounts(planned, env))
        .linux(linux(planned, env)?);
    Ok(config.build()?)
}

fn process(planned: &Planned, env: &Environment<'_>) -> Result<Process, SetupError> {
    let container = &planned.container;
    let user = container.user.as_ref().or(planned.image.user.as_ref());
    let image = overlay::open(&planned.root)?;
    let user = User::find(&image.proc_path(), user.map_or("", String::as_str), &container.groups)?;
    let argv = planned.argv();
    if argv.is_empty() {
        return Err(SetupError::NoProgram);
    }
    let working_dir = container.working_dir.as_ref().or(planned.image.working_dir.as_ref());
    let working_dir = working_dir.filter(|folder| !folder.is_empty());
    let mut granted = capabilities(planned);
    if container.privileged {
        granted.retain(|it| can_grant(*it));
    }
    let mut process = Process::default();
    process
        .set_terminal(Some(has_terminal(container, env)))
        .set_user(user.describe())
        .set_args(Some(init::wrap_argv(planned, argv)))
        .set_env(Some(environment(planned, &user)))
        .set_cwd(working_dir.map_or("/", String::as_str).into())
        // A user other than root loses them with the exec. With `no-new-privileges`, a file can grant only what was held before.
        .set_capabilities(Some(capability_sets(granted.clone(), granted)))
        .set_rlimits(Some(rlimits(container).flatten().collect()))
        .set_no_new_privileges(Some(container.no_new_privileges))
        .set_apparmor_profile(apparmor::prepare(container, env.criu.is_some())?)
        .set_oom_score_adj(Some(hedgerow_shim::memory::workload_oom_score()));
    Ok(process)
}

fn linux(planned: &Planned, env: &Environment<'_>) -> Result<Linux, SetupError> {
    let container = &planned.container;
    let is_masked = !container.privileged && !container.options().no_masks;
    let is_shared = env.mounts.iter().any(|it| it.propagation.is_some_and(Propagation::is_shared));
    let filter = is_filtered(container).then(|| seccomp::profile(&capabilities(planned)));
    let mut linux = Linux::default();
    linux
        .set_namespaces(Some(namespaces(container, env)))
        .set_resources(Some(resources(container, env.cgroup)?))
        .set_cgroups_path(Some(env.cgroup.group(&container.name)))
        .set_sysctl(Some(sysctls(container)))
        .set_masked_paths(is_masked.then(|| masked(env.criu.is_some())))
        .set_readonly_paths(is_masked.then(|| READ_ONLY.map(String::from).into()))
        .set_seccomp(filter.transpose()?)
        // Without this, runc stops all mounts from propagating back.
        .set_rootfs_propagation(is_shared.then(|| "shared".to_owned()));
    devices::describe(&mut linux, container)?;
    Ok(linux)
}

/// Refuses an unknown limit, which the description cannot hold. Each start checks this, so that only this container fails.
pub(super) fn check_ulimits(container: &Container) -> Result<(), SetupError> {
    rlimits(container).try_for_each(|it| it.map(drop))
}

fn rlimits(container: &Container) -> impl Iterator<Item = Result<PosixRlimit, SetupError>> {
    container.ulimits.iter().map(|(name, &(soft, hard))| {
        let kind = format!("RLIMIT_{}", name.to_uppercase()).parse::<PosixRlimitType>();
        let kind = kind.map_err(|_| SetupError::NoUlimit(name.clone()))?;
        Ok(PosixRlimitBuilder::default().typ(kind).soft(soft).hard(hard).build()?)
    })
}

fn namespaces(container: &Container, env: &Environment<'_>) -> Vec<LinuxNamespace> {
    use LinuxNamespaceType::{Cgroup, Ipc, Mount, Network, Pid, Uts};
    let namespace = |kind, path| LinuxNamespace::default().set_typ(kind).set_path(path).clone();
    let mut all = [Pid, Ipc, Uts, Mount].map(|kind| namespace(kind, None)).to_vec();
    all.extend(env.network.iter().map(|path| namespace(Network, Some(path.into()))));
    let has_limits = container.memory_bytes > 0 || container.millicores > 0 || container.pids > 0;
    // With cgroup v1, the container has only its own groups mounted anyway.
    match (super::cgroup::is_version_2(), &env.criu) {
        (true, None) => all.push(namespace(Cgroup, None)),
        // The root of a cgroup namespace would be a group that does not exist on the board that restores the memory.
        (true, Some(_)) if has_limits => eprintln!(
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

fn sysctls(container: &Container) -> HashMap<String, String> {
    let domain = container.options().domainname.map(|name| ("kernel.domainname".to_owned(), name));
    domain.into_iter().chain(container.sysctls.clone()).collect()
}

/// [`MASKED`], and the energy and thermal counters. The counters are not masked if the memory is replicated: their
/// paths differ between boards, and a checkpoint cannot be restored on a board that lacks a masked path.
fn masked(keeps_memory: bool) -> Vec<String> {
    let always = MASKED.into_iter().map(String::from);
    if keeps_memory {
        return always.collect();
    }
    let cores = fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
    let counters = cores.map(|core| core.path().join("thermal_throttle")).filter(|it| it.exists());
    always.chain([POWERCAP.to_owned()]).chain(counters.map(|it| it.display().to_string())).collect()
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
fn resources(container: &Container, cgroup: &Parent) -> Result<LinuxResources, OciSpecError> {
    let enforced = |controller: &str, limit: u64| {
        if limit > 0 && !cgroup.has(controller) {
            eprintln!(
                "hedgerow: the {controller} limit of container {} is not enforced: `hedgerow doctor` says why",
                container.name
            );
            return None;
        }
        (limit > 0).then(|| i64::try_from(limit).unwrap_or(i64::MAX))
    };
    let mut all = LinuxResources::default();
    if let Some(bytes) = enforced("memory", container.memory_bytes) {
        all.set_memory(Some(LinuxMemoryBuilder::default().limit(bytes).build()?));
    }
    if let Some(quota) = enforced("cpu", container.millicores.saturating_mul(CPU_PERIOD_US / 1000))
    {
        all.set_cpu(Some(LinuxCpuBuilder::default().quota(quota).period(CPU_PERIOD_US).build()?));
    }
    if let Some(count) = enforced("pids", container.pids) {
        all.set_pids(Some(LinuxPidsBuilder::default().limit(count).build()?));
    }
    Ok(all)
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

fn capabilities(planned: &Planned) -> Capabilities {
    let container = &planned.container;
    let normalize = |name: &String| name.to_uppercase().trim_start_matches("CAP_").to_owned();
    let added: Vec<String> = container.cap_add.iter().map(normalize).collect();
    let dropped: Vec<String> = container.cap_drop.iter().map(normalize).collect();
    let has = |list: &[String], name: &str| list.iter().any(|it| it == name);
    let all_added = container.privileged || has(&added, "ALL");
    let is_added = |it: &Capability| all_added || has(&added, &it.to_string());
    let defaults = CAPABILITIES.into_iter().filter(|it| !has(&dropped, "ALL") || is_added(it));
    let extra = EXTRA_CAPABILITIES.into_iter().filter(is_added);
    defaults.chain(extra).filter(|it| !has(&dropped, &it.to_string())).collect()
}

/// As with Docker, no capability is inheritable or ambient.
pub(super) fn capability_sets(bounding: Capabilities, held: Capabilities) -> LinuxCapabilities {
    let mut sets = LinuxCapabilities::default();
    sets.set_bounding(Some(bounding))
        .set_effective(Some(held.clone()))
        .set_permitted(Some(held))
        .set_inheritable(None)
        .set_ambient(None);
    sets
}

/// Whether this process can grant the capability. An agent that itself runs in a container may lack some capabilities.
fn can_grant(capability: Capability) -> bool {
    CapabilitySet::from_name(&capability.to_string())
        .is_some_and(|it| capability_is_in_bounding_set(it) == Ok(true))
}

fn mounts(planned: &Planned, env: &Environment<'_>) -> Vec<Mount> {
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

fn mount(target: &str, kind: &str, source: &str, options: &[&str]) -> Mount {
    let mut mount = Mount::default();
    mount
        .set_destination(target.into())
        .set_typ(Some(kind.to_owned()))
        .set_source(Some(source.into()))
        .set_options(Some(options.iter().map(|it| (*it).to_owned()).collect()));
    mount
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
        Planned { container, root: PathBuf::from(env!("CARGO_MANIFEST_DIR")), image }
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
        assert_eq!(masked(true), MASKED);
        assert!(masked(false).contains(&POWERCAP.to_owned()));
    }

    #[test]
    fn no_default_of_the_library_reaches_a_container() {
        let planned = planned(|it| {
            it.cap_drop.insert("ALL".to_owned());
            it.change_options(|it| (it.no_masks, it.apparmor) = (true, Some("unconfined".into())));
        });
        let env = Environment {
            root: &planned.root,
            mounts: &[],
            network: None,
            names: Default::default(),
            cgroup: &Parent::default(),
            criu: None,
        };
        let config = json!(describe(&planned, &env).unwrap());
        let (process, linux) = (&config["process"], &config["linux"]);
        assert_eq!(
            process["capabilities"],
            json!({"bounding": [], "effective": [], "permitted": []})
        );
        assert_eq!(process["rlimits"], json!([]));
        assert_eq!(process["noNewPrivileges"], false);
        assert_eq!(config["root"]["readonly"], false);
        assert_eq!(linux["resources"], json!({"devices": [{"allow": false, "access": "rwm"}]}));
        assert!(linux["maskedPaths"].is_null() && linux["readonlyPaths"].is_null());
        assert!(!linux["namespaces"].to_string().contains("network"));
    }

    #[test]
    fn an_unknown_ulimit_is_named() {
        let wrong = planned(|it| it.ulimits = [("nofiles".to_owned(), (1, 2))].into());
        assert!(check_ulimits(&wrong.container).unwrap_err().to_string().contains("`nofiles`"));
    }

    #[test]
    fn capabilities_are_those_of_docker_unless_the_file_changes_them() {
        let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        assert_eq!(capabilities(&planned(|_| ())).len(), CAPABILITIES.len());
        let few =
            planned(|it| (it.cap_drop, it.cap_add) = (set(&["ALL"]), set(&["NET_ADMIN", "CHOWN"])));
        assert_eq!(capabilities(&few), [Capability::Chown, Capability::NetAdmin].into());
        assert_eq!(capabilities(&planned(|it| it.privileged = true)).len(), 41);
    }
}
