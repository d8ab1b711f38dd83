//! `--at`: a state by its name, or a time for which the fitting state is chosen.

use std::str::FromStr;

use hedgerow_core::base::id::Epoch;
use hedgerow_core::state::table::CheckpointId;
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp, ToSpan as _, ZonedDateTime, civil};

/// What `--at` names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum At {
    /// This state.
    State(CheckpointId),
    /// The data at this time, unix seconds.
    Time(u64),
}

impl FromStr for At {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        read(text.trim(), &ZonedDateTime::now()).ok_or_else(|| {
            format!(
                "`{text}` is neither a snapshot nor a time: write EPOCH.NUMBER as `hedgerow states` lists \
                 them, or for instance \"14:00\", \"2026-12-23 14:00\", \"2h ago\" or \
                 \"2026-12-23T14:00:00Z\""
            )
        })
    }
}

/// `text`, read at `now`. Times without an offset are in the time zone of `now`.
fn read(text: &str, now: &ZonedDateTime) -> Option<At> {
    if let Some((epoch, seq)) = text.split_once('.')
        && let (Ok(epoch), Ok(seq)) = (epoch.parse(), seq.parse())
    {
        return Some(At::State(CheckpointId { epoch: Epoch(epoch), seq }));
    }
    let time = if let Ok(time) = text.parse::<Timestamp>() {
        time
    } else if let Ok(time) = text.parse::<civil::DateTime>() {
        time.to_zoned_datetime(now.time_zone().clone()).ok()?.timestamp()
    } else if let Ok(time) = text.parse::<civil::Time>() {
        // This comes second, because it also takes a text with a date, and drops the date.
        let today = now.with().time(time).build().ok()?;
        // "23:00" in the morning is the one of yesterday.
        if today > *now { today.checked_sub(1.day()).ok()?.timestamp() } else { today.timestamp() }
    } else {
        // The calendar comes first, because it knows months, and days with a change of the clock.
        let length = text.strip_suffix("ago")?;
        let earlier = match text.parse::<Span>() {
            Ok(span) => now.checked_add(span),
            Err(_) => now.checked_sub(hedgerow_compose::units::duration(length)?),
        };
        earlier.ok()?.timestamp()
    };
    u64::try_from(time.as_second()).ok().map(At::Time)
}

/// Unix seconds in the time zone of this computer: `2026-12-23 14:00:05 +01:00`.
pub(crate) fn local(unix: u64) -> String {
    let time = i64::try_from(unix).ok().and_then(|unix| Timestamp::from_second(unix).ok());
    let time = time.unwrap_or_default().to_zoned_datetime(TimeZone::system());
    time.strftime("%Y-%m-%d %H:%M:%S %:z").to_string()
}

/// A snapshot in a sentence, with its time if that is known. One that no board has captured is called 0 and a random
/// number, which would tell the reader nothing.
pub(crate) fn described(epoch: u64, number: u64, at: Option<u64>) -> String {
    match (epoch, at.map(local)) {
        (0, Some(time)) => format!("the snapshot of {time}"),
        (0, None) => "the chosen snapshot".to_owned(),
        (_, Some(time)) => format!("snapshot {epoch}.{number}, of {time}"),
        (_, None) => format!("snapshot {epoch}.{number}"),
    }
}

/// As [`local`], in one word that `--at` takes.
pub(super) fn argument(unix: u64) -> String {
    local(unix).replacen(' ', "T", 1).replace(' ', "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sentence_has_no_random_name() {
        let time = local(1_798_030_805);
        assert_eq!(described(16, 3, Some(1_798_030_805)), format!("snapshot 16.3, of {time}"));
        assert_eq!(described(0, u64::MAX, Some(1_798_030_805)), format!("the snapshot of {time}"));
    }

    #[test]
    fn a_state_and_all_usual_ways_to_write_a_time_are_understood() {
        let zone = TimeZone::fixed(jiff::tz::offset(1));
        let now = civil::date(2026, 12, 23).at(15, 30, 0, 0).to_zoned_datetime(zone).unwrap();
        let unix = |hour: i64, minute: i64| 1_797_980_400 + hour * 3_600 + minute * 60;
        let reads = |text: &str| match read(text, &now) {
            Some(At::Time(time)) => i64::try_from(time).unwrap(),
            other => panic!("{text}: {other:?}"),
        };
        let two = unix(14, 0);
        assert_eq!(reads(&argument(two as u64)), two);
        assert_eq!(reads("2026-12-20 14:00"), two - 3 * 86_400);
        for text in [
            "14:00",
            "14:00:00",
            "2026-12-23 14:00",
            "2026-12-23T14:00:00",
            "2026-12-23T13:00:00Z",
            "2026-12-23 14:00+01:00",
            "90m ago",
            "1h 30m ago",
            "90 minutes ago",
        ] {
            assert_eq!(reads(text), two, "{text}");
        }
        assert_eq!(reads("16:00"), unix(16, 0) - 86_400, "it is not 16:00 yet");
        assert_eq!(reads("1.5d ago"), reads("36h ago"));
        assert_eq!(reads("2 days ago"), unix(15, 30) - 2 * 86_400);
        assert_eq!(reads("2026-12-22"), unix(0, 0) - 86_400);
        let state = CheckpointId { epoch: Epoch(16), seq: 3 };
        assert_eq!(read("16.3", &now), Some(At::State(state)));
        for text in ["", "yesterday", "25:00", "2h", "16.x", "2026-13-01 00:00"] {
            assert_eq!(read(text, &now), None, "{text}");
        }
    }
}
