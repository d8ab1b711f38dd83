//! Brings the user's edits of a mounted folder into a volume that keeps its data.
//!
//! What only the user has changed is [sent](crate::remote::edits), and what only the service has changed stays. If both have
//! changed a file, the order is refused.

pub(in crate::orders) mod compare;
mod confirm;
mod databases;
mod replace;
mod rights;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use hedgerow_core::interface::io::{InstanceView, NodeView};
use hedgerow_core::interface::views::{BoardState, ServiceState};
use hedgerow_core::service::containers::{Containers, Seed};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::wire::WIRE_EXTENSIONS;
use hedgerow_sys::beneath::Folder;
use hedgerow_sys::clock::unix_now;
use sha2::{Digest as _, Sha256};

use self::compare::{Base, Compared};
pub(in crate::orders) use self::confirm::{confirm, warn_of_gaps};
use self::rights::{Changed, Judge};
use crate::orders::imports::large;
use crate::orders::listing::{Checkout, Listing, Tree, shown};
use crate::orders::resume::Resumed;
use crate::orders::specs::{Texts, set_containers, texts_of, volumes_of};
use crate::orders::states::{of_board, upload};
use crate::orders::{Error, OpenPart, Part, Progress, Result, Revision, Run, Session, Written};
use crate::remote::Channel;
use crate::remote::blobs::next_piece;
use crate::remote::edits::{
    Answer, Change, Form, Header, Live, Rights, key_of, version_of, without_archive,
};
use crate::remote::imports::is_streamed;
use crate::remote::pipe::{self, Pipe, failed, garbled};
use crate::remote::states::on_thread;

/// The maximum number of files that a revision names, in all its folders.
pub(in crate::orders) const LISTED_MAX: usize = 2048;
/// The maximum number of files that a message names.
const NAMED_MAX: usize = 5;
/// The changes in one message. Each has three paths at most.
const BATCH_MAX: usize = 24;
/// If more is gone from a folder, its owner has moved the old data away.
const REMOVED_MAX: usize = 1000;
const REMOVED_BYTES_MAX: u64 = 100_000_000;
/// The most bytes of mounted texts in an order, with their names.
const TEXTS_BYTES_MAX: usize = 12 * 1024;
/// The largest listing that a board may send, compressed.
const LISTING_BYTES_MAX: u64 = 1 << 30;

/// The order whose volumes are checked for edits.
struct Edits<'a> {
    session: &'a Session,
    run: &'a Run,
    service: &'a str,
    all: Containers,
    current: Option<&'a Revision>,
    /// The containers of `current`.
    old: Containers,
    /// The first instance, which has the imported data.
    view: Option<InstanceView>,
    resumed: &'a Resumed,
    /// A time before the imports were packed.
    began: SystemTime,
    /// The owner and the mode of the folder of the compose file.
    project: Option<Rights>,
    /// Whether edits cannot reach each instance: further shards get none, and release 0.3.1 knows none.
    needs_texts: bool,
    /// What is left of [`TEXTS_BYTES_MAX`].
    text_bytes_left: usize,
}

/// The first answer of the board that has a volume.
pub(in crate::orders) struct Asked {
    pub(in crate::orders) channel: Channel,
    board: NodeView,
    pub(in crate::orders) answer: Answer,
    /// The listing of the volume.
    pub(in crate::orders) stored: Option<File>,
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
    session: &Session,
    run: &Run,
    spec: &mut ServiceSpec,
    written: &mut Written,
    current: Option<&Revision>,
    (resumed, began): (&Resumed, SystemTime),
) -> Result<()> {
    let missing = std::mem::take(&mut written.missing);
    let has_mounts = |all: &Containers| !all.seeds.is_empty() || !missing.is_empty();
    let Some(all) = spec.containers().filter(has_mounts) else { return Ok(()) };
    let project =
        written.computer.folder.as_ref().and_then(|it| Folder::open(it).ok()?.status("").ok());
    let has_shards = spec.later.placement.is_sharded || large::has_further(spec);
    let mut edits = Edits {
        session,
        run,
        service: &spec.name,
        all,
        current,
        old: containers(current),
        view: session.find(&spec.name).await?,
        resumed,
        began,
        project: project.as_ref().map(Rights::of),
        needs_texts: has_shards || session.wire().await? < WIRE_EXTENSIONS,
        text_bytes_left: TEXTS_BYTES_MAX,
    };

    let mut paths = written.import_paths();
    for (volume, path) in run.imports.iter().filter_map(|text| text.split_once('=')) {
        paths.remove(volume);
        if !resumed.volumes().contains(volume) {
            edits.explain_import(volume, Path::new(path));
        }
    }
    for (volume, path) in &missing {
        edits.explain_kept_data(volume, path, false);
    }
    for (volume, path) in &paths {
        let Some(tree) = Tree::open(path).map(Arc::new) else { continue };
        let mut listing = tree.list(LISTED_MAX / paths.len());
        listing.texts = tree.texts(&listing, paths.len());
        let before = current.and_then(|it| it.listing(volume));
        let listing = edits.bring(Mounted { volume, path, tree, before, listing }).await?;
        written.listings.insert(volume.clone(), listing);
    }
    let Edits { all, .. } = edits;
    Ok(set_containers(spec, &all)?)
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
        set_containers(spec, &all)?;
    }
    Ok(())
}

impl Edits<'_> {
    /// Lets the order bring a mounted path into its volume. Returns the listing for the revision.
    async fn bring(&mut self, mut it: Mounted<'_>) -> Result<Listing> {
        // The volume keeps its data, even if it is read-only now.
        let was_kept = it.before.as_ref().is_some_and(|before| before.is_kept);
        if !was_kept
            && (self.add_texts(&it)
                || !self.keeps_data(it.volume) && !self.old.can_write(it.volume))
        {
            return self.replace(it).await;
        }

        it.listing.is_kept = true;
        if !self.is_new(it.volume) {
            if it.listing.is_empty() {
                self.explain_kept_data(it.volume, it.path, true);
            }
            let known = it.before.as_ref().map(|before| before.checkout.clone());
            it.listing.checkout = known.unwrap_or(Some(Checkout::SEVERAL));
            return self.send(it).await;
        }

        if !it.listing.is_empty() {
            self.explain_import(it.volume, it.path);
        }
        if !self.resumed.volumes().contains(it.volume) {
            return Ok(Listing { checkout: Some(self.checkout(&it)), ..it.listing });
        }
        self.keep_unknown(it.volume).await?;
        // Nothing has compared the folder yet, and nothing tells from which checkout the data has come.
        let (rest, checkout) = ("unknown".to_owned(), Some(Checkout::SEVERAL));
        Ok(Listing { is_kept: true, rest, checkout, ..Listing::default() })
    }

    /// Puts a folder of small texts into the order itself, if no archive would reach all its volumes. Returns whether it does.
    fn add_texts(&mut self, it: &Mounted<'_>) -> bool {
        let had_texts = !texts_of(&self.old, it.volume).is_empty();
        let is_needed = if self.all.can_write(it.volume) {
            // The first text replaces no file.
            self.needs_texts && (had_texts || self.is_new(it.volume))
        } else {
            // Such a volume may have been writable under release 0.4.0. It then ignores a new archive.
            had_texts
        };
        let Some(texts) = it.listing.all_texts().filter(|_| is_needed) else { return false };

        let with_volume =
            |(name, text): (&String, &String)| (format!("{}/{name}", it.volume), text.clone());
        let texts: Texts = texts.iter().map(with_volume).collect();
        let bytes = serde_json::to_string(&texts).map_or(usize::MAX, |json| json.len());
        let Some(left) = self.text_bytes_left.checked_sub(bytes) else { return false };
        self.text_bytes_left = left;
        self.all.files.extend(texts);
        true
    }

    fn checkout(&self, it: &Mounted<'_>) -> Checkout {
        if self.run.is_release { Checkout::of_releases() } else { Checkout::of(&it.tree) }
    }

    /// With Docker, removing a mounted folder resets its service. Here the volume stays, and the user must learn that.
    fn explain_kept_data(&self, volume: &str, path: &Path, exists: bool) {
        if self.view.is_none() || !self.old.can_write(volume) {
            return;
        }
        let before = self.current.and_then(|it| it.listing(volume));
        let is_changed = before.is_some_and(|before| !exists || !before.is_empty());
        let is_stopped =
            self.view.as_ref().is_some_and(|it| it.service_state() == ServiceState::Stopped);

        let text = format!(
            "{} is {}, but the volume {volume} keeps its data. To begin with an empty one, mount a folder of another name, \
             and give the file to `{} run --set-aside`",
            shown(path),
            if exists { "empty" } else { "missing" },
            self.session.program
        );
        if is_changed {
            self.session.warn_of_unsent(text);
        } else if is_stopped {
            // The files of the service were never in the folder, so their removal there leaves no trace.
            self.session.note(&format!("{text}."));
        }
    }

    /// The volume may have edits of which no revision tells. An order with only its import would undo them.
    async fn keep_unknown(&mut self, volume: &str) -> Result<()> {
        if self.session.wire().await? >= WIRE_EXTENSIONS {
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
        self.session.note(&note);
    }

    /// Returns the listing for the revision.
    async fn send(&mut self, mut it: Mounted<'_>) -> Result<Listing> {
        if self.current.is_none() {
            self.keep_unknown(it.volume).await?;
        }
        if let Err(error) = it.tree.top().and_then(|top| it.tree.walk(&top).map(drop)) {
            return Ok(self.skip(it, &format!("this user cannot read it ({error})")));
        }
        let Asked { channel, board, answer, stored } =
            match ask(self.session, self.view.as_ref(), it.volume).await? {
                Ok(asked) => asked,
                Err(why) => return Ok(self.skip(it, &why)),
            };
        let (version, is_after_0_4) = match answer {
            Answer::Volume { version, is_after_0_4, .. } => (version, is_after_0_4),
            Answer::NoVolume => {
                return Ok(Listing { checkout: Some(self.checkout(&it)), ..it.listing });
            }
            Answer::NotHere => {
                return Ok(self.skip(it, &format!("{} does not have its files yet", board.name)));
            }
        };

        let (tree, base) = (it.tree.clone(), self.base(&it, stored));
        let step = self.session.step(Progress::Began(&format!("comparing {}", shown(it.path))));
        let compared = on_thread(move || compare::compare(&tree, base?, unix_now()));
        let mut compared = compared.await.map_err(Error::Refused)?.map_err(it.unsent())?;
        let has_all_files = self.check_checkout(&it, &mut compared).map_err(it.unsent())?;
        let live = compare_live(Pipe::of_asker(&channel), &compared.changes).await;
        let live = live.map_err(|error| Error::Refused(of_board(&board, error)))?;
        drop((step, channel));

        if !is_after_0_4 {
            databases::refuse_conflict(&board.name, &compared.changes, &live)?;
            self.drop_rights(&it, &board, &mut compared.rights).map_err(it.unsent())?;
        }
        databases::refuse_postgres((it.path, &self.session.program), &compared.changes, &live)?;
        let skipped = self.judge(&it, &compared, &live)?;
        let is_edit = |(change, live): &(&Change, &Live)| {
            !skipped.contains(&change.new.name)
                && (**live != Live::AsNew || change.new.hash.is_some())
        };
        let edited = compared.changes.iter().zip(&live).filter(is_edit);
        let edited: BTreeSet<String> =
            edited.map(|(it, _)| it.new.name.display().to_string()).collect();
        let has_edits = !edited.is_empty() || compared.rights.count > 0;
        let is_unchanged = compared.changes.is_empty() && has_all_files && !has_edits;
        self.explain_edits(&it, &edited);
        self.explain_rights(&mut it, &compared.rights);

        let is_current = self.is_current(it.volume, version.as_deref());
        self.keep_version(it.volume);
        if has_edits || !is_current {
            self.add_archive(&it, (&board, version), (compared, skipped)).await?;
        }

        // An order without edits stays the same revision, from whichever checkout it comes.
        if is_unchanged && is_current && !self.is_same_checkout(&it) {
            it.keep_times();
        }
        if has_all_files && (has_edits || self.is_same_checkout(&it)) {
            it.listing.checkout = Some(self.checkout(&it));
        } else if has_edits || !is_current || it.listing.checkout.is_none() {
            it.listing.checkout = Some(Checkout::SEVERAL);
        }
        it.listing.edited = self.session.is_preview().then_some(edited);
        Ok(it.listing)
    }

    /// Packs the edits that build on the version `parent`, sends them, and lets the order name them.
    async fn add_archive(
        &mut self,
        it: &Mounted<'_>,
        (board, parent): (&NodeView, Option<String>),
        (compared, skipped): (Compared, BTreeSet<PathBuf>),
    ) -> Result<()> {
        // The texts of an earlier release stay in the volume, and would undo the edits.
        self.all.files.retain(|name, _| name.split('/').next() != Some(it.volume));

        let seed = if self.session.is_preview() {
            without_archive(new_digest())
        } else {
            let (tree, header) = (it.tree.clone(), Header { parent, made_at: now_ns() });
            let packed = on_thread(move || with_digest(compared.pack((&tree, &header), &skipped)?));
            self.upload(board, packed.await.map_err(Error::Refused)?.map_err(it.unsent())?).await?
        };
        self.all.seeds.insert(key_of(it.volume), seed);
        Ok(())
    }

    /// Another checkout may lack files that nobody has removed, such as the uploads that Git ignores. Returns false if
    /// such files stay in the volume.
    fn check_checkout(&self, it: &Mounted<'_>, compared: &mut Compared) -> io::Result<bool> {
        if self.is_same_checkout(it) || self.run.set_aside {
            return Ok(true);
        }

        let absent = compared.keep_absent_files()?;
        // An empty folder has a warning of its own.
        if !absent.is_empty() && compared.has_files {
            self.session.warn_of_unsent(format!(
                "these files are missing here, but stay in the volume {}, because they came from another checkout: {}. \
                 To remove them, add `--set-aside`",
                it.volume,
                self.name_some(it, absent.iter().map(PathBuf::as_path))
            ));
        }
        Ok(absent.is_empty())
    }

    /// Whether the volume has got its files from this very folder.
    fn is_same_checkout(&self, it: &Mounted<'_>) -> bool {
        if let Some(checkout) = &it.listing.checkout {
            return *checkout == self.checkout(it);
        }

        // A revision of release 0.4.0 tells only the path and the time.
        self.current.is_some_and(|Revision { written, cause, .. }| {
            let had_path =
                written.import_paths().get(it.volume).is_some_and(|path| path == it.path);
            let is_older = it.tree.birth().is_none_or(|(birth, _)| birth <= self.since());
            if self.run.is_release { cause == "release" } else { had_path && is_older }
        })
    }

    /// The time of the present revision, unix seconds. If that is unknown, nothing is later.
    fn since(&self) -> i64 {
        self.current.map(|it| it.at.cast_signed()).filter(|at| *at > 0).unwrap_or(i64::MAX)
    }

    /// Takes back the owners and modes that a board of release 0.4.0 would ignore, and names them.
    fn drop_rights(
        &self,
        it: &Mounted<'_>,
        board: &NodeView,
        rights: &mut Changed,
    ) -> io::Result<()> {
        if rights.count > 0 {
            self.session.warn_of_unsent(format!(
                "the new owner or mode of {} is not sent: update {}, or set it with `{} exec`",
                self.name_first(it, rights.named.iter().map(|it| it.path()), rights.count),
                board.name,
                self.session.program
            ));
        }
        *rights = Changed::new()?;
        Ok(())
    }

    fn explain_rights(&self, it: &mut Mounted<'_>, rights: &Changed) {
        if rights.count == 0 {
            return;
        }
        let note = format!(
            "The volume {} gets the new owner or mode of {}. Files that only the volume has keep theirs.",
            it.volume,
            self.name_first(it, rights.named.iter().map(|it| it.path()), rights.count)
        );
        self.session.note(&note);
        if self.session.previews(|preview| preview.edits.push(note)) {
            let named = rights.named.iter();
            it.listing.new_rights = named
                .map(|new| (new.path().display().to_string(), rights::describe(new)))
                .collect();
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
            self.session.note(&note);
            self.session.previews(|preview| preview.edits.push(note));
        }
    }

    /// Whether a volume with this version is as the present order wants it. Its edits may never have started.
    fn is_current(&self, volume: &str, version: Option<&str>) -> bool {
        match version {
            Some(version) => version_of(&self.old, volume).is_some_and(|it| it.digest == version),
            None => !self.old.seeds.contains_key(&key_of(volume)),
        }
    }

    /// Sends no edits. The revision keeps its listing, so that `diff` and `restart` still name them.
    fn skip(&mut self, it: Mounted<'_>, why: &str) -> Listing {
        let digest = |all: &Containers| all.seeds.get(it.volume).map(|it| it.digest.clone());
        let is_same = match &it.before {
            Some(before) => before.has_files_of(&it.listing),
            None => digest(&self.old) == digest(&self.all),
        };
        let is_same =
            is_same && !(self.is_same_checkout(&it) && it.tree.may_have_new_rights(self.since()));
        // If the volume was never filled, it needs the new import.
        let has_edits = self.old.seeds.contains_key(&key_of(it.volume));
        let import = self.all.seeds.get(it.volume).cloned().filter(|_| !is_same && !has_edits);
        self.keep_version(it.volume);
        let sequel = if import.is_some() {
            ". The volume gets them only if it is still to be filled"
        } else {
            ""
        };
        self.all.seeds.extend(import.map(|seed| (it.volume.to_owned(), seed)));
        if is_same {
            return it.listing;
        }
        self.session.warn_of_unsent(format!(
            "{} has changed, but `run` does not send the edits: {why}{sequel}",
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
        let fetched = fetched_listing(self.session, self.service, it.path);
        let is_same_checkout = self.is_same_checkout(it);
        let judge = Judge { is_same_checkout, project: self.project, since: self.since() };
        // No listing follows the texts that an order brings.
        if let Some(stored) = stored.filter(|_| texts_of(&self.old, it.volume).is_empty()) {
            return Ok(Base { sent: compare::entries(stored)?, is_complete: true, fetched, judge });
        }
        let was_missing = self.current.is_some() && !self.old.seeds.contains_key(it.volume);
        let is_complete = it.before.as_ref().map_or(was_missing, |it| it.rest.is_empty());
        if !is_complete && it.before.as_ref().is_none_or(|before| before.rest != it.listing.rest) {
            self.session.warn_of_unsent(format!(
                "an earlier release has imported {}, and has not listed all its files. If `run` does not name a file that \
                 you have edited, copy it with `{} cp`",
                shown(it.path),
                self.session.program
            ));
        }
        let entries = it.before.iter().flat_map(Listing::entries).collect::<Vec<_>>();
        Ok(Base { sent: Box::new(entries.into_iter().map(Ok)), is_complete, fetched, judge })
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
                "Both you and the service have changed or removed {}, as `{program} diff` shows. To keep the version of the service, {remove}undo your edit, \
                 or stop the service and fetch its version with `{program} cp`. To replace it with yours, add `--set-aside`",
                self.name_some(it, both),
                program = self.session.program
            );
            if !self.run.set_aside {
                self.session
                    .refuse(Error::LeavesData { name: self.service.to_owned(), parts: part })?;
            } else {
                self.session.previews(|preview| preview.set_aside.push(part));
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
            self.session.warn_of_unsent(format!(
                "these files are gone, but stay in the volume {}, because {why}: {}. `{} exec` can remove them there",
                it.volume,
                self.name_some(it, names.clone()),
                self.session.program
            ));
        }
        Ok(names.map(Path::to_owned).collect())
    }

    /// The board of the service gets the archive, so it does not depend on this computer.
    async fn upload(&self, board: &NodeView, (archive, part): (File, Part)) -> Result<Seed> {
        let _step =
            self.session.step(Progress::Began(&format!("sending the edits to {}", board.name)));
        let open: OpenPart = Arc::new(move |_| {
            let mut archive = archive.try_clone()?;
            archive.rewind().map(|()| Box::new(archive) as Box<dyn Read + Send>)
        });
        upload::put_part(self.session, board, self.service, &part, &open).await?;
        Ok(Seed { digest: part.digest, bytes: part.bytes, packer: Some(board.node) })
    }

    fn name_some<'a>(&self, it: &Mounted<'_>, names: impl Iterator<Item = &'a Path>) -> String {
        let names: Vec<&Path> = names.collect();
        self.name_first(it, names.iter().copied(), names.len())
    }

    /// Names the first of `count` paths.
    fn name_first<'a>(
        &self,
        it: &Mounted<'_>,
        names: impl Iterator<Item = &'a Path>,
        count: usize,
    ) -> String {
        let local =
            |name| shown(&it.tree.file.as_ref().map_or(it.path.join(name), |_| it.path.into()));
        let text = names.take(NAMED_MAX).map(local).collect::<Vec<_>>().join(", ");
        // A board may have sent the names.
        let text = hedgerow_core::words::plain::clean(&text);
        match count.saturating_sub(NAMED_MAX) {
            0 => text,
            more => format!("{text} and {more} more"),
        }
    }
}

impl Mounted<'_> {
    /// A listing knows large files by their times, and each checkout has other ones.
    fn keep_times(&mut self) {
        let Some(before) = &self.before else { return };
        for (name, fingerprint) in &mut self.listing.files {
            if let Some(earlier) = before.files.get(name).filter(|_| fingerprint.contains('@')) {
                fingerprint.clone_from(earlier);
            }
        }
        if !self.listing.rest.is_empty() && !before.rest.is_empty() {
            self.listing.rest.clone_from(&before.rest);
        }
    }

    fn unsent(&self) -> impl Fn(io::Error) -> Error + use<> {
        let folder = shown(self.path);
        move |why| Error::Failed(format!("cannot send the edits of {folder}: {why}"))
    }
}

/// Begins the comparison on the board of an instance, and gets the listing. The inner error says why that is not possible.
pub(in crate::orders) async fn ask(
    session: &Session,
    view: Option<&InstanceView>,
    volume: &str,
) -> Result<std::result::Result<Asked, String>> {
    let status = session.board.status().await?;
    if status.wire < WIRE_EXTENSIONS {
        return Ok(Err("a board has an older release. Update all boards".to_owned()));
    }
    let active = view.and_then(|it| it.boards.first());
    let is_active =
        |it: &NodeView| Some(&it.node) == active && it.board_state() != BoardState::Down;
    let Some((board, view)) = status.nodes.into_iter().find(is_active).zip(view) else {
        return Ok(Err("the board of the service is down".to_owned()));
    };

    let begun = session.task_for(board.node, &view.instance, Verb::CompareFiles, &volume).await?;
    let answered = async {
        let channel = begun?;
        let pipe = Pipe::of_asker(&channel);
        let answer = pipe.expect_json().await?;
        let stored = match answer {
            Answer::Volume { listing_bytes: Some(bytes), .. } => Some(receive(pipe, bytes).await?),
            _ => None,
        };
        pipe::Result::Ok((channel, answer, stored))
    };
    Ok(match answered.await {
        Ok((channel, answer, stored)) => Ok(Asked { channel, board, answer, stored }),
        Err(error) => Err(format!("{}: {}", board.name, error.message)),
    })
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

pub(in crate::orders) async fn compare_live(
    pipe: Pipe<'_>,
    changes: &[Change],
) -> pipe::Result<Vec<Live>> {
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
    let (mut hasher, mut buffer) = (Sha256::new(), vec![0; 64 << 10]);
    archive.rewind()?;
    while let length @ 1.. = io::Read::read(&mut archive, &mut buffer)? {
        hasher.update(&buffer[..length]);
    }

    let digest = format!("sha256:{}", data_encoding::HEXLOWER.encode(&hasher.finalize()));
    let bytes = archive.stream_position()?;
    Ok((archive, Part::new(digest, bytes)))
}

pub(in crate::orders) fn containers(revision: Option<&Revision>) -> Containers {
    revision.and_then(|it| it.spec.containers()).unwrap_or_default()
}

fn fetched_listing(
    session: &Session,
    service: &str,
    path: &Path,
) -> Option<(u64, compare::Entries)> {
    let mut file = File::open(session.record_path(service, &fetched_kind(path)?)).ok()?;
    let mut time = [0; 8];
    file.read_exact(&mut time).ok()?;
    Some((u64::from_le_bytes(time), compare::entries(file).ok()?))
}

/// The kind of record with the listing of the files that were fetched to `path`.
pub(in crate::orders) fn fetched_kind(path: &Path) -> Option<String> {
    let real = std::fs::canonicalize(path).ok()?;
    Some(format!("shown-{}", blake3::hash(real.as_os_str().as_encoded_bytes())))
}
