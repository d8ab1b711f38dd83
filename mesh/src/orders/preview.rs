//! `run --dry-run`: what an order would do.
//!
//! It takes the steps of a real `run`, so the two cannot disagree. A step that would change or store something asks
//! `Session::previews` first.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use hedgerow_compose::{Decision, Kept};
use hedgerow_core::service::containers::{Container, Mount, Source};
use hedgerow_core::service::job::{Job, NEVER};
use hedgerow_core::service::networks::Protocol;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_sys::clock::unix_now;
use serde::Serialize;

use super::jobs::ONCE;
use super::specs::containers_in;
use super::{Error, Revision};
use crate::runtime::calendar::Calendar;

/// A placeholder for the digest of an image that a preview does not read.
pub(super) const UNREAD: &str = "unread";
/// How many due times a preview has.
const DUE_TIMES: usize = 3;

/// What [`Orders::run`](super::Orders::run) would do. It has no environment and no arguments, because they may hold passwords.
#[derive(Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Preview {
    /// The name of the service.
    pub service: String,
    /// `new`, `changed`, `unchanged`, or `unknown` if this board does not know the current order.
    pub change: &'static str,
    /// Whether the service is stopped, so that it would start.
    pub stopped: bool,
    /// The images whose content only a real `run` finds out. `change` assumes that they are as before.
    pub unchecked: BTreeSet<String>,
    /// The images that docker or podman builds if that is needed.
    pub builds: BTreeSet<String>,
    /// The number of instances. None: one on every board that fits.
    pub instances: Option<u16>,
    /// When it runs, if it is a job.
    pub job: Option<PreviewJob>,
    /// The program of a process.
    pub program: Option<String>,
    /// The state folder of a process.
    pub state: Option<String>,
    /// Its containers.
    pub containers: Vec<PreviewContainer>,
    /// The decision about each path that a compose file mounts.
    pub paths: Vec<PreviewPath>,
    /// The file or folder with which each new volume begins.
    pub imports: BTreeMap<String, PathBuf>,
    /// The edits of mounted folders that it would send. One sentence for each volume.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub edits: Vec<String>,
    /// Its published ports.
    pub ports: Vec<PreviewPort>,
    /// Its networks, each with its members of this service.
    pub networks: BTreeMap<String, Vec<String>>,
    /// The data that the service would no longer see, but that stays on its board until `prune`. One sentence each.
    pub set_aside: Vec<String>,
    /// The warnings that `run` would give.
    pub warnings: Vec<String>,
    /// Those of the warnings that name changes of mounted files or images which `run` would not apply.
    #[serde(skip)]
    pub unsent: Vec<String>,
    /// Why `run` would give no order. It would end with the first of these.
    #[serde(serialize_with = "with_codes")]
    pub refused: Vec<Error>,
    /// The revision that `run` would make, without its number. It has the secrets, so it is not serialized.
    #[serde(skip)]
    pub revision: Option<Revision>,
}

/// The schedule in a [`Preview`].
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct PreviewJob {
    /// A cron expression, or `once`.
    pub schedule: String,
    /// None: the job runs once.
    pub time_zone: Option<String>,
    /// The next three due times in that zone, such as `2027-01-05T03:00:00+01:00`.
    pub next: Vec<String>,
}

/// A container in a [`Preview`].
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct PreviewContainer {
    /// Its name.
    pub name: String,
    /// The name of its image.
    pub image: String,
    /// The digest of that image, if a registry tells it.
    pub digest: Option<String>,
    /// What it mounts, without the volumes that only its image asks for.
    pub mounts: Vec<PreviewMount>,
}

/// A mount in a [`Preview`].
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct PreviewMount {
    /// The path in the container.
    pub target: String,
    /// `volume`, `board`, `tmpfs` or `docker-api`.
    pub kind: &'static str,
    /// The volume, or the path of the board.
    pub source: Option<String>,
    /// Whether the container may only read it.
    pub read_only: bool,
}

/// A decision in a [`Preview`].
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct PreviewPath {
    /// The path on this computer.
    pub path: String,
    /// `state`, `local` or `undecided`.
    pub kept: &'static str,
    /// Whether a container can write there.
    pub writable: bool,
    /// The decision and its reason, for people.
    pub about: String,
}

/// A published port in a [`Preview`], for one protocol.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct PreviewPort {
    /// The name of the port of the service.
    pub name: String,
    /// The number that clients use.
    pub port: u16,
    /// Its protocol.
    pub protocol: Protocol,
    /// None: all addresses.
    pub address: Option<IpAddr>,
}

impl Preview {
    pub(super) fn add_paths<'a>(&mut self, decisions: impl Iterator<Item = &'a Decision>) {
        self.paths.extend(decisions.map(|it| PreviewPath {
            path: it.path.display().to_string(),
            kept: match it.kept {
                Kept::State => "state",
                Kept::Local => "local",
                _ => "undecided",
            },
            writable: it.is_writable,
            about: it.to_string(),
        }));
    }

    pub(super) fn describe(&mut self, spec: &ServiceSpec) {
        self.service = spec.name.to_string();
        self.job = spec.later.job.as_ref().map(PreviewJob::of);
        let containers = containers_in(spec);
        if containers.is_empty() {
            self.program = spec.command.iter().next().map(ToString::to_string);
            self.state = spec.state.as_ref().map(ToString::to_string);
        }
        let container = |it: &Container| PreviewContainer {
            name: it.name.clone(),
            image: it.image.name.clone(),
            digest: (!self.unchecked.contains(&it.image.name)).then(|| it.image.digest.clone()),
            mounts: it.mounts.iter().map(|mount| PreviewMount::of(it, mount)).collect(),
        };
        self.containers = containers.iter().map(container).collect();
        for it in containers.iter().flat_map(|it| it.options().bindings) {
            let (name, port, protocol) = (it.name.to_string(), it.port, it.protocol);
            self.ports.push(PreviewPort { name, port, protocol, address: it.host });
        }
        // Without bindings, each port answers on all addresses, for both protocols.
        if self.ports.is_empty() {
            for it in spec.later.publish.iter() {
                self.ports.extend([Protocol::Tcp, Protocol::Udp].map(|protocol| PreviewPort {
                    name: it.name.to_string(),
                    port: it.port,
                    protocol,
                    address: None,
                }));
            }
        }
        for member in spec.members() {
            let guests = containers
                .iter()
                .filter(|it| it.options().network_of.as_ref() == Some(&member.name));
            let names: Vec<String> =
                [&member.name].into_iter().chain(guests.map(|it| &it.name)).cloned().collect();
            for network in member.networks.into_keys() {
                self.networks.entry(network).or_default().extend(names.clone());
            }
        }
    }
}

impl PreviewJob {
    fn of(job: &Job) -> Self {
        let Some(schedule) = &job.schedule else {
            return Self { schedule: ONCE.to_owned(), time_zone: None, next: Vec::new() };
        };
        let next = Calendar::of(schedule).map(|calendar| {
            let after = |time: &u64| Some(calendar.next_after(*time)).filter(|due| *due != NEVER);
            let all = std::iter::successors(after(&unix_now()), after).take(DUE_TIMES);
            all.map(|due| Calendar::text(Some(&calendar), due)).collect()
        });
        Self {
            schedule: schedule.cron.to_string(),
            time_zone: Some(schedule.time_zone.to_string()),
            next: next.unwrap_or_default(),
        }
    }
}

impl PreviewMount {
    fn of(container: &Container, mount: &Mount) -> Self {
        let (kind, source) = match &mount.source {
            _ if container.options().docker_api.contains(&mount.target) => ("docker-api", None),
            Source::Volume(name) => ("volume", Some(name.clone())),
            Source::Board(path) => ("board", Some(path.clone())),
            Source::Tmpfs(_) => ("tmpfs", None),
        };
        Self { target: mount.target.clone(), kind, source, read_only: mount.read_only }
    }
}

fn with_codes<S: serde::Serializer>(errors: &[Error], to: S) -> Result<S::Ok, S::Error> {
    let error = |it: &Error| serde_json::json!({"code": it.code(), "message": it.to_string()});
    to.collect_seq(errors.iter().map(error))
}
