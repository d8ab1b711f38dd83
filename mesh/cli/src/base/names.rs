//! Small values that users type: names, labels and lifetimes.
//!
//! The command line and `hedgerow.toml` use the same types, so both report the same errors.

use std::fmt;
use std::str::FromStr;

use hedgerow_core::base::promises::Preset;
use hedgerow_core::trust::record::{Class, NAME_BYTES_MAX, Name};
use serde::Deserialize;

/// A name that is easy to type and to tell apart: letters, digits, `-`, `_` and `.`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct ShortName(String);

/// `key=value`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Label {
    /// The key.
    pub(crate) key: ShortName,
    /// The value.
    pub(crate) value: ShortName,
}

/// The longest lifetime except `never`: ten years.
pub(crate) const LIFETIME_MAX_SECONDS: u64 = 3650 * 86_400;

/// How long boards can join with a ticket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Lifetime {
    /// A number of seconds.
    Seconds(u64),
    /// The ticket never expires.
    Never,
}

/// The presets of leases.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum PresetName {
    /// For fast wired networks.
    Lan,
    /// For boards on SD cards.
    Sd,
    /// For everything else.
    Wan,
    /// As `wan`, with shorter leases where the boards measure short delays.
    Auto,
}

/// The classes of boards. A file may also spell them as `status` and service files do.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ClassName {
    #[serde(alias = "Low")]
    Low,
    #[serde(alias = "Med")]
    Med,
    #[serde(alias = "Hi")]
    Hi,
}

impl From<ClassName> for Class {
    fn from(name: ClassName) -> Self {
        match name {
            ClassName::Low => Self::Low,
            ClassName::Med => Self::Med,
            ClassName::Hi => Self::Hi,
        }
    }
}

impl PresetName {
    /// The times of this preset.
    pub(crate) fn preset(self) -> Preset {
        match self {
            Self::Lan => Preset::LAN,
            Self::Sd => Preset::SD,
            Self::Wan => Preset::WAN,
            Self::Auto => Preset::AUTO,
        }
    }
}

impl ShortName {
    /// A name from the allowed characters of `text`. If there are none: `board`.
    pub(crate) fn sanitize(text: &str) -> Self {
        let usable: String = text.chars().filter(|c| is_usable(*c)).take(NAME_BYTES_MAX).collect();
        if usable.is_empty() { Self("board".to_owned()) } else { Self(usable) }
    }

    /// The same name as a type of the protocol.
    pub(crate) fn to_name(&self) -> Name {
        Name::capped(&self.0)
    }
}

impl Lifetime {
    /// When a ticket that is made at `now` expires, unix seconds. 0: never.
    pub(crate) fn end(self, now: u64) -> u64 {
        match self {
            Self::Seconds(seconds) => now.saturating_add(seconds),
            Self::Never => 0,
        }
    }
}

impl FromStr for ShortName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.is_empty() || text.len() > NAME_BYTES_MAX {
            return Err(format!("a name has 1 to {NAME_BYTES_MAX} characters"));
        }
        match text.chars().find(|c| !is_usable(*c)) {
            Some(c) => Err(format!(
                "{c:?} cannot be part of a name: use letters a-z, digits, `-`, `_` and `.`"
            )),
            None => Ok(Self(text.to_owned())),
        }
    }
}

impl TryFrom<String> for ShortName {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for ShortName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for Label {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (key, value) =
            text.split_once('=').ok_or("a label looks like key=value, for instance site=barn")?;
        Ok(Self { key: key.parse()?, value: value.parse()? })
    }
}

impl FromStr for Lifetime {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "never" {
            return Ok(Self::Never);
        }
        let wrong = || "a time looks like 30m, 24h or 7d, or is `never`".to_owned();
        let time = hedgerow_compose::units::duration(text).ok_or_else(wrong)?;
        match u64::try_from(time.as_nanos().div_ceil(1_000_000_000)) {
            Ok(seconds @ 1..=LIFETIME_MAX_SECONDS) => Ok(Self::Seconds(seconds)),
            Ok(0) => Err(wrong()),
            _ => Err("more than ten years: write `never` if you mean that".to_owned()),
        }
    }
}

fn is_usable(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetimes_are_read_as_people_write_them() {
        let parse = |text: &str| text.parse::<Lifetime>().ok();
        assert_eq!(parse("24h"), Some(Lifetime::Seconds(86_400)));
        assert_eq!(parse("7d"), Some(Lifetime::Seconds(604_800)));
        assert_eq!(parse("1.5 days"), parse("1d12h"));
        assert_eq!(parse("never"), Some(Lifetime::Never));
        for wrong in ["", "7", "d", "0d", "-1h", "99999999999999999999d", "7é", "3651d"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_name_that_cannot_be_typed_is_refused() {
        assert!("pi-3.local".parse::<ShortName>().is_ok());
        for wrong in ["", "a b", "ä", "a\u{1b}", &"x".repeat(64)] {
            assert!(wrong.parse::<ShortName>().is_err(), "{wrong:?}");
        }
        assert_eq!(ShortName::sanitize("mein pi\n").to_string(), "meinpi");
        assert_eq!(ShortName::sanitize("ö").to_string(), "board");
    }
}
