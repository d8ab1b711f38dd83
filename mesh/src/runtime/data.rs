//! What a board reports about data: that of a service before an order, and that which `prune` can remove.

#![warn(clippy::disallowed_methods)]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use hedgerow_copies::aside::{self, Aside, Entry};
use hedgerow_copies::folder::{self, EpochMarker};
use hedgerow_core::base::id::Epoch;
#[cfg(feature = "containers")]
use hedgerow_core::service::containers::Container;
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_sys::clock::unix_now;
use hedgerow_sys::places::service_folder;
use serde::{Deserialize, Serialize};

use crate::board::home::Home;

/// Something on a board that no service needs, and that only an operator removes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(not(feature = "orders"), expect(unreachable_pub, reason = "only `orders` exports it"))]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Leftover {
    /// The name of the item on its board.
    pub id: String,
    /// The service that the item comes from. None for images.
    pub service: Option<String>,
    /// When it was set aside by the clock of its board, unix seconds. None for images and mounts.
    pub at: Option<u64>,
    /// How long ago that was, seconds.
    pub age: Option<u64>,
    /// Why it is left: `removed`, `restored`, `replaced`, `split`, `state-folder`, `volume`, `text`, `layer`, `damaged`,
    /// `overwritten`, `interrupted`, `trial`, `unsent`, `repaired`, `write-log`, `states`, `mount` or `images`.
    pub reason: String,
    /// A description, for people.
    pub about: String,
    /// The path on the board.
    pub path: String,
    /// Its size.
    pub bytes: u64,
}

/// Why leftovers were not removed, by their ids.
pub(crate) type NotPruned = BTreeMap<String, String>;

/// What one board knows about the data of a service.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ServiceData {
    /// None: the board does not have the order.
    pub(crate) order: Option<Ordered>,
    /// None: the current files are not on this board.
    pub(crate) files: Option<Files>,
    /// What is set aside on this board, without sizes.
    pub(crate) set_aside: Vec<Leftover>,
}

/// The parts of the current order that say where the data is.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Ordered {
    pub(crate) state: Option<String>,
    /// The outline of its containers, as in a specification.
    pub(crate) containers: String,
    pub(crate) published: BTreeSet<u16>,
}

/// The content of a state folder.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Files {
    pub(crate) is_empty: bool,
    /// All volumes.
    pub(crate) names: BTreeSet<String>,
    /// The volumes that were asked for.
    pub(crate) volumes: BTreeMap<String, VolumeData>,
    /// The texts that were asked for, if they are edited.
    pub(crate) texts: BTreeMap<String, Edited>,
}

/// The content of a volume.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VolumeData {
    /// Whether it has other files than those that `run` has imported.
    pub(crate) has_data: bool,
    /// False if that is only assumed.
    pub(crate) is_sure: bool,
    /// The digest of its archive, if another archive would replace it.
    pub(crate) seed: Option<String>,
    /// Whether it stays as it is, whatever an order imports into it.
    #[serde(default)]
    pub(crate) ignores_imports: bool,
}

/// A file that is not as an order has written it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Edited {
    /// The hash of the text in the last order, if that had one.
    pub(crate) ordered: Option<String>,
    /// The hash of the file, unless it is too large for a text.
    pub(crate) found: Option<String>,
}

#[cfg(feature = "containers")]
impl Edited {
    pub(crate) fn hash(bytes: &[u8]) -> String {
        blake3::hash(bytes).to_string()
    }

    /// Whether an order with this text would change the file. Only a changed text is written.
    pub(crate) fn is_overwritten_by(&self, text: &str) -> bool {
        let new = Some(Self::hash(text.as_bytes()));
        new != self.ordered && new != self.found
    }
}

impl Leftover {
    pub(crate) fn of(entry: &Entry, bytes: u64) -> Self {
        let note = &entry.note;
        Self {
            id: entry.id.clone(),
            service: Some(note.service.clone()),
            at: Some(note.at),
            age: Some(unix_now().saturating_sub(note.at)),
            reason: note.why.reason.clone(),
            about: note.why.about.clone(),
            path: entry.path().display().to_string(),
            bytes,
        }
    }
}

impl Ordered {
    pub(crate) fn of(spec: &ServiceSpec) -> Self {
        let containers = spec.containers().and_then(|all| all.outline().to_json().ok());
        Self {
            state: spec.state.as_ref().map(ToString::to_string),
            containers: containers.unwrap_or_default(),
            published: spec.later.publish.iter().map(|it| it.port).collect(),
        }
    }
}

impl ServiceData {
    /// Inspects a service with this order and epoch. `paths` are the volumes, and the texts in volumes, to inspect in
    /// detail. Blocks.
    pub(crate) fn inspect(
        service: &Path,
        known: Option<(ServiceSpec, Epoch)>,
        paths: &[String],
    ) -> Self {
        let entries = Aside::of(service).entries();
        let set_aside = entries.iter().map(|entry| Leftover::of(entry, 0)).collect();
        let Some((spec, epoch)) = known else { return Self { set_aside, ..Self::default() } };
        let mark = EpochMarker::read(service).ok().flatten().filter(|mark| mark.epoch == epoch);
        let files = mark.and_then(|mark| Files::inspect(service, &mark, paths).ok());
        Self { order: Some(Ordered::of(&spec)), files, set_aside }
    }
}

impl Files {
    #[cfg_attr(
        not(feature = "containers"),
        expect(unused, reason = "only containers have volumes")
    )]
    fn inspect(service: &Path, mark: &EpochMarker, paths: &[String]) -> io::Result<Self> {
        let is_empty = folder::is_empty_in_use(service, mark).map_err(io::Error::other)?;
        let mut files = Self { is_empty, ..Self::default() };
        #[cfg(feature = "containers")]
        if mark.state == hedgerow_core::service::containers::VOLUMES {
            let all =
                super::containers::preserve::Volumes::open(service).map_err(io::Error::other)?;
            files.names = all.names();
            for path in paths {
                if files.names.contains(path) {
                    files.volumes.insert(path.clone(), all.inspect(path));
                }
                files.texts.extend(all.edited(path).map(|edited| (path.clone(), edited)));
            }
        }
        Ok(files)
    }
}

/// Whether the container would get this anonymous volume, for a path at which its image expects a volume.
#[cfg(feature = "containers")]
pub(crate) fn is_unnamed_volume_of(container: &Container, volume: &str) -> bool {
    let Some(place) = volume.strip_prefix(&container.name).filter(|it| it.starts_with('_')) else {
        return false;
    };
    !container.mounts.iter().any(|mount| {
        let target = mount.target.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        format!("{place}_").starts_with(&format!("{target}_"))
    })
}

impl Home {
    /// How many pieces of data are set aside on this board: of one service, or of all.
    pub fn set_aside(&self, service: Option<&str>) -> usize {
        match service {
            Some(name) => Aside::of(&service_folder(self.path(), name)).entries().len(),
            None => aside::entries(self.path()).len(),
        }
    }
}
