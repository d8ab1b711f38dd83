//! Makes a backup. Nothing here needs a terminal or a key: [`Orders`] authenticates the requests to the boards.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use hedgerow::control::schema::ServiceState;
use hedgerow::orders::{self, Orders, Part, Progress, Revision, StateAt, StateReader};
use hedgerow_backup::{
    Backup, ContentWriter, Draft, Error, Item, Keep, PackSetWriter, Pruned, Repository, Service,
    Target,
};
use hedgerow_core::interface::io::InstanceView;
use hedgerow_core::service::containers::Source;
use hedgerow_core::service::order::Update;
use hedgerow_sys::clock::unix_now;
use serde::Serialize;
use zeroize::Zeroizing;

use super::contents::{
    self, DESCRIPTION, Description, Distrust, KEY_FILES, KEYS, Keys, PART, PARTS, STATE,
    StateWriter,
};
use crate::base::exit::{self, Exit, Failure, Outcome};
use crate::operations::scheduled::{BACKUP, PULL};

/// How often a service is read, if its version changes each time.
const READS_MAX: usize = 3;

type KeyBytes = Zeroizing<Vec<u8>>;

/// What to save, and where.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) target: Target,
    /// The id of the mesh.
    pub(crate) mesh: String,
    /// Empty: all services.
    pub(crate) services: Vec<String>,
    /// Whether the images from registries are saved, too.
    pub(crate) images: bool,
    /// The data folder whose keys are saved.
    pub(crate) keys: Option<PathBuf>,
    /// Whether a folder without a repository is refused.
    pub(crate) must_exist: bool,
    /// Which backups stay.
    pub(crate) keep: Keep,
}

/// The result of `hedgerow backup`.
#[derive(Debug, Serialize)]
pub(crate) struct BackupReport {
    /// The short id of the backup.
    pub(crate) backup: String,
    /// When it began, unix seconds.
    pub(crate) at: u64,
    /// Whether it surely has the present data of every service.
    pub(crate) complete: bool,
    /// Why it may lack services that it does not name.
    pub(crate) doubt: Option<String>,
    /// Its services.
    pub(crate) services: Vec<Saved>,
    /// Whether it has keys.
    pub(crate) keys: bool,
    /// The size of what it holds.
    pub(crate) bytes: u64,
    /// The size of its new files.
    pub(crate) written_bytes: u64,
    /// What the retention has removed.
    pub(crate) pruned: Pruned,
    /// What may not be as the user expects.
    pub(crate) warnings: Vec<String>,
    /// Each image that is neither in the backup nor in a registry, with the reason.
    #[serde(skip)]
    lacking_images: Vec<String>,
}

/// A service in a backup.
#[derive(Debug, Serialize)]
pub(crate) struct Saved {
    pub(crate) service: String,
    pub(crate) bytes: u64,
    /// Why it is incomplete.
    pub(crate) failure: Option<String>,
    /// Why its data may be older than the backup.
    pub(crate) doubt: Option<String>,
}

struct Maker<'a> {
    orders: &'a Orders,
    options: &'a Options,
    draft: &'a Draft,
    progress: &'a (dyn Fn(Progress<'_>) + Sync),
    written_bytes: u64,
    warnings: Vec<String>,
    lacking_images: Vec<String>,
    /// The blobs that this backup has saved.
    parts: Vec<Item>,
}

/// Why an item was not saved.
enum SaveError {
    /// The other services continue.
    Service(String),
    Backup(Error),
}

/// Writes a blob into the repository, and keeps the typed error that `io::Write` cannot return.
struct BlobWriter<'a, 'b> {
    content: ContentWriter<'a, 'b>,
    progress: &'b (dyn Fn(Progress<'_>) + Sync),
    bytes: u64,
    of: u64,
    failure: Option<Error>,
}

/// Makes a backup, and applies the retention. It blocks while it writes. An incomplete backup is not an error: see
/// [`BackupReport::outcome`].
///
/// # Errors
/// The repository cannot be opened or written, no board answers, or a named service does not exist.
pub(crate) async fn make(
    orders: &Orders,
    passphrase: &str,
    options: &Options,
    progress: &(dyn Fn(Progress<'_>) + Sync),
) -> Outcome<(BackupReport, Repository)> {
    let mut warnings = Vec::new();
    let (names, doubt) = chosen(orders, options, &mut warnings).await?;
    let keys = options.keys.as_deref().map(read_keys).transpose()?;
    let open = if options.must_exist { Target::open } else { Target::create };
    let repository = open(&options.target, passphrase)
        .map_err(|error| super::open_failure(error, passphrase))?;
    let written = write(orders, &repository, options, (&names, doubt, keys), progress).await;
    progress(Progress::Ended);
    if let Err(Error::Full(_)) = written {
        // The packs of this attempt would keep the disk full. An error of the prune is ignored, because the error of
        // the backup is more useful.
        let _ = repository.prune(Keep::default(), &[]);
    }
    let mut report = written?;
    progress(Progress::Began("freeing space"));
    let pruned = repository.prune_among(options.keep, &|it| options.covers(it), &[]);
    progress(Progress::Ended);
    let left = match pruned {
        Ok(pruned) => {
            report.pruned = pruned;
            report.pruned.postponed.clone()
        }
        Err(error) => Some(error.to_string()),
    };
    warnings.extend(left.map(|why| format!("not all space was freed: {why}")));
    warnings.iter().for_each(|warning| progress(Progress::Warning(warning)));
    report.warnings.extend(warnings);
    Ok((report, repository))
}

impl Options {
    /// Whether the command names all that this backup holds. Only then may its retention remove the backup.
    fn covers(&self, backup: &Backup) -> bool {
        let is_named = backup.services.iter().all(|it| self.services.contains(&it.name))
            && (backup.keys.is_none() || self.keys.is_some());
        backup.mesh == self.mesh && (self.services.is_empty() || is_named)
    }
}

impl BackupReport {
    /// Fails if the backup is incomplete.
    pub(crate) fn outcome(&self) -> Outcome {
        let line = |it: &Saved| match (&it.failure, &it.doubt) {
            (Some(why), _) => Some(format!("\n  {}: {why}", it.service)),
            (None, why) => {
                Some(format!("\n  the newest writes of {}: {}", it.service, why.as_ref()?))
            }
        };
        let others = self.doubt.iter().map(|why| format!("\n  perhaps other services: {why}"));
        let images = self.lacking_images.iter().map(|image| format!("\n  {image}"));
        let lines: String =
            self.services.iter().filter_map(line).chain(images).chain(others).collect();
        match self.complete {
            true => Ok(()),
            false => {
                let message = format!("the backup {} is incomplete. It lacks:{lines}", self.backup);
                Err(Failure::new(Exit::Incomplete, "incomplete", message))
            }
        }
    }
}

impl Saved {
    pub(crate) fn of(service: &Service) -> Self {
        let (bytes, failure) = (contents::bytes_of(&service.items), service.failure.clone());
        Self { service: service.name.clone(), bytes, failure, doubt: service.doubt.clone() }
    }
}

/// The services to save, and why some may be lacking.
async fn chosen(
    orders: &Orders,
    options: &Options,
    warnings: &mut Vec<String>,
) -> Outcome<(BTreeSet<String>, Option<String>)> {
    let (all, doubt) = orders.services_with_doubt().await?;
    let mut all = BTreeSet::from_iter(all);
    // A job of `--schedule` belongs to a board, with its disk or its key, so no other mesh could run it.
    for name in all.clone() {
        if orders.find(&name).await?.is_some_and(|it| it.job.is_some())
            && let Ok(revision) = orders.present_revision(&name).await
            && [BACKUP, PULL].iter().any(|kind| kind.arguments(&revision).is_some())
        {
            all.remove(&name);
        }
    }
    // A released service with `everywhere` has no data and no signed order. It is restored from its update repository.
    for name in orders.released_everywhere().await {
        if !options.services.contains(&name)
            && orders.find(&name).await?.is_none_or(|it| it.epoch == 0)
        {
            let warning = format!(
                "{name} comes from a release, and is not in the backup. `update push` brings it back."
            );
            warnings
                .extend((options.services.is_empty() && all.contains(&name)).then_some(warning));
            all.remove(&name);
        }
    }
    if let Some(name) = options.services.iter().find(|name| !all.contains(*name)) {
        let message = format!("there is no service `{name}`. `hedgerow ps` lists the services");
        return Err(Failure::new(Exit::NotFound, "not-found", message));
    }
    // In a new mesh, an empty backup would hide the one that the user wants back.
    if all.is_empty() && options.keys.is_none() {
        let message = match doubt {
            Some(why) => format!("no service is known: {why}. Try again later"),
            None => "the mesh has no service to back up".to_owned(),
        };
        return Err(Failure::new(Exit::NotFound, "no-services", message));
    }
    let named = BTreeSet::from_iter(options.services.iter().cloned());
    Ok(if named.is_empty() { (all, doubt) } else { (named, None) })
}

fn read_keys(home: &Path) -> Outcome<Zeroizing<Vec<u8>>> {
    let mut keys = Keys::new();
    for name in KEY_FILES {
        match fs::read(home.join(name)) {
            Ok(bytes) => drop(keys.insert(name.to_owned(), bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(exit::fault("read", &home.join(name), &error)),
        }
    }
    if keys.is_empty() {
        let message = format!("{} has no keys to back up: leave out --keys", home.display());
        return Err(Failure::new(Exit::Folder, "no-operator", message));
    }
    Ok(Zeroizing::new(serde_json::to_vec(&keys).expect("the names are texts")))
}

async fn write(
    orders: &Orders,
    repository: &Repository,
    options: &Options,
    (names, doubt, keys): (&BTreeSet<String>, Option<String>, Option<KeyBytes>),
    progress: &(dyn Fn(Progress<'_>) + Sync),
) -> Result<BackupReport, Error> {
    let (draft, mut backup) = (repository.begin()?, Backup::default());
    (backup.time, backup.mesh) = (unix_now(), options.mesh.clone());
    backup.is_whole_mesh = options.services.is_empty() && !names.is_empty() && doubt.is_none();
    backup.doubt = doubt;
    let (warnings, lacking_images, parts) = Default::default();
    let mut maker = Maker {
        orders,
        options,
        draft: &draft,
        progress,
        written_bytes: 0,
        warnings,
        lacking_images,
        parts,
    };
    draft.earlier().faults.iter().for_each(|fault| maker.warn(fault.to_string()));
    for name in names {
        let mut service = Service::new(name);
        let saved = maker.service(&mut service).await;
        record_failure(&mut service, saved)?;
        backup.services.push(service);
    }
    backup.keys = keys.map(|keys| maker.small_item(KEYS, KEYS, &keys)).transpose()?;
    let Maker { written_bytes, warnings, lacking_images, .. } = maker;
    let written_bytes = written_bytes + draft.commit(&mut backup)?;
    Ok(BackupReport {
        backup: backup.short_id().to_owned(),
        at: backup.time,
        complete: backup.is_complete() && lacking_images.is_empty(),
        doubt: backup.doubt.clone(),
        services: backup.services.iter().map(Saved::of).collect(),
        keys: backup.keys.is_some(),
        bytes: contents::bytes_of(backup.items().map(|(_, item)| item)),
        written_bytes,
        pruned: Pruned::default(),
        warnings,
        lacking_images,
    })
}

/// During a trial, the stored state is that of the old version. So that version counts as the present one.
fn before_trial(mut all: Vec<Revision>, views: &[InstanceView]) -> Vec<Revision> {
    let previous =
        all.iter().find(|it| it.is_present && is_on_trial(views)).and_then(|it| it.previous);
    if let Some(old) = all.iter().rposition(|it| Some(it.number) == previous) {
        all.truncate(old + 1);
        all[old].is_present = true;
    }
    all
}

/// After a version on trial has ended, the old one may be the present one again.
fn is_on_trial(views: &[InstanceView]) -> bool {
    views
        .iter()
        .any(|it| it.update == Some(Update::OnTrial) && it.service_state() == ServiceState::Running)
}

fn record_failure(service: &mut Service, saved: Result<(), SaveError>) -> Result<(), Error> {
    match saved {
        Ok(()) => {}
        Err(SaveError::Service(why)) => _ = service.failure.get_or_insert(why),
        Err(SaveError::Backup(error)) => return Err(error),
    }
    Ok(())
}

impl Maker<'_> {
    /// Saves a version together with its own data. An update between the two reads would pair it with other data.
    async fn service(&mut self, service: &mut Service) -> Result<(), SaveError> {
        let name = service.name.clone();
        for _ in 0..READS_MAX {
            (self.progress)(Progress::Began(&format!("reading {name}")));
            *service = Service::new(&name);
            let (description, views) = self.version(&name).await?;
            self.description_and_states(service, &description, &views).await?;
            // A board has no fresh state during a trial. It may send one before this board learns of the pass.
            let has_passed = is_on_trial(&views)
                && service.doubt.is_none()
                && contents::states(service).any(|(ordinal, _)| ordinal == 0);
            if !has_passed
                && self.version(&name).await?.0.present.spec.digest()
                    == description.present.spec.digest()
            {
                return self.parts_of(service, &description.present).await;
            }
        }
        Err(SaveError::Service("its version has changed while it was read: try again".to_owned()))
    }

    /// The version to which the stored data of a service belongs, and its instances.
    async fn version(&self, name: &str) -> Result<(Description, Vec<InstanceView>), SaveError> {
        let views = self.orders.instances_of(name).await?;
        let revisions = before_trial(self.orders.revisions(name).await?, &views);
        Ok((describe(revisions, &views)?, views))
    }

    async fn description_and_states(
        &mut self,
        service: &mut Service,
        description: &Description,
        views: &[InstanceView],
    ) -> Result<(), SaveError> {
        let name = service.name.clone();
        if views.iter().any(|it| it.service_state() == ServiceState::Unknown) {
            service.doubt = Some("no master has told where it runs".to_owned());
        }
        if let Some(why) = description.distrust {
            self.warn(format!(
                "{name} will be restored only with --trust, because {why}. Run its file again."
            ));
        }
        let json = Zeroizing::new(
            serde_json::to_vec(description).map_err(|it| SaveError::Service(it.to_string()))?,
        );
        service.items.push(self.small_item(&format!("service {name}"), DESCRIPTION, &json)?);
        let Revision { spec, is_everywhere, .. } = &description.present;
        left_out(description).into_iter().for_each(|warning| self.warn(warning));
        // Replicas have no data of their own.
        let has_state = |it: &&InstanceView| it.ordinal == 0 || spec.later.placement.is_sharded;
        for view in views.iter().filter(has_state).filter(|_| !is_everywhere) {
            let saved = self.state(view, &mut service.doubt).await;
            let saved = saved.map(|items| service.items.extend(items));
            record_failure(service, saved)?;
        }
        Ok(())
    }

    fn small_item(&mut self, packs: &str, name: &str, content: &[u8]) -> Result<Item, Error> {
        let mut packs = self.draft.pack_set(packs)?;
        let item = packs.item(name, content)?;
        self.written_bytes += packs.finish()?;
        Ok(item)
    }

    async fn state(
        &mut self,
        view: &InstanceView,
        doubt: &mut Option<String>,
    ) -> Result<Vec<Item>, SaveError> {
        let Some(mut reader) =
            self.orders.read_state_in_parts(&view.instance, StateAt::Present).await?
        else {
            return Ok(Vec::new());
        };
        if let Some(why) = reader.doubt() {
            let (instance, board) = (&view.instance, reader.board());
            *doubt = Some(format!("{instance} is a stored snapshot from {board}, because {why}"));
        }
        PackSetWriter::check_capacity(
            reader.part().bytes / u64::from(reader.manifest().chunk_bytes),
        )?;
        let mut packs = self.draft.pack_set(&format!("{STATE}{}", view.instance))?;
        (self.progress)(Progress::Downloading(&view.instance));
        let copied =
            self.copy_state(&format!("{STATE}{}", view.ordinal), &mut reader, &mut packs).await;
        let (items, bytes) = self.finish(packs, copied)?.finish(self.draft)?;
        self.written_bytes += bytes;
        Ok(items)
    }

    /// Copies all parts of a state, or fails.
    async fn copy_state(
        &self,
        name: &str,
        reader: &mut StateReader,
        packs: &mut PackSetWriter<'_>,
    ) -> Result<StateWriter, SaveError> {
        let (mut state, mut copied, mut later) = (StateWriter::default(), 0, reader.part().bytes);
        loop {
            let bytes = reader.manifest().chunks().map(|(_, bytes)| u64::from(bytes)).sum();
            later = if reader.part().is_last { 0 } else { later.saturating_sub(bytes) };
            copied = self.copy_chunks(reader, packs, copied, later).await?;
            state.add(packs, name, reader.part())?;
            if !reader.advance().await.map_err(orders::Error::Refused)? {
                return Ok(state);
            }
        }
    }

    /// Copies what the repository lacks of one part. For the progress, `bytes` are copied already, and further parts have
    /// `later` bytes. Returns the new `bytes`.
    async fn copy_chunks(
        &self,
        reader: &mut StateReader,
        packs: &mut PackSetWriter<'_>,
        mut bytes: u64,
        later: u64,
    ) -> Result<u64, SaveError> {
        let (mut lacking, mut of, mut seen) = (Vec::new(), bytes, BTreeSet::new());
        for (id, bytes) in reader.manifest().chunks() {
            if !packs.has_chunk(&id.0) && seen.insert(id) {
                lacking.push(id);
                of += u64::from(bytes);
            }
        }
        drop(seen);
        let (of, mut failure, progress) = (of.saturating_add(later), None, self.progress);
        let read = reader.read_chunks(&lacking, |_, chunk| {
            bytes += chunk.len() as u64;
            progress(Progress::Bytes { bytes, of });
            keep_error(packs.put_chunk(&chunk), &mut failure)
        });
        let read = read.await;
        failure.map_or(Ok(()), Err)?;
        read.map(|()| bytes).map_err(|error| orders::Error::Refused(error).into())
    }

    /// Finishes the packs even if the board has failed, so that the next backup can reuse the received data.
    fn finish<T>(
        &mut self,
        packs: PackSetWriter<'_>,
        copied: Result<T, SaveError>,
    ) -> Result<T, SaveError> {
        if !matches!(copied, Err(SaveError::Backup(_))) {
            self.written_bytes += packs.finish()?;
        }
        copied
    }

    /// Saves the images and imports of a service. The data can be restored without an image, and without the archive
    /// of a volume that is in a saved state. So neither counts as a failure of the service.
    async fn parts_of(
        &mut self,
        service: &mut Service,
        revision: &Revision,
    ) -> Result<(), SaveError> {
        let Some(all) = revision.spec.containers() else { return Ok(()) };
        let images: BTreeSet<_> =
            all.containers.iter().map(|it| (&it.image.name, &it.image.digest)).collect();
        service.has_images = true;
        for (name, digest) in images {
            let is_local =
                name.starts_with(['.', '/']) || revision.written.local_images.contains(name);
            if !is_local && !self.options.images {
                service.has_images = false;
                continue;
            }
            let saved = match self.orders.image_parts(&service.name, digest).await {
                Ok(parts) => self.parts(service, &parts).await,
                Err(error) => Err(error.into()),
            };
            service.has_images &= saved.is_ok();
            service.lacks_local_image |= is_local && saved.is_err();
            let image = format!("the image {name} of {}", service.name);
            match saved {
                Err(SaveError::Service(why)) => {
                    self.warn(format!("{image} is not in the backup: {why}"));
                    self.lacking_images.extend(is_local.then(|| format!("{image}: {why}")));
                }
                saved => saved?,
            }
        }
        let has_state = contents::states(service).any(|(ordinal, _)| ordinal == 0);
        // A large import has no archive. Its files are in the state, and so are edits.
        let is_needed = |key: &str| !key.ends_with(hedgerow_core::service::containers::EDITS);
        for (volume, seed) in all.seeds.iter().filter(|(key, it)| it.bytes > 0 && is_needed(key)) {
            match self.parts(service, &[Part::new(seed.digest.clone(), seed.bytes)]).await {
                // Boards do not keep this archive: it was only the initial content of a writable volume.
                Err(SaveError::Service(_)) if has_state && all.can_write(volume) => {}
                Err(SaveError::Service(why)) if has_state => self.warn(format!(
                    "the backup has the volume {volume} of {}, but not the archive with which further instances begin. \
                     Run its file again: {why}",
                    service.name
                )),
                saved => saved?,
            }
        }
        Ok(())
    }

    async fn parts(&mut self, service: &mut Service, parts: &[Part]) -> Result<(), SaveError> {
        let mut packs = self.draft.pack_set(PARTS)?;
        let copied = async {
            for part in parts {
                let item = self.part(&service.name, part, &mut packs).await?;
                if service.item(&item.name).is_none() {
                    service.items.push(item);
                }
            }
            Ok(())
        };
        let copied = copied.await;
        self.finish(packs, copied)
    }

    /// A blob never changes, so one that the repository has is not read again.
    async fn part(
        &mut self,
        service: &str,
        part: &Part,
        packs: &mut PackSetWriter<'_>,
    ) -> Result<Item, SaveError> {
        let name = format!("{PART}{}", part.digest);
        let earlier = self.draft.earlier().backups.iter().rev().flat_map(Backup::items);
        let known =
            self.parts.iter().chain(earlier.map(|(_, item)| item)).find(|it| it.name == name);
        if let Some(item) = known
            && packs.has_item(item)?
        {
            return Ok(item.clone());
        }
        (self.progress)(Progress::Downloading(service));
        let (content, progress) = (packs.content(), self.progress);
        let mut out = BlobWriter { content, progress, bytes: 0, of: part.bytes, failure: None };
        let read = self.orders.read_part(service, &part.digest, &mut out).await;
        out.failure.map_or(Ok(()), Err)?;
        read?;
        let item = out.content.finish(&name)?;
        self.parts.push(item.clone());
        Ok(item)
    }

    fn warn(&mut self, warning: String) {
        (self.progress)(Progress::Ended);
        (self.progress)(Progress::Warning(&warning));
        self.warnings.push(warning);
    }
}

/// A warning for each place to which the service can write, and that no backup holds.
fn left_out(Description { present, count, .. }: &Description) -> BTreeSet<String> {
    let (name, mut warnings) = (&present.spec.name, BTreeSet::new());
    if present.is_everywhere && present.spec.state.is_some() {
        warnings.insert(format!(
            "{name} runs everywhere. The data that it has on each board is not in the backup."
        ));
    }
    let has_replicas =
        *count > 1 && !present.is_everywhere && !present.spec.later.placement.is_sharded;
    let containers = present.spec.containers().unwrap_or_default().containers;
    let mounts = containers.iter().flat_map(|it| &it.mounts);
    for mount in mounts.filter(|it| !it.read_only && !it.source.is_optional()) {
        warnings.extend(match &mount.source {
            Source::Board(path) if !is_without_data(path) => Some(format!(
                "{name} can write to {path} on its board. That path is not in the backup."
            )),
            Source::Volume(volume) if has_replicas => Some(format!(
                "the backup has the volume {volume} of {name} only from its first replica."
            )),
            _ => None,
        });
    }
    warnings
}

/// Whether a path is a socket or an interface of the kernel.
fn is_without_data(path: &str) -> bool {
    let path = Path::new(path);
    ["/dev", "/proc", "/sys", "/run/dbus", "/run/udev"].iter().any(|it| path.starts_with(it))
        || path.extension().is_some_and(|it| it == "sock")
}

fn describe(mut others: Vec<Revision>, views: &[InstanceView]) -> Result<Description, SaveError> {
    let unknown =
        || SaveError::Service("no board that is up knows its present revision".to_owned());
    let present = others.remove(others.iter().position(|it| it.is_present).ok_or_else(unknown)?);
    // A restore signs the revisions again.
    others.retain(|it| !it.is_revoked);
    let is_stopped = |it: &&InstanceView| {
        matches!(it.service_state(), ServiceState::Stopped | ServiceState::Stopping)
    };
    let stopped: Vec<_> = views.iter().filter(is_stopped).map(|it| it.ordinal).collect();
    let count = views
        .iter()
        .filter(|it| it.service_state() != ServiceState::Removing)
        .map(|it| it.ordinal + 1)
        .max();
    let mut jobs = views.iter().filter_map(|it| it.job.as_ref());
    let awaits_first_run = jobs.any(|it| it.last.is_none() && it.running.is_none());
    let unsigned = present.ended_by.is_empty().then_some(Distrust::Unsigned);
    let distrust = present.is_revoked.then_some(Distrust::Revoked).or(unsigned);
    let texts = |it: &Revision| it.ended_by.iter().map(ToString::to_string).collect();
    let ended_by = [&present].into_iter().chain(&others).map(texts).collect();
    let count = count.unwrap_or(1);
    Ok(Description { present, others, count, stopped, awaits_first_run, distrust, ended_by })
}

fn keep_error(written: Result<(), Error>, failure: &mut Option<Error>) -> io::Result<()> {
    written.map_err(|error| io::Error::other(failure.insert(error).to_string()))
}

impl io::Write for BlobWriter<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes += bytes.len() as u64;
        (self.progress)(Progress::Bytes { bytes: self.bytes, of: self.of });
        keep_error(self.content.write(bytes), &mut self.failure).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl From<Error> for SaveError {
    fn from(error: Error) -> Self {
        match error {
            Error::TooLarge(_) => Self::Service(error.to_string()),
            _ => Self::Backup(error),
        }
    }
}

impl From<orders::Error> for SaveError {
    fn from(error: orders::Error) -> Self {
        Self::Service(error.to_string())
    }
}
