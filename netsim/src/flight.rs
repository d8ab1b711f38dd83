//! Replays a recording of a real board: the same core gets the same calls, and must return the same effects.
//!
//! `hedgerow up --record FILE` writes a recording, see [`hedgerow_core::interface::recording`]. The replay repeats
//! every call and compares the digest of its effects with the recorded one. So you see what the board really
//! did.

use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::effects::Effects;
use hedgerow_core::interface::io::{Effect, Input};
use hedgerow_core::interface::recording::{Recording, digest};

/// The result of a replay.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Flight {
    /// Number of calls.
    pub calls: usize,
    /// Time from the first call to the last one on the board's clock, ns.
    pub lasted: u64,
    /// Number of effects.
    pub effects: usize,
    /// The first call that had other effects than recorded, counted from 0.
    pub differs: Option<usize>,
    /// Number of bytes at the end that are an incomplete call.
    pub torn: usize,
    /// The version that wrote the recording.
    pub version: String,
}

/// Whether a file is a recording, judged by its first bytes.
pub fn is_recording(path: &Path) -> bool {
    let mut head = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| {
        let magic = hedgerow_core::interface::recording::MAGIC;
        std::io::Read::read_to_end(&mut std::io::Read::take(file, magic.len() as u64), &mut head)
    });
    read.is_ok() && head == hedgerow_core::interface::recording::MAGIC
}

/// Replays a recording until its end, or until a call has other effects than recorded. Prints all inputs and
/// effects into `to`, if given.
///
/// # Errors
/// The file cannot be read, is not a recording, or its node cannot start.
pub fn replay(path: &Path, mut to: Option<&mut dyn Write>, all: bool) -> Result<Flight> {
    let file = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let recording = Recording::read(&file).with_context(|| path.display().to_string())?;
    let mut node = recording.head.node().context("the recorded node cannot start")?;
    let begun = recording.head.now;
    let mut flight = Flight {
        version: recording.head.version.clone(),
        torn: recording.torn,
        ..Flight::default()
    };
    let mut effects = Effects::default();
    for (number, call) in recording.calls.into_iter().enumerate() {
        let now = Time(call.now);
        flight.lasted = call.now.saturating_sub(begun.0);
        if let (Some(to), Some(line)) =
            (to.as_deref_mut(), describe_input(call.input.as_ref(), all))
        {
            print(to, flight.lasted, "<-", &line);
        }
        match call.input {
            Some(input) => node.handle_input(now, input, &mut effects),
            None => node.handle_timeout(now, &mut effects),
        }
        flight.calls += 1;
        flight.effects += effects.as_slice().len();
        if digest(effects.as_slice()) != call.effects {
            flight.differs = Some(number);
        }
        for effect in effects.drain() {
            if let (Some(to), Some(line)) = (to.as_deref_mut(), describe_effect(&effect, all)) {
                print(to, flight.lasted, "->", &line);
            }
        }
        if flight.differs.is_some() {
            break;
        }
    }
    Ok(flight)
}

fn print(to: &mut dyn Write, at: u64, arrow: &str, line: &str) {
    // A closed pipe does not stop the replay.
    let _ = writeln!(to, "{:>12.3}  {arrow} {line}", at as f64 / 1e9);
}

fn describe_input(input: Option<&Input>, all: bool) -> Option<String> {
    Some(match input {
        None if all => "timer".to_owned(),
        Some(Input::Received { from, message }) => {
            let routine = matches!(message.name(), "Probe" | "ProbeAck");
            return (all || !routine).then(|| format!("{} {message:?}", from.short()));
        }
        Some(Input::WallClock(_) | Input::Persisted { .. } | Input::Command { .. }) | None
            if !all =>
        {
            return None;
        }
        Some(input) => format!("{input:?}"),
        None => return None,
    })
}

fn describe_effect(effect: &Effect, all: bool) -> Option<String> {
    Some(match effect {
        Effect::Send { to, message } => {
            let routine = matches!(message.name(), "Probe" | "ProbeAck");
            return (all || !routine).then(|| format!("{} {message:?}", to.short()));
        }
        Effect::Persist { .. } | Effect::Reply { .. } if !all => return None,
        Effect::Event(event) => format!("EVENT {event:?}"),
        effect => format!("{effect:?}"),
    })
}
