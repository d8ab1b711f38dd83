//! A release: a target with the path `CHANNEL/NAME/VERSION[-ARCH]`, and the fields in its `custom.hedgerow`.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::{Id, Member};

/// The maximum number of waves of one release.
const WAVES_MAX: usize = 16;
const DAY_MINUTES: u16 = 24 * 60;

/// One version of one package. A board ignores a release with a field that it does not know, since that field may be a condition.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct Release {
    /// The boards that get the release: `all`, a word (the value of the label `channel`), or a label `key=value`.
    pub channel: String,
    /// The package.
    pub name: String,
    /// The version, from 1. A board accepts no lower version than it has.
    pub version: u64,
    /// The processor that it needs, such as `aarch64`. Empty: any.
    pub arch: String,
    /// The labels `key=value` that a board must have.
    pub labels: Vec<String>,
    /// The classes of boards that the release is for. Empty: all.
    pub classes: Vec<String>,
    /// How it is installed.
    pub kind: Kind,
    /// For a file or folder: its place on the board. For a service: its file in the content. Empty: see [`Release::is_removal`].
    pub path: String,
    /// For a file: whether the file is executable.
    pub executable: bool,
    /// The [id](crate::Index::id) of the content.
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub content: Id,
    /// The size of the content.
    pub bytes: u64,
    /// The commands that run during the installation.
    pub hooks: Hooks,
    /// The time limit for each hook, and for the first good health check.
    pub deadline_ms: u32,
    /// When each board installs it.
    pub rollout: Rollout,
    /// The attempt number. The signer raises it to resume a rollout, because pauses and failures apply to one round
    /// only.
    pub round: u32,
    /// Set if the release is revoked: the version to which boards switch. 0: no board starts to install this release or
    /// an earlier one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub safe: Option<u64>,
}

/// How a release is installed.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// One file.
    #[default]
    File,
    /// A folder, as a tar archive.
    Folder,
    /// A folder with the file of a service that runs on every board that fits.
    Everywhere,
    /// A folder with the file of a service that runs on one board. A board with an operator's key gives the order.
    Service,
    /// The program `hedgerow`.
    Program,
}

/// Commands for `sh -c`. An empty one does nothing. After a crash, a hook may run again.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct Hooks {
    /// Checks the new version before the switch.
    pub preflight: String,
    /// Runs after the switch, and after a switch back.
    pub activate: String,
    /// Ends with code 0 if the new version works.
    pub health: String,
}

/// The plan of a rollout.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct Rollout {
    /// The first waves. All other boards are the last wave.
    pub waves: Vec<Wave>,
    /// How long the new version must stay healthy on a board before the board commits it.
    pub soak_ms: u32,
    /// The rollout halts if a larger share of a wave fails.
    pub abort_percent: u8,
    /// The maximum number of boards that install at the same time. 0: a whole wave.
    pub at_once: u16,
    /// The time of day at which a board may begin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<Window>,
}

/// The boards that install a release at the same stage of a rollout.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Wave {
    /// The boards with this label `key=value`. Empty: all boards.
    pub label: String,
    /// The percentage of these boards that has the release after this wave, rounded up.
    pub percent: u8,
}

/// Minutes of the day in UTC. The window may include midnight.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Window {
    /// The first minute.
    pub from: u16,
    /// The first minute after the window.
    pub to: u16,
}

impl Window {
    pub(crate) fn is_open(self, unix: u64) -> bool {
        let since_start = |minute: u16| (minute + DAY_MINUTES - self.from) % DAY_MINUTES;
        since_start((unix / 60 % u64::from(DAY_MINUTES)) as u16) < since_start(self.to)
    }
}

impl Release {
    /// The name of the package that is the program itself.
    pub const PROGRAM: &str = "hedgerow";

    /// The path of the release's TUF target.
    pub fn target(&self) -> String {
        let dash = if self.arch.is_empty() { "" } else { "-" };
        format!("{}/{}/{}{dash}{}", self.channel, self.name, self.version, self.arch)
    }

    /// Whether this version removes the package from the boards. A removal has no path, so boards of release 0.3.0
    /// ignore it.
    pub fn is_removal(&self) -> bool {
        self.path.is_empty() && self.kind != Kind::Program
    }

    /// The field `custom` of the release's TUF target.
    pub fn custom(&self) -> serde_json::Value {
        serde_json::json!({ "hedgerow": self })
    }

    /// Reads a target.
    ///
    /// # Errors
    /// Why the target is not a valid release, for users.
    pub fn of_target(path: &str, bytes: u64, custom: &serde_json::Value) -> Result<Self, String> {
        let release = Self::deserialize(&custom["hedgerow"]).map_err(|error| error.to_string())?;
        release.check()?;
        // The path says who may sign. Without this check, the signer of one channel could reach the boards of another.
        match release.target() == path && release.bytes == bytes {
            true => Ok(release),
            false => Err("its fields do not match its path or its length".to_owned()),
        }
    }

    /// Checks the fields.
    ///
    /// # Errors
    /// The rule that a field breaks, for users.
    pub fn check(&self) -> Result<(), String> {
        let Rollout { waves, abort_percent, window, .. } = &self.rollout;
        let is_alnum = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
        let is_name = |it: &str| {
            it.len() < 64
                && it.starts_with(is_alnum)
                && it.chars().all(|c| is_alnum(c) || "-_.".contains(c))
        };
        let relative = match self.kind {
            Kind::File | Kind::Folder => self.path.strip_prefix('/').unwrap_or(&self.path),
            Kind::Everywhere | Kind::Service => &self.path,
            Kind::Program => Self::PROGRAM,
        };
        let rules = [
            (
                is_name(&self.name),
                "a name has up to 63 lower-case letters, digits, `-`, `_` and `.`",
            ),
            (
                (self.kind == Kind::Program) == (self.name == Self::PROGRAM),
                "the program has the name `hedgerow`, and no other package has",
            ),
            (
                !self.channel.is_empty() && !self.channel.contains('/'),
                "a channel is a word or a label, without `/`",
            ),
            (
                self.arch.is_empty() || is_name(&self.arch),
                "an architecture is a word such as aarch64",
            ),
            (
                self.version > 0 && self.safe != Some(self.version),
                "versions begin at 1, and a revoked one is not safe",
            ),
            (
                self.is_removal()
                    || relative.split('/').all(|part| !matches!(part, "" | "." | "..")),
                "the path (--to) has no empty part, no `.` and no `..`",
            ),
            (self.deadline_ms > 0, "the deadline is more than 0"),
            (waves.len() <= WAVES_MAX, "a release has at most 16 waves"),
            (waves.iter().all(|it| (1..=100).contains(&it.percent)), "a wave has from 1% to 100%"),
            (*abort_percent <= 100, "the share that may fail is at most 100%"),
            (
                window.is_none_or(|it| it.from != it.to && it.from.max(it.to) < DAY_MINUTES),
                "a window has two different times from 00:00 to 23:59",
            ),
        ];
        rules.iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, rule)| Err((*rule).to_owned()))
    }

    /// Whether a revocation in its channel covers this release. `all` has the releases of the repository.
    pub fn is_revoked_in(&self, all: &[Self]) -> bool {
        let is_similar = |it: &&Self| {
            (&it.name, &it.channel, &it.arch) == (&self.name, &self.channel, &self.arch)
        };
        is_revoked(self.version, &Vec::from_iter(all.iter().filter(is_similar)))
    }

    /// Whether this release is a removal, or a later removal covers this release. A removal in the channel `all`
    /// applies to every channel.
    pub fn is_removed_in(&self, all: &[Self]) -> bool {
        let mut removals = all.iter().filter(|it| it.is_removal() && it.name == self.name);
        removals.any(|it| {
            (it.channel == self.channel || it.channel == "all")
                && it.version >= self.version
                && !it.is_revoked_in(all)
        })
    }

    /// Whether the two releases are of different packages, and one would replace files of the other.
    pub fn overlaps(&self, other: &Self) -> bool {
        let [a, b] = [self, other].map(|it| Path::new(&it.path));
        self.name != other.name
            && [self, other]
                .iter()
                .all(|it| matches!(it.kind, Kind::File | Kind::Folder) && !it.is_removal())
            && (a.starts_with(b) || b.starts_with(a))
    }

    /// Whether the release is meant for this board.
    pub fn fits(&self, board: &Member) -> bool {
        let channel = &self.channel;
        let follows =
            |label: &String| label == channel || label.strip_prefix("channel=") == Some(channel);
        (channel == "all" || board.labels.iter().any(follows))
            && (self.arch.is_empty() || self.arch == board.arch)
            && (self.classes.is_empty() || self.classes.contains(&board.class))
            && self.labels.iter().all(|label| board.labels.contains(label))
    }
}

/// Whether this version is revoked. A revocation also covers the versions between the safe version and the revoked
/// version.
pub(crate) fn is_revoked(version: u64, of_package: &[&Release]) -> bool {
    let covers = |it: &&Release| {
        it.safe.is_some_and(|safe| version == it.version || safe < version && version < it.version)
    };
    of_package.iter().any(covers)
}

/// The newest release that is not revoked.
pub(crate) fn newest<'a>(of_package: &[&'a Release]) -> Option<&'a Release> {
    of_package
        .iter()
        .filter(|it| !is_revoked(it.version, of_package))
        .max_by_key(|it| it.version)
        .copied()
}
