//! Runs the hooks and feeds the watchdog that the settings under `[power]` name.
//!
//! The core decides which board sleeps, wakes or is cycled. This module only runs programs and reports their failures.

mod heartbeat;

use std::sync::Arc;
use std::time::Duration;

use hedgerow::net::Client;
use hedgerow_core::interface::io::Command;
use hedgerow_core::interface::power::{Hook, PowerEvent, Switch};
use hedgerow_sys::tasks::SpawnTask as _;
use tokio::sync::RwLock;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use self::heartbeat::Watchdog;
use crate::base::hook::HookError;
use crate::base::settings::power::Power;

/// Users filter the log by this name.
const LOG_TARGET: &str = "hedgerow::power";
/// The time between two measurements of the processors.
const MEASURE_INTERVAL: Duration = Duration::from_secs(2);
/// How often the power features are announced. The network of this board may come up late, or change.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(30);
/// The pause before the hook `shutdown_notice` is run again.
const NOTICE_POLL_INTERVAL: Duration = Duration::from_secs(1);

const ETHTOOL_TIMEOUT: Duration = Duration::from_secs(3);

/// The background tasks for `[power]`. They end when this value is dropped.
pub(crate) struct PowerTasks {
    settings: Arc<Power>,
    watchdog: Option<Arc<Watchdog>>,
    /// Each hook that switches another board shares this lock while it runs.
    switching: Arc<RwLock<()>>,
    _tasks: JoinSet<()>,
}

impl PowerTasks {
    pub(crate) fn start(settings: Power, node: &Client) -> Self {
        let (settings, mut tasks) = (Arc::new(settings), JoinSet::new());
        let switching = Arc::new(RwLock::new(()));
        if settings.suspend.is_some() || !settings.of.is_empty() || settings.wake_on_lan.is_some() {
            tasks.spawn_boxed(run_hooks(settings.clone(), node.clone(), switching.clone()));
        }
        if settings.suspend.is_some() && settings.sleep_after.0.is_some() {
            tasks.spawn_boxed(measure(node.clone()));
        }
        let (every, client) = (settings.heartbeat_every.0, node.clone());
        // A node that hangs never returns from this request.
        let is_responsive = move || {
            let node = client.clone();
            async move { node.ask(Command::Revocations).await.is_ok() }
        };
        let watchdog = settings.watchdog.clone().map(|path| Arc::new(Watchdog::new(path)));
        if let Some(watchdog) = watchdog.clone() {
            let feed = move || std::future::ready(watchdog.feed());
            tasks.spawn_boxed(heartbeat::beat(every, is_responsive.clone(), feed));
        }
        if let Some(line) = settings.heartbeat.clone() {
            let limit = settings.hook_timeout.0;
            let run = move || {
                let line = line.clone();
                async move { line.run(None, Some(limit)).await.map_err(|it| it.of("heartbeat")) }
            };
            tasks.spawn_boxed(heartbeat::beat(every, is_responsive, run));
        }
        Self { settings, watchdog, switching, _tasks: tasks }
    }

    /// Returns when the hook `shutdown_notice` reports that the power is about to fail.
    pub(crate) async fn notice(&self) {
        let Some(line) = &self.settings.shutdown_notice else {
            return std::future::pending().await;
        };
        let mut failures = heartbeat::FailureLog::default();
        loop {
            match line.run(None, None).await {
                Ok(()) => return,
                Err(HookError::Failed(status)) if status.code() == Some(1) => {
                    failures.record(Ok(()))
                }
                Err(error) => failures.record(Err(error.of("shutdown_notice"))),
            }
            sleep(NOTICE_POLL_INTERVAL).await;
        }
    }

    /// Runs the hook `shutdown`.
    pub(crate) async fn shut_down(&self) {
        let Some(line) = &self.settings.shutdown else { return };
        if let Err(error) = line.run(None, Some(self.settings.hook_timeout.0)).await {
            tracing::error!(target: LOG_TARGET, "{}", error.of("shutdown"));
        }
    }

    /// Waits for the hooks that switch other boards. One that is killed between off and on would leave its board off.
    pub(crate) async fn finish(self) {
        let switching = self.switching.clone();
        let _exclusive = switching.write().await;
        drop(self);
    }

    /// The agent stops on purpose, so the watchdog must not reset the board.
    pub(crate) fn disarm(&self) {
        self.watchdog.iter().for_each(|watchdog| watchdog.disarm());
    }
}

async fn run_hooks(settings: Arc<Power>, node: Client, switching: Arc<RwLock<()>>) {
    let (mut switches, mut running) = (node.switches(), JoinSet::new());
    let (abilities, mut ticks) = (settings.abilities(), interval(ANNOUNCE_INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                node.report_power(PowerEvent::Abilities(abilities.clone())).await;
            }
            switch = switches.recv() => match switch {
                // The table has one command for each board, so these are few.
                Ok(switch) => {
                    let (settings, node, switching) = (settings.clone(), node.clone(), switching.clone());
                    running.spawn_boxed(async move {
                        // The hook `suspend` may wait for the end of this agent.
                        let _held = if switch.how == Hook::Suspend { None } else { Some(switching.read().await) };
                        run_hook(settings, node, switch).await;
                    });
                }
                Err(RecvError::Lagged(_)) => {}
                Err(RecvError::Closed) => return,
            },
            Some(_) = running.join_next() => {}
        }
    }
}

async fn run_hook(settings: Arc<Power>, node: Client, Switch { task, board, how, .. }: Switch) {
    let other = settings.of.iter().find(|(name, _)| name.to_string() == board).map(|(_, it)| it);
    let (key, line) = match how {
        Hook::Suspend => ("suspend", settings.suspend.as_ref()),
        Hook::On => ("on", other.and_then(|it| it.on.as_ref())),
        Hook::Cycle => ("cycle", other.and_then(|it| it.cycle.as_ref())),
        Hook::MagicPacket { .. } => return,
    };
    let Some(line) = line else { return };
    let card = settings.wake_on_lan.as_ref().filter(|_| how == Hook::Suspend);
    if let Some(card) = card.and_then(|it| it.name())
        && let Err(why) = enable_wake_on_lan(&card).await
    {
        tracing::warn!(target: LOG_TARGET, "cannot enable Wake-on-LAN on {card}, so this board may not wake: ethtool: {why}");
    }
    tracing::info!(target: LOG_TARGET, "running the hook `{key}` for {board}");
    if let Err(error) = line.run(Some(&board), Some(settings.hook_timeout.0)).await {
        node.report_power(PowerEvent::Failed { task, why: error.of(key) }).await;
    }
}

/// Many cards forget this setting at a reboot.
async fn enable_wake_on_lan(card: &str) -> Result<(), String> {
    let mut ethtool = tokio::process::Command::new("ethtool");
    let ended = ethtool.args(["-s", card, "wol", "g"]).kill_on_drop(true).output();
    let ended = tokio::time::timeout(ETHTOOL_TIMEOUT, ended).await.map_err(|it| it.to_string())?;
    let output = ended.map_err(|it| it.to_string())?;
    let why = || String::from_utf8_lossy(&output.stderr).trim().to_owned();
    output.status.success().then_some(()).ok_or_else(why)
}

/// Tells the node how busy the processors are.
async fn measure(node: Client) {
    let read = || ticks(&std::fs::read_to_string("/proc/stat").ok()?);
    let mut before = read();
    loop {
        sleep(MEASURE_INTERVAL).await;
        let now = read();
        let percent = before.zip(now).and_then(|((busy, all), (busy_now, all_now))| {
            (busy_now.saturating_sub(busy) * 100).checked_div(all_now.saturating_sub(all))
        });
        before = now;
        // If the load cannot be measured, the board counts as busy.
        let percent = percent.and_then(|it| u8::try_from(it).ok()).map_or(100, |it| it.min(100));
        node.report_power(PowerEvent::Used(percent)).await;
    }
}

/// The busy ticks and all ticks in `/proc/stat`. Waiting for the disk counts as busy.
fn ticks(stat: &str) -> Option<(u64, u64)> {
    const IDLE: usize = 3;
    const WITHOUT_GUESTS: usize = 8;
    let line = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace();
    let ticks: Vec<u64> =
        line.take(WITHOUT_GUESTS).map(|it| it.parse().ok()).collect::<Option<_>>()?;
    let all = ticks.iter().sum::<u64>();
    Some((all - ticks.get(IDLE)?, all))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_idle_ticks_are_not_busy() {
        assert_eq!(super::ticks("cpu  10 1 5 80 4 0 0 0 7 0\ncpu0 1"), Some((20, 100)));
        assert_eq!(super::ticks("cpu  10 x"), None);
    }
}
