//! The thread that owns the updater. It may wait for the disk; the node never waits for it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak, mpsc as sync};
use std::time::Duration;

use hedgerow_core::base::id::{Keypair, PublicKey};
use hedgerow_core::words::plain::clean;
use hedgerow_replication::vfs::OsVfs;
use hedgerow_sys::clock::{self, unix_now};
use hedgerow_updates::steps::Programs;
use hedgerow_updates::{
    Abilities, BUILD_TIME, Effect, Error, Id, Kind, Now, Release, Status, Updater,
};
use tokio::sync::{mpsc, oneshot, watch};

use super::services::Services;
use super::streams::Outbox;
use super::{Event, FOLDER, Handle, MeshSnapshot, Program, Refusal, Request, tasks};
use crate::board::home::{Home, HomeLock, KeyFile};
use crate::notes::{Keys, Trust};

/// The shortest time between two snapshots of the mesh.
const SNAPSHOT_INTERVAL_MS: u64 = 250;
/// The disk space that releases leave to the journal and to states.
const RESERVE_BYTES: u64 = 128 << 20;

/// The things that the worker shares with the threads of its tasks.
pub(super) struct Board {
    pub(super) home: PathBuf,
    pub(super) identity: Keypair,
    pub(super) program: Option<Program>,
    pub(super) is_gateway: bool,
    pub(super) handle: Handle,
    pub(super) request_snapshot: mpsc::Sender<oneshot::Sender<MeshSnapshot>>,
    pub(super) runtime: tokio::runtime::Handle,
    /// Receives the orders that come from releases of services.
    #[cfg(feature = "orders")]
    pub(super) agent: std::sync::OnceLock<Arc<dyn crate::orders::Board>>,
}

impl Board {
    /// None: the node has stopped.
    pub(super) fn request_snapshot(&self) -> Option<MeshSnapshot> {
        let (reply, snapshot) = oneshot::channel();
        self.request_snapshot.blocking_send(reply).ok()?;
        snapshot.blocking_recv().ok()
    }

    /// The first snapshot after the start of the node.
    fn first_snapshot(&self) -> Option<MeshSnapshot> {
        loop {
            match self.request_snapshot()? {
                MeshSnapshot { me: None, .. } => std::thread::sleep(Duration::from_millis(20)),
                snapshot => return Some(snapshot),
            }
        }
    }
}

struct Worker {
    board: Arc<Board>,
    updater: Updater,
    snapshot: MeshSnapshot,
    next_snapshot_ms: u64,
    /// On a gateway: whether it fetches all releases, or none.
    stores_releases: Option<bool>,
    trust: watch::Sender<Trust>,
    outbox: Outbox,
    services: Services,
    /// The flag that cancels the task of each package.
    tasks: BTreeMap<String, Arc<AtomicBool>>,
}

/// Returns when the node has stopped.
pub(super) fn run(
    board: &Arc<Board>,
    inbox: &sync::Receiver<Event>,
    lock: &Weak<HomeLock>,
) -> Option<()> {
    let mut first = None;
    while first.is_none() && !board.home.join(FOLDER).exists() {
        match inbox.recv().ok()? {
            Event::Stop => return None,
            Event::Request(Request::Status, reply) => drop(reply.send(Ok(Status::default()))),
            event => first = Some(event),
        }
    }
    let _lock = lock.upgrade()?;
    let error = match Worker::open(board.clone(), board.first_snapshot()?) {
        Ok(worker) => return worker.run(first, inbox),
        Err(error) => Arc::new(error),
    };
    let why = || Refusal::Broken { error: error.clone(), folder: board.home.join(FOLDER) };
    tracing::error!("{}", why());
    for event in first.into_iter().chain(inbox).take_while(|it| !matches!(it, Event::Stop)) {
        if let Event::Request(_, reply) = event {
            let _ = reply.send(Err(why()));
        }
    }
    None
}

impl Worker {
    fn open(board: Arc<Board>, snapshot: MeshSnapshot) -> Result<Self, Error> {
        let trust = watch::Sender::new(snapshot.trust.clone());
        let keys = Keys { identity: board.identity.clone(), trust: trust.subscribe() };
        let disk = Arc::new(OsVfs::new(board.home.join(FOLDER))?);
        File::open(&board.home)?.sync_all()?;
        let open = if board.is_gateway { Updater::open_gateway } else { Updater::open };
        let stores_releases = board.is_gateway.then_some(false);
        let updater = open(Id(board.identity.public().0), disk, Box::new(keys), now())?;
        let (outbox, services, tasks) = Default::default();
        Ok(Self {
            board,
            updater,
            snapshot,
            next_snapshot_ms: 0,
            stores_releases,
            trust,
            outbox,
            services,
            tasks,
        })
    }

    fn run(mut self, mut event: Option<Event>, inbox: &sync::Receiver<Event>) -> Option<()> {
        loop {
            if now().ms >= self.next_snapshot_ms {
                self.request_snapshot()?;
            }
            match event {
                Some(Event::Message(from, message, _permit)) => {
                    self.updater.receive(now(), Id(from.0), &message)
                }
                Some(Event::Request(request, reply)) => {
                    drop(reply.send(self.answer(request).map_err(Refusal::from)))
                }
                Some(Event::Done(name, result)) => {
                    self.updater.done(now(), &name, result.map_err(|why| why.to_string()))
                }
                Some(Event::Gateway(call, reply)) => {
                    self.stores_releases = Some(call.stores_releases);
                    call.cluster_report
                        .iter()
                        .for_each(|text| self.updater.post_cluster_report(text));
                    drop(reply.send(self.updater.cargo()));
                }
                Some(Event::Stop) => return None,
                None => {}
            }
            if now().ms >= self.updater.tick_ms() {
                self.updater.tick(now());
            }
            // This comes before the effects, since a trial waits for its service.
            self.services.follow(&self.board, &self.updater, &self.snapshot);
            self.updater.effects().into_iter().for_each(|effect| self.execute(effect));
            let pause = Duration::from_millis(self.updater.tick_ms().saturating_sub(now().ms));
            event = inbox.recv_timeout(pause).ok();
        }
    }

    fn request_snapshot(&mut self) -> Option<()> {
        (self.snapshot, self.next_snapshot_ms) =
            (self.board.request_snapshot()?, now().ms + SNAPSHOT_INTERVAL_MS);
        self.trust.send_replace(self.snapshot.trust.clone());
        let home = &self.board.home;
        let mut kinds = Vec::new();
        let is_hedgerow = self.board.program.as_ref().is_some_and(|it| it.application.is_none());
        if self.board.program.is_some() {
            kinds.extend([Kind::File, Kind::Folder]);
            kinds.extend(is_hedgerow.then_some(Kind::Program));
        }
        // Service files are read by the code of orders.
        if is_hedgerow && cfg!(feature = "orders") {
            kinds.extend((!self.snapshot.is_drained).then_some(Kind::Everywhere));
            kinds.extend(
                Home::at(home).key_path(KeyFile::Operator).exists().then_some(Kind::Service),
            );
        }
        let free_bytes = rustix::fs::statvfs(home)
            .map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        let free_bytes = if self.stores_releases == Some(false) { 0 } else { free_bytes };
        self.snapshot.fleet.carries_all |= self.stores_releases == Some(true);
        let abilities = Abilities { kinds, free_bytes: free_bytes.saturating_sub(RESERVE_BYTES) };
        self.updater.see(std::mem::take(&mut self.snapshot.fleet), abilities);
        self.updater.see_outdated(std::mem::take(&mut self.snapshot.outdated));
        Some(())
    }

    fn answer(&mut self, request: Request) -> Result<Status, Error> {
        match request {
            Request::Status => {}
            Request::Note(signed) => self.updater.order(&signed)?,
            Request::Import { files, contents } => {
                let files =
                    files.into_iter().map(|(name, text)| (name, text.into_bytes())).collect();
                for release in self.updater.import(now(), &files)? {
                    let Some((path, offset)) =
                        contents.get(&release.content).filter(|it| it.0.is_file())
                    else {
                        continue;
                    };
                    let mut file = File::open(path)?;
                    file.seek(SeekFrom::Start(*offset))?;
                    self.updater.import_content(&release, file)?;
                }
                self.updater.tick(now());
            }
        }
        let mut status = self.updater.status();
        if let Some(program) = &self.board.program {
            status
                .warnings
                .extend(Programs::new(&self.board.home, program.installed.clone()).broken());
        }
        Ok(status)
    }

    fn execute(&mut self, effect: Effect) {
        match effect {
            Effect::Send(to, message) => self.outbox.send(
                &self.board.runtime,
                &self.snapshot.swarm,
                PublicKey(to.0),
                message,
            ),
            Effect::Run(task) => {
                let (name, cancelled) =
                    (task.new.release.name.clone(), Arc::<AtomicBool>::default());
                self.tasks.insert(name.clone(), cancelled.clone());
                if let Err(error) = tasks::spawn(self.board.clone(), *task, cancelled) {
                    self.updater.done(now(), &name, Err(error.to_string()));
                }
            }
            Effect::Cancel(name) => {
                self.tasks.get(&name).into_iter().for_each(|it| it.store(true, Ordering::Relaxed))
            }
            Effect::Fetches(release) => self.offer_installed(&release),
            Effect::Info(text) => tracing::info!("update: {}", clean(&text)),
            Effect::Warn(text) => tracing::warn!("update: {}", clean(&text)),
        }
    }

    /// The installed program came with no release, and may share chunks with one.
    fn offer_installed(&mut self, release: &Release) {
        let is_own = |it: &&Program| match &it.application {
            Some(application) => application.is_program(release),
            None => release.kind == Kind::Program,
        };
        if let Some(program) = self.board.program.as_ref().filter(is_own)
            && let Ok(file) = File::open(&program.installed)
        {
            self.updater.offer(release.content, file);
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.tasks.values().for_each(|cancelled| cancelled.store(true, Ordering::Relaxed));
    }
}

fn now() -> Now {
    Now { ms: clock::now_ns() / 1_000_000, unix: unix_now().max(BUILD_TIME) }
}
