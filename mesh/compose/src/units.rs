//! Times and sizes with units.

/// Milliseconds of a time such as `1m30s`.
pub(crate) fn milliseconds(text: &str) -> Option<u64> {
    let unit = |unit: &str| match unit {
        "us" | "µs" => Some(0.001),
        "ms" => Some(1.0),
        "s" => Some(1_000.0),
        "m" => Some(60_000.0),
        "h" => Some(3_600_000.0),
        _ => None,
    };
    if text.trim() == "0" {
        return Some(0);
    }
    let mut sum = 0.0;
    let mut rest = text.trim();
    while !rest.is_empty() {
        let (number, after) = number(rest)?;
        let end = after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len());
        sum += number * unit(&after[..end])?;
        rest = &after[end..];
    }
    to_integer(sum).filter(|_| !text.trim().is_empty())
}

/// Bytes of a size such as `512m`. Units are powers of 1024, as docker reads them.
pub(crate) fn bytes(text: &str) -> Option<u64> {
    let (number, unit) = number(text.trim())?;
    let factor = match &*unit.trim().to_ascii_lowercase() {
        "" | "b" => 1.0,
        "k" | "kb" | "kib" => 1024.0,
        "m" | "mb" | "mib" => 1024.0 * 1024.0,
        "g" | "gb" | "gib" => 1024.0 * 1024.0 * 1024.0,
        "t" | "tb" | "tib" => 1024.0 * 1024.0 * 1024.0 * 1024.0,
        _ => return None,
    };
    to_integer(number * factor)
}

/// The number with which the text begins, and the rest.
fn number(text: &str) -> Option<(f64, &str)> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    Some((text[..end].parse().ok()?, &text[end..]))
}

fn to_integer(number: f64) -> Option<u64> {
    // Up to this limit, a float represents every integer exactly.
    (number <= 9_007_199_254_740_992.0).then_some(number.round() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_sizes_are_read_with_their_units() {
        assert_eq!(milliseconds("1m30s"), Some(90_000));
        assert_eq!(milliseconds("1.5s"), Some(1_500));
        assert_eq!(milliseconds("250ms"), Some(250));
        assert_eq!(milliseconds("0"), Some(0));
        assert_eq!((milliseconds("30"), milliseconds(""), milliseconds("s")), (None, None, None));
        assert_eq!(bytes("512M"), Some(512 << 20));
        assert_eq!(bytes("1.5gb"), Some(3 << 29));
        assert_eq!((bytes("4096"), bytes("64 KiB")), (Some(4096), Some(64 << 10)));
        assert_eq!((bytes("1x"), bytes("-1"), bytes("")), (None, None, None));
    }
}
