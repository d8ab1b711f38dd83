//! Decides whether a service is really up, for trials, drills and rolling updates.
//!
//! A service consists of [`Part`]s: its containers, or its one process. The agent and the supervisor of containers observe
//! them. This module has the rules and the time limits, and does no input or output.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hedgerow_core::service::containers::START_MS_MIN;
use hedgerow_core::service::exit::Exit;
use serde::{Deserialize, Serialize};

use crate::sockets::Listener;

/// All parts must stay up for this time.
const STEADY: Duration = Duration::from_secs(2);
/// How long a part without any sign is observed. Clients wait meanwhile.
const SILENT: Duration = Duration::from_secs(30);
/// How long a port is awaited that the part may not use at all: a worker often has the image of a web server.
const EXPOSED: Duration = Duration::from_secs(60);
/// How long the end of a part is awaited that may also be meant to keep running.
const NOT_RESTARTED: Duration = Duration::from_secs(240);
/// A required sign must come within this time after the start period.
const LATE_MAX: Duration = Duration::from_secs(120);
/// A one-shot container must end within this time after the start period.
const TASK_MAX: Duration = Duration::from_secs(3600);

/// What is known about one container or process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Part {
    /// The subject of a sentence, such as `container db`.
    pub name: String,
    /// What it shows at present.
    pub sign: Sign,
    /// How it has ended, if it ever did so unexpectedly.
    pub crash: Option<String>,
    /// The time that its file gives it to start, milliseconds. 0: none is given.
    pub start_ms: u64,
}

/// Whether a part is up, or what is missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Sign {
    /// It has passed its check, listens on its port, or has done its work.
    Up,
    /// It waits for its start, or for something that has a time limit of its own.
    Waits,
    /// It has not passed the check that this text names.
    Unchecked(String),
    /// It listens on none of its published ports. This is the first one.
    Closed(u16),
    /// It runs, and another part waits for its end.
    Task,
    /// It listens on none of the ports that it only declares.
    Exposed,
    /// It has no sign, and is never restarted. So it is probably a one-shot container.
    NotRestarted,
    /// It runs, and has no check and no port.
    Silent,
}

/// Follows one run of a service.
#[derive(Debug, Default)]
pub struct Judge {
    /// When each part was first seen, and whether it waited then.
    seen: BTreeMap<(String, bool), Instant>,
    /// Since when no required sign is missing.
    up_since: Option<Instant>,
    /// Since when nothing is left to observe.
    steady_since: Option<Instant>,
}

impl Judge {
    /// Call it repeatedly, with all parts. Returns since when the service is up. None: that is not decided yet.
    ///
    /// # Errors
    /// The service has failed.
    pub fn decide(&mut self, now: Instant, parts: &[Part]) -> Result<Option<Instant>, Exit> {
        let start_ms = parts.iter().map(|it| it.start_ms).fold(START_MS_MIN, u64::max);
        for part in parts {
            let seen =
                *self.seen.entry((part.name.clone(), part.sign == Sign::Waits)).or_insert(now);
            part.check(now - seen, Duration::from_millis(start_ms))?;
        }
        if parts.iter().any(|it| it.sign.is_missing()) {
            (self.up_since, self.steady_since) = (None, None);
            return Ok(None);
        }
        // A migration can begin only when its database is up, so the observation begins then.
        let up_since = *self.up_since.get_or_insert(now);
        let is_observed = parts.iter().all(|it| now - up_since >= it.observation());
        self.steady_since = is_observed.then(|| self.steady_since.unwrap_or(now));
        Ok(self.steady_since.filter(|since| now - *since >= STEADY).map(|_| up_since))
    }
}

impl Part {
    /// A part that has not crashed, and has no start period.
    pub fn new(name: impl Into<String>, sign: Sign) -> Self {
        Self { name: name.into(), sign, crash: None, start_ms: 0 }
    }

    /// Fails if the part has crashed, or is too late.
    fn check(&self, age: Duration, start_period: Duration) -> Result<(), Exit> {
        let name = &self.name;
        if let Some(how) = &self.crash {
            return Err(Exit::Error { why: format!("{name} has crashed ({how})") });
        }
        let (missing, late_max) = match &self.sign {
            Sign::Waits => ("start".to_owned(), TASK_MAX * 2),
            Sign::Task => ("end".to_owned(), TASK_MAX),
            Sign::Unchecked(check) => (format!("pass {check}"), LATE_MAX),
            Sign::Closed(port) => (format!("listen on port {port}"), LATE_MAX),
            Sign::Up | Sign::Exposed | Sign::NotRestarted | Sign::Silent => return Ok(()),
        };
        let limit = start_period.saturating_add(late_max);
        if age <= limit {
            return Ok(());
        }
        let advice =
            "If that is normal, give it a health check of its own, or a longer start period";
        let why = format!("{name} did not {missing} within {} s. {advice}", limit.as_secs());
        Err(Exit::Unhealthy { why })
    }

    /// For how long the part must run without a crash, in place of a sign.
    fn observation(&self) -> Duration {
        let usual = match self.sign {
            Sign::Silent => SILENT,
            Sign::Exposed => EXPOSED,
            Sign::NotRestarted => NOT_RESTARTED,
            _ => return Duration::ZERO,
        };
        if self.start_ms > 0 { Duration::from_millis(self.start_ms) } else { usual }
    }
}

impl Sign {
    /// The sign of a part without a health check. One port is enough, because many files publish ports of unused features.
    pub fn of_ports(published: &[u16], exposed: &[u16], open: &[Listener]) -> Self {
        let is_open = |ports: &[u16]| open.iter().any(|it| ports.contains(&it.port));
        match (published, exposed) {
            ([first, ..], _) if !is_open(published) => Self::Closed(*first),
            ([], [_, ..]) if !is_open(exposed) => Self::Exposed,
            // A client of UDP looks like a server.
            ([], []) if !open.iter().any(|it| it.is_tcp) => Self::Silent,
            _ => Self::Up,
        }
    }

    /// Whether the service cannot be up while a part shows this.
    pub fn is_missing(&self) -> bool {
        matches!(self, Self::Waits | Self::Unchecked(_) | Self::Closed(_) | Self::Task)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second in which the judge decides, and the failure if there is one.
    fn verdict(parts_at: impl Fn(u64) -> Vec<Part>) -> (u64, String) {
        let (mut judge, began) = (Judge::default(), Instant::now());
        let at = |second| match judge.decide(began + Duration::from_secs(second), &parts_at(second))
        {
            Ok(up) => up.map(|_| (second, String::new())),
            Err(exit) => Some((second, exit.to_string())),
        };
        (0..10_000).find_map(at).unwrap()
    }

    fn up_at(second: u64, now: u64, before: Sign) -> Part {
        Part::new("app", if now < second { before } else { Sign::Up })
    }

    #[test]
    fn a_migration_that_fails_after_seconds_never_passes() {
        for sign in [Sign::Silent, Sign::Exposed, Sign::NotRestarted, Sign::Task, Sign::Closed(80)]
        {
            let (second, why) = verdict(|now| {
                let crash = (now >= 115).then(|| "exit code 1".to_owned());
                let migration = Part { crash, ..Part::new("migration", sign.clone()) };
                vec![up_at(100, now, Sign::Closed(5432)), migration]
            });
            assert_eq!(second, 115, "{sign:?}");
            assert!(why.contains("migration has crashed (exit code 1)"), "{why}");
        }
    }

    #[test]
    fn a_sign_ends_the_wait_and_long_migrations_get_their_time() {
        let passes = |second| (second, String::new());
        assert_eq!(verdict(|now| vec![up_at(1, now, Sign::Exposed)]), passes(3));
        assert_eq!(verdict(|_| vec![Part::new("app", Sign::Silent)]), passes(32));
        assert_eq!(verdict(|now| vec![up_at(3000, now, Sign::Task)]), passes(3002));
        let slow = |now| vec![Part { start_ms: 900_000, ..up_at(1000, now, Sign::Closed(80)) }];
        assert_eq!(verdict(slow), passes(1002));
        let after_others = |now| if now < 500 { Sign::Waits } else { Sign::Closed(80) };
        assert_eq!(verdict(|now| vec![up_at(600, now, after_others(now))]), passes(602));
    }

    #[test]
    fn one_published_port_must_open() {
        let open = [Listener { port: 80, is_tcp: true, is_loopback: false }];
        assert_eq!(Sign::of_ports(&[443, 80], &[], &open), Sign::Up);
        assert_eq!(Sign::of_ports(&[], &[443], &open), Sign::Exposed);
        let (_, why) = verdict(|_| vec![Part::new("app", Sign::of_ports(&[443], &[80], &open))]);
        assert!(why.contains("app did not listen on port 443 within 240 s"), "{why}");
    }
}
