//! The state that all threads share, and the hold: a pause of all changes, which a capture requests.

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use hedgerow_sys::beneath::Folder;
use hedgerow_volume::volume::Verifier;

use crate::journal::Journal;
use crate::kernel_opens::OpenRate;
use crate::lock;
use crate::opened::{AccessMode, Listings, Opened};
use crate::pages::Pages;
use crate::space::Evictable;
use crate::syncs::Syncs;
use crate::tree::{InodeMap, Tree};
use crate::verify::Repairs;
use crate::writeback::Writeback;

pub(crate) struct Server {
    pub(crate) backing: Folder,
    pub(crate) opened: Arc<Opened>,
    pub(crate) open_rate: OpenRate,
    pub(crate) listings: Arc<Listings>,
    pub(crate) pages: Pages,
    pub(crate) syncs: Syncs,
    pub(crate) writeback: Arc<Writeback>,
    pub(crate) inode_map: InodeMap,
    pub(crate) verifier: Arc<Verifier>,
    pub(crate) repairs: Repairs,
    pub(crate) evictable: Evictable,
    pub(crate) connections: AtomicUsize,
    /// Take this lock before any other lock.
    ordered: Mutex<Ordered>,
    released: Condvar,
}

pub(crate) struct Ordered {
    pub(crate) tree: Tree,
    /// How many connections have requested a hold.
    holds: usize,
    /// The changes that arrived during the hold. They are queued, so that the workers are free for reads.
    queued: VecDeque<QueuedChange>,
    queued_bytes: usize,
}

type QueuedChange = Box<dyn FnOnce(&mut Tree) + Send>;

impl Server {
    pub(crate) fn new(
        backing: Folder,
        journal: Journal,
        guard: &Path,
        waits: bool,
    ) -> io::Result<Server> {
        let opened = Arc::new(Opened::default());
        let listings = Arc::new(Listings::default());
        let syncs = Syncs::new(waits, journal.tickets());
        let tree = Tree::new(&backing, opened.clone(), listings.clone(), journal, guard)?;

        Ok(Server {
            backing,
            opened,
            open_rate: OpenRate::default(),
            listings,
            pages: Pages::default(),
            syncs,
            writeback: tree.writeback.clone(),
            inode_map: tree.inode_map.clone(),
            verifier: tree.verifier.clone(),
            repairs: Repairs::default(),
            evictable: Evictable::new(guard),
            connections: AtomicUsize::new(0),
            ordered: Mutex::new(Ordered {
                tree,
                holds: 0,
                queued: VecDeque::new(),
                queued_bytes: 0,
            }),
            released: Condvar::new(),
        })
    }

    /// For operations that do not change the backing folder.
    pub(crate) fn with_tree<T>(&self, act: impl FnOnce(&mut Tree) -> T) -> T {
        act(&mut lock(&self.ordered).tree)
    }

    /// The descriptor and the size of the file of a request. It takes the lock only to open the file.
    pub(crate) fn file(
        &self,
        id: u64,
        access: AccessMode,
    ) -> rustix::io::Result<(Arc<OwnedFd>, u64)> {
        match self.opened.for_request(id, access) {
            Some(found) => Ok(found),
            None => self.with_tree(|tree| tree.file(id, access)),
        }
    }

    /// For work of the guard, which a capture must not see during its hold.
    pub(crate) fn outside_hold<T>(&self, act: impl FnOnce(&mut Tree) -> T) -> T {
        let released = self.released.wait_while(lock(&self.ordered), |ordered| ordered.holds > 0);
        act(&mut released.expect("a panic ends the process").tree)
    }

    /// As [`Server::outside_hold`], but it skips the work during a hold.
    pub(crate) fn unless_held<T>(&self, act: impl FnOnce(&mut Tree) -> Option<T>) -> Option<T> {
        let mut ordered = lock(&self.ordered);
        if ordered.holds == 0 { act(&mut ordered.tree) } else { None }
    }

    /// Marks the log as broken, and tells the follower. Call this after a failed sync: the backing file may have lost
    /// writes that are in the log.
    pub(crate) fn abandon_log(&self) {
        self.with_tree(|tree| tree.change(|tree| tree.journal.abandon()));
    }

    /// Applies a change now, or after the hold, and passes its result to `reply`.
    pub(crate) fn change<T>(
        &self,
        act: impl FnOnce(&mut Tree) -> T + Send + 'static,
        reply: impl FnOnce(T) + Send + 'static,
    ) {
        self.change_with(&[], |tree, _| act(tree), reply);
    }

    /// As [`Server::change`], for a change with content. `bytes` is copied only if the change is queued.
    pub(crate) fn change_with<T>(
        &self,
        bytes: &[u8],
        act: impl FnOnce(&mut Tree, &[u8]) -> T + Send + 'static,
        reply: impl FnOnce(T) + Send + 'static,
    ) {
        let cost = bytes.len() + QUEUED_CHANGE_BYTES;
        let mut ordered = self.wait_for_capacity(cost);

        if ordered.holds > 0 {
            let bytes = bytes.to_vec();
            let apply = move |tree: &mut Tree| act(tree, &bytes);
            ordered.queued_bytes += cost;
            ordered.queued.push_back(Box::new(move |tree| reply(tree.change(apply))));
            return;
        }

        let result = ordered.tree.change(|tree| act(tree, bytes));
        // The reply wakes the caller, whose next request should find the lock free.
        drop(ordered);
        reply(result);
    }

    /// Takes the lock. During a hold, it first waits until the queue can take `cost` more bytes.
    fn wait_for_capacity(&self, cost: usize) -> MutexGuard<'_, Ordered> {
        let is_full = |ordered: &mut Ordered| {
            ordered.holds > 0 && ordered.queued_bytes + cost > QUEUED_BYTES_MAX
        };
        self.released.wait_while(lock(&self.ordered), is_full).expect("a panic ends the process")
    }

    /// Pauses all changes. After the call, no change is in progress. Each call needs one call of [`Server::release`].
    pub(crate) fn hold(&self) {
        lock(&self.ordered).holds += 1;
        self.verifier.on_hold();
    }

    /// Ends one hold. The end of the last one applies the queued changes, in the order of their arrival.
    pub(crate) fn release(&self) {
        let mut ordered = lock(&self.ordered);
        ordered.holds -= 1;
        if ordered.holds == 0 {
            for change in std::mem::take(&mut ordered.queued) {
                change(&mut ordered.tree);
            }
            ordered.queued_bytes = 0;
            self.released.notify_all();
        }
    }

    /// Stops all changes permanently, and flushes the log. A change that is stuck on the disk does not delay the end.
    /// Returns false in that case.
    pub(crate) fn finish(&self) -> bool {
        let deadline = Instant::now() + FINISH_WAIT;
        while Instant::now() < deadline {
            if let Ok(mut ordered) = self.ordered.try_lock() {
                ordered.holds += 1;
                ordered.tree.journal.publish();
                return true;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        false
    }
}

/// The limit of the queue during a hold. Further changes block their workers.
const QUEUED_BYTES_MAX: usize = 16 << 20;
/// The memory of a queued change without its content: two names and a reply.
const QUEUED_CHANGE_BYTES: usize = 1024;
const FINISH_WAIT: Duration = Duration::from_millis(200);
