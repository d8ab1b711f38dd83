//! Whether a board can enforce memory limits. Its record says so, and `run` and `status` warn about limits without effect.

use serde::{Deserialize, Serialize};

use super::record::{ExtensionKind, NodeRecord};
use crate::service::spec::ServiceSpec;

/// Why a board cannot enforce memory limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum MemoryLimitFault {
    /// The board reports no fault.
    #[default]
    None = 0,
    /// The memory controller of the kernel is off, as on Raspberry Pi OS.
    NoController = 1,
    /// The controller is in cgroup v1. That limits single containers, but not a whole service.
    CgroupV1 = 2,
    /// Services do not get the controller for another reason.
    #[serde(other)]
    Other = 3,
}

impl MemoryLimitFault {
    /// The fault that a board reports.
    pub fn of(record: &NodeRecord) -> Self {
        match record.extension(ExtensionKind::MemoryLimitFault).unwrap_or_default() {
            [] | [0, ..] => Self::None,
            [1, ..] => Self::NoController,
            [2, ..] => Self::CgroupV1,
            _ => Self::Other,
        }
    }

    /// A sentence about those of these boards on which a memory limit of the service has no effect.
    pub fn warning(spec: &ServiceSpec, boards: &[(String, Self)]) -> Option<String> {
        let containers = spec.containers().unwrap_or_default().containers;
        let limits_container = containers.iter().any(|it| it.memory_bytes > 0);
        warning(spec.limits.memory_bytes > 0, limits_container, boards)
    }
}

fn warning(
    limits_service: bool,
    limits_container: bool,
    boards: &[(String, MemoryLimitFault)],
) -> Option<String> {
    let sentence = |(fault, remedy): (MemoryLimitFault, &str)| {
        let limit = match limits_container && fault != MemoryLimitFault::CgroupV1 {
            true => "`mem_limit`",
            false => limits_service.then_some("memory limit")?,
        };
        let names: Vec<&str> = boards.iter().filter(|it| it.1 == fault).map(|it| &*it.0).collect();
        (!names.is_empty())
            .then(|| format!("its {limit} has no effect on {}: {remedy}", names.join(", ")))
    };
    let all: Vec<String> = REMEDIES.into_iter().filter_map(sentence).collect();
    (!all.is_empty()).then(|| all.join("; "))
}

const REMEDIES: [(MemoryLimitFault, &str); 3] = [
    (
        MemoryLimitFault::NoController,
        "the kernel's memory controller is off. Add `cgroup_enable=memory` to the kernel's command line \
         (/boot/firmware/cmdline.txt on Raspberry Pi OS), and reboot",
    ),
    (
        MemoryLimitFault::CgroupV1,
        "it needs cgroup v2. Add `systemd.unified_cgroup_hierarchy=1` to the kernel's command line, and reboot",
    ),
    (
        MemoryLimitFault::Other,
        "services get no cgroup with the memory controller. Let systemd start the agent as root",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_names_only_the_boards_that_ignore_the_limit() {
        let boards = [
            ("good".to_owned(), MemoryLimitFault::None),
            ("old".to_owned(), MemoryLimitFault::CgroupV1),
            ("pi".to_owned(), MemoryLimitFault::NoController),
        ];
        assert_eq!(warning(false, false, &boards), None);
        assert_eq!(warning(false, true, &boards[..2]), None);
        let text = warning(false, true, &boards).unwrap();
        assert!(text.starts_with("its `mem_limit` has no effect on pi: "), "{text}");
        assert!(text.contains("cgroup_enable=memory"), "{text}");
        let text = warning(true, false, &boards).unwrap();
        assert!(text.contains("on pi: ") && text.contains("on old: "), "{text}");
    }
}
