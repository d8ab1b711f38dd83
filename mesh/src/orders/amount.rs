//! Times and sizes in service files, settings and flags: the ranges and errors around [`units`].

use std::fmt;
use std::str::FromStr;

use hedgerow_compose::units;
use serde::{Deserialize, Deserializer, de};

/// A time in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Millis(pub u32);

/// A size in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(try_from = "String")]
pub struct Bytes(pub u64);

/// The time between two drills, milliseconds. 0: no drills.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "String")]
pub struct DrillEvery(pub(super) u32);

/// A text that is not an amount.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AmountError {
    /// It is not a time.
    #[error("`{0}` is not a valid time: write for instance \"500ms\", \"1s\" or \"2m\"")]
    Time(String),
    /// It is a number without a unit.
    #[error("`{0}` has no unit: write for instance \"{0}s\"")]
    NoUnit(String),
    /// The time is too long.
    #[error("`{0}` is longer than 49 days")]
    TooLong(String),
    /// It is not a size.
    #[error("`{0}` is not a valid size: write for instance \"256 MiB\" or \"1 GiB\"")]
    Size(String),
    /// It is neither a time nor `off`.
    #[error("{0}, or \"off\"")]
    Drill(Box<Self>),
}

impl FromStr for Millis {
    type Err = AmountError;

    fn from_str(text: &str) -> Result<Self, AmountError> {
        let wrong =
            if text.parse::<u64>().is_ok() { AmountError::NoUnit } else { AmountError::Time };
        let time = units::duration(text).ok_or_else(|| wrong(text.to_owned()))?;
        // Rounded up, because 0 often means "never".
        let millis = time.as_nanos().div_ceil(1_000_000);
        u32::try_from(millis).map(Self).map_err(|_| AmountError::TooLong(text.to_owned()))
    }
}

impl<'de> Deserialize<'de> for Millis {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(TimeVisitor)
    }
}

/// Also takes a number, in order to say that its unit is missing.
struct TimeVisitor;

impl de::Visitor<'_> for TimeVisitor {
    type Value = Millis;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a time such as \"500ms\" or \"5s\"")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Millis, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<Millis, E> {
        self.visit_str(&number.to_string())
    }
}

impl FromStr for Bytes {
    type Err = AmountError;

    fn from_str(text: &str) -> Result<Self, AmountError> {
        // Whoever writes `memory = "512"` does not mean bytes.
        let size =
            units::bytes(text).filter(|size| *size == 0 || text.contains(char::is_alphabetic));
        size.map(Self).ok_or_else(|| AmountError::Size(text.to_owned()))
    }
}

impl FromStr for DrillEvery {
    type Err = AmountError;

    fn from_str(text: &str) -> Result<Self, AmountError> {
        if text == "off" {
            return Ok(Self(0));
        }
        text.parse().map(|Millis(ms)| Self(ms)).map_err(|why| AmountError::Drill(Box::new(why)))
    }
}

impl TryFrom<String> for DrillEvery {
    type Error = AmountError;

    fn try_from(text: String) -> Result<Self, AmountError> {
        text.parse()
    }
}

impl TryFrom<String> for Millis {
    type Error = AmountError;

    fn try_from(text: String) -> Result<Self, AmountError> {
        text.parse()
    }
}

impl TryFrom<String> for Bytes {
    type Error = AmountError;

    fn try_from(text: String) -> Result<Self, AmountError> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_without_a_unit_gets_a_suggestion() {
        for value in ["5", "'5'"] {
            let read = toml::from_str::<std::collections::BTreeMap<String, Millis>>(&format!(
                "every = {value}"
            ));
            assert!(read.unwrap_err().message().contains(r#"write for instance "5s""#), "{value}");
        }
    }

    #[test]
    fn amounts_are_read_as_people_write_them() {
        let time = |text: &str| text.parse::<Millis>().ok().map(|time| time.0);
        assert_eq!(time("500ms"), Some(500));
        assert_eq!(time("60 s"), Some(60_000));
        assert_eq!(
            [time("1h30m"), time("1m 500ms"), time("1h30")],
            [Some(5_400_000), Some(60_500), None]
        );
        let size = |text: &str| text.parse::<Bytes>().ok().map(|size| size.0);
        assert_eq!(size("256 MiB"), Some(256 << 20));
        assert_eq!(size("1GiB"), Some(1 << 30));
        assert_eq!(
            [size("512M"), size("2GB"), size("0")],
            [Some(512 << 20), Some(2 << 30), Some(0)]
        );
        assert_eq!(
            [time("1.5s"), time("7d"), time("1us")],
            [Some(1_500), Some(604_800_000), Some(1)]
        );
        for wrong in ["", "1", "s", "-1s", "99999999999999999999s", "1é", "50d"] {
            assert!(time(wrong).is_none() && size(wrong).is_none(), "{wrong}");
        }
    }
}
