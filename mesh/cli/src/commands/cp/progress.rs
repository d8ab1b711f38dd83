//! Shows how far a long copy is. Its total size is not known, because the files are a stream.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::base::context::Context;

const NOTE_INTERVAL: Duration = Duration::from_secs(10);

/// The number of bytes that are copied. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Copied(Arc<AtomicU64>);

/// A reader whose bytes count as copied.
pub(super) struct Counted<R>(R, Copied);

impl Copied {
    pub(super) fn add(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn counting<R>(&self, reader: R) -> Counted<R> {
        Counted(reader, self.clone())
    }

    /// Waits for `copy`, and shows the number regularly.
    pub(super) async fn show_during<T>(
        &self,
        context: &Context,
        copy: impl Future<Output = T>,
    ) -> T {
        let mut copy = std::pin::pin!(copy);
        loop {
            if let Ok(done) = tokio::time::timeout(NOTE_INTERVAL, &mut copy).await {
                return done;
            }
            let megabytes = self.0.load(Ordering::Relaxed) / 1_000_000;
            context.note(&format!("Copying: {megabytes} MB so far."));
        }
    }
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|bytes| self.1.add(*bytes))
    }
}
