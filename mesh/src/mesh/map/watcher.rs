//! The one stream that serves all watches and lists of this board.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hedgerow_messaging::maps::{Selector, Watches};
use hedgerow_network::publish::Pipe;
use hedgerow_network::publish::named::Channel;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::agent::Client;
use crate::agent::maps::{HEARTBEAT_INTERVAL, NAME, SERVICE, read_message, write_message};
use crate::mesh::route::{self, Target};
use crate::mesh::{Limit, MeshError, NodeId};

/// A stream without an update for this long is replaced.
const SILENCE_MAX: Duration = HEARTBEAT_INTERVAL.saturating_mul(7).checked_div(2).unwrap();
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// They fit into one message.
const REQUESTS_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct Watcher {
    client: Client,
    shared: Mutex<Shared>,
    /// Notified when a watch was added or removed.
    changed: Notify,
    link: watch::Sender<Link>,
}

#[derive(Debug, Default)]
struct Shared {
    watches: Watches,
    readers: BTreeMap<u64, Arc<Notify>>,
}

/// What the readers can expect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Link {
    /// The service has sent something recently, or the first attempt is still young.
    #[default]
    Up,
    Silent,
    /// The service runs on a board of release 0.4.0, which has no watch streams.
    Outdated,
}

/// One watch or list. Dropping it ends that.
pub(super) struct Watch {
    watcher: Arc<Watcher>,
    id: u64,
    wake: Arc<Notify>,
    link: watch::Receiver<Link>,
}

impl Watcher {
    pub(super) fn start(client: &Client) -> Arc<Self> {
        let (shared, changed, link) = Default::default();
        let watcher = Arc::new(Self { client: client.clone(), shared, changed, link });
        client.spawn(watcher.clone().run());
        watcher
    }

    pub(super) fn add(
        self: &Arc<Self>,
        selector: Selector,
        is_list: bool,
    ) -> Result<Watch, MeshError> {
        let (mut shared, wake) = (self.shared(), Arc::new(Notify::new()));
        let id = shared.watches.add(selector, is_list).ok_or(MeshError::Limit(Limit::Watches))?;
        shared.readers.insert(id, wake.clone());

        self.changed.notify_one();
        Ok(Watch { watcher: self.clone(), id, wake, link: self.link.subscribe() })
    }

    /// Keeps a stream open while there are watches.
    async fn run(self: Arc<Self>) {
        let mut heard = Instant::now();
        loop {
            while self.shared().watches.is_empty() {
                self.set_link(Link::Up);
                self.changed.notified().await;
                heard = Instant::now();
            }

            let mut open = std::pin::pin!(self.open());
            if heard.elapsed() >= SILENCE_MAX {
                self.set_link(Link::Silent);
            }
            let opened = match timeout_at(heard + SILENCE_MAX, &mut open).await {
                Ok(opened) => opened,
                Err(_) => {
                    self.set_link(Link::Silent);
                    open.await
                }
            };

            if let Ok((board, stream)) = opened {
                tokio::select! {
                    () = self.use_stream(stream, &mut heard) => {}
                    () = route::moved_from(&self.client, SERVICE, board) => {}
                }
            }
            self.shared().watches.on_disconnect();
            sleep(RETRY_DELAY).await;
        }
    }

    /// The board that runs the service, and a stream to it. A board of release 0.4.0 gets none.
    async fn open(&self) -> Result<(NodeId, Option<Pipe>), MeshError> {
        let exchange = |board, channel: Channel| async move {
            let boards = &self.client.application.boards;
            if boards.borrow().get(&board).is_some_and(|known| known.lacks_watch_streams) {
                return Ok((board, None));
            }

            let answer = channel.open(NAME).await.map_err(route::broken)?;
            Ok((board, Some(answer.map_err(|status| route::refusal(status, NAME, &[]))?)))
        };
        route::send(&self.client, Target::Service(SERVICE), OPEN_TIMEOUT, true, exchange).await
    }

    /// Returns when the stream fails, or is not needed any more.
    async fn use_stream(&self, stream: Option<Pipe>, heard: &mut Instant) {
        let Some(stream) = stream else {
            self.set_link(Link::Outdated);
            // That board may be updated.
            sleep(HEARTBEAT_INTERVAL).await;
            return *heard = Instant::now();
        };

        let (reader, writer) = tokio::io::split(stream);
        tokio::select! {
            _ = self.send_requests(writer) => {}
            _ = self.receive_updates(reader, heard) => {}
        }
    }

    async fn send_requests(&self, mut writer: WriteHalf<Pipe>) -> io::Result<()> {
        loop {
            let requests = {
                let mut shared = self.shared();
                Vec::from_iter(
                    std::iter::from_fn(|| shared.watches.next_request()).take(REQUESTS_MAX),
                )
            };
            if requests.is_empty() {
                self.changed.notified().await;
            } else {
                write_message(&mut writer, &requests).await?;
            }
        }
    }

    async fn receive_updates(
        &self,
        mut reader: ReadHalf<Pipe>,
        heard: &mut Instant,
    ) -> io::Result<()> {
        loop {
            let update = timeout(SILENCE_MAX, read_message(&mut reader)).await??;
            *heard = Instant::now();
            self.set_link(Link::Up);

            // The stream outlasts the last list until the next update, so that a series of lists shares it.
            let Shared { watches, readers } = &mut *self.shared();
            if watches.is_empty() {
                return Ok(());
            }
            let woken = watches.on_update(update);
            woken.iter().filter_map(|id| readers.get(id)).for_each(|reader| reader.notify_one());
        }
    }

    fn set_link(&self, link: Link) {
        self.link.send_if_modified(|known| std::mem::replace(known, link) != link);
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Watch {
    /// Calls a method of the watches for this one.
    pub(super) fn read<T>(&self, read: impl FnOnce(&mut Watches, u64) -> T) -> T {
        read(&mut self.watcher.shared().watches, self.id)
    }

    pub(super) fn link(&mut self) -> Link {
        *self.link.borrow_and_update()
    }

    /// Waits until there may be something new to read, or the link has changed.
    pub(super) async fn changed(&mut self) -> Result<(), MeshError> {
        Limit::WatchBytes.check(self.read(|watches, id| watches.contains(id)))?;
        tokio::select! {
            () = self.wake.notified() => Ok(()),
            _ = self.link.changed() => Ok(()),
            () = self.watcher.client.stopped() => Err(MeshError::Gone),
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut shared = self.watcher.shared();
        shared.watches.remove(self.id);
        shared.readers.remove(&self.id);
        self.watcher.changed.notify_one();
    }
}
