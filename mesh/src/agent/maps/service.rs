//! Connects the machine of the maps to calls, watch streams, the clock and the disk.
//!
//! Only the tasks of `run` send anything. So a service that is frozen for a move confirms no write that its last state lacks.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use hedgerow_core::base::machine::Time;
use hedgerow_files::embedded::Files;
use hedgerow_messaging::maps::{FeedId, Format, Log, SEGMENT_BYTES, Service, WatchRequest};
use hedgerow_network::publish::Pipe;
use hedgerow_network::publish::named::{Call, Status};
use hedgerow_sys::clock::now_ns;
use hedgerow_sys::tasks::spawn_blocking;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use super::logged_disk::LoggedDisk;
use super::{HEARTBEAT_INTERVAL, NAME, SERVICE, legacy, read_message, write_message};
use crate::agent::Client;
use crate::agent::backlogs::MAPS_FULL;
use crate::board::folder_disk::FolderDisk;
use crate::hosted::{Active, BoxFuture, Checkpoint, Fault, Hosted};
use crate::runtime::hosts::Hosts;

/// The version of a state with a log.
const STATE_VERSION: u32 = 1;

type Caller = oneshot::Sender<(Status, Vec<u8>)>;

struct Maps {
    client: Client,
    machine: Mutex<Service<Caller>>,
    /// None: the commits are [`legacy`] ones.
    log: Option<Mutex<(Log, LoggedDisk)>>,
    /// The version of the last checkpoint.
    saved: AtomicU64,
    changed: Notify,
    /// Wakes the task that sends the updates of a feed.
    senders: Mutex<BTreeMap<FeedId, Arc<Notify>>>,
}

/// Tells all boards whether the maps are nearly full, as long as the service runs here.
struct FullMark<'a> {
    client: &'a Client,
    is_set: bool,
}

impl Client {
    /// Lets this board run the service. That costs nothing until a board uses a map.
    pub(in crate::agent) fn host_maps(&self, hosts: &Hosts) {
        let client = self.clone();
        hosts.register_built_in(SERVICE, STATE_VERSION, move |state, server, epoch| {
            Ok(Arc::new(Maps::open(client.clone(), state, server, epoch)?))
        });
    }
}

impl Hosted for Maps {
    fn checkpoint(&self, out: &mut Checkpoint) -> Result<(), Fault> {
        let (version, files) = lock(&self.machine).legacy_files()?;
        files.iter().try_for_each(|(name, bytes)| out.put(name, bytes))?;
        self.saved.store(version, Ordering::SeqCst);
        Ok(())
    }

    fn run(self: Arc<Self>, ctx: Active) -> BoxFuture<'static, Result<(), Fault>> {
        let tunnels = &self.client.tunnels;
        let listeners = tunnels.accept_calls(NAME).zip(tunnels.accept_streams(NAME));
        Box::pin(async move {
            let (mut calls, mut streams) = listeners.ok_or("its former run has not ended yet")?;
            let mut commits = std::pin::pin!(self.commit_changes(&ctx));
            let mut fenced = std::pin::pin!(ctx.fenced());

            loop {
                let idle_time = self.advance(&ctx).since(now());
                tokio::select! {
                    biased;
                    () = &mut fenced => return Ok(()),
                    error = &mut commits => return Err(error.into()),
                    Some((_, stream)) = streams.recv() => {
                        ctx.spawn(self.clone().serve_stream(stream, ctx.clone()));
                    }
                    Some(call) = poll_fn(|cx| calls.poll_next(cx)) => self.on_call(call),
                    () = sleep(idle_time) => {}
                }
            }
        })
    }
}

impl Maps {
    fn open(
        client: Client,
        state: &Path,
        server: Option<Files>,
        epoch: u64,
    ) -> Result<Self, Fault> {
        let folder = FolderDisk(state.to_owned());
        let (log, state) = Log::open(&folder, SEGMENT_BYTES)?;
        let format = if server.is_some() { Format::Log } else { Format::Legacy };

        let machine = Mutex::new(Service::new(state, format, epoch, now()));
        let log = server.map(|server| Mutex::new((log, LoggedDisk { folder, server })));
        let (saved, changed, senders) = Default::default();
        Ok(Self { client, machine, log, saved, changed, senders })
    }

    fn on_call(&self, Call { from, body, reply, .. }: Call) {
        match serde_json::from_slice(&body) {
            Ok(request) => lock(&self.machine).on_request(now(), from, request, reply),
            Err(error) => drop(reply.send((Status::Unreadable, error.to_string().into()))),
        }
    }

    /// Does all that is due, and returns when to call it again.
    fn advance(&self, ctx: &Active) -> Time {
        let mut machine = lock(&self.machine);
        machine.on_timeout(now());
        if machine.needs_commit() {
            self.changed.notify_one();
        }

        for (caller, response) in machine.take_responses(ctx.lease().left) {
            let _ = caller.send((Status::Ok, serde_json::to_vec(&response).unwrap_or_default()));
        }
        machine.next_timeout()
    }

    /// One commit covers all changes that have waited for it.
    async fn commit_changes(self: &Arc<Self>, ctx: &Active) -> io::Error {
        let mut full_mark = FullMark { client: &self.client, is_set: false };
        loop {
            while !lock(&self.machine).needs_commit() {
                self.changed.notified().await;
            }
            let version = match self.commit(ctx).await {
                Ok(version) => version,
                Err(error) => return error,
            };

            let feeds = lock(&self.machine).on_committed(version);
            self.advance(ctx);
            let senders = lock(&self.senders);
            feeds.iter().filter_map(|feed| senders.get(feed)).for_each(|it| it.notify_one());
            drop(senders);

            let (bytes, limit) = lock(&self.machine).usage();
            full_mark.set(bytes > limit / 10 * 9);
        }
    }

    /// Returns the version that is durable now.
    async fn commit(self: &Arc<Self>, ctx: &Active) -> io::Result<u64> {
        let this = self.clone();
        let append = move || {
            let (log, disk) = &mut *lock(this.log.as_ref().ok_or(io::ErrorKind::Unsupported)?);
            let (live_bytes, _) = lock(&this.machine).usage();
            log.commit(disk, live_bytes, |extras| lock(&this.machine).take_record(now(), extras))
        };
        if self.log.is_some() {
            return spawn_blocking(append).await?;
        }

        let version = lock(&self.machine).version();
        legacy::commit(&self.client, ctx, version, &self.saved).await;
        Ok(version)
    }

    async fn serve_stream(self: Arc<Self>, stream: Pipe, ctx: Active) {
        let (feed, wake) = (lock(&self.machine).open_feed(), Arc::new(Notify::new()));
        lock(&self.senders).insert(feed, wake.clone());

        // After an error, the board opens a new stream.
        let (reader, writer) = tokio::io::split(stream);
        tokio::select! {
            _ = self.receive_requests(feed, reader, &wake) => {}
            _ = self.send_updates(feed, writer, &wake, &ctx) => {}
        }

        lock(&self.senders).remove(&feed);
        lock(&self.machine).close_feed(feed);
    }

    async fn receive_requests(
        &self,
        feed: FeedId,
        mut reader: ReadHalf<Pipe>,
        wake: &Notify,
    ) -> io::Result<()> {
        loop {
            let requests: Vec<WatchRequest> = read_message(&mut reader).await?;
            let mut machine = lock(&self.machine);
            requests.into_iter().for_each(|request| machine.on_watch_request(feed, request));
            wake.notify_one();
        }
    }

    async fn send_updates(
        &self,
        feed: FeedId,
        mut writer: WriteHalf<Pipe>,
        wake: &Notify,
        ctx: &Active,
    ) -> io::Result<()> {
        let mut heartbeat_at = Instant::now();
        while lock(&self.machine).has_feed(feed) {
            let is_due = heartbeat_at <= Instant::now();
            let update = lock(&self.machine).take_update(feed, is_due, ctx.lease().left);
            if is_due || update.is_some() {
                heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
            }

            match update {
                Some(update) => write_message(&mut writer, &update).await?,
                None => _ = timeout_at(heartbeat_at, wake.notified()).await,
            }
        }
        Ok(())
    }
}

impl FullMark<'_> {
    fn set(&mut self, is_full: bool) {
        if std::mem::replace(&mut self.is_set, is_full) != is_full {
            self.client.set_mark(MAPS_FULL, is_full.then_some(""));
        }
    }
}

impl Drop for FullMark<'_> {
    fn drop(&mut self) {
        self.set(false);
    }
}

fn now() -> Time {
    Time(now_ns())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
