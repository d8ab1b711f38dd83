//! The controller of a simulated SD card. The controller serves one request at a time, and can delay, stall or fail the
//! request.

use std::io;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use super::flash::{Flash, Unflushed};

/// How fast a card is. The limits on operations apply to requests that do not continue the previous one.
#[derive(Clone, Copy, Debug)]
pub struct Speed {
    /// Sequential reads.
    pub read_bytes_per_second: u32,
    /// Sequential writes.
    pub write_bytes_per_second: u32,
    /// Random reads.
    pub reads_per_second: u32,
    /// Random writes, and flushes.
    pub writes_per_second: u32,
}

impl Speed {
    /// As fast as this computer allows.
    pub const UNLIMITED: Self = Self {
        read_bytes_per_second: u32::MAX,
        write_bytes_per_second: u32::MAX,
        reads_per_second: u32::MAX,
        writes_per_second: u32::MAX,
    };
    /// An ordinary card of class A1.
    pub const A1: Self = Self {
        read_bytes_per_second: 40_000_000,
        write_bytes_per_second: 15_000_000,
        reads_per_second: 1500,
        writes_per_second: 500,
    };
    /// A card near the end of its life.
    pub const WORN: Self =
        Self { write_bytes_per_second: 2_000_000, writes_per_second: 25, ..Self::A1 };
}

/// How a card answers. If a write to its journal fails, ext4 stays read-only until the next boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// All requests succeed.
    Good,
    /// All requests wait until the health changes.
    Stalled,
    /// Writes and flushes fail with an I/O error.
    WritesFail,
    /// All requests fail with an I/O error.
    Dead,
}

/// What a card has done since it was made.
#[derive(Clone, Copy, Debug, Default)]
pub struct CardMetrics {
    /// Bytes of successful reads.
    pub read_bytes: u64,
    /// Bytes of successful writes, including the journal of ext4.
    pub written_bytes: u64,
    /// Successful flushes of the write cache.
    pub flushes: u64,
    /// Whether a request is waiting for the end of a stall.
    pub is_blocking: bool,
}

/// What the test shares with the controller's thread.
pub(super) struct Controls {
    state: Mutex<State>,
    changed: Condvar,
}

pub(super) struct State {
    pub(super) speed: Speed,
    pub(super) health: Health,
    /// None while the card has power.
    pub(super) power_cut: Option<Unflushed>,
    /// The card dies at a flush beyond this count.
    pub(super) flushes_max: Option<u64>,
    pub(super) metrics: CardMetrics,
}

impl Controls {
    pub(super) fn new(metrics: CardMetrics) -> Self {
        let state = State {
            speed: Speed::UNLIMITED,
            health: Health::Good,
            power_cut: None,
            flushes_max: None,
            metrics,
        };
        Self { state: Mutex::new(state), changed: Condvar::new() }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.changed.notify_all();
    }
}

impl State {
    fn check(&self, access: Access) -> io::Result<()> {
        match (self.power_cut, self.health, access) {
            (Some(_), ..) | (_, Health::Dead, _) | (_, Health::WritesFail, Access::Write) => {
                Err(rustix::io::Errno::IO.into())
            }
            _ => Ok(()),
        }
    }
}

#[derive(Clone, Copy)]
enum Access {
    Read,
    Write,
}

pub(super) struct Controller<'a> {
    flash: Flash,
    controls: &'a Controls,
    /// Where the previous request ended. None after a flush.
    next_offset: Option<u64>,
    /// How much longer than planned the previous delay took. The next delays are shorter by that time.
    overslept: Duration,
}

impl<'a> Controller<'a> {
    pub(super) fn new(flash: Flash, controls: &'a Controls) -> Self {
        Self { flash, controls, next_offset: None, overslept: Duration::ZERO }
    }

    pub(super) fn read(&mut self, offset: u64, length: u32) -> io::Result<Vec<u8>> {
        self.delay(Access::Read, Some(offset), length)?.metrics.read_bytes += u64::from(length);
        self.flash.read(offset, length as usize)
    }

    pub(super) fn write(&mut self, offset: u64, data: Vec<u8>) -> io::Result<u32> {
        let length = data.len() as u32;
        self.controls.state().check(Access::Write)?;
        // The data enters the cache first, so that a power cut can tear the write that is in progress.
        self.flash.write(offset, data)?;
        self.delay(Access::Write, Some(offset), length)?.metrics.written_bytes += u64::from(length);
        Ok(length)
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.controls.update(|state| {
            if state.flushes_max.take_if(|max| state.metrics.flushes >= *max).is_some() {
                state.health = Health::Dead;
            }
        });
        self.delay(Access::Write, None, 0)?.metrics.flushes += 1;
        self.flash.flush()
    }

    /// Call this after the last request.
    pub(super) fn lose_power(self) -> io::Result<()> {
        self.flash.lose_power(self.controls.state().power_cut.unwrap_or(Unflushed::Lost))
    }

    /// Waits for the duration of a request, and then for the end of a stall. Fails if the request must fail.
    fn delay(
        &mut self,
        access: Access,
        offset: Option<u64>,
        length: u32,
    ) -> io::Result<MutexGuard<'a, State>> {
        let (state, changed) = (self.controls.state(), &self.controls.changed);
        let (byte_rate, request_rate) = match access {
            Access::Read => (state.speed.read_bytes_per_second, state.speed.reads_per_second),
            Access::Write => (state.speed.write_bytes_per_second, state.speed.writes_per_second),
        };
        let mut duration = Duration::from_secs(length.into()) / byte_rate;
        if offset.is_none() || offset != self.next_offset {
            duration = duration.max(Duration::from_secs(1) / request_rate);
        }
        self.next_offset = offset.map(|it| it + u64::from(length));

        let (start, remaining) = (Instant::now(), duration.saturating_sub(self.overslept));
        let (mut state, _) =
            changed.wait_timeout_while(state, remaining, |it| it.power_cut.is_none()).unwrap();
        self.overslept =
            (self.overslept + start.elapsed()).saturating_sub(duration).min(OVERSLEPT_MAX);

        while state.health == Health::Stalled && state.power_cut.is_none() {
            state.metrics.is_blocking = true;
            state = changed.wait(state).unwrap();
        }
        state.metrics.is_blocking = false;
        state.check(access).map(|()| state)
    }
}

const OVERSLEPT_MAX: Duration = Duration::from_millis(10);
