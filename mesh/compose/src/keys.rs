//! The supported keys of compose files, and the warnings for the other keys.

use crate::error::ComposeError;
use crate::warnings::Warnings;
use crate::yaml::Node;

/// The keys that one kind of map can have.
pub(crate) struct Keys {
    /// Keys that are read, or that can be ignored without a warning.
    pub(crate) known: &'static [&'static str],
    /// Keys without effect, each with the advice for its warning.
    pub(crate) no_effect: &'static [(&'static str, &'static str)],
}

/// The top-level keys.
pub(crate) const FILE: Keys = Keys {
    known: &["version", "name", "services", "volumes", "networks", "secrets", "configs", "include"],
    no_effect: &[("models", "Hedgerow runs containers only")],
};

/// The keys of an item of `include`.
pub(crate) const INCLUDE: Keys =
    Keys { known: &["path", "project_directory", "env_file"], no_effect: &[] };

/// The keys of a service.
pub(crate) const SERVICE: Keys = Keys {
    known: &[
        "annotations",
        "attach",
        "build",
        "cap_add",
        "cap_drop",
        "command",
        "configs",
        "container_name",
        "cpus",
        "depends_on",
        "deploy",
        "develop",
        "devices",
        "dns",
        "dns_opt",
        "dns_search",
        "domainname",
        "entrypoint",
        "env_file",
        "environment",
        "expose",
        "extends",
        "extra_hosts",
        "group_add",
        "healthcheck",
        "hostname",
        "image",
        "init",
        "label_file",
        "labels",
        "links",
        "logging",
        "mem_limit",
        "mem_reservation",
        "network_mode",
        "networks",
        "pids_limit",
        "ports",
        "privileged",
        "profiles",
        "pull_policy",
        "read_only",
        "restart",
        "scale",
        "secrets",
        "security_opt",
        "shm_size",
        "stdin_open",
        "stop_grace_period",
        "stop_signal",
        "sysctls",
        "tmpfs",
        "tty",
        "ulimits",
        "user",
        "volumes",
        "volumes_from",
        "working_dir",
    ],
    no_effect: &[
        ("blkio_config", NO_DISK_LIMITS),
        ("cgroup", OWN_NAMESPACES),
        ("cgroup_parent", OWN_NAMESPACES),
        ("cpu_count", "use `cpus`"),
        ("cpu_percent", "use `cpus`"),
        ("cpu_period", "use `cpus`"),
        ("cpu_quota", "use `cpus`"),
        ("cpu_rt_period", "use `cpus`"),
        ("cpu_rt_runtime", "use `cpus`"),
        ("cpu_shares", "use `cpus`"),
        ("cpuset", "use `cpus`"),
        ("credential_spec", "it is for Windows"),
        ("device_cgroup_rules", "name each device in `devices`"),
        (
            "external_links",
            "put both services into one network, where they find each other by name",
        ),
        ("gpus", "name the devices of the GPU in `devices`"),
        ("ipc", OWN_NAMESPACES),
        ("isolation", "it is for Windows"),
        ("mac_address", "the board gives the container an address"),
        ("mem_swappiness", "use `mem_limit`"),
        ("memswap_limit", "use `mem_limit`"),
        ("oom_kill_disable", "use `mem_limit`"),
        ("oom_score_adj", "use `mem_limit`"),
        ("pid", OWN_NAMESPACES),
        ("platform", "each board takes the variant of the image for its own processor"),
        ("post_start", "put the command into the image, or into `entrypoint`"),
        ("pre_start", "make it a service, and wait for `service_completed_successfully`"),
        ("pre_stop", "put the command into the image, or into `entrypoint`"),
        ("runtime", "Hedgerow uses the runtime of the board"),
        ("storage_opt", NO_DISK_LIMITS),
        ("userns_mode", OWN_NAMESPACES),
        ("uts", OWN_NAMESPACES),
    ],
};

const NO_DISK_LIMITS: &str = "Hedgerow does not limit the use of disks";
const OWN_NAMESPACES: &str = "each container is on its own";

/// The keys of `healthcheck`.
pub(crate) const HEALTH: Keys = Keys {
    known: &["test", "interval", "timeout", "retries", "start_period", "start_interval", "disable"],
    no_effect: &[],
};

/// The keys of `deploy`.
pub(crate) const DEPLOY: Keys = Keys {
    known: &[
        "labels",
        "mode",
        "placement",
        "replicas",
        "resources",
        "restart_policy",
        "update_config",
    ],
    no_effect: &[
        ("endpoint_mode", "it is for Docker Swarm"),
        ("rollback_config", "it is for Docker Swarm"),
    ],
};

/// The keys of `deploy.resources.limits`.
pub(crate) const LIMITS: Keys = Keys { known: &["cpus", "memory", "pids"], no_effect: &[] };

/// The keys of an item of `volumes`.
pub(crate) const MOUNT: Keys = Keys {
    known: &[
        "type",
        "source",
        "src",
        "target",
        "dst",
        "destination",
        "read_only",
        "bind",
        "volume",
        "tmpfs",
        "consistency",
    ],
    no_effect: &[],
};

/// The keys of an item of `ports`.
pub(crate) const PORT: Keys = Keys {
    known: &["target", "published", "host_ip", "protocol", "mode", "name", "app_protocol"],
    no_effect: &[],
};

impl Keys {
    /// Checks the keys of the map.
    ///
    /// # Errors
    /// A key looks like a typo. If the key were ignored, the service would run, but not as its author wants.
    pub(crate) fn check(&self, map: &Node, warnings: &mut Warnings) -> Result<(), ComposeError> {
        for (key, _) in map.map()? {
            let name = &*key.name;
            if self.known.contains(&name) || name.starts_with("x-") {
                continue;
            }
            if let Some((_, advice)) = self.no_effect.iter().find(|(other, _)| *other == name) {
                warnings.add(&key.at, format_args!("`{name}` has no effect: {advice}"));
                continue;
            }
            let all = self.known.iter().chain(self.no_effect.iter().map(|(other, _)| other));
            // The comparison is slow, and a long text is no typo.
            let all = all.filter(|other| name.len() <= 2 * other.len() + 2);
            let nearest = all.map(|other| (edit_distance(name, other), *other)).min();
            match nearest {
                Some((count, other)) if count <= 1 + usize::from(name.len() > 5) => {
                    return Err(key.at.error(format!("`{name}` is unknown: write `{other}`")));
                }
                _ => warnings.add(&key.at, format_args!("`{name}` is unknown and has no effect")),
            }
        }
        Ok(())
    }
}

/// The Levenshtein distance between two words.
pub(crate) fn edit_distance(word: &str, other: &str) -> usize {
    // Differences in case and separators, as in `Ports`, `env-file` and `envFile`, count as one edit.
    let normalize = |word: &str| word.to_ascii_lowercase().replace(['-', '_', ' '], "");
    if normalize(word) == normalize(other) {
        return 1;
    }
    strsim::generic_levenshtein(&word.as_bytes().to_vec(), &other.as_bytes().to_vec())
}
