//! The bodies of requests and responses. They are forwarded frame by frame.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use hyper::body::{Body as _, Bytes, Frame, Incoming, SizeHint};
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout};

use super::client::{Caller, STALL_TIMEOUT};
use super::instance::Link;
use super::port::Slot;

pub(super) enum Body {
    /// A text that the balancer has generated, or an empty body.
    Text(Option<Bytes>),
    Forwarded(Forwarded),
}

/// A body that is being forwarded.
pub(super) struct Forwarded {
    frames: Incoming,
    caller: Rc<Caller>,
    has_ended: bool,
    /// For a response: the connection and the slot, which stay in use until the body ends.
    held: Option<(Link, Slot)>,
}

impl Body {
    pub(super) fn of_request(frames: Incoming, caller: &Rc<Caller>) -> Self {
        match frames.is_end_stream() {
            true => Self::Text(None),
            false => Self::Forwarded(Forwarded {
                frames,
                caller: caller.clone(),
                has_ended: false,
                held: None,
            }),
        }
    }

    pub(super) fn of_response(
        frames: Incoming,
        caller: Rc<Caller>,
        link: Link,
        slot: Slot,
    ) -> Self {
        Self::Forwarded(Forwarded { frames, caller, has_ended: false, held: Some((link, slot)) })
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        Poll::Ready(match self.get_mut() {
            Self::Text(text) => text.take().map(|it| Ok(Frame::data(it))),
            Self::Forwarded(body) => {
                let polled = Pin::new(&mut body.frames).poll_frame(cx);
                if body.held.is_none() {
                    body.caller.idle_timer.awaits_body.set(polled.is_pending());
                }
                let mut frame = ready!(polled);
                if let Some(trailers) = frame.iter_mut().flatten().find_map(Frame::trailers_mut) {
                    super::headers::rewrite_trailers(trailers);
                }
                body.has_ended =
                    frame.as_ref().is_none_or(|it| it.as_ref().is_ok_and(Frame::is_trailers));
                body.caller.idle_timer.reset();
                frame
            }
        })
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Text(text) => text.is_none(),
            Self::Forwarded(body) => body.frames.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Text(text) => SizeHint::with_exact(text.as_ref().map_or(0, Bytes::len) as u64),
            Self::Forwarded(body) => body.frames.size_hint(),
        }
    }
}

impl Drop for Forwarded {
    fn drop(&mut self) {
        let Some((mut link, slot)) = self.held.take() else { return };
        self.caller.idle_timer.set_busy(false);
        if !self.has_ended && !self.frames.is_end_stream() {
            return;
        }
        if link.sender.is_ready() {
            slot.instance.return_to_pool(link, Instant::now());
        } else if !link.sender.is_closed() {
            // The instance has responded before it received the complete request.
            spawn_local(async move {
                if let Ok(Ok(())) = timeout(STALL_TIMEOUT, link.sender.ready()).await {
                    slot.instance.return_to_pool(link, Instant::now());
                }
                drop(slot);
            });
        }
    }
}
