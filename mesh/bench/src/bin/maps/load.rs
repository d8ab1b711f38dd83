//! The same puts for both systems.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::try_join_all;

pub const VALUE_BYTES: usize = 100;

#[derive(Clone, Copy)]
pub struct Load {
    pub writers: u64,
    /// It ends after this many puts, or after `millis`.
    pub puts_max: u64,
    pub millis: u64,
    pub pause_ms: u64,
    pub keys: u64,
}

impl Load {
    /// Writes each key once.
    pub fn filling(keys: u64) -> Self {
        Self { writers: 64, puts_max: keys, millis: u64::MAX, pause_ms: 0, keys }
    }

    /// Returns the number of puts.
    pub async fn run(self, put: impl AsyncFn(String, String) -> Result<()>) -> Result<u64> {
        let (began, next) = (Instant::now(), AtomicU64::new(0));
        let write = async |_| {
            let mut count = 0;
            while began.elapsed() < Duration::from_millis(self.millis)
                && let number = next.fetch_add(1, Ordering::Relaxed)
                && number < self.puts_max
            {
                put(format!("key/{:07}", number % self.keys), value(number, began)).await?;
                count += 1;
                if self.pause_ms > 0 {
                    tokio::time::sleep(Duration::from_millis(self.pause_ms)).await;
                }
            }
            anyhow::Ok(count)
        };
        Ok(try_join_all((0..self.writers).map(write)).await?.into_iter().sum())
    }
}

/// Hexadecimal digits that differ for each put.
fn value(number: u64, began: Instant) -> String {
    let mut bits = number ^ began.elapsed().as_nanos() as u64;
    let digits = std::iter::repeat_with(|| {
        bits = bits.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        char::from(b"0123456789abcdef"[(bits >> 60) as usize])
    });
    digits.take(VALUE_BYTES).collect()
}
