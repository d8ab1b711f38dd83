//! The target's side: one thread for each instance writes the log that arrives, and syncs it when an fsync needs that.
//! A direct [link] has a second thread.
//!
//! The driver opens and closes a session in the same loop iteration in which the node decides. So a receipt (an
//! acknowledgement) never names a state that the node does not know, and no receipt follows the decision to take over.

mod link;

use std::collections::BTreeMap;
use std::io;
use std::net::TcpStream;
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, TryLockError};
use std::time::{Duration, Instant};

use hedgerow_core::interface::io::Input;
use hedgerow_core::interface::lineage::LineageReport;
use hedgerow_core::service::order::Instance;
use hedgerow_core::state::table::CheckpointId;
use hedgerow_files::direct::Key;
use hedgerow_replication::CkptId;
use hedgerow_replication::log::{Checker, LogError, Position};
use hedgerow_sys::threads::SpawnThread as _;
use tokio::sync::watch;
use zstd::bulk::Decompressor;

use super::appender::{Appender, InboxError};
use super::deltas::Bases;
use super::ends::for_node;
use super::messages::{BATCH_BYTES_MAX, Receipt, Records};
use crate::layout::LogFolder;
use crate::locked;
use crate::queue::StoreWorkers;
use crate::site::{LogReceiver, Site};
use crate::state::ckpt;

/// While more bytes wait for the disk, the sender gets no credit. The stream is read anyway: unread bytes would use up the
/// window of the connection, and leases would wait for this disk.
const WAITING_BYTES: usize = 2 << 20;
/// A sender that respects its window never gets beyond this.
const WAITING_BYTES_MAX: usize = WAITING_BYTES + (4 << 20) + BATCH_BYTES_MAX;
/// After this many bytes the sender gets credit, also without a sync.
const CREDIT_STEP_BYTES: u64 = 16 << 10;
/// A session reads a part of its log again at this interval.
const CHECK_EVERY: Duration = Duration::from_millis(if cfg!(test) { 100 } else { 10_000 });
/// One such check reads so many slices of new records, and one of older records. A slice has about 1 MiB.
const CHECKED_SLICES_MAX: u32 = 8;
/// The deltas between two receipts. A short delta can stand for many records.
const DELTAS_MAX: usize = 16;
const WARN_EVERY: Duration = Duration::from_secs(60);

/// The logs that this board receives.
#[derive(Debug)]
pub struct Inboxes {
    stores: StoreWorkers,
    sessions: Mutex<BTreeMap<Instance, Arc<Session>>>,
    /// When a failure was logged last. The active opens the next session at once.
    warned: Arc<Mutex<Option<Instant>>>,
}

impl Inboxes {
    pub(crate) fn new(stores: StoreWorkers) -> Self {
        Self { stores, sessions: Mutex::default(), warned: Arc::default() }
    }

    /// Begins a session, and ends the one before. `newest` is the newest state of the instance here.
    pub fn open(
        &self,
        instance: &Instance,
        epoch: u64,
        newest: Option<CheckpointId>,
    ) -> io::Result<Arc<Session>> {
        let failed_base = self.sessions().get(instance).and_then(|last| last.mailbox().failed_base);
        self.close(instance);

        let held = newest.map(ckpt).filter(|id| id.epoch == epoch);
        let mailbox = Mutex::new(Mailbox { held, failed_base, ..Mailbox::default() });
        let (posted, receipt) = Default::default();
        let bases = Bases::of(&self.stores, instance);
        let site = self.stores.of(instance).map_err(io::Error::other)?.site;
        let session = Arc::new(Session { epoch, site, bases, mailbox, posted, receipt });

        let receiver: Arc<dyn LogReceiver> = session.clone();
        *locked(&session.site.inbox) = Some(Arc::downgrade(&receiver));
        // The store may have closed before it knew this session.
        self.stores.of(instance).map_err(io::Error::other)?;

        let folder = session.site.log_folder();
        let (own, of, warned) = (session.clone(), instance.clone(), self.warned.clone());
        let write = move || {
            let Some(_locked) = own.lock_unless_closed(&own.site.inbox_lock) else { return };
            if let Err(error) = own.run(&folder) {
                let mut warned = locked(&warned);
                if warned.is_none_or(|at| at.elapsed() > WARN_EVERY) {
                    *warned = Some(Instant::now());
                    tracing::warn!(instance = %of, %error, "its write log cannot be stored here");
                }
            }
            own.close();
        };

        std::thread::Builder::new().name("hedgerow-inbox".to_owned()).spawn_boxed(write)?;
        self.sessions().insert(instance.clone(), session.clone());
        Ok(session)
    }

    /// The node is about to learn that this state is here.
    pub(crate) fn on_stored(&self, instance: &Instance, id: CheckpointId) {
        if let Some(session) =
            self.sessions().get(instance).filter(|session| session.epoch == id.epoch.0)
        {
            let mut mailbox = session.mailbox();
            mailbox.held = mailbox.held.max(Some(ckpt(id)));
            session.posted.notify_one();
        }
    }

    /// The synced end of each log.
    pub fn positions(&self) -> Vec<LineageReport> {
        let report = |(of, session): (&Instance, &Arc<Session>)| {
            let synced = session.receipt.borrow().synced?;
            Some(LineageReport::Received(of.clone(), for_node(synced)))
        };
        self.sessions().iter().filter_map(report).collect()
    }

    /// Closes the session. No receipt for this instance is sent until the node allows a new session.
    pub fn close(&self, instance: &Instance) {
        if let Some(session) = self.sessions().remove(instance) {
            session.close();
        }
    }

    fn sessions(&self) -> MutexGuard<'_, BTreeMap<Instance, Arc<Session>>> {
        locked(&self.sessions)
    }
}

impl Drop for Inboxes {
    fn drop(&mut self) {
        self.sessions().values().for_each(|session| session.close());
    }
}

/// One stream from the active. Its receipts are valid until the session is closed.
#[derive(Debug)]
pub struct Session {
    epoch: u64,
    site: Arc<Site>,
    bases: Bases,
    mailbox: Mutex<Mailbox>,
    /// Wakes the thread.
    posted: Condvar,
    pub(super) receipt: watch::Sender<Receipt>,
}

/// The work for the thread of a session.
#[derive(Debug, Default)]
struct Mailbox {
    /// The newest state of the active's epoch that the node knows to be here.
    held: Option<CkptId>,
    /// The newest state when a delta could not be decoded. The active gets no base until there is a newer one.
    failed_base: Option<CkptId>,
    records: Vec<(Records, Vec<u8>)>,
    /// Whether an fsync needs one of these records, or an earlier one.
    must_sync: bool,
    waiting_bytes: usize,
    /// The bytes that were read from the stream.
    read: u64,
    /// The value of `read` when the last credit was due.
    credited: u64,
    /// A direct link that has no thread yet.
    new_link: Option<(TcpStream, Key)>,
    /// The socket of the newest direct link. Closing it ends the thread of that link.
    link: Option<TcpStream>,
    /// Why the thread of a link has closed the session.
    link_error: Option<InboxError>,
    is_closed: bool,
}

/// The inbox that the threads of a session share. It is open from the first state until the end of the session.
type Shared = Mutex<Option<Appender>>;

/// What the thread of a session does next.
enum Work {
    /// The fields are as in the [`Mailbox`].
    Batch {
        held: CkptId,
        records: Vec<(Records, Vec<u8>)>,
        must_sync: bool,
    },
    Link(TcpStream, Key),
    Idle,
    End,
}

impl LogReceiver for Session {
    fn end(&self) {
        self.close();
    }
}

impl Session {
    /// Check this after a receipt was read, and before the receipt is sent.
    pub(super) fn is_closed(&self) -> bool {
        self.mailbox().is_closed
    }

    pub(super) fn close(&self) {
        let mut mailbox = self.mailbox();
        mailbox.is_closed = true;
        mailbox.close_link();
        drop(mailbox);

        self.posted.notify_one();
        self.receipt.send_modify(|_| ());
    }

    /// This many bytes were read from the stream in all.
    pub(super) fn on_read(&self, bytes: u64) {
        let mut mailbox = self.mailbox();
        mailbox.read = bytes;
        self.credit(&mut mailbox);
    }

    /// Gives records to the thread. False if the sender has ignored its window.
    pub(super) fn post(&self, records: Records, bytes: Vec<u8>) -> bool {
        let mut mailbox = self.mailbox();
        mailbox.must_sync |= !records.may_delay_sync;
        if !bytes.is_empty() {
            mailbox.waiting_bytes += bytes.len();
            mailbox.records.push((records, bytes));
        }
        let fits = mailbox.waiting_bytes <= WAITING_BYTES_MAX;
        drop(mailbox);
        self.posted.notify_one();
        fits
    }

    /// Gives the sender flow-control credit. A small amount waits for the next receipt.
    fn credit(&self, mailbox: &mut Mailbox) {
        if mailbox.waiting_bytes <= WAITING_BYTES {
            let is_due = mailbox.read - mailbox.credited >= CREDIT_STEP_BYTES;
            if is_due {
                mailbox.credited = mailbox.read;
            }
            self.receipt.send_if_modified(|receipt| {
                receipt.consumed = mailbox.read;
                is_due
            });
        }
    }

    /// On a stalled disk, an earlier session keeps the lock. The threads of later sessions must not pile up behind it.
    fn lock_unless_closed<'a>(&self, lock: &'a Mutex<()>) -> Option<MutexGuard<'a, ()>> {
        const STEP: Duration = Duration::from_millis(20);
        while !self.is_closed() {
            match lock.try_lock() {
                Ok(guard) => return Some(guard),
                Err(TryLockError::Poisoned(poisoned)) => return Some(poisoned.into_inner()),
                Err(TryLockError::WouldBlock) => std::thread::sleep(STEP),
            }
        }
        None
    }

    fn mailbox(&self) -> MutexGuard<'_, Mailbox> {
        locked(&self.mailbox)
    }

    /// Writes and checks the log until the session is closed.
    fn run(&self, folder: &LogFolder) -> Result<(), InboxError> {
        let shared = Shared::default();
        std::thread::scope(|scope| {
            let (writing, ended) = sync_channel::<()>(0);
            // A thread of its own, so that no fsync waits for a read.
            let checker = std::thread::Builder::new().name("hedgerow-verify".to_owned());
            let checker = checker.spawn_scoped(scope, move || {
                self.check_records(&folder.inbox(), &ended).inspect_err(|_| self.close())
            })?;

            let written = self.write(folder, &shared, |socket, key| {
                let (thread, shared) = (std::thread::Builder::new(), &shared);
                let serve = move || {
                    if let Err(error) = self.serve_link(socket, &key, shared) {
                        self.mailbox().link_error = Some(error);
                        self.close();
                    }
                };
                drop(thread.name("hedgerow-direct".to_owned()).spawn_scoped(scope, serve));
            });
            self.close();
            drop(writing);
            written?;
            Ok(checker.join().unwrap_or(Ok(()))?)
        })
    }

    /// Finds damage in the log while the active can replace it. It reads new records soon, and all others in turn.
    fn check_records(&self, inbox: &Path, ended: &Receiver<()>) -> Result<(), LogError> {
        let (mut new, mut old) = (Position::default(), Position::default());
        let (mut new_checker, mut old_checker) = (Checker::default(), Checker::default());
        while ended.recv_timeout(CHECK_EVERY) == Err(RecvTimeoutError::Timeout) {
            let (held, end) = (self.mailbox().held, self.receipt.borrow().synced);
            let Some((first, end)) = held.map(Position::of).zip(end) else { continue };
            let check = |checker: &mut Checker, at: Position, end| match checker.check_slice(
                inbox,
                at.max(first),
                end,
            ) {
                // A newer state has replaced that segment.
                Err(_) if self.mailbox().held != held => Ok(at),
                checked => checked,
            };

            old = check(&mut old_checker, if old < new { old } else { first }, new)?;
            for _ in (0..CHECKED_SLICES_MAX).take_while(|_| !self.is_closed()) {
                new = check(&mut new_checker, new, end)?;
            }
        }
        Ok(())
    }

    /// Writes records until the session is closed. All queued records share one sync.
    fn write(
        &self,
        folder: &LogFolder,
        shared: &Shared,
        start_link: impl Fn(TcpStream, Key),
    ) -> Result<(), InboxError> {
        let (mut last_held, mut base) = (None, None);
        let mut decompressor = Decompressor::new()?;

        loop {
            let sync_at = locked(shared).as_ref().and_then(Appender::sync_at);
            let work = self.next_work(last_held, sync_at)?;
            let mut appender = locked(shared);
            let (held, arrived, must_sync) = match work {
                Work::End => return appender.take().map_or(Ok(()), Appender::close),
                Work::Link(socket, key) => {
                    start_link(socket, key);
                    continue;
                }
                Work::Idle => {
                    appender.as_ref().map_or(Ok(()), Appender::check_exists)?;
                    continue;
                }
                Work::Batch { held, records, must_sync } => (held, records, must_sync),
            };

            let appender = match &mut *appender {
                Some(appender) => appender,
                none => none.insert(Appender::open(folder, held)?),
            };
            if last_held.replace(held) != Some(held) {
                appender.on_state(held, self.site.may_compress());
                let has_failed = self.mailbox().failed_base == Some(held);
                base = (!has_failed && self.bases.has_volume()).then_some(held);
            }

            for (head, bytes) in arrived {
                let records = self.unpack(head, bytes, held, &mut decompressor)?;
                self.append(appender, head.at, &records)?;
            }
            let (synced, written) = appender.commit(must_sync)?;
            self.receipt.send_modify(|receipt| {
                *receipt =
                    Receipt { synced: Some(synced), written: Some(written), base, ..*receipt }
            });
            appender.record_receipt();
        }
    }

    fn append(
        &self,
        appender: &mut Appender,
        at: Position,
        records: &[u8],
    ) -> Result<(), InboxError> {
        if appender.append(at, records)? {
            self.site.report(Input::Lineage(LineageReport::LogHasGrown));
        }
        Ok(())
    }

    /// The records of one message.
    fn unpack(
        &self,
        head: Records,
        bytes: Vec<u8>,
        held: CkptId,
        decompressor: &mut Decompressor<'_>,
    ) -> Result<Vec<u8>, InboxError> {
        match head {
            Records { is_delta: true, .. } => self.decode(&bytes, held),
            Records { is_packed: true, .. } => {
                Ok(decompressor.decompress(&bytes, BATCH_BYTES_MAX)?)
            }
            _ => Ok(bytes),
        }
    }

    /// The records in a delta. After a failure, the next session must not get the same delta again.
    fn decode(&self, delta: &[u8], held: CkptId) -> Result<Vec<u8>, InboxError> {
        self.bases.decode(delta).map_err(|error| {
            self.mailbox().failed_base = Some(held);
            InboxError::Delta(error)
        })
    }

    /// Waits for records, for a link, for a newer state than `last_held`, or for the time of a delayed sync.
    fn next_work(
        &self,
        last_held: Option<CkptId>,
        sync_at: Option<Instant>,
    ) -> Result<Work, InboxError> {
        let is_idle = |mailbox: &mut Mailbox| {
            let has_work =
                mailbox.must_sync || !mailbox.records.is_empty() || mailbox.new_link.is_some();
            !mailbox.is_closed && mailbox.held == last_held && !has_work
        };
        let time_limit =
            sync_at.map_or(CHECK_EVERY, |at| at.saturating_duration_since(Instant::now()));
        let (mut mailbox, waited) = self
            .posted
            .wait_timeout_while(self.mailbox(), time_limit, is_idle)
            .unwrap_or_else(PoisonError::into_inner);
        if mailbox.is_closed {
            return mailbox.link_error.take().map_or(Ok(Work::End), Err);
        }
        if let Some((socket, key)) = mailbox.new_link.take() {
            return Ok(Work::Link(socket, key));
        }
        if waited.timed_out() && sync_at.is_none() {
            return Ok(Work::Idle);
        }

        let held = mailbox.held.ok_or(InboxError::TooEarly)?;
        let mut deltas = mailbox.records.iter().enumerate().filter(|(_, (head, _))| head.is_delta);
        let count = deltas.nth(DELTAS_MAX).map_or(mailbox.records.len(), |(place, _)| place);
        let records = Vec::from_iter(mailbox.records.drain(..count));
        mailbox.waiting_bytes -= records.iter().map(|(_, bytes)| bytes.len()).sum::<usize>();
        self.credit(&mut mailbox);

        let must_sync = mailbox.must_sync;
        mailbox.must_sync &= !mailbox.records.is_empty();
        Ok(Work::Batch { held, records, must_sync })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use hedgerow_replication::log::{Change, Writer};

    use super::*;

    #[tokio::test]
    async fn a_session_ends_when_its_segment_is_removed() {
        let top = hedgerow_testkit::temp_dir();
        let (folder, id) = (LogFolder::in_store(top.path()), CkptId { epoch: 1, seq: 1 });
        let inbox = folder.inbox();
        fs::create_dir_all(&inbox).unwrap();
        let mut log = Writer::new(&inbox).unwrap();
        log.cut(id);
        log.append(&Change::Write { path: b"a", inode: 9, offset: 0, bytes: b"x", mtime_ns: 1 });
        log.flush().unwrap();
        let mailbox = Mutex::new(Mailbox { held: Some(id), ..Mailbox::default() });
        let (posted, receipt) = Default::default();
        let (stores, _) = StoreWorkers::open(top.path()).unwrap();
        let bases = Bases::of(&stores, &crate::tests::shop());
        let site = stores.of(&crate::tests::shop()).unwrap().site;
        let session = Session { epoch: 1, site, bases, mailbox, posted, receipt };
        let mut receipts = session.receipt.subscribe();
        let thread =
            std::thread::spawn(move || session.write(&folder, &Shared::default(), |_, _| ()));
        assert!(receipts.wait_for(|it| it.synced.is_some()).await.is_ok());
        fs::remove_dir_all(inbox).unwrap();
        assert!(matches!(thread.join().unwrap(), Err(InboxError::Removed)));
    }
}
