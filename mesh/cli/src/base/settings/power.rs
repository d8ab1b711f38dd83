//! `[power]` in `hedgerow.toml`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hedgerow::orders::Millis;
use hedgerow_core::base::bounded::List;
use hedgerow_core::trust::power::{PowerAbilities, SWITCHED_MAX, Switched};
use serde::Deserialize;
use toml::Value;

use crate::base::hook::Line;
use crate::base::names::ShortName;

/// Users filter the log by this name.
const LOG_TARGET: &str = "hedgerow::power::settings";
/// The master lets the next board try after 40 s.
const HOOK_TIMEOUT_MAX: Duration = Duration::from_secs(35);
/// A board that only restarts is down for some seconds.
const CYCLE_AFTER_MIN_S: u32 = 5;
const SPAN_MIN: Duration = Duration::from_millis(100);

/// Only one program can open a watchdog.
pub(crate) const WATCHDOG_BUSY: &str = "another program uses it, usually systemd. Write `RuntimeWatchdogSec=off` \
    below `[Manager]` in /etc/systemd/system.conf.d/99-hedgerow.conf, and reboot";

/// The hooks, devices and timers of the table `[power]`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Power {
    pub(crate) suspend: Option<Line>,
    pub(crate) sleep_after: Wait,
    idle_cpu: Percent,
    pub(crate) wake_on_lan: Option<Card>,
    cycle_after: Wait,
    pub(crate) hook_timeout: Span,
    pub(crate) heartbeat: Option<Line>,
    pub(crate) watchdog: Option<PathBuf>,
    pub(crate) heartbeat_every: Span,
    pub(crate) shutdown_notice: Option<Line>,
    pub(crate) shutdown: Option<Line>,
    pub(crate) of: BTreeMap<ShortName, Other>,
}

/// `[power.of.NAME]`: how this board switches another one.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Other {
    pub(crate) on: Option<Line>,
    pub(crate) cycle: Option<Line>,
}

/// A delay in seconds, or "off".
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "Value")]
pub(crate) struct Wait(pub(crate) Option<u32>);

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "Value")]
pub(crate) struct Span(pub(crate) Duration);

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "Value")]
struct Percent(u8);

/// A network card.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "String")]
pub(crate) enum Card {
    Address([u8; 6]),
    Named(String),
}

impl Default for Power {
    fn default() -> Self {
        Self {
            suspend: None,
            sleep_after: Wait(Some(60)),
            idle_cpu: Percent(25),
            wake_on_lan: None,
            cycle_after: Wait(Some(120)),
            hook_timeout: Span(Duration::from_secs(30)),
            heartbeat: None,
            watchdog: None,
            heartbeat_every: Span(Duration::from_secs(5)),
            shutdown_notice: None,
            shutdown: None,
            of: BTreeMap::new(),
        }
    }
}

impl Power {
    /// Checks the rules that involve several keys.
    ///
    /// # Errors
    /// A rule is violated. The message says what to change.
    pub(crate) fn check(&self) -> Result<(), String> {
        let idle = self.of.iter().find(|(_, it)| it.on.is_none() && it.cycle.is_none());
        Err(if let Some((name, _)) = idle {
            format!("`[power.of.{name}]` needs `on`, `cycle` or both")
        } else if self.of.len() > SWITCHED_MAX {
            format!(
                "one board switches at most {SWITCHED_MAX} others: give the rest to another one"
            )
        } else if self.shutdown_notice.is_some() != self.shutdown.is_some() {
            "give both `shutdown_notice` and `shutdown` under `[power]`, or neither".to_owned()
        } else if self.hook_timeout.0 > HOOK_TIMEOUT_MAX {
            format!("`hook_timeout` is at most \"{}s\"", HOOK_TIMEOUT_MAX.as_secs())
        } else if self.cycle_after.0.is_some_and(|it| it < CYCLE_AFTER_MIN_S) {
            format!("`cycle_after` is at least \"{CYCLE_AFTER_MIN_S}s\", or \"off\"")
        } else if self.watchdog.as_ref().is_some_and(|it| it.is_relative()) {
            "`watchdog` is an absolute path, such as \"/dev/watchdog\"".to_owned()
        } else {
            return Ok(());
        })
    }

    /// Warnings about devices and boards that these settings name, but that do not exist. Without `members`, boards are
    /// not checked.
    pub(crate) fn warnings(&self, members: &[String]) -> Vec<String> {
        let card = self.wake_on_lan.as_ref().and_then(|it| it.address().err());
        // Opening the device would start its timer.
        let watchdog = self.watchdog.as_ref().and_then(|path| {
            let why = match rustix::fs::access(path, rustix::fs::Access::WRITE_OK) {
                Err(error) => error.to_string(),
                Ok(()) => {
                    is_open_in(Path::new("/proc/1"), path).then_some(WATCHDOG_BUSY)?.to_owned()
                }
            };
            Some(format!("`watchdog`: cannot write to {}: {why}", path.display()))
        });
        let names = self.of.keys().map(ToString::to_string);
        let unknown = names.filter(|name| !members.is_empty() && !members.contains(name));
        let unknown = unknown.map(|name| {
            format!(
                "`[power.of.{name}]`: no board has this name; `hedgerow nodes` lists the boards"
            )
        });
        card.into_iter().chain(watchdog).chain(unknown).collect()
    }

    /// The power features that this board announces to the mesh.
    pub(crate) fn abilities(&self) -> PowerAbilities {
        let switched = |(name, it): (&ShortName, &Other)| {
            Switched::new(&name.to_string(), it.on.is_some(), it.cycle.is_some())
        };
        let mut all = PowerAbilities::default();
        (all.can_sleep, all.sleep_after_s) = (self.suspend.is_some(), self.sleep_after.0);
        (all.idle_percent, all.cycle_after_s) = (self.idle_cpu.0, self.cycle_after.0);
        // The board must join its mesh even if the network card is missing.
        let address = |card: &Card| {
            card.address().inspect_err(|why| tracing::error!(target: LOG_TARGET, "{why}")).ok()
        };
        all.wake_mac = self.wake_on_lan.as_ref().and_then(address);
        all.switches = List::capped(self.of.iter().map(switched));
        all
    }
}

/// Whether systemd, or another first process that is not this program, has a device open.
fn is_open_in(process: &Path, device: &Path) -> bool {
    // The first watchdog has two names.
    let plain = |path: &Path| path.to_string_lossy().replace("/dev/watchdog0", "/dev/watchdog");
    let is_own = std::fs::read_link(process.join("exe")).ok() == std::env::current_exe().ok();
    let files = std::fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
    let mut targets = files.filter_map(|it| std::fs::read_link(it.path()).ok());
    !is_own && targets.any(|it| plain(&it) == plain(device))
}

impl Card {
    /// The name of the network interface.
    pub(crate) fn name(&self) -> Option<String> {
        let address = self.address().ok()?;
        let names = std::fs::read_dir("/sys/class/net").ok()?.flatten();
        // A bridge has the address of its card.
        let cards = names.filter(|it| it.path().join("device").exists());
        let mut names = cards.filter_map(|it| it.file_name().into_string().ok());
        names.find(|name| Self::Named(name.clone()).address() == Ok(address))
    }

    fn address(&self) -> Result<[u8; 6], String> {
        let name = match self {
            Self::Address(address) => return Ok(*address),
            Self::Named(name) => name,
        };
        let text = std::fs::read_to_string(format!("/sys/class/net/{name}/address"));
        text.ok().and_then(|text| mac_in(text.trim())).ok_or_else(|| {
            format!("`wake_on_lan`: there is no Ethernet card {name}; `ip link` lists the cards")
        })
    }
}

/// A number instead of a text gets the same advice as a wrong text.
fn text_of(value: Value) -> String {
    match value {
        Value::String(text) => text,
        other => other.to_string(),
    }
}

fn mac_in(text: &str) -> Option<[u8; 6]> {
    let byte = |pair: &str| u8::from_str_radix(pair, 16).ok().filter(|_| pair.len() == 2);
    let bytes: Vec<u8> = text.split(':').map(byte).collect::<Option<_>>()?;
    bytes.try_into().ok().filter(|mac| *mac != [0; 6])
}

impl TryFrom<String> for Card {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let is_name = (1..16).contains(&text.len()) && !text.contains([':', '/', ' ']);
        let card = mac_in(&text).map(Self::Address).or(is_name.then_some(Self::Named(text)));
        card.ok_or("write the name of a network card, such as \"eth0\", or its address, such as \"02:00:5e:10:00:01\"")
    }
}

impl TryFrom<Value> for Span {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        let text = text_of(value);
        let Millis(ms) = Millis::try_from(text).map_err(|error| error.to_string())?;
        let span = Some(Duration::from_millis(ms.into())).filter(|it| *it >= SPAN_MIN);
        span.map(Self).ok_or_else(|| format!("write at least \"{}ms\"", SPAN_MIN.as_millis()))
    }
}

impl TryFrom<Value> for Wait {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        let text = text_of(value);
        if text == "off" {
            return Ok(Self(None));
        }
        match Millis::try_from(text).map_err(|error| format!("{error}, or \"off\""))? {
            Millis(..1000) => Err("write at least \"1s\", or \"off\"".to_owned()),
            Millis(ms) => Ok(Self(Some(ms.div_ceil(1000)))),
        }
    }
}

impl TryFrom<Value> for Percent {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        let text = text_of(value);
        let number = text.strip_suffix('%').and_then(|it| it.trim().parse().ok());
        number.filter(|it| *it <= 100).map(Self).ok_or("write a percentage from \"0%\" to \"100%\"")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Power, String> {
        let power: Power = toml::from_str(text).map_err(|error| error.message().to_owned())?;
        power.check().map(|()| power)
    }

    #[test]
    fn each_error_says_what_to_write() {
        for (text, message) in [
            ("suspend = ' '", "a command for the shell"),
            ("sleep_after = '0s'", "at least \"1s\""),
            ("sleep_after = 'never'", "or \"off\""),
            ("sleep_after = 60", "has no unit"),
            ("idle_cpu = 0.25", "a percentage"),
            ("idle_cpu = '101%'", "a percentage"),
            ("wake_on_lan = '02:00:5e'", "such as \"eth0\""),
            ("wake_on_lan = '../eth0'", "such as \"eth0\""),
            ("cycle_after = '1s'", "at least \"5s\""),
            ("hook_timeout = '2m'", "at most \"35s\""),
            ("heartbeat_every = '1ms'", "at least \"100ms\""),
            ("watchdog = 'dog'", "an absolute path"),
            ("shutdown_notice = 'true'", "give both"),
            ("[of.pi-3]", "needs `on`"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(message), "{text}: {error}");
        }
    }

    #[test]
    fn a_missing_device_or_board_causes_a_warning() {
        let text =
            "wake_on_lan = 'eht0'\nwatchdog = '/no/dog'\nof.pi3.on = 'true'\nof.pi-4.on = 'true'";
        let warnings = read(text).unwrap().warnings(&["pi-3".to_owned(), "pi-4".to_owned()]);
        assert_eq!(warnings.len(), 3, "{warnings:?}");
        for (warning, named) in warnings.iter().zip(["eht0", "/no/dog", "pi3"]) {
            assert!(warning.contains(named), "{warning}");
        }
    }

    #[test]
    fn a_watchdog_that_the_first_process_holds_is_noticed() {
        let device = tempfile::NamedTempFile::new().unwrap();
        let mut holder = std::process::Command::new("sleep");
        let mut holder = holder.arg("99").stdin(device.reopen().unwrap()).spawn().unwrap();
        let process = PathBuf::from(format!("/proc/{}", holder.id()));
        let found = [device.path(), Path::new("/dev/watchdog")].map(|it| is_open_in(&process, it));
        holder.kill().and_then(|()| holder.wait()).unwrap();
        assert_eq!(found, [true, false]);
    }

    #[test]
    fn the_examples_of_the_guide_are_valid() {
        #[derive(Deserialize)]
        struct File {
            power: Power,
        }
        let guide = hedgerow_testkit::read_page("docs/reference/power.md");
        let examples = guide.split("```toml\n").skip(1).filter_map(|it| it.split("```").next());
        let checked = examples.map(|it| toml::from_str::<File>(it).unwrap().power.check().unwrap());
        assert!(checked.count() >= 5);
    }
}
