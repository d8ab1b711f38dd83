//! The messages that wait for one subscriber.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use hedgerow_core::base::id::NodeId;

/// Beyond this, the oldest messages are dropped.
const BYTES_MAX: usize = 4 << 20;
/// The memory of an item without its body.
const ITEM_BYTES: usize = 96;

/// A message on a topic.
#[derive(Clone, Debug)]
pub(crate) struct Published {
    pub(crate) topic: Arc<str>,
    pub(crate) from: NodeId,
    pub(crate) body: Arc<[u8]>,
    /// It was published before the subscription, and kept for it.
    pub(crate) is_retained: bool,
}

/// A message, or a count of lost ones.
type Item = Result<Published, u64>;

#[derive(Debug, Default)]
pub(crate) struct Mailbox(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// What was lost before the first item.
    dropped: u64,
    items: VecDeque<Item>,
    bytes: usize,
    is_closed: bool,
    reader: Option<Waker>,
}

impl Mailbox {
    pub(crate) fn push(&self, missed: u64, messages: &[Published]) {
        let mut state = self.state();
        for item in
            (missed > 0).then_some(Err(missed)).into_iter().chain(messages.iter().cloned().map(Ok))
        {
            state.bytes += cost(&item);
            state.items.push_back(item);
        }
        while state.bytes > BYTES_MAX
            && let Some(oldest) = state.pop()
        {
            state.dropped = state.dropped.saturating_add(oldest.err().unwrap_or(1));
        }
        state.reader.take().into_iter().for_each(Waker::wake);
    }

    pub(crate) fn close(&self) {
        self.state().is_closed = true;
        self.push(0, &[]);
    }

    pub(crate) fn poll(&self, cx: &Context<'_>) -> Poll<Option<Item>> {
        let mut state = self.state();
        let dropped = Some(std::mem::take(&mut state.dropped)).filter(|it| *it > 0);
        let item = dropped.map(Err).or_else(|| state.pop());
        if item.is_some() || state.is_closed {
            return Poll::Ready(item);
        }
        state.reader = Some(cx.waker().clone());
        Poll::Pending
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn pop(&mut self) -> Option<Item> {
        self.items.pop_front().inspect(|it| self.bytes -= cost(it))
    }
}

fn cost(item: &Item) -> usize {
    ITEM_BYTES + item.as_ref().map_or(0, |it| it.body.len())
}
