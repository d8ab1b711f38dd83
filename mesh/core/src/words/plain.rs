//! Plain text: removes terminal control characters, and formats dates.

use jiff::Timestamp;
use jiff::tz::Offset;

/// The calendar repeats after 400 years.
const ERA_SECONDS: u64 = 146_097 * 86_400;

/// Removes control characters and invisible characters from `text`.
pub fn clean(text: &str) -> String {
    text.chars().filter(|c| !c.is_control() && !is_invisible(*c)).collect()
}

/// Characters that change the writing direction or have no width. They can make two names look alike.
fn is_invisible(c: char) -> bool {
    matches!(
        c,
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}'
    )
}

/// Unix seconds as a date and time, UTC: `2026-11-22 10:03`.
pub fn date(unix: u64) -> String {
    // `jiff` ends with the year 9999, and another board may send any number.
    let (eras, second) = (unix / ERA_SECONDS, unix % ERA_SECONDS);
    let time = Timestamp::from_second(second.cast_signed()).expect("it is before the year 2370");
    let time = Offset::UTC.to_datetime(time);
    let year = eras * 400 + u64::from(time.year().unsigned_abs());
    format!("{year}{}", time.strftime("-%m-%d %H:%M"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_those_of_the_calendar() {
        assert_eq!(date(0), "1970-01-01 00:00");
        assert_eq!(date(951_782_400), "2000-02-29 00:00");
        assert_eq!(date(1_795_219_200), "2026-11-21 00:00");
        assert_eq!(date(4_107_542_399), "2100-02-28 23:59");
        assert_eq!(date(253_402_300_800), "10000-01-01 00:00");
        assert_eq!(date(u64::MAX), "584554051223-11-09 07:00");
    }

    #[test]
    fn what_a_terminal_would_obey_is_gone() {
        assert_eq!(clean("pi\u{1b}[2J-2\u{9b}\n\u{202e}x\u{200b}"), "pi[2J-2x");
    }
}
