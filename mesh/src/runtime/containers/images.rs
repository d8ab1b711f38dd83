//! The images of this board: gets them, and tells the supervisor what to run ([`hedgerow_containers`]).

mod activity;
mod backup;
mod judged;
pub(super) mod seeds;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use hedgerow_containers::check;
use hedgerow_containers::memory::probe::installed;
use hedgerow_containers::plan::{Defaults, FOLDER, Plan, Planned};
use hedgerow_copies::messages::WireError;
use hedgerow_copies::queue::Queue;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::service::containers::{
    self, ContainerHealth, Containers, Logins, Seed, VOLUMES,
};
use hedgerow_core::service::placement::COUNT_MAX;
use hedgerow_images::{
    Blobs, HealthCheck, Image, ImageConfiguration, ImageError, Packed, Progress, Store,
};
use hedgerow_network::swarm::{BulkStream, Swarm};
use hedgerow_shim::init::SELF;
use hedgerow_shim::view::RUNS_CONTAINERS;
use hedgerow_sys::threads::SpawnThread as _;
use rustix::process::geteuid;
use tokio::sync::Semaphore;

use self::activity::Activities;
use super::blobs::fetch::{BlobFetcher, Wanted};
use super::blobs::{self, Found};
use super::partial_restart::Fingerprint;
use super::preserve::Volumes;
use crate::board::home::{CONTAINERS_SOCKET, IMAGES};
use crate::board::registries;
use crate::remote::imports::is_streamed;
use crate::runtime::backend::{Job, Kept, Run};
use crate::runtime::error::OciError;

/// An image that nothing needs stays for up to this time: it may be wanted again.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(3600);
/// Blobs that nothing here needs stay for other boards as long as all images together have at most this many bytes.
const IMAGES_BYTES_MAX: u64 = 4 << 30;
/// Programs that a board needs for containers, with the packages that have them.
const PROGRAMS: [(&str, &str); 2] = [("runc", "runc"), ("nft", "nftables")];

/// The images of this board.
pub(crate) struct Images {
    me: NodeId,
    home: PathBuf,
    folder: PathBuf,
    /// Opened at the first use.
    store: Mutex<Option<Store>>,
    fetcher: BlobFetcher,
    /// Limits the blobs that are sent to other boards at the same time.
    slots: Semaphore,
    /// When images were removed last.
    cleaned_at: Mutex<Instant>,
    activities: Activities,
}

/// Other boards as a source of blobs for the store. If the third field is set, only that board is asked.
struct Peers<'a>(&'a BlobFetcher, &'a Swarm, Option<NodeId>);

impl Blobs for Peers<'_> {
    fn copy(&self, digest: &str, size: u64, to: &mut File) -> io::Result<bool> {
        let Self(fetcher, swarm, only) = *self;
        fetcher.copy(swarm, Wanted { digest, size, only }, to)
    }
}

impl std::fmt::Debug for Images {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "images in {}", self.folder.display())
    }
}

impl Images {
    pub(crate) fn at(home: &Path, me: NodeId) -> Option<Arc<Self>> {
        Some(Arc::new(Self {
            me,
            home: home.to_owned(),
            folder: home.join(IMAGES),
            store: Mutex::default(),
            fetcher: BlobFetcher::default(),
            slots: Semaphore::new(blobs::SENT_MAX),
            cleaned_at: Mutex::new(Instant::now()),
            activities: Activities::default(),
        }))
    }

    /// Imports the image in an archive or a folder, so that all boards can get it from here. Returns its digest. Blocks.
    ///
    /// # Errors
    /// There is no image, or no space for it. The text is for users.
    pub(crate) fn import(&self, path: &Path) -> Result<String, ImageError> {
        let imported = self.store().and_then(|store| store.import(path));
        self.postpone_cleanup();
        imported.map(|image| image.digest)
    }

    /// What this board does with the images or the imports of an instance now. The text is for users.
    pub(crate) fn activity(&self, instance: &str) -> Option<String> {
        self.activities.of(instance)
    }

    /// The paths at which an image expects volumes. None: the image is not here. Blocks.
    pub(crate) fn volumes_of(&self, digest: &str) -> Option<Vec<String>> {
        // Opening the store would create it, and a dry run changes nothing.
        self.folder.exists().then(|| self.store().ok()?.volumes_of(digest))?
    }

    /// The files of an image for [`hedgerow_sys::overlay`], if the image is here. Blocks.
    pub(crate) fn root_of(&self, digest: &str) -> Option<PathBuf> {
        Some(self.store().ok()?.get(digest)?.root)
    }

    /// Packs files of this board, so that all boards can get them from here. Blocks.
    pub(crate) fn pack(&self, path: &Path) -> Result<Seed, ImageError> {
        let packed = self.store().and_then(|store| store.pack_files(path));
        self.postpone_cleanup();
        packed.map(|it| Seed { digest: it.digest, bytes: it.bytes, packer: Some(self.me) })
    }

    /// Keeps the files that a client has packed. Blocks.
    #[cfg(feature = "control")]
    pub(crate) fn take_files(&self, part: File) -> Result<Seed, ImageError> {
        let packed = self.store().and_then(|store| store.take_files(part));
        self.postpone_cleanup();
        packed.map(|it| Seed { digest: it.digest, bytes: it.bytes, packer: Some(self.me) })
    }

    /// Downloads an image, so that all boards can get it from here. `progress` gets the bytes that are here, and all bytes. Blocks.
    pub(crate) fn pull(
        &self,
        image: &containers::Image,
        logins: &Logins,
        swarm: &Swarm,
        progress: &dyn Fn(u64, u64),
    ) -> Result<(), ImageError> {
        let progress = |step| {
            if let Progress::Loading { bytes, of } = step {
                progress(bytes, of);
            }
        };
        let load = |store: Store| {
            store.with_logins(logins).load(
                &image.name,
                &image.digest,
                &Peers(&self.fetcher, swarm, None),
                &progress,
            )
        };
        self.store().and_then(load)
    }

    /// Answers a peer that has opened a stream for a blob of an image.
    pub(crate) async fn serve(
        self: Arc<Self>,
        peer: NodeId,
        stream: BulkStream,
    ) -> Result<(), WireError> {
        let images = self.clone();
        blobs::serve(&self.slots, stream, move |digest| images.find(digest, &peer)).await
    }

    /// The digests among these whose blobs are here. Blocks.
    pub(crate) fn having(&self, mut digests: Vec<String>) -> Vec<String> {
        let store = self.folder.exists().then(|| self.store().ok()).flatten();
        digests.retain(|digest| store.as_ref().is_some_and(|it| it.blob(digest).is_some()));
        digests
    }

    /// Looks for a blob of an image for another board. Blocks.
    fn find(&self, digest: &str, peer: &NodeId) -> Found {
        if !self.folder.exists() {
            return Found::Nothing;
        }
        let store = match self.store() {
            Ok(store) => store,
            Err(error) => {
                tracing::warn!(%error, "cannot give other boards the images that are here");
                return Found::Nothing;
            }
        };
        if let Some(file) = store.blob(digest) {
            return Found::All(file);
        }
        let promise = |downloaded| self.fetcher.promise(digest, downloaded, self.me < *peer);
        store.arriving(digest).map_or(Found::Nothing, promise)
    }

    /// Postpones the clean-up. This board is the only source of a new blob, so other boards need time to fetch it.
    fn postpone_cleanup(&self) {
        *self.cleaned_at.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    fn store(&self) -> Result<Store, ImageError> {
        let mut store = self.store.lock().unwrap_or_else(PoisonError::into_inner);
        match &*store {
            Some(store) => Ok(store.clone()),
            None => {
                let home = self.home.clone();
                let opened = Store::open(&self.folder)?.with_shared_layers();
                Ok(store.insert(opened.with_registries(move || registries::read(&home))).clone())
            }
        }
    }

    /// Gets the images of a service, and records how its containers are to be run. Returns the command for its shim. Blocks
    /// for as long as that takes. With `has_data`, it sets aside what the containers leave behind. With `kept`, the plan
    /// is for a frozen supervisor that still has these containers.
    ///
    /// # Errors
    /// This board cannot run them. The text is for users.
    pub(super) fn command(
        &self,
        job: &Job,
        (has_data, states): (bool, Option<Queue>),
        run: Option<&Run>,
        kept: Option<&Kept>,
    ) -> Result<Vec<String>, OciError> {
        let Job { instance, folder, swarm, .. } = job;
        let ordered = super::containers_of(job)?;
        let mut containers = ordered.clone();
        containers.seeds.retain(|key, _| !key.ends_with(containers::EDITS));
        let images = self.get(&containers, job)?;
        let store = self.store()?;
        let mut plan = Plan {
            service: instance.to_string(),
            containers: planned(&containers, &images),
            files: containers.files.clone(),
            memory: containers.memory,
            disk: containers.disk,
            ordinal: instance.ordinal,
            is_job: job.spec.later.job.is_some(),
            has_siblings: has_siblings(job),
        };
        let volumes =
            has_data.then(|| Volumes::open(folder).map(|it| it.with_store(states))).transpose()?;
        if let Some((old, volumes)) = run.and_then(|it| it.replaces.as_ref()).zip(volumes.as_ref())
        {
            judged::refuse_dropped_volumes(&store, old, &plan, volumes)?;
        }
        let new = volumes.as_ref().map(|it| it.set_aside(&containers, &plan)).transpose();
        let new = new.map_err(OciError::SetAside)?.unwrap_or_default();
        let source = |packer| Peers(&self.fetcher, swarm, packer);
        let unpacking =
            self.activities.begin(instance, "the imported files are being unpacked".into());
        seeds::populate(&containers, &folder.join(VOLUMES), &store, source)?;
        drop(unpacking);
        if let Some(volumes) = volumes {
            volumes.record_images(&containers);
            let recorded = volumes.record_imports(&containers, &new);
            recorded.map_err(|source| OciError::Write { path: folder.join(VOLUMES), source })?;
            seeds::apply_edits(&ordered, &volumes, &store, source)?;
        }
        for (read, place) in crate::runtime::jobs::reads::places(job) {
            let source = containers::Source::Board(folder.join(place).display().to_string());
            let mount =
                containers::Mount { target: read.target.to_string(), source, read_only: false };
            plan.containers.iter_mut().for_each(|it| it.container.mounts.push(mount.clone()));
        }
        if let Some(Err(error)) =
            run.map(|run| super::layers::prepare(folder, &plan, run.epoch, kept))
        {
            // A service must start on a full disk.
            tracing::warn!(%instance, %error, "its files outside of volumes may not outlast this run");
        }
        let is_judged = run.is_some_and(|it| it.is_judged);
        let saved = match kept {
            Some(_) => plan.replace(folder),
            None => plan.save(folder).and_then(|()| self.allow_messaging(job, run)),
        };
        saved
            .inspect(|()| Fingerprint::of(job, &ordered).save(folder))
            .and_then(|()| judged::request_signs(job, &plan, &images, is_judged))
            .map_err(|source| OciError::Write { path: folder.join(FOLDER), source })?;
        Ok(vec![SELF.to_owned(), RUNS_CONTAINERS.to_owned(), folder.display().to_string()])
    }

    /// Connects the sockets of the containers to this agent. Not in a drill: its copy would acknowledge real messages,
    /// and then be thrown away.
    fn allow_messaging(&self, job: &Job, run: Option<&Run>) -> io::Result<()> {
        if !job.spec.has_messaging() || run.is_none_or(Run::is_drill) {
            return Ok(());
        }
        let socket = self.home.canonicalize()?.join(CONTAINERS_SOCKET);
        hedgerow_containers::link_to_agent(&job.folder, &socket)
    }

    /// Removes images that none of these containers needs, if that was not done lately.
    pub(crate) fn clean_up(self: &Arc<Self>, containers: Vec<String>) {
        let mut cleaned_at = self.cleaned_at.lock().unwrap_or_else(PoisonError::into_inner);
        if cleaned_at.elapsed() < CLEANUP_INTERVAL {
            return;
        }
        *cleaned_at = Instant::now();
        let this = self.clone();
        let clean_up = move || {
            let Some(digests) = digests_of(&containers).filter(|_| this.folder.exists()) else {
                return;
            };
            let digests: Vec<&str> = digests.iter().map(String::as_str).collect();
            let removed =
                this.store().and_then(|store| store.keep_only(&digests, IMAGES_BYTES_MAX));
            match removed {
                Ok(removed) if removed.bytes > 0 => {
                    tracing::info!(
                        images = removed.images,
                        bytes = removed.bytes,
                        "removed old images"
                    );
                }
                Ok(_) => {}
                Err(error) => tracing::warn!(%error, "cannot remove old images"),
            }
        };
        // If no thread can be started, the next call tries again.
        let _ =
            std::thread::Builder::new().name("hedgerow-images".to_owned()).spawn_boxed(clean_up);
    }

    /// The bytes of the unpacked images that none of these containers needs, and with `also_parts` of their downloads. They are
    /// removed if `remove` is set. Blocks.
    pub(crate) fn unused(
        &self,
        containers: &[String],
        also_parts: bool,
        remove: bool,
    ) -> Result<u64, ImageError> {
        let Some(digests) = digests_of(containers).filter(|_| self.folder.exists()) else {
            return Ok(0);
        };
        let digests: Vec<&str> = digests.iter().map(String::as_str).collect();
        let (store, quota) = (self.store()?, if also_parts { 0 } else { u64::MAX });
        let unused = match remove {
            true => store.keep_only(&digests, quota),
            false => store.others_than(&digests, quota),
        };
        Ok(unused?.bytes)
    }

    /// These containers as a plan has them. Blocks.
    pub(super) fn planned(
        &self,
        containers: &Containers,
        job: &Job,
    ) -> Result<Vec<Planned>, OciError> {
        Ok(planned(containers, &self.get(containers, job)?))
    }

    /// Gets the images of these containers, and checks that they have the users and the programs. Blocks.
    pub(super) fn check(&self, containers: &Containers, job: &Job) -> Result<(), OciError> {
        let images = self.get(containers, job)?;
        let has_layers = containers.disk || containers.memory;
        Ok(planned(containers, &images)
            .iter()
            .try_for_each(|it| check::startable(it, has_layers))?)
    }

    /// Gets the imported files that the containers will need in place of `old`. A writable volume keeps its data. Blocks.
    pub(super) fn fetch_imports(
        &self,
        containers: &Containers,
        old: Option<&Containers>,
        swarm: &Swarm,
    ) -> Result<(), OciError> {
        let is_due = |name: &str| match name.ends_with(containers::EDITS) {
            true => old.is_none_or(|old| old.seeds.get(name) != containers.seeds.get(name)),
            false => old.is_none_or(|old| !old.can_write(name)),
        };
        for (name, seed) in
            containers.seeds.iter().filter(|(name, seed)| is_due(name) && !is_streamed(seed))
        {
            let packed = Packed { digest: seed.digest.clone(), bytes: seed.bytes };
            let fetched =
                self.store()?.fetch_files(&packed, &Peers(&self.fetcher, swarm, seed.packer));
            // A rollback needs no archive: the volume has the undo.
            if name.ends_with(containers::EDITS) && matches!(fetched, Err(ImageError::FilesGone)) {
                continue;
            }
            fetched
                .map_err(|source| OciError::Seed { name: name.clone(), source: source.into() })?;
        }
        Ok(())
    }

    /// Gets the images of these containers. Blocks.
    fn get(&self, containers: &Containers, job: &Job) -> Result<Vec<Image>, OciError> {
        let Job { instance, swarm, .. } = job;
        if !geteuid().is_root() {
            return Err(OciError::NotRoot);
        }
        for (program, package) in PROGRAMS {
            if installed(program).is_none() {
                return Err(OciError::NoProgram { program, package });
            }
        }
        let store = self.store()?;
        let one = |container: &hedgerow_core::service::containers::Container| {
            let image = &container.image;
            if let Some(image) = store.get(&image.digest) {
                return Ok(image);
            }
            tracing::info!(image = image.name, "fetching");
            let text = format!("the image {} is being downloaded", image.name);
            let activity = self.activities.begin(instance, text);
            let progress = |progress| activity.on_progress(&image.name, progress);
            store
                .with_logins(&containers.logins)
                .fetch(&image.name, &image.digest, &Peers(&self.fetcher, swarm, None), &progress)
                .map_err(OciError::Image)
        };
        containers.containers.iter().map(one).collect()
    }
}

/// Whether the service has other instances.
pub(super) fn has_siblings(job: &Job) -> bool {
    (1..COUNT_MAX).contains(&job.instance.ordinal)
        || job.spec.later.placement.instances() > 1
        || job.spec.later.scaling.is_some()
}

/// The digests of the images of these containers, and of the archives of their read-only volumes, with which each further
/// instance begins. None if a description cannot be read: it may need any image.
fn digests_of(containers: &[String]) -> Option<Vec<String>> {
    let all =
        containers.iter().map(|text| Containers::parse(text).ok()).collect::<Option<Vec<_>>>()?;
    let images = all.iter().flat_map(|all| &all.containers).map(|it| &it.image.digest);
    let read_only = all.iter().flat_map(|all| all.seeds.iter().filter(|it| !all.can_write(it.0)));
    Some(images.chain(read_only.map(|(_, seed)| &seed.digest)).cloned().collect())
}

/// The containers in the order of their start, each with what its image says.
fn planned(containers: &Containers, images: &[Image]) -> Vec<Planned> {
    let planned = containers.in_order().into_iter().map(|container| {
        let image = images.iter().find(|image| image.digest == container.image.digest)?;
        // Docker does not stop a container whose health check fails. So many images have a check that fails with
        // non-default settings. It restarts a container only if another one waits for it.
        let is_awaited = containers::is_awaited(&containers.containers, container);
        let health =
            image.health.as_ref().filter(|_| is_awaited).map(|it| health_of(it, container));
        Some(Planned {
            container: container.clone(),
            root: image.root.clone(),
            image: Defaults { health, ..defaults(&image.config) },
        })
    });
    planned.flatten().collect()
}

fn defaults(config: &ImageConfiguration) -> Defaults {
    let Some(config) = config.config() else { return Defaults::default() };
    Defaults {
        entrypoint: config.entrypoint().clone().unwrap_or_default(),
        command: config.cmd().clone().unwrap_or_default(),
        env: config.env().clone().unwrap_or_default(),
        working_dir: config.working_dir().clone(),
        user: config.user().clone(),
        volumes: config.volumes().clone().unwrap_or_default(),
        stop_signal: config.stop_signal().clone(),
        health: None,
        labels: config.labels().clone().unwrap_or_default().into_iter().collect(),
        ports: config.exposed_ports().clone().unwrap_or_default(),
    }
}

/// The check of an image. As with Docker, the values of a `healthcheck` without `test` replace its values.
fn health_of(check: &HealthCheck, container: &containers::Container) -> ContainerHealth {
    let own = container.options().image_health;
    let given = |of: fn(&ContainerHealth) -> u64| {
        own.as_ref().map(of).filter(|ms| *ms > 0).map(Duration::from_millis)
    };
    let retries = own.as_ref().map(|it| it.retries).filter(|count| *count > 0);
    let usual = ContainerHealth::default();
    let ms = |time: Option<Duration>, usual| time.map_or(usual, |time| time.as_millis() as u64);
    ContainerHealth {
        command: check.command.clone(),
        every_ms: ms(given(|it| it.every_ms).or(check.interval), usual.every_ms),
        timeout_ms: ms(given(|it| it.timeout_ms).or(check.timeout), usual.timeout_ms),
        retries: retries.or(check.retries).unwrap_or(usual.retries),
        start_ms: ms(given(|it| it.start_ms).or(check.start_period), 0).max(usual.start_ms),
    }
}
