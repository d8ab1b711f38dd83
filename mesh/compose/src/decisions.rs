//! Decides for each mounted path whether its content is replicated state, or local to each board.
//!
//! The order needs no field for a decision: the order has a local path unchanged, and a volume is named after its path.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use hedgerow_core::service::containers::{Container, Containers, Mount, Source};
use hedgerow_core::words::shell::quoted;

use crate::Options;
use crate::disk::{Disk, shown};
use crate::error::{ComposeError, Place};
use crate::mounts::{Bind, Origin};
use crate::survey::{self, Disks};
use crate::volumes::name_of;
use crate::warnings::Warnings;

/// What is known about the mesh before a compose file is run.
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct Known {
    /// The current containers of the service.
    pub before: Containers,
    /// Whether the service exists, but its current containers are unknown because no board reports them.
    pub is_untold: bool,
    /// The paths that were state at the last run. The order cannot distinguish `/media` from `./media`: both are the volume `media`.
    pub state: Vec<PathBuf>,
    /// If the service was removed: the volumes of the data with which it may continue.
    #[doc(hidden)]
    pub resumable: BTreeSet<String>,
    /// The containers of the other services, by their names.
    pub others: BTreeMap<String, Containers>,
    /// The data folder of this board.
    pub data_folder: Option<PathBuf>,
    /// Whether this computer is a client and not a board. The disks of the boards may then differ from the local disks.
    pub is_client: bool,
}

/// Whether a mounted path is replicated, and why. `Display` prints a sentence.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Decision {
    /// The absolute path on this computer.
    pub path: PathBuf,
    /// Whether a container can write there.
    pub is_writable: bool,
    /// Where the content is stored.
    pub kept: Kept,
    /// The reason for the decision.
    pub reason: Reason,
    /// Whether a board creates a folder if this local path is missing.
    pub is_made: bool,
    /// Whether this computer has the path.
    pub exists: bool,
}

/// Where the content of a path is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Kept {
    /// In a volume, which is copied to the standby.
    State,
    /// On each board separately.
    Local,
    /// The user must decide. Until then the path counts as local, and no order for the containers may be sent.
    Undecided,
}

/// The reason for a decision.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Reason {
    /// One of the [`Options`] names the path.
    Given,
    /// The current order has this decision.
    Earlier,
    /// The path is in the folder of the compose file.
    Beside,
    /// The path is in this mounted folder.
    Inside(PathBuf),
    /// The path is a part of the operating system, a socket or a device.
    System,
    /// The path is mounted read-only, and has files that the board updates, such as logs.
    Renewed,
    /// This other service mounts the path, too.
    Shared(String),
    /// The path overlaps the data folder of this board.
    DataFolder,
    /// The path is on a file system of this type, which other computers may use.
    Remote(String),
    /// The path is on a disk that is missing at this mount point.
    NotMounted(PathBuf),
    /// The name of the path suggests a collection, such as `movies`.
    Collection,
    /// The content is large.
    Large,
    /// The path is a usual location of keys and passwords, or an entire home folder.
    Secret,
    /// The service runs on every board, so it has no state.
    Everywhere,
    /// The earlier decision is unknown: see [`Known::is_untold`].
    Untold,
    /// One of the [`Options`] names this path, which covers no mount. It may be a typo.
    Stray(PathBuf),
    /// The user may mean a path on this client, or a path on the boards.
    Client,
    /// The compose file was sent as text through the API, so nothing is known about the path.
    Pasted,
    /// The default: no rule prevents a copy.
    Default,
}

impl Decision {
    /// Whether only the default rule has decided, so that [`Known::others`] could change the result.
    pub fn is_guess(&self) -> bool {
        self.reason == Reason::Default
    }

    /// Whether the user must decide. The answer also applies to all paths below this path.
    pub fn is_question(&self) -> bool {
        self.kept == Kept::Undecided && !matches!(self.reason, Reason::Inside(_))
    }

    /// An error message that lists the options with which the user can decide about these paths.
    pub fn unanswered(questions: &[Self]) -> String {
        let is_pasted = questions.iter().any(|it| it.reason == Reason::Pasted);
        let line = |it: &Self| {
            let value = match is_pasted {
                true => format!("={}", it.path.display()),
                false => format!(" {}", quoted(&it.path)),
            };
            format!("\n  `--state{value}` or `--local{value}`: {}", it.reason)
        };
        let add = if is_pasted { "In `options`, add" } else { "Add" };
        format!(
            "Hedgerow cannot tell whether the standby needs a copy of these paths. {add} `--state` for each one that is copied, \
             and `--local` for each one that every board has for itself:{}",
            questions.iter().map(line).collect::<String>()
        )
    }
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is = match self.kept {
            Kept::State => "is state, and is copied to the standby",
            Kept::Local if self.is_writable => "belongs to each board, and is not copied",
            Kept::Local => "belongs to each board",
            Kept::Undecided => "needs `--state` or `--local`",
        };
        write!(f, "{} {is}: {}.", shown(&self.path).display(), self.reason)?;
        if self.is_made {
            f.write_str(" A board that lacks the folder makes it.")?;
        }
        let is_new = matches!(self.reason, Reason::Default | Reason::Given) && !self.exists;
        if self.kept == Kept::State && is_new {
            f.write_str(" This computer lacks it, so nothing is imported.")?;
        }
        Ok(())
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Given => f.write_str("an option says so"),
            Self::Earlier => f.write_str("the service already uses this setting"),
            Self::Beside => f.write_str("it is in the folder of the file"),
            Self::Inside(outer) => write!(f, "it is in {}", outer.display()),
            Self::System => f.write_str("it is a part of the system"),
            Self::Renewed => f.write_str("it is only read, and the board renews its files"),
            Self::Shared(service) => write!(f, "the service {service} has it, too"),
            Self::DataFolder => f.write_str("it overlaps the data folder of this board"),
            Self::Remote(kind) => write!(f, "it is on a file system of the type {kind}"),
            Self::NotMounted(point) => write!(f, "no disk is mounted at {}", point.display()),
            Self::Collection => f.write_str("by its name, it may grow large or be shared"),
            Self::Large => {
                write!(f, "it has over {} GiB, or very many files", survey::BYTES_MAX >> 30)
            }
            Self::Secret => f.write_str("it may hold keys or passwords of this computer"),
            Self::Everywhere => f.write_str("the service runs everywhere"),
            Self::Untold => f.write_str("no board reports the current setting of the service"),
            Self::Stray(other) => {
                write!(f, "an option names {}, which the file does not mount", other.display())
            }
            Self::Client => {
                f.write_str("this computer is not a board, and `--state` takes its files")
            }
            Self::Pasted => f.write_str("a pasted file imports nothing, so `--state` begins empty"),
            Self::Default => f.write_str("that is the default, which `--local` changes"),
        }
    }
}

/// The inputs for the decisions about the paths of one compose file.
pub(crate) struct Decider<'a> {
    /// The folder of the compose file.
    pub(crate) folder: &'a Path,
    /// The file position for warnings about the entire file.
    pub(crate) at: &'a Place,
    /// The home folder of the caller.
    pub(crate) home: Option<PathBuf>,
    pub(crate) is_everywhere: bool,
    pub(crate) options: &'a Options,
    pub(crate) known: &'a Known,
    pub(crate) disk: &'a Disk,
    /// The volume names that are in use, other than for paths outside of `folder`.
    pub(crate) taken: BTreeSet<String>,
}

/// The mounts of each path. A folder sorts before the paths below it.
type Uses<'a> = BTreeMap<&'a Path, Vec<&'a Bind>>;
pub(crate) type Decisions = BTreeMap<PathBuf, Decision>;

impl Decider<'_> {
    pub(crate) fn decide<'a>(
        mut self,
        binds: impl Iterator<Item = &'a Bind>,
        warnings: &mut Warnings,
    ) -> Result<Decisions, ComposeError> {
        let mut uses = Uses::new();
        for bind in binds {
            if let Origin::Path(path) = &bind.from {
                uses.entry(path).or_default().push(bind);
            }
        }
        let beside = uses.keys().filter(|path| path.starts_with(self.folder));
        self.taken.extend(beside.map(|path| name_of(self.folder, path)));
        let (mut all, disks) = (Decisions::new(), Disks::of_this_computer());
        let unused = self.unused_option(&uses, warnings);
        for (&path, binds) in &uses {
            let is_writable = binds.iter().any(|bind| !bind.read_only);
            let outer = path.ancestors().find_map(|ancestor| all.get(ancestor));
            let by_path = self.decide_by_path(path, outer);
            let by_path = by_path.map(|it| self.unless_on_share(it, (path, binds), &disks));
            let (kept, reason) = by_path.unwrap_or_else(|| {
                match (self.reason_against_copy(path, is_writable, (&uses, &disks)), unused) {
                    // A volume of this name may hold the path's data, so the user is asked before the volume is
                    // dropped.
                    (Some(reason), _) if is_writable || self.had_name(path) => {
                        (Kept::Undecided, reason)
                    }
                    (Some(reason), _) => (Kept::Local, reason),
                    (None, Some(unused)) => (Kept::Undecided, Reason::Stray(unused.to_owned())),
                    (None, None) if self.known.is_client => (Kept::Undecided, Reason::Client),
                    (None, None) => (Kept::State, Reason::Default),
                }
            });
            let (at, shown) = (&binds[0].at, path.display());
            if kept == Kept::State && self.options.local.iter().any(|it| it == path) {
                warnings.add(at, format_args!("`--local` has no effect on {shown}: {reason}"));
            }
            let is_file = binds.iter().any(|bind| bind.is_named_like_file(path));
            let exists = self.disk.exists(path);
            let is_missing = kept == Kept::State && !exists && !self.had_volume(path, binds);
            let is_written = |(other, binds): (&&Path, &Vec<&Bind>)| {
                (path.starts_with(other) || other.starts_with(path))
                    && binds.iter().any(|it| !it.read_only)
            };
            if is_missing && self.disk.is_pasted() && (is_file || !uses.iter().any(is_written)) {
                return Err(at.error(self.disk.missing_message(path, "")));
            }
            // Docker would create a folder, and the program would then not find its file.
            if is_missing && is_file {
                return Err(at.error(format!(
                    "there is no {shown}: create this file, or a folder if the service needs one"
                )));
            }
            let is_made = kept == Kept::Local && !is_file && self.is_made(path, binds);
            let decision =
                Decision { path: path.to_owned(), is_writable, kept, reason, is_made, exists };
            all.insert(path.to_owned(), decision);
        }
        self.warn_of_originals(&all, &uses, warnings);
        Ok(all)
    }

    /// Warns of each option that covers no mount, and returns one of them.
    fn unused_option(&self, uses: &Uses<'_>, warnings: &mut Warnings) -> Option<&Path> {
        let mut unused = None;
        for (option, roots) in [("--state", &self.options.state), ("--local", &self.options.local)]
        {
            for root in roots.iter().filter(|root| !uses.keys().any(|it| it.starts_with(root))) {
                let text = "has no effect: the file mounts nothing at or below this path";
                warnings.add(self.at, format_args!("`{option} {}` {text}", quoted(root)));
                unused.get_or_insert(&**root);
            }
        }
        unused
    }

    /// Warns of local mounts that overlap a replicated path. Containers write to the volume of that path, so a local
    /// mount shows the original files, which never change.
    fn warn_of_originals(&self, all: &Decisions, uses: &Uses<'_>, warnings: &mut Warnings) {
        let written: Vec<&Path> = all
            .values()
            .filter(|it| it.kept == Kept::State && it.is_writable)
            .map(|it| &*it.path)
            .collect();
        for local in all.values().filter(|it| it.kept == Kept::Local) {
            let path = &*local.path;
            let mut others = self.known.others.iter().filter(|_| local.reason != Reason::System);
            let theirs = others.find_map(|(service, all)| {
                let volume = mounts(all).find_map(|mount| self.written_volume(mount, path))?;
                Some(format!("the volume `{volume}` of the service {service}"))
            });
            for bind in &uses[path] {
                let is_hidden = |inner: &&&Path| {
                    inner.strip_prefix(path).is_ok_and(|part| {
                        let target = Path::new(&bind.target).join(part);
                        uses[**inner].iter().all(|it| Path::new(&it.target) != target)
                    })
                };
                let own = written.iter().find(is_hidden);
                let own = own.map(|inner| format!("the volume of {}", inner.display()));
                for volume in own.iter().chain(&theirs) {
                    let text = "shows the original files of the board, and not the data in";
                    warnings.add(&bind.at, format_args!("{} {text} {volume}", bind.target));
                }
            }
        }
        for (service, theirs) in &self.known.others {
            let is_seen = |path: &&&Path| {
                mounts(theirs).filter_map(local_path).any(|other| path.starts_with(other))
            };
            if let Some(path) = written.iter().find(is_seen) {
                let text =
                    format!("the original {}, and not the data in its volume", path.display());
                warnings.add(&uses[*path][0].at, format_args!("the service {service} sees {text}"));
            }
        }
    }

    /// The decision, unless it depends on the content. `outer` is the decision for the nearest mounted folder above the
    /// path.
    fn decide_by_path(&self, path: &Path, outer: Option<&Decision>) -> Option<(Kept, Reason)> {
        let inside = |kept: Kept| {
            outer.filter(|it| it.kept == kept).map(|it| (kept, Reason::Inside(it.path.clone())))
        };
        let depth = |roots: &[PathBuf]| {
            let above = roots.iter().filter(|root| path.starts_with(root));
            above.map(|root| root.components().count()).max()
        };
        let (local, state) = (depth(&self.options.local), depth(&self.options.state));
        let was_local = self.local_mounts(path).next().is_some();
        let is_beside = path.starts_with(self.folder);
        if survey::is_special(path) {
            return Some((Kept::Local, Reason::System));
        }
        if local.is_some() && local >= state {
            // A part of a volume stays state. The volume remains in use, so nothing would back up the files of that
            // part.
            let stays = inside(Kept::State).filter(|_| self.was_subpath(path));
            return stays.or(Some((Kept::Local, Reason::Given)));
        }
        if state.is_some() {
            return Some((Kept::State, Reason::Given));
        }
        let is_system = !is_beside && survey::is_system(path);
        if was_local {
            return Some((Kept::Local, if is_system { Reason::System } else { Reason::Earlier }));
        }
        let shares_tree = outer.is_some_and(|it| it.is_writable && it.reason != Reason::System);
        None.or_else(|| is_beside.then_some((Kept::State, Reason::Beside)))
            .or_else(|| inside(Kept::State))
            .or_else(|| self.was_state(path, is_system).then_some((Kept::State, Reason::Earlier)))
            .or_else(|| is_system.then_some((Kept::Local, Reason::System)))
            .or_else(|| inside(Kept::Undecided))
            .or_else(|| inside(Kept::Local).filter(|_| shares_tree))
            .or_else(|| self.is_everywhere.then_some((Kept::Local, Reason::Everywhere)))
            .or_else(|| self.known.is_untold.then_some((Kept::Undecided, Reason::Untold)))
    }

    /// The copy of a share gets no new files, so the user is asked also in the folder of the file.
    fn unless_on_share(
        &self,
        decided: (Kept, Reason),
        (path, binds): (&Path, &[&Bind]),
        disks: &Disks,
    ) -> (Kept, Reason) {
        let is_new =
            decided.1 == Reason::Beside && !self.disk.is_pasted() && !self.had_volume(path, binds);
        let share = disks.remote_within(self.folder, path).filter(|_| is_new);
        share.map_or(decided, |kind| (Kept::Undecided, Reason::Remote(kind.to_owned())))
    }

    /// A reason not to copy the path. The slow check of the size comes last.
    fn reason_against_copy(
        &self,
        path: &Path,
        is_writable: bool,
        (uses, disks): (&Uses<'_>, &Disks),
    ) -> Option<Reason> {
        if self.disk.is_pasted() {
            return Some(Reason::Pasted);
        }
        let overlaps = |other: &Path| other.starts_with(path) || path.starts_with(other);
        let inner = uses.range(path..).take_while(|(inner, _)| inner.starts_with(path));
        let mut names = inner.flat_map(|(inner, binds)| {
            binds.iter().map(|bind| Path::new(&bind.target)).chain([*inner])
        });
        let is_collection = !path.is_file() && names.any(survey::is_collection);
        let data_folder = self.known.data_folder.as_deref();
        None.or_else(|| {
            (!is_writable && survey::is_updated_by_board(path)).then_some(Reason::Renewed)
        })
        .or_else(|| data_folder.is_some_and(overlaps).then_some(Reason::DataFolder))
        .or_else(|| survey::is_secret(path, self.home.as_deref()).then_some(Reason::Secret))
        .or_else(|| self.other_writer(path).map(Reason::Shared))
        .or_else(|| disks.remote(path).map(|kind| Reason::Remote(kind.to_owned())))
        .or_else(|| disks.missing(path).map(|point| Reason::NotMounted(point.to_owned())))
        .or_else(|| is_collection.then_some(Reason::Collection))
        .or_else(|| survey::is_large(path).then_some(Reason::Large))
    }

    /// Another service that writes to the path, or to a part of it: on the board, or in its own copy.
    fn other_writer(&self, path: &Path) -> Option<String> {
        let writes = |mount: &Mount| match local_path(mount) {
            Some(other) => !mount.read_only && (path.starts_with(other) || other.starts_with(path)),
            None => self.written_volume(mount, path).is_some(),
        };
        let mut others = self.known.others.iter();
        others.find(|(_, all)| mounts(all).any(writes)).map(|(name, _)| name.clone())
    }

    /// The volume to which a mount of another service writes, if the volume is named after a path that overlaps `path`.
    fn written_volume<'m>(&self, mount: &'m Mount, path: &Path) -> Option<&'m str> {
        let volume = mount.source.volume().filter(|_| !mount.read_only)?;
        let name = |path: &Path| name_of(Path::new("/"), path);
        let is_below = |path: &Path| volume.starts_with(&format!("{}-", name(path)));
        let is_above =
            path.ancestors().any(|ancestor| !is_top(ancestor) && name(ancestor) == volume);
        // `srv-app-db` can be `/srv/app/db` or `/srv/app-db`.
        let is_neighbour = || {
            let mut longer = survey::siblings(path).filter(|it| name(it).len() > name(path).len());
            longer.any(|it| name(&it) == volume || is_below(&it))
        };
        let is_inner = !path.starts_with(self.folder)
            && is_below(path)
            && (self.disk.is_pasted() || !is_neighbour());
        (is_above || is_inner).then_some(volume)
    }

    /// Whether the current order has a volume named after `path`, which is outside of `folder`.
    fn had_name(&self, path: &Path) -> bool {
        let name = name_of(self.folder, path);
        !self.taken.contains(&name)
            && mounts(&self.known.before).any(|mount| mount.source.volume() == Some(&name))
    }

    /// The volume names of the path and its ancestors. Top-level paths such as `/data` are skipped, because many
    /// volumes are called `data`.
    fn volumes_above(&self, path: &Path) -> impl Iterator<Item = String> {
        path.ancestors()
            .filter(|ancestor| !is_top(ancestor))
            .map(|ancestor| name_of(self.folder, ancestor))
    }

    /// Whether a volume of the current order contains `path`, which is outside of `folder`.
    fn was_state(&self, path: &Path, is_system: bool) -> bool {
        let before = &self.known.before;
        let is_sure = !is_top(path) || !is_system && self.known.state.iter().any(|it| it == path);
        self.had_name(path) && is_sure
            || self.volumes_above(path).any(|it| before.can_write(&it) && !self.taken.contains(&it))
            || self.was_subpath(path)
    }

    /// Whether the current order mounts the path as a subpath of an ancestor's volume.
    fn was_subpath(&self, path: &Path) -> bool {
        path.ancestors().skip(1).any(|ancestor| {
            let part = Path::new(&name_of(self.folder, ancestor))
                .join(path.strip_prefix(ancestor).unwrap_or(path));
            let is_match =
                |it: &Mount| matches!(&it.source, Source::Volume(name) if part == Path::new(name));
            mounts(&self.known.before).any(is_match)
        })
    }

    /// Whether the service has the content of the path already, so that this computer need not have it.
    fn had_volume(&self, path: &Path, binds: &[&Bind]) -> bool {
        let name = name_of(self.folder, path);
        let is_match = |mount: &Mount| {
            mount.source.volume() == Some(&name) && binds.iter().any(|it| it.target == mount.target)
        };
        mounts(&self.known.before).any(is_match) || self.was_subpath(path)
    }

    /// The mounts of the current order that use `path` as a local path.
    fn local_mounts(&self, path: &Path) -> impl Iterator<Item = (&Container, &Mount)> {
        let all = self.known.before.containers.iter();
        let all = all.flat_map(|it| it.mounts.iter().map(move |mount| (it, mount)));
        all.filter(
            move |(_, it)| matches!(&it.source, Source::Board(was) if Path::new(was) == path),
        )
    }

    /// Whether a board creates the folder if it is missing. An empty folder cannot replace a folder with files, so a
    /// path with files restricts the service to the boards that have the path.
    fn is_made(&self, path: &Path, binds: &[&Bind]) -> bool {
        if !binds.iter().all(|bind| bind.may_create) || !survey::may_be_created(path) {
            return false;
        }
        match self.local_mounts(path).next() {
            Some((container, mount)) => container.options().create.contains(&mount.target),
            None => !self.disk.exists(path) || self.disk.is_empty(path),
        }
    }
}

fn mounts(all: &Containers) -> impl Iterator<Item = &Mount> {
    all.containers.iter().flat_map(|container| &container.mounts)
}

/// The source path of a local mount, unless it is a system path.
fn local_path(mount: &Mount) -> Option<&Path> {
    let Source::Board(path) = &mount.source else { return None };
    Some(Path::new(path)).filter(|path| !survey::is_system(path))
}

/// Whether the path is `/` or directly below `/`.
pub(crate) fn is_top(path: &Path) -> bool {
    path.components().count() <= 2
}
