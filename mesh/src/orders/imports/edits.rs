//! Brings the user's edits into a volume that has data, and warns about edits that are not applied.
//!
//! The first order includes the configuration files ("texts") of such a folder. Later orders include the same files, so
//! the board sees which of them the user has changed, and whether the program has changed them, too. The board removes
//! none of them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use hedgerow_core::base::bounded::Text;
use hedgerow_core::service::containers::{Containers, Source as Mounted};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::wire::WIRE_NETWORKS;

use super::listing::{Listing, Tree, is_configuration};
use super::origin;
use crate::orders::left_behind::volumes_of;
use crate::orders::resume::Resumed;
use crate::orders::{Orders, Progress, Result, Revision, Run, Written};
use crate::remote::imports::is_streamed;

/// Maximum size of the text files that a first order includes from folders with data, with their names, bytes.
const INITIAL_BYTES_MAX: usize = 16 * 1024;
/// The size to which later edits may grow these files, bytes.
const GROWN_BYTES_MAX: usize = 32 * 1024;
/// The maximum number of files that a revision names, in all its folders.
const LISTED_MAX: usize = 2048;
/// The maximum number of files of one folder that get a warning each.
const WARNED_MAX: usize = 5;

/// Texts by their paths in one volume.
type Texts = BTreeMap<String, String>;

/// What a volume has got before this order.
#[derive(Default)]
struct Before {
    is_new: bool,
    texts: Texts,
    /// None: unknown.
    listing: Option<Listing>,
}

/// The order whose volumes are checked for edits.
struct Edits<'a> {
    orders: &'a Orders,
    service: &'a str,
    all: Containers,
    current: Option<&'a Revision>,
    /// The containers of `current`.
    old: Containers,
    exists: bool,
    resumed: &'a Resumed,
    /// `cp` does not reach a job between its runs.
    is_job: bool,
    /// Whether the order may include text files of folders with data.
    can_send: bool,
    /// The size of those texts.
    used: usize,
}

/// Adds the configuration files of folders with data to `spec`, and their listings to `written`.
///
/// # Errors
/// The board does not answer, or the order gets too long.
pub(in crate::orders) async fn add(
    orders: &Orders,
    run: &Run,
    (spec, written): (&mut ServiceSpec, &mut Written),
    current: Option<&Revision>,
    resumed: &Resumed,
) -> Result<()> {
    let Some(all) = spec.containers().filter(|all| !all.seeds.is_empty()) else { return Ok(()) };
    // A further shard begins empty, and a few files would make a database think that it is set up.
    let can_send = !run.is_release
        && !spec.later.placement.is_sharded
        && orders.board.status().await?.wire >= WIRE_NETWORKS;
    let (old, exists) = (containers(current), orders.find(&spec.name).await?.is_some());
    let is_job = spec.later.job.is_some();
    let mut edits = Edits {
        orders,
        service: &spec.name,
        all,
        current,
        old,
        exists,
        resumed,
        is_job,
        can_send,
        used: 0,
    };
    let mut paths = written.import_paths();
    for (volume, path) in run.imports.iter().filter_map(|text| text.split_once('=')) {
        paths.remove(volume);
        if !resumed.volumes().contains(volume) {
            edits.warn_of_import(volume, Path::new(path));
        }
    }
    let files_max = LISTED_MAX / paths.len().max(1);
    let mut folders = Vec::new();
    for (volume, path) in paths {
        let Some(tree) = Tree::open(&path) else { continue };
        let (before, mut listing) = (edits.before(&volume), tree.list(files_max));
        // The volume keeps its data, even if the user has moved the original away.
        let was_kept = before.listing.as_ref().is_some_and(|it| it.is_kept);
        if !was_kept && !texts_of(&edits.all, &volume).is_empty() {
            continue;
        }
        listing.is_kept = was_kept || edits.keeps_data(&volume) && listing != Listing::default();
        if listing.is_kept {
            edits.used += before.texts.iter().map(|(name, text)| size(name, text)).sum::<usize>();
        }
        folders.push((volume, path, tree, before, listing));
    }
    for (volume, path, tree, before, mut listing) in folders {
        if listing.is_kept {
            let texts = edits.texts(&tree, &before, &listing);
            edits.warn_of_changes((&volume, &path, &tree), &before, &listing, &texts);
            let earlier =
                before.listing.into_iter().flat_map(|it| it.files.into_iter().chain(it.gone));
            let gone = earlier.filter(|(name, _)| !listing.files.contains_key(name));
            listing.gone = gone.take(files_max).collect();
            edits.all.files.retain(|name, _| name.split('/').next() != Some(&volume));
            let texts = texts.into_iter().map(|(name, text)| (format!("{volume}/{name}"), text));
            edits.all.files.extend(texts);
        }
        written.listings.insert(volume, listing);
    }
    spec.later.containers = Text::capped(&edits.all.to_json()?);
    Ok(())
}

impl Edits<'_> {
    fn keeps_data(&self, volume: &str) -> bool {
        self.all.can_write(volume) || self.all.seeds.get(volume).is_some_and(is_streamed)
    }

    fn before(&self, volume: &str) -> Before {
        let Some(current) = self.current else {
            return Before { is_new: !self.exists, ..Before::default() };
        };
        let listing = current.listing(volume);
        let is_kept = self.old.can_write(volume) || listing.as_ref().is_some_and(|it| it.is_kept);
        let is_replaced = !is_kept && self.old.seeds.contains_key(volume);
        Before {
            is_new: is_replaced || !volumes_of(&self.old).contains(volume),
            texts: texts_of(&self.old, volume),
            listing,
        }
    }

    /// The text files that the order includes for a volume that keeps its data.
    fn texts(&mut self, tree: &Tree, before: &Before, listing: &Listing) -> Texts {
        if !self.can_send {
            return Texts::new();
        }
        let mut texts = before.texts.clone();
        for (name, text) in &mut texts {
            let others = self.used - size(name, text);
            if let Some(new) = tree.text(name, GROWN_BYTES_MAX)
                && others + size(name, &new) <= GROWN_BYTES_MAX
            {
                (self.used, *text) = (others + size(name, &new), new);
            }
        }
        // The board replaces nothing in a volume that has had no texts. It cannot check a file that the import has brought.
        let may_add = |name: &String| {
            let is_added = |it: &Listing| {
                it.rest.is_empty() && !it.files.contains_key(name) && !it.gone.contains_key(name)
            };
            before.is_new || !texts.is_empty() && before.listing.as_ref().is_some_and(is_added)
        };
        let names = listing.files.keys().filter(|it| is_configuration(it) && may_add(it));
        let names = names.filter(|name| !texts.contains_key(*name));
        let read = |name: &String| Some((name.clone(), tree.text(name, INITIAL_BYTES_MAX)?));
        let mut further: Vec<_> = names.filter_map(read).collect();
        further.sort_by_key(|(name, text)| (name.matches('/').count(), text.len()));
        let bytes_max = if before.is_new { INITIAL_BYTES_MAX } else { GROWN_BYTES_MAX };
        for (name, text) in further {
            if self.used + size(&name, &text) <= bytes_max {
                self.used += size(&name, &text);
                texts.insert(name, text);
            }
        }
        texts
    }

    /// `run` warns elsewhere of an `--import` into a volume that has data.
    fn warn_of_import(&self, volume: &str, path: &Path) {
        let path = path.display();
        let note = match self.before(volume).is_new {
            _ if !self.keeps_data(volume) => return,
            true if self.resumed.volumes().contains(volume) => format!(
                "The volume {volume} keeps its data. Of {path}, it gets only your edits of small configuration files."
            ),
            true => format!("The volume {volume} begins with a copy of {path}."),
            false if self.current.is_some() => return,
            false => format!("If the volume {volume} is new, it begins with a copy of {path}."),
        };
        self.orders.report(Progress::Note(&note));
    }

    /// Warns of each change that `texts` do not bring into the volume.
    fn warn_of_changes(
        &self,
        (volume, path, tree): (&str, &Path, &Tree),
        before: &Before,
        listing: &Listing,
        texts: &Texts,
    ) {
        if before.is_new {
            return self.warn_of_import(volume, path);
        }
        let (program, folder) = (&self.orders.program, shown(path));
        let any = format!("copy each file that you have edited with `{program} cp`");
        let Some(earlier) = &before.listing else {
            let digest = |all: &Containers| all.seeds.get(volume).map(|it| it.digest.clone());
            if digest(&self.old) != digest(&self.all) {
                self.warn(format!(
                    "the mesh cannot tell which files of {folder} have changed, and the volume {volume} keeps its own: {any}"
                ));
            }
            return;
        };
        let local_path =
            |name: &str| shown(&tree.file.as_ref().map_or(path.join(name), |_| path.into()));
        let sent = Listing::of_texts(texts).files;
        // A file that `show --to` has written is no edit. The service may have a newer one by now.
        let fetched = self.orders.fetched_listing(self.service, path).unwrap_or_default();
        let unsent = listing.changed_since(earlier);
        let unsent = unsent.filter(|it| fetched.files.get(*it) != listing.files.get(*it));
        let mut unsent: Vec<&str> =
            unsent.filter(|it| sent.get(*it) != listing.files.get(*it)).collect();
        unsent.sort_by_key(|name| (!is_configuration(name), name.matches('/').count()));
        for name in unsent.iter().take(WARNED_MAX) {
            let (file, mut how) = (local_path(name), "No container mounts it".to_owned());
            if let Some((target, is_alone)) = self.cp_target(&format!("{volume}/{name}")) {
                let stop = if is_alone || self.is_job { "stop the service, and " } else { "" };
                let (file, target) = (quoted(&file), quoted(&target));
                how = format!(
                    "To replace the service's copy, {stop}run `{program} cp -a {file} {target}`"
                );
            }
            self.warn(format!("{file} has changed, but `run` does not send it. {how}"));
        }
        if unsent.len() > WARNED_MAX || listing.rest != earlier.rest && !listing.rest.is_empty() {
            self.warn(format!(
                "further files of {folder} have changed, but `run` does not send them: {any}"
            ));
        }
        let is_gone =
            |name: &&String| listing.rest.is_empty() && !listing.files.contains_key(*name);
        let gone = earlier.files.keys().filter(is_gone).filter(|name| is_configuration(name));
        for name in gone.take(WARNED_MAX) {
            let file = local_path(name);
            self.warn(format!("{file} is gone, but stays in the volume {volume}: `{program} exec` can remove it there"));
        }
    }

    /// A file of a volume as `cp` names it, and whether it is mounted by itself.
    fn cp_target(&self, file: &str) -> Option<(String, bool)> {
        let mounts = self.all.containers.iter().flat_map(|container| {
            container.mounts.iter().filter_map(move |mount| {
                let Mounted::Volume(source) = &mount.source else { return None };
                let rest =
                    file.strip_prefix(source).filter(|it| it.is_empty() || it.starts_with('/'));
                Some((container, mount, rest?))
            })
        });
        let (container, mount, rest) =
            mounts.min_by_key(|(_, it, rest)| (it.read_only, rest.is_empty()))?;
        let target = mount.target.trim_end_matches('/');
        Some((format!("{}/{}:{target}{rest}", self.service, container.name), rest.is_empty()))
    }

    fn warn(&self, warning: String) {
        self.orders.report(Progress::Warning(&warning));
        self.orders.previews(|preview| preview.unsent.push(warning));
    }
}

impl Revision {
    /// The files of the mounted file or folder with which a volume begins. None: unknown.
    pub(in crate::orders) fn listing(&self, volume: &str) -> Option<Listing> {
        let of_texts = || {
            let texts = texts_of(&containers(Some(self)), volume);
            let is_known = self.written.imports.contains_key(volume) && !texts.is_empty();
            is_known.then(|| Listing::of_texts(&texts))
        };
        self.written.listings.get(volume).cloned().or_else(of_texts)
    }
}

impl Orders {
    /// Records that the files at `path` have come from the service. It is one of `count` mounted paths.
    pub(in crate::orders) fn note_fetched(&self, service: &str, path: &Path, count: usize) {
        let listing = Tree::open(path).map(|tree| tree.list(LISTED_MAX / count.max(1)));
        if let (Some(kind), Ok(json)) = (fetched_kind(path), serde_json::to_vec(&listing)) {
            self.write_record(service, &kind, &json);
        }
    }

    fn fetched_listing(&self, service: &str, path: &Path) -> Option<Listing> {
        let json = std::fs::read(self.record_path(service, &fetched_kind(path)?)).ok()?;
        serde_json::from_slice(&json).ok()
    }

    /// The mounted files that have changed on this computer since it has run the service. Also empty if that is unknown.
    pub async fn changed_files(&self, service: &str) -> Vec<String> {
        let Some(file) = origin(self, service) else { return Vec::new() };
        let history = self.history(service, false).await.unwrap_or_default();
        let (Some(current), Some(folder)) = (history.current(), file.parent()) else {
            return Vec::new();
        };
        let (imports, mut changed) = (&current.written.imports, Vec::new());
        for (volume, path) in imports {
            let path = folder.join(path);
            let (Some(tree), Some(before)) = (Tree::open(&path), current.listing(volume)) else {
                continue;
            };
            let now = tree.list(LISTED_MAX / imports.len());
            let full_path = |name| tree.file.as_ref().map_or(path.join(name), |_| path.clone());
            changed.extend(now.changed_since(&before).map(|name| shown(&full_path(name))));
        }
        changed
    }
}

/// The kind of record with the listing of the files that were fetched to `path`.
fn fetched_kind(path: &Path) -> Option<String> {
    let real = std::fs::canonicalize(path).ok()?;
    Some(format!("fetched-{}", blake3::hash(real.as_os_str().as_encoded_bytes())))
}

fn containers(revision: Option<&Revision>) -> Containers {
    revision.and_then(|it| it.spec.containers()).unwrap_or_default()
}

/// The texts that an order has for one volume.
pub(in crate::orders) fn texts_of(all: &Containers, volume: &str) -> Texts {
    let inside = |(name, text): (&String, &String)| {
        Some((name.strip_prefix(volume)?.strip_prefix('/')?.to_owned(), text.clone()))
    };
    all.files.iter().filter_map(inside).collect()
}

/// The approximate size of a text in an order.
fn size(name: &str, text: &str) -> usize {
    serde_json::json!([name, text]).to_string().len()
}

/// A path as a user in the current folder types it.
pub(super) fn shown(path: &Path) -> String {
    let cwd = std::env::current_dir().unwrap_or_default();
    let inside = path.strip_prefix(cwd).map(|it| Path::new(".").join(it));
    inside.unwrap_or_else(|_| PathBuf::from(path)).display().to_string()
}

/// One word for a shell.
fn quoted(word: &str) -> String {
    match word.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:".contains(c)) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}
