//! The one parser for durations and sizes. Compose files, service files, settings and flags all use it.
//!
//! It reads every spelling of Docker Compose, and the names of units that people write. Ranges are left to the callers.

use std::time::Duration;

const SECOND: u128 = 1_000_000_000;
/// The names of each unit of time, and its nanoseconds. Case matters, because `M` could be a month.
const TIME_UNITS: [(&[&str], u128); 8] = [
    (&["ns"], 1),
    (&["us", "µs", "μs"], 1_000),
    (&["ms"], 1_000_000),
    (&["s", "sec", "secs", "second", "seconds"], SECOND),
    (&["m", "min", "mins", "minute", "minutes"], 60 * SECOND),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600 * SECOND),
    (&["d", "day", "days"], 86_400 * SECOND),
    (&["w", "week", "weeks"], 7 * 86_400 * SECOND),
];
/// Further digits after the point change no result by more than rounding does.
const FRACTION_DIGITS_MAX: usize = 18;

/// A duration such as `500ms`, `1.5 h`, `1m30s` or `7d`. Only `0` needs no unit.
pub fn duration(text: &str) -> Option<Duration> {
    let mut rest = unsigned(text);
    if rest == "0" {
        return Some(Duration::ZERO);
    }
    let mut nanos = 0_u128;
    loop {
        let (number, after) = split_number(rest);
        let (name, after) = after.split_at(after.find(is_in_number).unwrap_or(after.len()));
        let (_, unit) = TIME_UNITS.iter().find(|(names, _)| names.contains(&name.trim()))?;
        nanos = nanos.checked_add(scaled(number, *unit)?)?;
        if after.is_empty() {
            let seconds = u64::try_from(nanos / SECOND).ok()?;
            return Some(Duration::new(seconds, u32::try_from(nanos % SECOND).ok()?));
        }
        rest = after;
    }
}

/// The bytes of a size such as `512m`, `2GB` or `1.5 GiB`. All units are powers of 1024, as Docker reads them, and a number
/// without a unit counts bytes.
pub fn bytes(text: &str) -> Option<u64> {
    let (number, unit) = split_number(unsigned(text));
    let shift = match &*unit.trim().to_ascii_lowercase() {
        "" | "b" => 0,
        "k" | "kb" | "ki" | "kib" => 10,
        "m" | "mb" | "mi" | "mib" => 20,
        "g" | "gb" | "gi" | "gib" => 30,
        "t" | "tb" | "ti" | "tib" => 40,
        _ => return None,
    };
    scaled(number, 1 << shift)?.try_into().ok()
}

fn unsigned(text: &str) -> &str {
    let text = text.trim();
    text.strip_prefix('+').unwrap_or(text)
}

fn is_in_number(c: char) -> bool {
    c.is_ascii_digit() || c == '.'
}

/// The digits and points with which the text begins, and the rest.
fn split_number(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c| !is_in_number(c)).unwrap_or(text.len()))
}

/// A decimal number times `unit`, rounded. It uses no floats, so large whole numbers stay exact.
fn scaled(number: &str, unit: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') {
        return None;
    }
    let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS_MAX)];
    let digits: u128 = [whole, fraction].concat().parse().ok()?;
    let divisor = 10_u128.pow(u32::try_from(fraction.len()).ok()?);
    Some(digits.checked_mul(unit)?.checked_add(divisor / 2)? / divisor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_people_and_docker_write_them() {
        for (text, millis) in [
            ("0", 0),
            ("250ms", 250),
            ("2000us", 2),
            (".5s", 500),
            ("60 s", 60_000),
            ("1m 500ms", 60_500),
            ("1.5h30m", 7_200_000),
            ("10 min", 600_000),
            ("+7d", 604_800_000),
            ("1 week", 604_800_000),
        ] {
            assert_eq!(duration(text), Some(Duration::from_millis(millis)), "{text}");
        }
        let too_long = "9".repeat(30) + "s";
        for wrong in ["", "30", "s", ".s", "1h30", "-1s", "1M", "1,5s", "1.2.3s", "1é", &too_long]
        {
            assert_eq!(duration(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn sizes_are_read_as_people_and_docker_write_them() {
        for (text, size) in [
            ("4096", 4096),
            ("0 B", 0),
            ("64 KiB", 64 << 10),
            ("512M", 512 << 20),
            ("2GB", 2 << 30),
            ("1.5 GiB", 3 << 29),
            ("18446744073709551615 B", u64::MAX),
        ] {
            assert_eq!(bytes(text), Some(size), "{text}");
        }
        for wrong in ["", "G", "1x", "-1", "1,5G", "1G 1M", "1 Mbit", "99999999T"] {
            assert_eq!(bytes(wrong), None, "{wrong}");
        }
    }
}
