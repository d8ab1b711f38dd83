//! UPnP: asks the router to forward a port to this board.
//!
//! The board asks only after a member has seen it behind a NAT and could not connect. So a mesh on one computer or in one
//! network sends nothing. The port counts as open only after the next check: there may be a second NAT.

#[cfg(feature = "upnp")]
mod router;

use std::net::IpAddr;
use std::time::Duration;

use hedgerow_core::policy::paths::ip_in;
use hedgerow_sys::tasks::SpawnTask as _;
use hedgerow_sys::threads::SpawnThread as _;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

#[cfg(feature = "upnp")]
use self::router::{Permanent, forward};
use super::query::Port;
use super::{JobResult, TickContext, UpnpError};

/// The time between two requests. A router that has restarted has forgotten the port.
const RENEWAL: Duration = Duration::from_secs(600);
/// How long a board that stops waits for the router.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The requests of this board in its present network.
#[derive(Default)]
pub(super) struct Upnp {
    /// The outside port, or why there is none.
    pub(super) result: Option<Result<u16, UpnpError>>,
    due: Option<Instant>,
    permanent: Permanent,
}

impl Upnp {
    pub(super) fn tick(&mut self, cx: &mut TickContext<'_>, is_needed: bool) {
        let is_wanted = is_needed || matches!(self.result, Some(Ok(_)));
        if !cx.plan.settings.upnp || !is_wanted || self.due > Some(cx.now) {
            return;
        }
        let all = || cx.plan.addresses.iter().filter_map(|it| ip_in(it).zip(Port::of(it)));
        let is_lan = |ip: &IpAddr| matches!(ip, IpAddr::V4(ip) if ip.is_private());
        let Some(ip) = all().map(|(ip, _)| ip).find(is_lan) else { return };
        let first = |quic| all().find(|it| it.0 == ip && it.1.is_quic() == quic).map(|it| it.1);
        let ports: Vec<Port> = [true, false].into_iter().filter_map(first).collect();
        self.due = Some(cx.now + RENEWAL);
        let permanent = self.permanent.clone();
        let receiver = on_thread(move || forward(ip, &ports, &permanent));
        cx.jobs.spawn_boxed(async move {
            JobResult::Mapped(receiver.await.unwrap_or(Err(UpnpError::NotAsked)))
        });
    }

    /// Asks the router at once to remove the port mappings that never expire. The future waits for that.
    pub(super) fn close(self) -> impl Future<Output = ()> {
        let Self { permanent, .. } = self;
        let closed = (!permanent.is_empty()).then(|| on_thread(move || permanent.close()));
        async move {
            if let Some(closed) = closed {
                let _best_effort = timeout(CLOSE_TIMEOUT, closed).await;
            }
        }
    }
}

/// Runs `work` on its own thread, because a runtime shutdown would otherwise wait for an unresponsive router.
fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> oneshot::Receiver<T> {
    let (sender, receiver) = oneshot::channel();
    let thread = std::thread::Builder::new().name("upnp".into());
    let _seen_by_the_receiver = thread.spawn_boxed(move || drop(sender.send(work())));
    receiver
}

#[cfg(not(feature = "upnp"))]
#[derive(Clone, Default)]
struct Permanent(());

#[cfg(not(feature = "upnp"))]
impl Permanent {
    fn is_empty(&self) -> bool {
        true
    }

    fn close(&self) {}
}

#[cfg(not(feature = "upnp"))]
fn forward(_: IpAddr, _: &[Port], _: &Permanent) -> Result<u16, UpnpError> {
    Err(UpnpError::NotBuiltIn)
}
