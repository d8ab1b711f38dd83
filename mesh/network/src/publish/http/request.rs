//! One request: its choice of an instance, its retries, and the responses that the balancer gives itself.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use hyper::body::{Body as _, Bytes, Incoming};
use hyper::header::{CONNECTION, CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use hyper::{Method, Request, Response, StatusCode, Version};
use tokio::time::{Instant, sleep_until};

use super::body::Body;
use super::client::Caller;
use super::headers;
use super::instance::{Instance, Link};
use super::port::{Selector, Slot};
use crate::publish::Choice as _;
use crate::publish::pick::NEXT_AFTER;
use crate::publish::tcp::TAKEOVER_WAIT;

/// The maximum number of attempts for a GET or HEAD. The request itself may be what kills the instances.
const SENDS_MAX: u32 = 3;
/// For load balancing, a 5xx response counts with at least this latency. An instance that fails fast must not attract
/// requests.
const FAILURE_LATENCY_MIN: Duration = Duration::from_secs(5);
/// A request whose client has left before the response counts with this status, as in nginx.
const ABANDONED: u16 = 499;

/// Why the balancer sends an error response of its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Refusal {
    BadHost,
    BadShard,
    BadBody,
    StalledBody,
    NoSuchShard,
    Connect,
    Coding,
    Broken,
    Overloaded,
    NoInstance,
    TimedOut,
}

/// A request. It is counted and measured when this is dropped, so also if its client gives up.
struct Exchange<'a> {
    caller: &'a Rc<Caller>,
    begun: Instant,
    number: u64,
    queued: Cell<Duration>,
    /// The instance that got the request last, and when.
    sent: Cell<Option<(Rc<Instance>, Instant)>>,
    status: u16,
    refusal: Option<Refusal>,
}

/// An attempt to connect. If it is dropped after a long time without a response, it counts as failed.
struct Attempt<'a> {
    instance: &'a Instance,
    /// None after the attempt has ended.
    begun: Option<Instant>,
}

/// Answers a request, and counts it.
pub(super) async fn answer(caller: Rc<Caller>, request: Request<Incoming>) -> Response<Body> {
    caller.idle_timer.set_busy(true);
    let (port, idle_timer) = (&caller.port, &caller.idle_timer);
    let mut exchange = Exchange {
        caller: &caller,
        begun: Instant::now(),
        number: port.next_sequence(),
        queued: Cell::default(),
        sent: Cell::default(),
        status: ABANDONED,
        refusal: None,
    };
    let forwarded = {
        let mut forward = pin!(exchange.forward(request));
        // The tick of the idle timer wakes this task.
        poll_fn(|cx| match idle_timer.is_overdue() {
            true if idle_timer.awaits_body.get() => Poll::Ready(Err(Refusal::StalledBody)),
            true => Poll::Ready(Err(Refusal::TimedOut)),
            false => forward.as_mut().poll(cx),
        })
        .await
    };
    let mut response = forwarded.unwrap_or_else(|refusal| {
        exchange.refusal = Some(refusal);
        idle_timer.set_busy(false);
        refusal.answer()
    });
    exchange.status = response.status().as_u16();
    if !port.is_open.get() && response.status() != StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

impl Drop for Exchange<'_> {
    fn drop(&mut self) {
        let (port, sent, now) = (&self.caller.port, self.sent.take(), Instant::now());
        let has_waited_for_client = match self.refusal {
            Some(refusal) => matches!(refusal, Refusal::BadBody | Refusal::StalledBody),
            None => self.status == ABANDONED && self.caller.idle_timer.awaits_body.get(),
        };
        if let Some((instance, at)) = sent.as_ref().filter(|_| !has_waited_for_client) {
            let minimum = if self.status >= 500 { FAILURE_LATENCY_MIN } else { Duration::ZERO };
            port.picker.observe(instance.place(), minimum.max(now - *at));
        }
        let counters = sent.as_ref().map_or(&port.counters, |(it, _)| &it.counters).borrow();
        if self.refusal == Some(Refusal::Overloaded) {
            counters.rejected.add(1);
        }
        if !self.caller.is_counted.replace(true) {
            counters.connections.add(1);
        }
        counters.add_request(self.status, now - self.begun, self.queued.get());
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if self.begun.is_some_and(|it| it.elapsed() >= NEXT_AFTER) {
            self.instance.counters.borrow().failures.add(1);
        }
    }
}

impl Exchange<'_> {
    async fn forward(&self, request: Request<Incoming>) -> Result<Response<Body>, Refusal> {
        let (port, (mut head, body)) = (&self.caller.port, request.into_parts());
        let options =
            headers::rewrite_request(&mut head, &self.caller.address, || self.caller.host())?;
        if !port.has(options.shard) {
            return Err(options.shard.map_or(Refusal::NoInstance, |_| Refusal::NoSuchShard));
        }
        let may_retry = matches!(head.method, Method::GET | Method::HEAD) && body.is_end_stream();
        head.extensions.clear();
        let mut request = Request::from_parts(head, Body::of_request(body, self.caller));
        let (mut sends, mut deadline) = (0, self.begun + TAKEOVER_WAIT);
        loop {
            let (mut link, slot) = self.acquire_link(options.shard, deadline).await?;
            let copy = (may_retry && sends + 1 < SENDS_MAX).then(|| copy_of(&request));
            self.sent.set(Some((slot.instance.clone(), Instant::now())));
            let mut failure = match link.sender.try_send_request(request).await {
                Ok(response) => {
                    return self.forward_response(response, link, slot, options.is_upgrade).await;
                }
                Err(failure) => failure,
            };
            if is_clients_fault(failure.error()) {
                return Err(Refusal::BadBody);
            } else if failure.error().is_parse() {
                return Err(Refusal::Broken);
            }
            // The instance may have died with all its connections. Or it may only have closed an idle connection.
            slot.instance.close_idle_links();
            request = match failure.take_message() {
                Some(unsent) if link.is_used => unsent,
                Some(unsent) => {
                    port.backoff(&slot.instance);
                    unsent
                }
                None => {
                    if !link.is_used {
                        port.picker.skip(&slot.instance);
                    }
                    (sends, deadline) = (sends + 1, Instant::now() + TAKEOVER_WAIT);
                    copy.ok_or(Refusal::Broken)?
                }
            };
            self.sent.set(None);
        }
    }

    async fn forward_response(
        &self,
        mut response: Response<Incoming>,
        link: Link,
        slot: Slot,
        may_upgrade: bool,
    ) -> Result<Response<Body>, Refusal> {
        let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        headers::rewrite_response(response.headers_mut(), &slot.instance.shard, is_upgrade);
        *response.version_mut() = Version::HTTP_11;
        self.caller.idle_timer.reset();
        if !is_upgrade {
            return Ok(response.map(|it| Body::of_response(it, self.caller.clone(), link, slot)));
        } else if !may_upgrade {
            return Err(Refusal::Broken);
        }
        let stream = hyper::upgrade::on(&mut response).await.map_err(|_| Refusal::Broken)?;
        self.caller.upgraded.replace(Some((stream, slot.instance.clone())));
        Ok(response.map(|_| Body::Text(None)))
    }

    /// A connection to an instance, and a slot there.
    async fn acquire_link(
        &self,
        shard: Option<u16>,
        deadline: Instant,
    ) -> Result<(Link, Slot), Refusal> {
        let selector = Selector::of(shard);
        let slot = self.caller.port.free_slot(&selector);
        let link = slot.as_ref().and_then(|it| it.instance.pooled(&self.caller.client));
        match (link, slot) {
            (Some(link), Some(slot)) => Ok((link, slot)),
            // The box keeps the future of the usual case small.
            (_, slot) => Box::pin(self.wait(selector, slot, deadline)).await,
        }
    }

    /// Waits for a slot and connects. As in [`Picker::connect`](crate::publish::Picker::connect), an attempt that gets no answer
    /// soon runs in parallel with the next one, but each needs a slot.
    async fn wait(
        &self,
        mut selector: Selector,
        mut slot: Option<Slot>,
        deadline: Instant,
    ) -> Result<(Link, Slot), Refusal> {
        let (port, client) = (&self.caller.port, self.caller.client);
        let (mut attempts, mut newest, mut next_at) = (FuturesUnordered::new(), None, None);
        let refusal = |selector: &Selector| match port.is_overloaded(selector) {
            true => Refusal::Overloaded,
            false => Refusal::NoInstance,
        };
        loop {
            if let Some(slot) = slot.take() {
                if let Some(link) = slot.instance.pooled(&client) {
                    return Ok((link, slot));
                }
                selector.except.push(slot.instance.place());
                (newest, next_at) =
                    (Some(slot.instance.clone()), Some(Instant::now() + NEXT_AFTER));
                attempts.push(async move {
                    let instance = &slot.instance;
                    let mut attempt = Attempt { instance, begun: Some(Instant::now()) };
                    let link = instance.connect(&port.upstream, client, &port.pools).await;
                    attempt.begun = None;
                    drop(attempt);
                    (link, slot)
                });
            }
            let (is_connecting, others) = (!attempts.is_empty(), selector.clone());
            let next = async {
                if let Some(at) = next_at {
                    sleep_until(at).await;
                    newest.take().inspect(|slow| port.picker.skip(slow));
                }
                // During an attempt, the request waits for the connection and not for other requests.
                let queued = if is_connecting { &Cell::default() } else { &self.queued };
                port.slot(&others, (self.begun, self.number), queued).await
            };
            tokio::select! {
                biased;
                Some((link, slot)) = attempts.next() => {
                    if let Ok(link) = link {
                        return Ok((link, slot));
                    }
                    port.backoff(&slot.instance);
                    selector.except.retain(|it| *it != slot.instance.place());
                    next_at = None;
                }
                () = sleep_until(deadline) => return Err(refusal(&selector)),
                next = next => match next {
                    Some(_) => slot = next,
                    None if is_connecting => next_at = Some(Instant::now() + NEXT_AFTER),
                    None => return Err(refusal(&selector)),
                },
            }
        }
    }
}

/// Whether the body of the request was malformed or truncated.
fn is_clients_fault(error: &hyper::Error) -> bool {
    error.is_user() && std::error::Error::source(error).is_some_and(|it| it.is::<hyper::Error>())
}

fn copy_of(request: &Request<Body>) -> Request<Body> {
    let mut copy = Request::new(Body::Text(None));
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.headers_mut() = request.headers().clone();
    copy
}

impl Refusal {
    fn answer(self) -> Response<Body> {
        let (status, text) = match self {
            Self::BadHost => {
                (StatusCode::BAD_REQUEST, "A request needs exactly one Host header.\n")
            }
            Self::BadShard => (StatusCode::BAD_REQUEST, "Hedgerow-Shard must be a number.\n"),
            Self::BadBody => (StatusCode::BAD_REQUEST, "The body is malformed or incomplete.\n"),
            Self::StalledBody => (StatusCode::REQUEST_TIMEOUT, "The body did not come in time.\n"),
            Self::NoSuchShard => (StatusCode::NOT_FOUND, "The service has no such shard.\n"),
            Self::Connect => (StatusCode::NOT_IMPLEMENTED, "This port does not take CONNECT.\n"),
            Self::Coding => (StatusCode::NOT_IMPLEMENTED, "Transfer-Encoding must be chunked.\n"),
            Self::Broken => (
                StatusCode::BAD_GATEWAY,
                "The service gave no valid answer. It may have carried out the request.\n",
            ),
            Self::Overloaded => {
                (StatusCode::SERVICE_UNAVAILABLE, "The service is overloaded. Try again.\n")
            }
            Self::NoInstance => {
                (StatusCode::SERVICE_UNAVAILABLE, "The service cannot be reached. Try again.\n")
            }
            Self::TimedOut => {
                (StatusCode::GATEWAY_TIMEOUT, "The service did not answer in time.\n")
            }
        };
        let mut response = Response::new(Body::Text(Some(Bytes::from_static(text.as_bytes()))));
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        if status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
        } else if matches!(self, Self::StalledBody | Self::Coding) {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}
