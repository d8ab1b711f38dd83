//! `hedgerow up`: the daemon, in the foreground.
//!
//! Starts the node and the control socket, and waits until a signal comes, the board leaves its mesh, or the node halts.
//! Logs go to standard error. Standard output gets one message when the node has started.

use std::io::IsTerminal as _;
use std::pin::pin;
use std::time::{Duration, Instant};

use hedgerow::federation::Federation;
use hedgerow::mesh::DaemonControl;
use hedgerow::net::{Client, Home, Node, Observed};
use hedgerow::workload::memory;
use hedgerow_core::interface::io::Event;
use hedgerow_core::interface::power::PowerEvent;
use rustix::fs::Mode;
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal, umask};
use tokio::time::{sleep, timeout};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::MakeExt as _;
use tracing_subscriber::fmt::format::debug_fn;

use crate::base::context::Context;
use crate::base::exit::{self, Exit, Failure, Outcome};
use crate::base::output::{self, Running};
use crate::base::runtime::runtime_failure;
use crate::base::settings::flags::UpArgs;
use crate::base::{folder, settings, text};
use crate::daemon::log_output::LogOutput;
use crate::daemon::power::PowerTasks;
use crate::daemon::signals::{Signals, is_shutdown};
use crate::daemon::unattended::{TicketFiles, until_new_ticket};
use crate::daemon::{alerts, gateway, launcher, pulls, systemd};
use crate::operations::join;
use crate::web;

/// Users filter the log by this name.
const LOG_TARGET: &str = "hedgerow::up";
/// How long the network may take to close its connections.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// The time in which gossip leaves this board. A board without a role would stop before that.
const GOSSIP_DELAY: Duration = Duration::from_millis(500);
/// How often a board that has left checks whether its services have ended, and the pause between two checks.
const RELEASE_TRIES: u32 = 40;
const RELEASE_PAUSE: Duration = Duration::from_millis(500);
/// QUIC keeps the socket of a stopped node until its last connection has ended. This is longer than their idle timeout.
const REBIND_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs the board until it ends.
///
/// # Errors
/// The board does not start, or it halted. Each reason has its own exit code.
pub(crate) async fn up(context: &Context, mut flags: UpArgs) -> Outcome {
    // Other users must not read the files of this process.
    umask(Mode::RWXG | Mode::RWXO);
    end_with_parent(launcher::parent().or(flags.parent))?;
    log_to_stderr(context.verbose)?;
    // Before the node starts, so that every signal has a handler.
    let mut signals = Signals::new()?;
    memory::lower_oom_score();
    if launcher::is_needed(&context.home) {
        return launcher::run(&context.home, &mut signals).await;
    }
    memory::lock_heap();
    // A witness uses a small part of the program, and is a guest on its computer.
    if !Home::at(&context.home).is_witness() {
        memory::lock_program(|error| {
            tracing::info!(target: LOG_TARGET, %error, "the program is not locked in memory, so a slow disk can delay leases: run it as root, or raise `ulimit -l`");
        });
    }
    if launcher::parent().is_some() {
        // Otherwise `top` and the journal would show the file name of the update slot.
        let _ = std::fs::write("/proc/self/comm", "hedgerow");
    }
    // A recording holds one run of the agent, and an earlier agent has used the file.
    flags.record.take_if(|file| launcher::is_repeated() && file.exists());
    let mut files = TicketFiles::new(flags.ticket_files.clone());
    let mut stopped_at: Option<Instant> = None;
    loop {
        join::clone::finish(&Home::at(&context.home))?;
        if files.can_wait() {
            let home = Home::open(&context.home)?;
            tokio::select! {
                name = signals.next() => {
                    tracing::info!(target: LOG_TARGET, signal = name, "stopping");
                    return Ok(());
                }
                ready = files.wait_for_mesh(&home) => ready?,
            }
        }
        match serve(context, &mut flags, &mut signals, &mut files).await {
            Ok(true) => (stopped_at, flags.record) = (Some(Instant::now()), None),
            Err(failure) if may_be_own_socket(&failure, stopped_at.map(|at| at.elapsed())) => {
                if timeout(RELEASE_PAUSE, signals.next()).await.is_ok() {
                    return Ok(());
                }
            }
            end => return end.map(drop),
        }
    }
}

/// Whether the previous node of this process may still hold the port.
fn may_be_own_socket(failure: &Failure, since_stop: Option<Duration>) -> bool {
    failure.exit == Exit::Listen && since_stop.is_some_and(|it| it < REBIND_TIMEOUT)
}

/// Runs the board once. Returns whether it should start again.
async fn serve(
    context: &Context,
    flags: &mut UpArgs,
    signals: &mut Signals,
    files: &mut TicketFiles,
) -> Outcome<bool> {
    // Checked before the folder is created or changed, because it may be the wrong one.
    if let Some((code, why)) = folder::not_ready(&context.home) {
        return Err(Failure::new(Exit::Failed, code, why));
    }
    let home = Home::open(&context.home)?;
    let ticket = folder::pending_ticket(&home)?;
    let hardware = settings::hardware(&home, flags)?;
    let power = settings::power(&home)?;
    // Before the node starts, so that no published port takes the address.
    let api = bind_api(context, &home, flags)?;
    let settings = settings::resolve(&home, flags.clone(), ticket)?;
    for warning in settings::misplaced_labels(&home) {
        tracing::warn!(target: LOG_TARGET, "{warning}");
    }
    let (announce, federation) = (settings.announce.clone(), Federation::default());
    let preset = settings.preset;
    let mut node =
        Node::start_on(hardware, settings, settings::nat(&home)?, Some(launcher::installed()))
            .await?;
    node.client().allow_remote(settings::remote(&home)?).await;
    let control = DaemonControl::start(&home, &node, preset, &federation).map_err(|error| {
        let fault = || exit::fault("make the socket", &home.socket(), &error);
        folder::refuse_if_unfit(&home).err().unwrap_or_else(fault)
    })?;
    let served = api.as_ref().map(|server| server.served.clone());
    let _api = api.map(|server| server.spawn(context.clone())).transpose()?;
    let (alerts, news) = alerts::start(&home, node.client());
    let pulls = pulls::start(context, &node.client(), news);
    let (path, client) = (home.path().to_owned(), node.client());
    let gateway = gateway::start(gateway::Board { home: path, client, announce, federation });
    let power = PowerTasks::start(power, &node.client());
    let end = run(context, &home, (&mut node, &power), signals, files, served).await;
    if join::clone::is_requested(&home) && flags.name.take().is_some() {
        tracing::warn!(target: LOG_TARGET, "this board gets a new name: remove --name or HEDGEROW_NAME before its next start");
    }
    if !matches!(end, Ok(End::Halted(_))) {
        power.disarm();
    }
    drop((alerts, pulls, gateway));
    power.finish().await;
    if !matches!(end, Ok(End::Restart | End::Left { waits: true })) {
        systemd::stopping();
    }
    control.stop().await;
    let (again, left) = match end? {
        End::Halted(failure) => return Err(failure),
        End::Restart => (true, false),
        End::Left { waits } => (waits, true),
        End::Stop => (false, false),
    };
    match timeout(SHUTDOWN_TIMEOUT, node.shutdown()).await {
        Ok(stopped) => stopped?,
        Err(_) => {
            tracing::warn!(target: LOG_TARGET, "the network did not close in time; stopping anyway")
        }
    }
    // After `leave --force`, services run until their leases end.
    let mut tries = if left { RELEASE_TRIES } else { 0 };
    while tries > 0 && !home.release() {
        tries -= 1;
        sleep(RELEASE_PAUSE).await;
    }
    Ok(again)
}

/// None: the API is off, or it is configured in the settings file and cannot start. A board that boots unattended must
/// still join its mesh.
fn bind_api(context: &Context, home: &Home, flags: &UpArgs) -> Outcome<Option<web::Server>> {
    let (Some(address), settings) = settings::web(home.path(), Some(flags))? else {
        return Ok(None);
    };
    let bound = web::Server::bind(context, address, &settings, "--api, or `api` in hedgerow.toml");
    // An agent that already runs in this folder may hold the port. The error of the lock explains that better.
    if bound.is_err() {
        home.lock()?;
    }
    match bound {
        Err(failure) if flags.api.is_none() => {
            tracing::error!(target: LOG_TARGET, "the board starts without the API: {}", failure.message);
            Ok(None)
        }
        bound => bound.map(Some),
    }
}

enum End {
    /// A signal came.
    Stop,
    /// The board has left its mesh. It may wait for another one.
    Left { waits: bool },
    /// There is another ticket to join with.
    Restart,
    /// The node stopped by itself.
    Halted(Failure),
}

async fn run(
    context: &Context,
    home: &Home,
    (node, power): (&mut Node, &PowerTasks),
    signals: &mut Signals,
    files: &mut TicketFiles,
    api: Option<output::Served>,
) -> Outcome<End> {
    let client = node.client();
    let (past, mut live) = client.node_events();
    let waits = files.can_wait();
    let mut monitored = pin!(until_new_ticket(home, &client, files));
    let mut notice = pin!(power.notice());
    let mut past = past.into_iter();
    loop {
        let event = match past.next() {
            Some(stamped) => stamped.event,
            None => tokio::select! {
                name = signals.next() => {
                    tracing::info!(target: LOG_TARGET, signal = name, "stopping");
                    if is_shutdown(name).await {
                        tracing::info!(target: LOG_TARGET, "the computer shuts down: the services move or stop first");
                        systemd::wait_for("the services move or stop", shut_down(&client)).await;
                    } else {
                        client.prepare_restart().await;
                    }
                    return Ok(End::Stop);
                }
                () = &mut notice => {
                    tracing::warn!(target: LOG_TARGET, "the power is about to fail: the services move or stop first");
                    systemd::wait_for("the services move or stop", async {
                        client.vacate().await;
                        power.shut_down().await;
                    }).await;
                    return Ok(End::Stop);
                }
                () = &mut monitored => {
                    tracing::info!(target: LOG_TARGET, "there is another ticket to join with: starting again");
                    client.prepare_restart().await;
                    return Ok(End::Restart);
                }
                () = client.updates().wants_restart() => {
                    client.prepare_restart().await;
                    // No clean shutdown: the next agent must start in time to renew the leases.
                    return Err(launcher::restart());
                }
                stopped = node.stopped() => return Ok(End::Halted(match stopped {
                    Ok(()) => Failure::failed("the board stopped without saying why"),
                    Err(error) => error.into(),
                })),
                observed = live.next() => match observed {
                    Some(Observed::Event(stamped)) => stamped.event,
                    // The events that this loop waits for come at most twice, and the buffer is large.
                    Some(Observed::Lagged(_)) | None => continue,
                },
            },
        };
        match event {
            Event::Started { node, mesh, incarnation } => {
                folder::drop_ticket(home)?;
                let socket = home.socket().display().to_string();
                let running = Running { node, mesh, incarnation, socket, api: api.clone() };
                systemd::ready("the board runs");
                context.show(&running, announce)?;
            }
            Event::Left => {
                tracing::info!(target: LOG_TARGET, "this board has left its mesh: stopping");
                return Ok(End::Left { waits });
            }
            _ => {}
        }
    }
}

/// Prepares the shutdown of the computer. It counts as a reboot unless it is known to be a power-off.
async fn shut_down(client: &Client) {
    if !systemd::is_powering_off().await {
        client.report_power(PowerEvent::Reboots).await;
        sleep(GOSSIP_DELAY).await;
    }
    client.vacate().await;
}

fn announce(running: &Running) -> String {
    let api =
        running.api.as_ref().map(|it| format!("\nAPI and dashboard: {}{}", it.url, it.trust()));
    format!(
        "Board {} is running. Ctrl-C stops it.{}",
        running.node.short(),
        api.unwrap_or_default()
    )
}

/// Asks the kernel to kill this process when `parent` dies. So `demo` leaves no processes behind, even if it
/// is killed.
fn end_with_parent(parent: Option<u32>) -> Outcome {
    let Some(parent) = parent else { return Ok(()) };
    set_parent_process_death_signal(Some(Signal::KILL))
        .map_err(|error| Failure::failed(format!("cannot follow the parent's death: {error}")))?;
    // The parent may have died before that call.
    let parent = i32::try_from(parent).ok().and_then(Pid::from_raw);
    match parent.is_some() && getppid() == parent {
        true => Ok(()),
        false => Err(Failure::failed("the process that --parent names did not start this one")),
    }
}

fn log_to_stderr(verbose: u8) -> Outcome {
    // The relay warns about each request that it drops while it is busy. The asking board tries again.
    let default = match verbose {
        0 => "info,libp2p=warn,libp2p_relay=error",
        1 => "info,hedgerow=debug,libp2p=warn,libp2p_relay=error",
        _ => "info,hedgerow=trace,libp2p=debug",
    };
    let filter = match std::env::var("HEDGEROW_LOG") {
        Ok(given) if !given.is_empty() => EnvFilter::try_new(&given).map_err(|error| {
            let message = format!("HEDGEROW_LOG={given:?}: {error}; for instance hedgerow=debug");
            Failure::new(Exit::Config, "log-filter", message)
        })?,
        _ => EnvFilter::new(default),
    };
    // Values can come from images, files and other boards.
    let fields = debug_fn(|out, field, value| {
        let value = text::for_terminal(&format!("{value:?}"));
        match field.name() {
            "message" => out.write_str(&value),
            name => write!(out, "{name}={value}"),
        }
    });
    let output = LogOutput::start(std::io::stderr()).map_err(|error| runtime_failure(&error))?;
    let format = tracing_subscriber::fmt()
        .fmt_fields(fields.delimited(" "))
        .with_env_filter(filter)
        .with_writer(move || output.clone())
        .with_ansi(std::io::stderr().is_terminal());
    // An error means that logging is already set up.
    let _ = format.try_init();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_awaited_only_shortly_after_a_node_has_stopped() {
        let in_use = Failure::new(Exit::Listen, "cannot-listen", "the port is in use");
        assert!(may_be_own_socket(&in_use, Some(Duration::ZERO)));
        assert!(!may_be_own_socket(&in_use, Some(REBIND_TIMEOUT)));
        assert!(!may_be_own_socket(&in_use, None));
        assert!(!may_be_own_socket(&Failure::failed("another cause"), Some(Duration::ZERO)));
    }
}
