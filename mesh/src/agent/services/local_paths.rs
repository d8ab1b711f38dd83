//! Finds the local paths in which a service has data that its standby would lack.
//!
//! A local path is not copied. So its files outlive their board only if the standby mounts the same storage. The active
//! asks the standby about that, and a service with other local data does not count as protected. For a path that the
//! service only reads, a copy is enough: it counts if only one of the two boards has files there.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::node::Node;
use hedgerow_core::service::containers::{Containers, Mount, Source};
use hedgerow_core::service::order::Instance;
use hedgerow_core::service::system_paths::is_system_path;
use hedgerow_core::trust::record::Name;
use hedgerow_core::trust::remote::Verb;
use hedgerow_sys::mounts::Entry;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::process::{Flock, FlockType, fcntl_getlk};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::agent::Client;
use crate::agent::problems::Remark;
use crate::remote::{Asker, Channel, service_task};

/// With this file in a folder, an operator says that each board may have its own content there.
const MARKER: &str = ".hedgerow-local";
/// No file below these paths outlives a reboot.
const WITHOUT_DATA: [&str; 6] = ["/dev", "/proc", "/run", "/sys", "/tmp/.X11-unix", "/var/run"];
/// The types of file systems whose files are on another computer.
const NETWORK_KINDS: [&str; 16] = [
    "9p",
    "ceph",
    "cifs",
    "fuse.ceph-fuse",
    "fuse.glusterfs",
    "fuse.juicefs",
    "fuse.mfs",
    "fuse.rclone",
    "fuse.s3fs",
    "fuse.seaweedfs",
    "fuse.sshfs",
    "lustre",
    "nfs",
    "nfs4",
    "smb3",
    "virtiofs",
];
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// An order has at most 96 KiB, so its paths fit.
const ANSWER_BYTES_MAX: usize = 256 << 10;

/// The unshared paths of each instance that runs here, as of the last inspection.
#[derive(Clone, Default, Debug)]
pub(super) struct UnsharedPaths(Arc<Mutex<BTreeMap<String, Vec<String>>>>);

/// The paths that a standby has proved to be the same folder, so that it is not asked again.
pub(super) type Proofs = BTreeSet<(NodeId, String)>;

/// What a standby sees at a local path.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::agent) enum Storage {
    /// A network share.
    Network,
    /// The folder that the active has locked. Boards on one computer, such as containers, can have that.
    SameFolder,
    /// Files of that board alone, such as those that the service has written there before a move.
    OwnFiles,
    /// Anything else.
    #[serde(other)]
    Own,
}

/// An instance that runs here, and that has local paths.
struct Candidate {
    instance: Instance,
    standby: NodeId,
    paths: BTreeSet<String>,
    /// Those of `paths` to which a container can write.
    written: BTreeSet<String>,
}

/// A local path on this board.
struct Used {
    path: String,
    has_data: bool,
    is_on_network: bool,
    /// The folder, with a lock that the standby looks for.
    _locked: Option<File>,
}

impl Client {
    /// Returns the instances on this board that have data in unshared paths. None: the node has stopped.
    pub(super) async fn inspect_local_paths(
        &self,
        proofs: &mut Proofs,
    ) -> Option<BTreeSet<Instance>> {
        let candidates = self.query(|_, node| candidates(node)).await.ok()?;
        proofs.retain(|(standby, path)| {
            candidates.iter().any(|it| it.standby == *standby && it.paths.contains(path))
        });

        let mut found = BTreeMap::new();
        for candidate in candidates {
            let unshared = self.unshared_paths(&candidate, proofs).await;
            if !unshared.is_empty() {
                found.insert(candidate.instance, unshared);
            }
        }

        let by_name = found.iter().map(|(instance, paths)| (instance.to_string(), paths.clone()));
        *self.services.unshared_paths.0.lock().unwrap_or_else(PoisonError::into_inner) =
            by_name.collect();
        Some(found.into_keys().collect())
    }

    async fn unshared_paths(&self, candidate: &Candidate, proofs: &mut Proofs) -> Vec<String> {
        let Candidate { instance, standby, paths, written } = candidate;
        let mut unproven = Vec::from_iter(paths.iter().cloned());
        unproven.retain(|path| !proofs.contains(&(*standby, path.clone())));

        let (mut used, mut unshared) = (Vec::new(), Vec::new());
        for path in unproven {
            match self.services.path_probes.run(&path, Used::open).await {
                Some(found) => used.extend(found),
                // A path that hangs keeps its last result.
                None if self.services.unshared_paths.has(instance, &path) => unshared.push(path),
                None => {}
            }
        }
        if used.is_empty() {
            return unshared;
        }

        let answer = self.ask_about_paths(*standby, instance).await.unwrap_or_default();
        for Used { path, has_data, is_on_network, .. } in used {
            let is_read_only = !written.contains(&path);
            match answer.get(&path) {
                Some(Storage::SameFolder) => drop(proofs.insert((*standby, path))),
                // A standby of release 0.4.0 does not answer, and most likely has the share.
                Some(Storage::Network) | None if is_on_network => {}
                Some(Storage::OwnFiles) if is_read_only && has_data => {}
                Some(Storage::Network) if is_read_only => {}
                // Without an answer, the last result stays.
                None if is_read_only && !self.services.unshared_paths.has(instance, &path) => {}
                Some(Storage::OwnFiles) => unshared.push(path),
                _ if has_data => unshared.push(path),
                _ => {}
            }
        }
        unshared
    }

    async fn ask_about_paths(
        &self,
        standby: NodeId,
        instance: &Instance,
    ) -> Option<BTreeMap<String, Storage>> {
        let ask = async {
            let channel = Channel::new(self.open_remote(standby).await.ok()?);
            let task = service_task(&instance.to_string(), Verb::DescribePaths, &()).ok()?;
            channel.begin(standby, Asker::Member, task).await.ok()?;
            serde_json::from_slice(&channel.output_up_to(ANSWER_BYTES_MAX).await.ok()?).ok()
        };
        timeout(ANSWER_TIMEOUT, ask).await.ok()?
    }

    /// What this board has at each local path of an instance.
    pub(in crate::agent) async fn describe_paths(&self, name: Name) -> BTreeMap<String, Storage> {
        let paths = self.query(move |_, node| {
            let (spec, _) = node.ordered(&node.directory().instance_named(&name))?;
            Some(local_paths(&spec.later.containers, |_| true))
        });
        let paths = paths.await.ok().flatten().unwrap_or_default();

        let describe = |path: String| async move {
            let storage = self.services.path_probes.run(&path, |it| Storage::at(Path::new(&it)));
            let storage = storage.await.unwrap_or(Storage::Own);
            (path, storage)
        };
        join_all(paths.into_iter().map(describe)).await.into_iter().collect()
    }
}

impl UnsharedPaths {
    fn has(&self, instance: &Instance, path: &String) -> bool {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.get(&instance.to_string()).is_some_and(|paths| paths.contains(path))
    }

    pub(super) fn remark(&self, instance: &str) -> Option<Remark> {
        let paths = self.0.lock().unwrap_or_else(PoisonError::into_inner).get(instance)?.clone();
        let text = format!(
            "unprotected: its two boards do not share the files in the local path {}, so a move leaves them behind. To copy them, `run` it with `--state PATH`. \
             Or mount a network share there on both boards. If it only reads them, mount them with `:ro`, and copy them to both boards. If each board may \
             have its own, create {MARKER} there",
            paths.join(", ")
        );
        Some(Remark::problem("local-data", text))
    }
}

impl Used {
    /// None: the path is missing, or each board may have its own content there. Blocks.
    fn open(path: String) -> Option<Self> {
        let real = fs::canonicalize(&path).ok().filter(|real| !has_marker(real))?;
        let (folder, has_data) = (folder_of(&real), has_data(&real));

        // No program can have a write lock on a folder, so this lock disturbs none.
        let is_locked = |it: &File| fcntl_lock(it, FlockOperation::NonBlockingLockShared).is_ok();
        let locked = File::open(folder).ok().filter(is_locked);
        Some(Self { path, has_data, is_on_network: is_on_network(&real), _locked: locked })
    }
}

impl Storage {
    /// Blocks.
    fn at(path: &Path) -> Self {
        let Ok(real) = fs::canonicalize(path) else { return Self::Own };
        if is_on_network(&real) {
            return Self::Network;
        }

        let wanted = Flock::from(FlockType::WriteLock);
        let lock =
            File::open(folder_of(&real)).ok().and_then(|it| fcntl_getlk(it, &wanted).ok()?);
        if lock.is_some() {
            Self::SameFolder
        } else if has_data(&real) && !has_marker(&real) {
            Self::OwnFiles
        } else {
            Self::Own
        }
    }
}

fn has_data(real: &Path) -> bool {
    match fs::read_dir(real) {
        Ok(mut entries) => entries.any(|entry| entry.is_ok_and(|it| is_data(&it))),
        Err(_) => real.is_file(),
    }
}

fn has_marker(real: &Path) -> bool {
    folder_of(real).join(MARKER).exists()
}

/// Sockets and the empty `lost+found` of a new disk do not count.
fn is_data(entry: &fs::DirEntry) -> bool {
    let is_stored = entry.file_type().is_ok_and(|it| it.is_file() || it.is_dir());
    is_stored && entry.file_name() != "lost+found"
}

fn folder_of(real: &Path) -> PathBuf {
    real.parent().filter(|_| !real.is_dir()).unwrap_or(real).to_owned()
}

fn is_on_network(real: &Path) -> bool {
    Entry::holding("/proc/self/mounts", real).is_some_and(|it| NETWORK_KINDS.contains(&&*it.kind))
}

/// Whether the files at this path are useless on another board.
fn is_about_the_board(path: &Path) -> bool {
    // A volume of Docker, a removable disk and an application lie in system paths, but have data.
    let in_sources = path.strip_prefix("/usr/src").ok().and_then(Path::to_str).unwrap_or_default();
    let is_application = !in_sources.is_empty() && !in_sources.starts_with("linux");
    let has_data =
        path.iter().any(|name| name == "_data") || path.starts_with("/run/media") || is_application;
    path.starts_with("/var/cache") || is_system_path(path) && !has_data
}

fn candidates(node: &Node) -> Vec<Candidate> {
    let rows = node.directory().newest().into_iter().flat_map(|it| &it.table.rows);
    let here = rows.filter(|row| row.active == node.id() && !row.retiring);
    let all = here.filter_map(|row| {
        let (instance, standby) = (row.instance(), row.standby.or(row.fill)?);
        let containers = &node.ordered(&instance)?.0.later.containers;
        let (mut paths, written) = (local_paths(containers, |_| true), written_paths(containers));
        paths.retain(|path| !is_about_the_board(Path::new(path)));
        (!paths.is_empty()).then_some(Candidate { instance, standby, paths, written })
    });
    all.collect()
}

/// The paths of the board in which these containers can leave data.
pub(super) fn written_paths(containers: &str) -> BTreeSet<String> {
    local_paths(containers, |mount| !mount.read_only)
}

/// The paths of the board that may have data, among the mounts that `counts` accepts.
fn local_paths(containers: &str, counts: fn(&Mount) -> bool) -> BTreeSet<String> {
    let containers = Containers::parse(containers).unwrap_or_default().containers;
    let mounts = containers.into_iter().flat_map(|container| container.mounts);
    let paths = mounts.filter_map(|mount| match mount.source {
        _ if !counts(&mount) || mount.source.is_optional() => None,
        Source::Board(path) => Some(path),
        Source::Volume(_) | Source::Tmpfs(_) => None,
    });
    let has_no_data = |path: &Path| {
        WITHOUT_DATA.iter().any(|top| path.starts_with(top)) && !path.starts_with("/run/media")
    };
    paths.filter(|path| !has_no_data(Path::new(path))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_system_mounts_are_no_data() {
        for path in ["/", "/lib/modules", "/etc/machine-id", "/var/lib/docker/volumes", "/usr/src"]
        {
            assert!(is_about_the_board(Path::new(path)), "{path}");
        }
        for path in
            ["/mnt/media", "/usr/src/app", "/run/media/usb", "/var/lib/docker/volumes/db/_data/pg"]
        {
            assert!(!is_about_the_board(Path::new(path)), "{path}");
        }
    }
}
