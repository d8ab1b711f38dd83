//! The stream of events.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::Stream;
use futures::future::BoxFuture;
use hedgerow_core::interface::io::Event;

use crate::agent::{self, Observed};

/// A bounded [`Stream`] of events; see [`Mesh::events`](super::Mesh::events). It ends when the node stops.
///
/// ```no_run
/// # async fn listen(mesh: hedgerow::Mesh) {
/// use futures::StreamExt;
/// use hedgerow::mesh::{Event, Observed};
///
/// let mut events = mesh.events();
/// while let Some(observed) = events.next().await {
///     match observed {
///         Observed::Event(happened) => match happened.event {
///             Event::MemberUp { name, .. } => println!("{name} is up"),
///             Event::MemberDown { name, .. } => println!("{name} is down"),
///             _ => {}
///         },
///         Observed::Lagged(missed) => println!("too slow: {missed} events missed"),
///     }
/// }
/// # }
/// ```
pub struct Events {
    next: BoxFuture<'static, (Option<Observed>, agent::Events)>,
}

impl Events {
    pub(super) fn new(events: agent::Events) -> Self {
        Self { next: Box::pin(next(events)) }
    }
}

impl Stream for Events {
    type Item = Observed;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Observed>> {
        let (observed, events) = ready!(self.next.as_mut().poll(cx));
        self.next = Box::pin(next(events));
        Poll::Ready(observed)
    }
}

impl fmt::Debug for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Events")
    }
}

/// The next event that is not a message on a topic. The future owns `events`, and returns it for the next call.
async fn next(mut events: agent::Events) -> (Option<Observed>, agent::Events) {
    loop {
        match events.next().await {
            Some(Observed::Event(stamped)) if matches!(stamped.event, Event::Topic { .. }) => {}
            observed => return (observed, events),
        }
    }
}
