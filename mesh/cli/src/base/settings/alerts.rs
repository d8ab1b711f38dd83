//! `[[alert]]` and `[thresholds]` in `hedgerow.toml`. No message of this module quotes an address or a header.

use std::time::Duration;

use hedgerow::net::{Threshold, Thresholds};
use hedgerow::orders::{Millis, Mistake};
use hedgerow_core::base::id::MeshId;
use reqwest::Url;
use reqwest::header::{HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};
use toml::Value;

use crate::base::names::ShortName;

/// The maximum number of alert targets on one board.
pub(crate) const TARGETS_MAX: usize = 8;
/// How long a problem must last by default. A restart of a service or of an agent takes less.
const AFTER: Duration = Duration::from_secs(30);
const AFTER_MIN: Duration = Duration::from_secs(1);

/// What the file says about alerts.
pub(crate) struct AlertSettings {
    pub(crate) targets: Targets,
    pub(crate) limits: Limits,
    /// The mistakes in the entries that were left out. The parser's message may quote a secret.
    pub(crate) skipped: Vec<Mistake>,
}

/// All entries `[[alert]]`.
#[derive(Clone, PartialEq, Debug, Default, Deserialize)]
#[serde(try_from = "Vec<Target>")]
pub(crate) struct Targets(pub(crate) Vec<Target>);

/// A webhook or a command that gets alerts.
#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(try_from = "Entry")]
pub(crate) struct Target {
    name: Option<String>,
    pub(crate) receiver: Receiver,
    /// How long a problem must last before an alert is sent, and how long it must be absent to count as resolved.
    pub(crate) after: Duration,
}

#[derive(Clone, PartialEq)]
pub(crate) enum Receiver {
    Webhook { url: Url, format: Format, header: Option<(HeaderName, HeaderValue)> },
    Command { program: String, arguments: Vec<String> },
}

/// The form of the request to a webhook.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Format {
    /// All details as JSON.
    Json,
    /// Text with a title, for ntfy.
    Ntfy,
    /// An incoming webhook of Slack or Mattermost.
    Slack,
    /// A webhook of Discord.
    Discord,
}

/// One `[[alert]]` as it is written.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    name: Option<ShortName>,
    url: Option<String>,
    format: Option<Format>,
    header: Option<String>,
    command: Option<Command>,
    after: Option<Millis>,
}

#[derive(Deserialize)]
#[serde(
    untagged,
    expecting = "write a line for the shell, or a list with a program and its arguments"
)]
enum Command {
    Line(String),
    Words(Vec<String>),
}

/// `[thresholds]`.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Limits {
    disk: Percent,
    memory: Percent,
    temperature: Degrees,
    copy_age: Age,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(try_from = "Value")]
struct Percent(Threshold);

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(try_from = "Value")]
struct Degrees(Threshold);

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(try_from = "Value")]
struct Age(Threshold);

impl AlertSettings {
    /// The thresholds that replace `former`. While the file has a mistake, a threshold that is missing keeps its value.
    pub(crate) fn thresholds(&self, former: Thresholds) -> Thresholds {
        let mut all = Thresholds::from(self.limits);
        for (new, old) in [
            (&mut all.disk, former.disk),
            (&mut all.memory, former.memory),
            (&mut all.temperature, former.temperature),
            (&mut all.copy_age, former.copy_age),
        ] {
            if *new == Threshold::Default && !self.skipped.is_empty() {
                *new = old;
            }
        }
        all
    }
}

impl Target {
    /// A hash that identifies the same target on different boards. It excludes the header, because each board may have
    /// its own token.
    pub(crate) fn id(&self, mesh: &MeshId) -> String {
        let what = match &self.receiver {
            Receiver::Webhook { url, .. } => serde_json::json!([mesh, url.as_str()]),
            Receiver::Command { program, arguments } => {
                serde_json::json!([mesh, program, arguments])
            }
        };
        blake3::hash(what.to_string().as_bytes()).to_hex()[..12].to_owned()
    }

    /// The display name. It reveals nothing of the address.
    pub(crate) fn name(&self, id: &str) -> String {
        let kind = match &self.receiver {
            Receiver::Webhook { format: Format::Json, .. } => "webhook",
            Receiver::Webhook { format: Format::Ntfy, .. } => "ntfy",
            Receiver::Webhook { format: Format::Slack, .. } => "slack",
            Receiver::Webhook { format: Format::Discord, .. } => "discord",
            Receiver::Command { .. } => "command",
        };
        self.name.clone().unwrap_or_else(|| format!("{kind}-{}", &id[..4]))
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (&self.receiver, &other.receiver) {
            (Receiver::Webhook { url, .. }, Receiver::Webhook { url: other, .. }) => url == other,
            (own, other) => own == other,
        }
    }
}

impl std::fmt::Debug for Receiver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Receiver")
    }
}

impl TryFrom<Vec<Target>> for Targets {
    type Error = String;

    fn try_from(all: Vec<Target>) -> Result<Self, String> {
        if all.len() > TARGETS_MAX {
            return Err(format!("a board has at most {TARGETS_MAX} entries [[alert]]"));
        }
        let is_duplicate = |(at, it): (usize, &Target)| {
            all[..at].iter().any(|old| old.is_same(it) || old.name.is_some() && old.name == it.name)
        };
        if all.iter().enumerate().any(is_duplicate) {
            return Err("two entries [[alert]] have the same name, url or command".to_owned());
        }
        Ok(Self(all))
    }
}

impl TryFrom<Entry> for Target {
    type Error = &'static str;

    fn try_from(entry: Entry) -> Result<Self, Self::Error> {
        let command = entry.command.map(|command| match command {
            Command::Line(line) if line.trim().is_empty() => Vec::new(),
            Command::Line(line) => vec!["/bin/sh".to_owned(), "-c".to_owned(), line],
            Command::Words(words) => words,
        });
        let receiver = match (entry.url, command.as_deref()) {
            (Some(url), None) => webhook(&url, entry.format, entry.header.as_deref())?,
            (None, Some(_)) if entry.format.is_some() || entry.header.is_some() => {
                return Err("`format` and `header` belong to a `url`, not to a `command`");
            }
            (None, Some([program, arguments @ ..])) => {
                Receiver::Command { program: program.clone(), arguments: arguments.to_vec() }
            }
            _ => return Err("an alert needs either a `url`, or a `command` with a program"),
        };
        let after = entry.after.map_or(AFTER, |Millis(ms)| Duration::from_millis(ms.into()));
        if after < AFTER_MIN {
            return Err("`after` is at least \"1s\"");
        }
        Ok(Self { name: entry.name.map(|it| it.to_string()), receiver, after })
    }
}

fn webhook(
    url: &str,
    format: Option<Format>,
    header: Option<&str>,
) -> Result<Receiver, &'static str> {
    let url = Url::parse(url).ok().filter(|it| matches!(it.scheme(), "http" | "https"));
    let url =
        url.ok_or("the `url` of an alert is an address that begins with https:// or http://")?;
    let format = format.unwrap_or(match url.host_str() {
        Some("hooks.slack.com") => Format::Slack,
        Some("discord.com" | "discordapp.com") => Format::Discord,
        Some(host) if host.starts_with("ntfy.") => Format::Ntfy,
        _ => Format::Json,
    });
    let parse = |line: &str| {
        let (name, value) = line.split_once(':')?;
        let mut value = HeaderValue::from_str(value.trim()).ok()?;
        value.set_sensitive(true);
        Some((name.trim().parse().ok()?, value))
    };
    let wrong = "a `header` is one line such as \"Authorization: Bearer TOKEN\"";
    let header = header.map(|line| parse(line).ok_or(wrong)).transpose()?;
    Ok(Receiver::Webhook { url, format, header })
}

impl From<Limits> for Thresholds {
    fn from(limits: Limits) -> Self {
        let mut all = Self::default();
        (all.disk, all.memory) = (limits.disk.0, limits.memory.0);
        (all.temperature, all.copy_age) = (limits.temperature.0, limits.copy_age.0);
        all
    }
}

impl TryFrom<Value> for Percent {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        number(&value, "%", 100.0).map(Self).ok_or("write a percentage from 1 to 100, or \"off\"")
    }
}

impl TryFrom<Value> for Degrees {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        number(&value, "°C", 150.0)
            .map(Self)
            .ok_or("write degrees Celsius from 1 to 150, or \"off\"")
    }
}

impl TryFrom<Value> for Age {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        match value.as_str().map(|text| (text, text.parse())) {
            Some(("off", _)) => Ok(Self(Threshold::Off)),
            Some((_, Ok(Millis(ms @ 1000..)))) => Ok(Self(Threshold::At(f64::from(ms) / 1000.0))),
            _ => Err("write a time of at least a second, such as \"15m\", or \"off\""),
        }
    }
}

/// A number from 1 to `max`, with or without its unit.
fn number(value: &Value, unit: &str, max: f64) -> Option<Threshold> {
    let number = match value {
        Value::String(text) if text == "off" => return Some(Threshold::Off),
        Value::String(text) => text.trim_end_matches(|it| unit.contains(it)).trim().parse().ok()?,
        Value::Integer(number) => i32::try_from(*number).ok()?.into(),
        other => other.as_float()?,
    };
    (1.0..=max).contains(&number).then_some(Threshold::At(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_entry_is_refused_without_its_secret() {
        for wrong in [
            "",
            "url = 'ftp://example.org/s3cret'",
            "url = 'https://example.org/s3cret'\ncommand = ['true']",
            "url = 'https://example.org/'\nheader = 's3cret'",
            "url = 'https://example.org/'\nheader = \"A: s3cret\\r\\nB: c\"",
            "url = 'https://example.org/s3cret'\nafter = '0s'",
            "command = []",
            "command = ' '",
        ] {
            let error = toml::from_str::<Target>(wrong).unwrap_err();
            assert!(!error.message().contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn a_command_may_be_a_line_for_the_shell() {
        let read = |command| toml::from_str::<Target>(&format!("command = {command}")).unwrap();
        assert_eq!(read("'mail root'"), read("['/bin/sh', '-c', 'mail root']"));
    }

    #[test]
    fn thresholds_are_read_as_people_write_them() {
        let read = |text| toml::from_str::<Limits>(text).map(Thresholds::from);
        let all =
            read("disk = '85 %'\nmemory = 'off'\ntemperature = '70C'\ncopy_age = '2m'").unwrap();
        let expected =
            [Threshold::At(85.0), Threshold::Off, Threshold::At(70.0), Threshold::At(120.0)];
        assert_eq!([all.disk, all.memory, all.temperature, all.copy_age], expected);
        for wrong in ["disk = 0.9", "memory = 101", "temperature = nan", "copy_age = 5"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
