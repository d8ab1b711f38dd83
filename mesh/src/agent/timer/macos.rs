//! The substitute for `timer.rs` on macOS, which has no timerfd.

use std::io;
use std::time::Duration;

use hedgerow_sys::clock::now_ns;

/// tokio's clock stops during suspend. After one, the driver is late by this much at most.
const SLEEP_MAX: Duration = Duration::from_millis(250);

pub(super) struct Timer(Option<u64>);

impl Timer {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self(None))
    }

    pub(super) fn set(&mut self, at_ns: Option<u64>) -> io::Result<()> {
        self.0 = at_ns;
        Ok(())
    }

    pub(super) async fn wait(&mut self) -> io::Result<()> {
        let left = self.0.unwrap_or(u64::MAX).saturating_sub(now_ns());
        tokio::time::sleep(Duration::from_nanos(left).min(SLEEP_MAX)).await;
        Ok(())
    }
}
