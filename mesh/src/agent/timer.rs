//! Wakes the driver at an instant of the lease clock.

use std::io;

use hedgerow_sys::clock;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

pub(super) struct Timer(AsyncFd<clock::Timer>);

impl Timer {
    #[expect(unsafe_code, reason = "tokio's only constructor that is not deprecated is unsafe")]
    pub(super) fn new() -> io::Result<Self> {
        let timer = clock::Timer::new()?;
        // SAFETY: the timer owns its descriptor, always returns that one, and is owned by the `AsyncFd`,
        // which deregisters it before dropping it.
        Ok(Self(unsafe { AsyncFd::register_with_interest(timer, Interest::READABLE) }?))
    }

    pub(super) fn set(&mut self, at_ns: Option<u64>) -> io::Result<()> {
        match at_ns {
            Some(at_ns) => self.0.get_mut().arm_in_one_step(at_ns),
            None => self.0.get_mut().disarm(),
        }
    }

    /// May return early. Nothing is lost if the future is dropped.
    pub(super) async fn wait(&mut self) -> io::Result<()> {
        let mut ready = self.0.readable_mut().await?;
        ready.get_inner_mut().clear();
        ready.clear_ready();
        Ok(())
    }
}
