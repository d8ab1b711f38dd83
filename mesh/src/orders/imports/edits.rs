//! Brings the user's edits of a mounted folder into a volume that keeps its data.
//!
//! What only the user has changed is [sent](crate::remote::edits), and what only the service has changed stays. If both have
//! changed a file, the order is refused.

mod compare;
mod confirm;
mod databases;
mod fetched;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use hedgerow_core::base::bounded::Text;
use hedgerow_core::interface::io::{InstanceView, NodeView};
use hedgerow_core::interface::views::BoardState;
use hedgerow_core::service::containers::{Containers, Seed};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::wire::WIRE_EXTENSIONS;
use hedgerow_sys::clock::unix_now;
use sha2::{Digest as _, Sha256};

use self::compare::{Base, Compared};
pub(in crate::orders) use self::confirm::{confirm, warn_of_gaps};
use super::listing::{Checkout, Listing, Tree};
use super::origin;
use crate::orders::left_behind::volumes_of;
use crate::orders::resume::Resumed;
use crate::orders::{Error, OpenPart, Orders, Part, Progress, Result, Revision, Run, Written};
use crate::remote::Channel;
use crate::remote::blobs::next_piece;
use crate::remote::edits::{
    Answer, Change, Form, Header, Live, key_of, version_of, without_archive,
};
use crate::remote::imports::is_streamed;
use crate::remote::pipe::{self, Pipe, failed, garbled};
use crate::remote::states::on_thread;

/// The maximum number of files that a revision names, in all its folders.
const LISTED_MAX: usize = 2048;
/// The maximum number of files that a message names.
const NAMED_MAX: usize = 5;
/// The changes in one message. Each has three paths at most.
const BATCH_MAX: usize = 24;
/// If more is gone from a folder, its owner has moved the old data away.
const REMOVED_MAX: usize = 1000;
const REMOVED_BYTES_MAX: u64 = 100_000_000;
/// The largest listing that a board may send, compressed.
const LISTING_BYTES_MAX: u64 = 1 << 30;

/// Texts by their paths in one volume.
type Texts = BTreeMap<String, String>;

/// The order whose volumes are checked for edits.
struct Edits<'a> {
    orders: &'a Orders,
    run: &'a Run,
    service: &'a str,
    all: Containers,
    current: Option<&'a Revision>,
    /// The containers of `current`.
    old: Containers,
    /// The first instance, which has the imported data.
    view: Option<InstanceView>,
    resumed: &'a Resumed,
}

/// A mounted file or folder.
struct Mounted<'a> {
    volume: &'a str,
    path: &'a Path,
    tree: Arc<Tree>,
    /// Its summary in the present revision.
    before: Option<Listing>,
    listing: Listing,
}

/// Adds the edits of folders with data to `spec`, and their listings to `written`.
///
/// # Errors
/// The user and the service have changed the same file, or the edits cannot be packed or sent.
pub(in crate::orders) async fn add(
    orders: &Orders,
    run: &Run,
    (spec, written): (&mut ServiceSpec, &mut Written),
    current: Option<&Revision>,
    resumed: &Resumed,
) -> Result<()> {
    let Some(all) = spec.containers().filter(|all| !all.seeds.is_empty()) else { return Ok(()) };
    let (old, view) = (containers(current), orders.find(&spec.name).await?);
    let mut edits = Edits { orders, run, service: &spec.name, all, current, old, view, resumed };
    let mut paths = written.import_paths();
    for (volume, path) in run.imports.iter().filter_map(|text| text.split_once('=')) {
        paths.remove(volume);
        if !resumed.volumes().contains(volume) {
            edits.explain_import(volume, Path::new(path));
        }
    }
    for (volume, path) in &paths {
        let Some(tree) = Tree::open(path).map(Arc::new) else { continue };
        let mut listing = tree.list(LISTED_MAX / paths.len());
        let before = current.and_then(|it| it.listing(volume));
        // The volume keeps its data, even if the user has moved the original away.
        let was_kept = before.as_ref().is_some_and(|it| it.is_kept);
        if !was_kept && !texts_of(&edits.all, volume).is_empty() {
            edits.explain_texts(&Mounted { volume, path, tree, before, listing });
            continue;
        }
        listing.is_kept = was_kept || edits.keeps_data(volume) && listing != Listing::default();
        if listing.is_kept {
            listing.texts = tree.texts(&listing, paths.len());
            let known = before.as_ref().map(|before| before.checkout.clone());
            listing.checkout = known.unwrap_or_else(|| Some(Checkout::of(path)));
            edits.all.files.retain(|name, _| name.split('/').next() != Some(volume));
            match edits.is_new(volume) {
                true if resumed.volumes().contains(volume) => {
                    edits.explain_import(volume, path);
                    edits.keep_unknown(volume).await?;
                    // Nothing has compared the folder yet.
                    listing =
                        Listing { is_kept: true, rest: "unknown".to_owned(), ..Listing::default() };
                }
                true => edits.explain_import(volume, path),
                false => {
                    listing = edits.send(Mounted { volume, path, tree, before, listing }).await?
                }
            }
        }
        written.listings.insert(volume.clone(), listing);
    }
    spec.later.containers = Text::capped(&edits.all.to_json()?);
    Ok(())
}

/// Lets an earlier revision without edits undo those of the present one, also if it has had another import.
pub(in crate::orders) fn undo_later(
    spec: &mut ServiceSpec,
    current: Option<&Revision>,
) -> Result<()> {
    let (Some(mut all), old) = (spec.containers(), containers(current)) else { return Ok(()) };
    let before = all.seeds.clone();
    for (volume, seed) in &before {
        let import = old.seeds.get(volume).filter(|it| it.digest != seed.digest);
        if let Some(import) = import.filter(|_| old.seeds.contains_key(&key_of(volume))) {
            all.seeds.entry(key_of(volume)).or_insert(without_archive(import.digest.clone()));
        }
    }
    if all.seeds != before {
        spec.later.containers = Text::capped(&all.to_json()?);
    }
    Ok(())
}

impl Edits<'_> {
    /// The volume may have edits of which no revision tells. An order with only its import would undo them.
    async fn keep_unknown(&mut self, volume: &str) -> Result<()> {
        if self.orders.board.status().await?.wire >= WIRE_EXTENSIONS {
            self.all.seeds.insert(key_of(volume), without_archive(new_digest()));
        }
        Ok(())
    }

    fn keeps_data(&self, volume: &str) -> bool {
        self.all.can_write(volume) || self.all.seeds.get(volume).is_some_and(is_streamed)
    }

    /// Whether the volume begins with this order.
    fn is_new(&self, volume: &str) -> bool {
        let Some(current) = self.current.filter(|_| self.view.is_some()) else {
            return self.view.is_none();
        };
        let is_kept = current.listing(volume).is_some_and(|it| it.is_kept);
        let is_replaced =
            !self.old.can_write(volume) && !is_kept && self.old.seeds.contains_key(volume);
        is_replaced || !volumes_of(&self.old).contains(volume)
    }

    /// `run` warns elsewhere of an `--import` into a volume that has data.
    fn explain_import(&self, volume: &str, path: &Path) {
        let path = path.display();
        let note = match self.is_new(volume) {
            _ if !self.keeps_data(volume) => return,
            true if self.resumed.volumes().contains(volume) => {
                format!("The volume {volume} keeps its data. Of {path}, it gets only your edits.")
            }
            true => format!("The volume {volume} begins with a copy of {path}."),
            false if self.current.is_some() => return,
            false => format!("If the volume {volume} is new, it begins with a copy of {path}."),
        };
        self.orders.report(Progress::Note(&note));
    }

    /// Returns the listing for the revision.
    async fn send(&mut self, mut it: Mounted<'_>) -> Result<Listing> {
        if self.current.is_none() {
            self.keep_unknown(it.volume).await?;
        }
        if let Err(error) = it.tree.top().and_then(|top| it.tree.walk(&top).map(drop)) {
            return Ok(self.skip(it, &format!("this user cannot read it ({error})")));
        }
        let (channel, board, version, stored, knows_databases) = match self.ask(it.volume).await? {
            Ok((channel, board, Answer::Volume { version, knows_databases, .. }, stored)) => {
                (channel, board, version, stored, knows_databases)
            }
            Ok((.., Answer::NoVolume, _)) => return Ok(it.listing),
            Ok((_, board, ..)) => {
                return Ok(self.skip(it, &format!("{} does not have its files yet", board.name)));
            }
            Err(why) => return Ok(self.skip(it, &why)),
        };
        let (folder, base) = (shown(it.path), self.base(&it, stored));
        let unsent =
            |why: io::Error| Error::Failed(format!("cannot send the edits of {folder}: {why}"));
        let (tree, step) =
            (it.tree.clone(), self.orders.step(Progress::Began(&format!("comparing {folder}"))));
        let compared = on_thread(move || compare::compare(&tree, base?, unix_now()));
        let mut compared = compared.await.map_err(Error::Refused)?.map_err(unsent)?;
        let has_all_files = self.check_checkout(&it, &mut compared).map_err(unsent)?;
        let live = compare_live(Pipe::of_asker(&channel), &compared.changes).await;
        let live =
            live.map_err(|error| Error::Refused(crate::orders::states::of_board(&board, error)))?;
        drop((step, channel));
        if !knows_databases {
            databases::refuse_conflict(&board.name, &compared.changes, &live)?;
        }
        let skipped = self.judge(&it, &compared, &live)?;
        let is_edit = |(change, live): &(&Change, &Live)| {
            !skipped.contains(&change.new.name)
                && (**live != Live::AsNew || change.new.hash.is_some())
        };
        let edited = compared.changes.iter().zip(&live).filter(is_edit);
        let edited: BTreeSet<String> =
            edited.map(|(it, _)| it.new.name.display().to_string()).collect();
        let is_current = self.is_current(it.volume, version.as_deref());
        self.keep_version(it.volume);
        if !edited.is_empty() || !is_current {
            // The texts of an earlier release stay in the volume, and would undo the edits.
            self.all.files.retain(|name, _| name.split('/').next() != Some(it.volume));
            let (tree, header) = (it.tree.clone(), Header { parent: version, made_at: now_ns() });
            let seed = match self.orders.is_preview() {
                true => without_archive(new_digest()),
                false => {
                    let packed =
                        on_thread(move || with_digest(compared.pack((&tree, &header), &skipped)?));
                    let packed = packed.await.map_err(Error::Refused)?.map_err(unsent)?;
                    self.upload(&board, packed).await?
                }
            };
            self.all.seeds.insert(key_of(it.volume), seed);
        }
        // An order without edits stays the same revision, from whichever checkout it comes.
        if has_all_files && !edited.is_empty() {
            it.listing.checkout = Some(Checkout::of(it.path));
        } else if !has_all_files && (!edited.is_empty() || it.listing.checkout.is_none()) {
            it.listing.checkout = Some(Checkout::SEVERAL);
        }
        self.explain_edits(&it, &edited);
        it.listing.edited = self.orders.is_preview().then_some(edited);
        Ok(it.listing)
    }

    /// Another checkout may lack files that nobody has removed, such as the uploads that Git ignores. Returns false if
    /// such files stay in the volume.
    fn check_checkout(&self, it: &Mounted<'_>, compared: &mut Compared) -> io::Result<bool> {
        let is_same = match &it.listing.checkout {
            Some(checkout) => *checkout == Checkout::of(it.path),
            None => self.had_path(it),
        };
        if is_same || self.run.set_aside {
            return Ok(true);
        }

        let absent = compared.keep_absent_files()?;
        if !absent.is_empty() {
            self.orders.warn_of_unsent(format!(
                "these files are missing here, but stay in the volume {}, because they came from another checkout: {}. \
                 To remove them, add `--set-aside`",
                it.volume,
                self.name_some(it, absent.iter().map(PathBuf::as_path))
            ));
        }
        Ok(absent.is_empty())
    }

    /// Whether the present revision has read this folder at the same path, as far as it tells.
    fn had_path(&self, it: &Mounted<'_>) -> bool {
        let earlier = self.current.and_then(|Revision { written, .. }| {
            Some(written.computer.folder.as_ref()?.join(written.imports.get(it.volume)?))
        });
        earlier.is_none_or(|path| Checkout::of(&path) == Checkout::of(it.path))
    }

    /// As [`Self::explain_edits`], for a folder whose texts travel in the order.
    fn explain_texts(&self, it: &Mounted<'_>) {
        let [old, new] = [&self.old, &self.all].map(|all| texts_of(all, it.volume));
        if self.view.is_some() && !old.is_empty() {
            let names =
                old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name));
            self.explain_edits(it, &names.cloned().collect());
        }
    }

    fn explain_edits(&self, it: &Mounted<'_>, edited: &BTreeSet<String>) {
        let is_there = |name: &&Path| it.tree.top().is_ok_and(|top| top.has(it.tree.path_of(name)));
        let (sent, removed): (Vec<_>, Vec<_>) = edited.iter().map(Path::new).partition(is_there);
        let part = |(verb, names): (&str, Vec<&Path>)| {
            (!names.is_empty()).then(|| format!("{verb} {}", self.name_some(it, names.into_iter())))
        };
        let parts: Vec<_> =
            [("gets", sent), ("loses", removed)].into_iter().filter_map(part).collect();
        if !parts.is_empty() {
            let note = format!("The volume {} {}.", it.volume, parts.join(", and "));
            self.orders.report(Progress::Note(&note));
            self.orders.previews(|preview| preview.edits.push(note));
        }
    }

    /// Whether a volume with this version is as the present order wants it. Its edits may never have started.
    fn is_current(&self, volume: &str, version: Option<&str>) -> bool {
        match version {
            Some(version) => version_of(&self.old, volume).is_some_and(|it| it.digest == version),
            None => !self.old.seeds.contains_key(&key_of(volume)),
        }
    }

    /// Begins the comparison on the board of the service, and gets the listing. The inner error says why that is not possible.
    async fn ask(
        &self,
        volume: &str,
    ) -> Result<std::result::Result<(Channel, NodeView, Answer, Option<File>), String>> {
        if self.run.is_release {
            return Ok(Err("a release changes no folder with data".to_owned()));
        }
        let status = self.orders.board.status().await?;
        if status.wire < WIRE_EXTENSIONS {
            return Ok(Err("a board has an older release. Update all boards".to_owned()));
        }
        let active = self.view.as_ref().and_then(|it| it.boards.first());
        let is_active =
            |it: &NodeView| Some(&it.node) == active && it.board_state() != BoardState::Down;
        let Some(board) = status.nodes.into_iter().find(is_active) else {
            return Ok(Err("the board of the service is down".to_owned()));
        };
        let begun =
            self.orders.task_for(board.node, self.service, Verb::CompareFiles, &volume).await?;
        let answered = async {
            let channel = begun?;
            let pipe = Pipe::of_asker(&channel);
            let answer = pipe.expect_json().await?;
            let stored = match answer {
                Answer::Volume { listing_bytes: Some(bytes), .. } => {
                    Some(receive(pipe, bytes).await?)
                }
                _ => None,
            };
            pipe::Result::Ok((channel, answer, stored))
        };
        Ok(match answered.await {
            Ok((channel, answer, stored)) => Ok((channel, board, answer, stored)),
            Err(error) => Err(format!("{}: {}", board.name, error.message)),
        })
    }

    /// Sends no edits. The revision keeps its listing, so that `diff` and `restart` still name them.
    fn skip(&mut self, it: Mounted<'_>, why: &str) -> Listing {
        let digest = |all: &Containers| all.seeds.get(it.volume).map(|it| it.digest.clone());
        let is_same = match &it.before {
            Some(before) => before.has_files_of(&it.listing),
            None => digest(&self.old) == digest(&self.all),
        };
        // If the volume was never filled, it needs the new import.
        let has_edits = self.old.seeds.contains_key(&key_of(it.volume));
        let import = self.all.seeds.get(it.volume).cloned().filter(|_| !is_same && !has_edits);
        self.keep_version(it.volume);
        self.all.seeds.extend(import.map(|seed| (it.volume.to_owned(), seed)));
        if is_same {
            return it.listing;
        }
        self.orders.warn_of_unsent(format!(
            "{} has changed, but `run` does not send the edits: {why}",
            shown(it.path)
        ));
        it.before.map_or(it.listing, |before| Listing { is_kept: true, ..before })
    }

    /// Lets the order say the same about a volume as the present one.
    fn keep_version(&mut self, volume: &str) {
        // Further instances begin with the import of a read-only volume, so that must be the present one.
        let import = self.keeps_data(volume).then(|| volume.to_owned());
        for key in import.into_iter().chain([key_of(volume)]) {
            self.all.seeds.extend(self.old.seeds.get(&key).map(|it| (key.clone(), it.clone())));
        }
        let texts = texts_of(&self.old, volume).into_iter();
        self.all.files.extend(texts.map(|(name, text)| (format!("{volume}/{name}"), text)));
    }

    /// `stored` is the listing of the volume.
    fn base(&self, it: &Mounted<'_>, stored: Option<File>) -> io::Result<Base> {
        let fetched = self.orders.fetched_listing(self.service, it.path);
        // While a folder has only texts, orders bring them, and no listing follows.
        let has_only_texts = it.before.as_ref().is_some_and(|it| !it.is_kept);
        if let Some(stored) = stored.filter(|_| !has_only_texts) {
            return Ok(Base { sent: compare::entries(stored)?, is_complete: true, fetched });
        }
        let was_missing = self.current.is_some() && !self.old.seeds.contains_key(it.volume);
        let is_complete = it.before.as_ref().map_or(was_missing, |it| it.rest.is_empty());
        if !is_complete && it.before.as_ref().is_none_or(|before| before.rest != it.listing.rest) {
            self.orders.warn_of_unsent(format!(
                "an earlier release has imported {}, and has not listed all its files. If `run` does not name a file that \
                 you have edited, copy it with `{} cp`",
                shown(it.path),
                self.orders.program
            ));
        }
        let entries = it.before.iter().flat_map(Listing::entries).collect::<Vec<_>>();
        Ok(Base { sent: Box::new(entries.into_iter().map(Ok)), is_complete, fetched })
    }

    /// Returns the removals that are not sent.
    ///
    /// # Errors
    /// The service has changed an edited file, too.
    fn judge(
        &self,
        it: &Mounted<'_>,
        compared: &Compared,
        live: &[Live],
    ) -> Result<BTreeSet<PathBuf>> {
        let all = compared.changes.iter().zip(live).filter(|(_, live)| **live != Live::AsNew);
        let (removed, others): (Vec<_>, Vec<_>) =
            all.partition(|(it, _)| it.new.form == Form::Missing && !it.is_of_database);
        let both =
            others.iter().filter(|(_, live)| **live == Live::Other).map(|(it, _)| &*it.new.name);
        if both.clone().next().is_some() {
            // A fetched copy of a file that the service keeps writing differs again at once.
            let remove = if it.tree.file.is_none() { "move yours out of the folder, " } else { "" };
            let part = format!(
                "Both you and the service have changed or removed {}. To keep the version of the service, {remove}undo your edit, \
                 or stop the service and fetch its version with `{} cp`. To replace it with yours, add `--set-aside`",
                self.name_some(it, both),
                self.orders.program
            );
            if !self.run.set_aside {
                self.orders
                    .refuse(Error::LeavesData { name: self.service.to_owned(), parts: part })?;
            } else {
                self.orders.previews(|preview| preview.set_aside.push(part));
            }
        }
        // Without the files that a database has not changed, it would be damaged.
        let bytes: u64 = removed.iter().filter_map(|(it, _)| it.known.last()?.len).sum();
        let changed = removed.iter().filter(|(_, live)| **live == Live::Other);
        let why = if changed.clone().next().is_some() {
            &format!(
                "the service has changed {}",
                self.name_some(it, changed.map(|(it, _)| &*it.new.name))
            )
        } else if removed.len() > REMOVED_MAX || bytes > REMOVED_BYTES_MAX || !compared.has_files {
            "so many files count as data that you have moved away"
        } else {
            return Ok(BTreeSet::new());
        };
        let names = removed.iter().map(|(it, _)| &*it.new.name);
        if compared.has_files {
            self.orders.warn_of_unsent(format!(
                "these files are gone, but stay in the volume {}, because {why}: {}. `{} exec` can remove them there",
                it.volume,
                self.name_some(it, names.clone()),
                self.orders.program
            ));
        }
        Ok(names.map(Path::to_owned).collect())
    }

    /// The board of the service gets the archive, so it does not depend on this computer.
    async fn upload(&self, board: &NodeView, (archive, part): (File, Part)) -> Result<Seed> {
        let _step =
            self.orders.step(Progress::Began(&format!("sending the edits to {}", board.name)));
        let open: OpenPart = Arc::new(move |_| {
            let mut archive = archive.try_clone()?;
            archive.rewind().map(|()| Box::new(archive) as Box<dyn Read + Send>)
        });
        self.orders.put_part(board, self.service, &part, &open).await?;
        Ok(Seed { digest: part.digest, bytes: part.bytes, packer: Some(board.node) })
    }

    fn name_some<'a>(&self, it: &Mounted<'_>, mut names: impl Iterator<Item = &'a Path>) -> String {
        let local =
            |name| shown(&it.tree.file.as_ref().map_or(it.path.join(name), |_| it.path.into()));
        let text = names.by_ref().take(NAMED_MAX).map(local).collect::<Vec<_>>().join(", ");
        // A board may have sent the names.
        let text = hedgerow_core::words::plain::clean(&text);
        match names.count() {
            0 => text,
            more => format!("{text} and {more} more"),
        }
    }
}

async fn receive(pipe: Pipe<'_>, mut left: u64) -> pipe::Result<File> {
    if left > LISTING_BYTES_MAX {
        return Err(garbled());
    }
    let mut file = tempfile::tempfile().map_err(failed)?;
    while left > 0 {
        file.write_all(&next_piece(pipe, &mut left).await?).map_err(failed)?;
    }
    file.rewind().map(|()| file).map_err(failed)
}

async fn compare_live(pipe: Pipe<'_>, changes: &[Change]) -> pipe::Result<Vec<Live>> {
    let is_short = |it: &Change| it.new.name.as_os_str().len() <= 256;
    let (mut all, mut rest) = (Vec::new(), changes);
    while !rest.is_empty() {
        let count = rest.iter().take(10 * BATCH_MAX).take_while(|it| is_short(it)).count();
        let batch;
        (batch, rest) = rest.split_at(count.max(BATCH_MAX).min(rest.len()));
        pipe.send_json(&batch).await?;
        let live: Vec<Live> = pipe.expect_json().await?;
        (live.len() == batch.len()).then(|| all.extend(live)).ok_or_else(garbled)?;
    }
    Ok(all)
}

fn now_ns() -> u128 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos()
}

/// A version that no volume has had.
fn new_digest() -> String {
    format!("sha256:{:064x}", now_ns())
}

fn with_digest(mut archive: File) -> io::Result<(File, Part)> {
    let mut hasher = Sha256::new();
    archive.rewind()?;
    let bytes = io::copy(&mut archive, &mut hasher)?;
    Ok((archive, Part::new(format!("sha256:{:x}", hasher.finalize()), bytes)))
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

/// A path as a user in the current folder types it.
pub(super) fn shown(path: &Path) -> String {
    let cwd = std::env::current_dir().unwrap_or_default();
    let inside = path.strip_prefix(cwd).map(|it| Path::new(".").join(it));
    inside.unwrap_or_else(|_| PathBuf::from(path)).display().to_string()
}
