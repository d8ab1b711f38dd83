//! The program `hedgerow`.
//!
//! `up` is the daemon: a [`hedgerow::net::Node`] with an API on a unix socket. Every other command either
//! asks that socket or prepares the data folder while no daemon runs. `demo` starts several daemons of this
//! program.
//!
//! Each layer uses only those below it, and the modules of a layer form no cycle. `.ci/layers` checks both rules.
//!
//! | layer | content |
//! |---|---|
//! | the files beside this one | the command tree, help and completion |
//! | [`tools`] | `demo`, `trial`, `kv` and `experiment` |
//! | [`commands`] | arguments and printing |
//! | [`daemon`] | the agent and its background tasks |
//! | [`web`] | the API on TCP |
//! | [`operations`] | work that commands and routes share |
//! | [`base`] | context, client, settings, exit codes and output |
//!
//! The rules of the protocol are in the library, not here.

mod args;
mod base;
mod commands;
mod completion;
mod daemon;
mod help;
#[cfg(test)]
mod interface;
mod operations;
#[cfg(test)]
mod package;
#[cfg(test)]
mod reference;
mod tips;
mod tools;
mod web;

use std::process::ExitCode;

use clap::FromArgMatches as _;
use tokio::runtime::Builder;

use crate::args::{Args, Command};
use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::base::output::{self, Output};
use crate::base::runtime::{block_on, block_on_slow, runtime_failure};
use crate::base::settings::flags::UpArgs;
use crate::commands::starter::{self, Starter};
use crate::commands::{
    alert, backup, bundle, compose, cp, dashboard, delta, doctor, events, exec, federation, init,
    join, leave, mesh, messaging, prune, revisions, scrub, service, space, states, stats, status,
    ticket, token, update, version,
};
use crate::daemon::{launcher, up};
use crate::operations::{maintenance, power};
use crate::tools::{demo, experiment, kv};

/// The threads of a daemon: one for the node, one for its network and its clients.
const DAEMON_THREADS: usize = 2;

fn main() -> ExitCode {
    // This program is also the shim that runs one service.
    if let Some(code) = hedgerow::workload::dispatch(std::env::args_os().skip(1)) {
        return code;
    }
    hedgerow::net::set_build_commit(env!("HEDGEROW_BUILD_COMMIT"));
    completion::answer_shell();
    let matches = help::command(std::env::args_os().skip(1)).try_get_matches();
    let parsed = matches.and_then(|it| Args::from_arg_matches(&it));
    let mut args = parsed.unwrap_or_else(|error| tips::exit(&error));
    if let Command::Doctor { json: true } | Command::Run { json: true, .. } = args.command {
        args.output = Output::Json;
    }
    let json = args.output == Output::Json;
    match args.context().and_then(|context| run(&context, args.command)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(json),
    }
}

#[expect(clippy::too_many_lines, reason = "one arm for each command")]
fn run(context: &Context, command: Command) -> Outcome {
    match command {
        Command::Join { ticket, client: true, flags, .. } => {
            block_on(join::client::join(context, &ticket, &flags))
        }
        Command::Mesh(command) => mesh::run(context, command),
        Command::Federation(command) => block_on(federation::run(context, command)),
        Command::Clusters => block_on(federation::clusters::show(context)),
        Command::Init { flags, .. } | Command::Join { flags, .. } if launcher::is_repeated() => {
            daemon(context, flags)
        }
        Command::Init { mesh, up: then_up, flags } => {
            let starter = Starter::of(context, then_up, &flags)?;
            init::init(context, &mesh, starter)?;
            start(context, starter, flags)
        }
        Command::Join { ticket, as_new: Some(name), up: then_up, flags, .. } => {
            let starter = Starter::of(context, then_up, &flags)?;
            start(context, join::clone::join(context, &ticket, &name, starter)?, flags)
        }
        Command::Join { ticket, witness, up: then_up, flags, .. } => {
            let starter = Starter::of(context, then_up, &flags)?;
            join::join(context, &ticket, witness, starter)?;
            start(context, starter, flags)
        }
        Command::Up(flags) => daemon(context, flags),
        Command::Demo(args) => block_on(demo::demo(context, args)),
        Command::DemoPage { port } => block_on(demo::serve_page(port)),
        Command::Trial(args) => block_on(demo::trial(context, args)),
        Command::Status(args) => block_on(status::status(context, args)),
        Command::Dashboard(args) => block_on(dashboard::dashboard(context, args)),
        Command::Nodes => block_on(status::nodes(context)),
        Command::Doctor { .. } => block_on(doctor::doctor(context)),
        Command::Bundle(args) => block_on(bundle::bundle(context, args)),
        Command::Alert(command) => block_on(alert::run(context, command)),
        Command::Why { object } => block_on(status::why(context, &object)),
        Command::Ping { node, count, interval } => {
            block_on(status::ping(context, &node, count, interval.0))
        }
        Command::Events(args) => block_on(events::events(context, args)),
        Command::Run { files, data, dry_run, json: _, choices, image } => {
            let recorded = args::recorded_options();
            block_on(service::run(context, files, (choices, data), recorded, dry_run, *image))
        }
        Command::Compose(args) => block_on(compose::compose(context, args)),
        Command::Start(names) => block_on(service::lifecycle::start(context, names)),
        Command::Stop(names) => block_on(service::lifecycle::stop(context, names)),
        Command::Restart(args) => block_on(service::lifecycle::restart(context, args)),
        Command::Rm(args) => block_on(service::lifecycle::remove(context, args)),
        Command::Down(names) => block_on(service::lifecycle::down(context, names)),
        Command::Show(args) => block_on(revisions::show(context, args)),
        Command::History(args) => block_on(revisions::history(context, args)),
        Command::Diff(args) => block_on(revisions::diff(context, args)),
        Command::Rollback(args) => block_on(revisions::rollback(context, args)),
        Command::Pull(args) => block_on(revisions::pull(context, args)),
        Command::Df { board } => block_on(space::df(context, board.as_deref())),
        Command::Volume(command) => block_on(space::volume(context, command)),
        Command::Prune(args) => block_on(prune::prune(context, args)),
        Command::Scrub { name } => block_on(scrub::scrub(context, name)),
        Command::Failover { name, to, fast } => {
            show_result(context, operations::service::failover(context, &name, to.as_deref(), fast))
        }
        Command::Scale { name, count, policy } => {
            block_on(service::placement::scale(context, &name, count.as_deref(), policy.as_deref()))
        }
        Command::Route(args) => block_on(service::route::route(context, args)),
        Command::Rebalance { dry_run } => block_on(service::placement::rebalance(context, dry_run)),
        Command::Checkpoint { name } => {
            show_result(context, maintenance::checkpoint(context, &name))
        }
        Command::States { name } => block_on(states::states(context, &name)),
        Command::Restore(args) => block_on_slow(backup::restore(context, args)),
        Command::Backup(args) => block_on_slow(backup::backup(context, args)),
        Command::Export { name, at, file } => block_on(states::export(context, &name, at, file)),
        Command::Delta(command) => delta::run(context, command),
        Command::Drain { board } => show_result(context, maintenance::drain(context, &board, true)),
        Command::Undrain { board } => {
            show_result(context, maintenance::drain(context, &board, false))
        }
        Command::Power(args) => show_result(context, power::order(context, &args)),
        Command::Forget { board } => show_result(context, maintenance::forget(context, &board)),
        Command::Recover { service, from, dead, force } => {
            let (service, from) = (service.as_ref(), from.as_deref());
            show_result(context, operations::recover::recover(context, service, from, &dead, force))
        }
        Command::Ps(args) => block_on(service::ps::ps(context, args)),
        Command::Stats(args) => block_on(stats::stats(context, args)),
        Command::Resolve { name, port } => {
            block_on(service::ps::resolve(context, &name, port.as_deref()))
        }
        Command::Logs(args) => block_on(operations::service::logs::logs(context, args)),
        Command::Exec(args) => block_on(exec::exec(context, args)),
        Command::Cp(args) => block_on(cp::cp(context, args)),
        Command::Experiment(args) => block_on(experiment::experiment(context, args)),
        Command::ExperimentClients => block_on(experiment::worker::serve()),
        Command::Ticket(command) => block_on(ticket::run(context, command)),
        Command::Token(command) => token::run(context, command),
        Command::Topic(command) => block_on(messaging::topic::run(context, command)),
        Command::Queue(command) => block_on(messaging::queue::run(context, command)),
        Command::Map(command) => block_on(messaging::map::run(context, command)),
        Command::Leader(command) => block_on(messaging::leader::run(context, command)),
        Command::Update(command) => update::run(context, command),
        Command::Kv { data, port, listen, commit } => {
            block_on(kv::serve(&data, (listen, port), commit))
        }
        Command::Leave { force } => block_on(leave::leave(context, force)),
        Command::Downgrade => commands::downgrade::downgrade(context),
        Command::Completion { shell } => completion::print_script(shell),
        Command::Version => block_on(version::version(context)),
    }
}

/// Starts the board after `init` or `join`.
fn start(context: &Context, starter: Starter, flags: UpArgs) -> Outcome {
    match starter {
        Starter::User => Ok(()),
        Starter::Command => daemon(context, flags),
        Starter::Agent => block_on(starter::wait_for_start(context)),
    }
}

fn daemon(context: &Context, flags: UpArgs) -> Outcome {
    hedgerow::workload::memory::share_heaps();
    let runtime = Builder::new_multi_thread().worker_threads(DAEMON_THREADS).enable_all().build();
    runtime.map_err(|error| runtime_failure(&error))?.block_on(up::up(context, flags))
}

/// Gives an order, and prints its result.
fn show_result<T: serde::Serialize>(
    context: &Context,
    order: impl Future<Output = Outcome<output::OrderResult<T>>>,
) -> Outcome {
    block_on(async { context.show_result(&order.await?) })
}
