//! The options of `update add` that say when each board installs.

use hedgerow::orders::Millis;
use hedgerow_updates::{Kind, Rollout, Wave, Window};

#[derive(clap::Args, Debug)]
pub(super) struct Plan {
    /// Boards that go first: KEY=VALUE, 10% or KEY=VALUE:10%. Repeat it for further waves.
    #[arg(long = "wave", value_name = "BOARDS", value_parser = wave)]
    waves: Vec<Wave>,
    /// How long it must stay healthy on a board before that board commits it.
    #[arg(long, value_name = "TIME", default_value = "10s")]
    soak: Millis,
    /// Halt if more than this share of a wave fails.
    #[arg(long, value_name = "SHARE", default_value = "0%", value_parser = percent)]
    abort: u8,
    /// The maximum number of boards that install together; 0 is a whole wave [default: 0; 1 for the program].
    #[arg(long, value_name = "N")]
    at_once: Option<u16>,
    /// Begin only at this time of day in UTC, such as 02:00-04:30.
    #[arg(long, value_name = "FROM-TO", value_parser = window)]
    window: Option<Window>,
}

impl Plan {
    pub(super) fn rollout(&self, kind: Kind) -> Rollout {
        // A service loses its lease if all boards that grant it restart together. Also, a service needs only one order
        // at a time.
        let one_by_one = matches!(kind, Kind::Program | Kind::Service);
        let at_once = self.at_once.unwrap_or(one_by_one.into());
        Rollout {
            waves: self.waves.clone(),
            soak_ms: self.soak.0,
            abort_percent: self.abort,
            at_once,
            window: self.window,
        }
    }
}

fn wave(text: &str) -> Result<Wave, String> {
    let (label, share) = match text.ends_with('%') {
        true => text.rsplit_once(':').unwrap_or(("", text)),
        false => (text, "100%"),
    };
    match label.is_empty() || label.contains('=') {
        true => Ok(Wave { label: label.to_owned(), percent: percent(share)? }),
        false => Err("write a label such as ring=canary, or a share such as 10%".to_owned()),
    }
}

fn percent(text: &str) -> Result<u8, String> {
    let number = text.strip_suffix('%').and_then(|number| number.parse().ok());
    number.filter(|it| *it <= 100).ok_or_else(|| "write a share from 0% to 100%".to_owned())
}

fn window(text: &str) -> Result<Window, String> {
    let minute = |time: &str| {
        let (hours, minutes) = time.split_once(':')?;
        let (hours, minutes) = (hours.parse::<u16>().ok()?, minutes.parse::<u16>().ok()?);
        (hours < 24 && minutes < 60).then(|| hours * 60 + minutes)
    };
    let window = text
        .split_once('-')
        .and_then(|(from, to)| Some(Window { from: minute(from)?, to: minute(to)? }));
    window.ok_or_else(|| "write two times of day, such as 02:00-04:30".to_owned())
}
