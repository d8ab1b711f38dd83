//! The command line.
//!
//! All texts here fit a terminal of 80 columns. Values are parsed into the types that the other modules use,
//! so a wrong value is reported before a command has done anything.

mod context;

use std::net::Ipv4Addr;
use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgAction, CommandFactory as _, Parser, Subcommand, ValueEnum};

use crate::base::exit;
use crate::base::meshes::{Choice, GLOBAL};
use crate::base::names::ShortName;
use crate::base::output::Output;
use crate::base::settings::flags::UpArgs;
use crate::commands::alert::AlertCommand;
use crate::commands::backup::{BackupArgs, RestoreArgs};
use crate::commands::bundle::BundleArgs;
use crate::commands::compose::ComposeArgs;
use crate::commands::cp::CpArgs;
use crate::commands::dashboard::DashboardArgs;
use crate::commands::delta::DeltaCommand;
use crate::commands::events::EventsArgs;
use crate::commands::exec::ExecArgs;
use crate::commands::federation::FederationCommand;
use crate::commands::mesh::MeshCommand;
use crate::commands::messaging::leader::LeaderCommand;
use crate::commands::messaging::map::MapCommand;
use crate::commands::messaging::queue::QueueCommand;
use crate::commands::messaging::topic::TopicCommand;
use crate::commands::revisions::{DiffArgs, HistoryArgs, PullArgs, RollbackArgs, ShowArgs};
use crate::commands::service::FileArgs;
use crate::commands::service::data::DataArgs;
use crate::commands::service::image::ImageArgs;
use crate::commands::service::lifecycle::{Names, RestartArgs, RmArgs};
use crate::commands::service::ps::PsArgs;
use crate::commands::service::route::RouteArgs;
use crate::commands::space::VolumeCommand;
use crate::commands::stats::StatsArgs;
use crate::commands::status::StatusArgs;
use crate::commands::ticket::TicketCommand;
use crate::commands::token::TokenCommand;
use crate::commands::update;
use crate::operations::power::PowerArgs;
use crate::operations::prune::PruneArgs;
use crate::operations::service::Choices;
use crate::operations::service::logs::LogsArgs;
use crate::operations::states::At;
use crate::tools::demo::args::{DemoArgs, TrialArgs};
use crate::tools::experiment::ExperimentArgs;
use crate::tools::kv::CommitArg;

/// The options of `run` that do not describe the service, or that apply only to one call.
const NOT_RECORDED: [&str; 9] =
    ["detach", "file", "build", "set-aside", "resume", "fresh", "dry-run", "json", "import"];

/// Keeps services running on small computers without a central server.
///
/// First steps: run `hedgerow init home --up` on one board and `hedgerow ticket new` beside it. Run the line
/// that it prints on every other board, then `hedgerow status`. Without a board: `hedgerow demo`.
#[derive(Parser, Debug)]
#[command(name = "hedgerow", version, max_term_width = 80, after_help = exit::table())]
pub(crate) struct Args {
    /// The data folder of the board.
    ///
    /// Default: /var/lib/hedgerow for root, else hedgerow in $XDG_DATA_HOME or ~/.local/share.
    #[arg(long, global = true, help_heading = GLOBAL, env = "HEDGEROW_HOME", value_name = "DIR")]
    pub(crate) home: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) choice: Choice,
    /// How to print: for people, or for programs.
    #[arg(short, long, global = true, help_heading = GLOBAL, value_enum, default_value_t = Output::Text)]
    pub(crate) output: Output,
    /// Show and log more; give it twice to log every message. HEDGEROW_LOG allows finer settings.
    #[arg(short, long, global = true, help_heading = GLOBAL, action = ArgAction::Count)]
    pub(crate) verbose: u8,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The commands.
#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Show a whole mesh on this computer, with real processes and faults.
    Demo(DemoArgs),
    /// The service of `demo --update`.
    #[command(hide = true)]
    DemoPage { port: u16 },
    /// Measure times and losses on this computer, with real processes.
    #[command(hide = true)]
    Trial(TrialArgs),
    /// Create a mesh, with its root key and its first board.
    Init {
        /// The name of the mesh.
        #[arg(value_name = "NAME")]
        mesh: ShortName,
        /// Start the board at once, as `up` does.
        #[arg(long)]
        up: bool,
        #[command(flatten)]
        flags: UpArgs,
    },
    /// Join a mesh with a ticket.
    Join {
        /// The ticket, from `hedge1` to its last character. With `-`, read the ticket from standard input, so
        /// that it does not appear in the list of processes.
        #[arg(value_name = "TICKET")]
        ticket: String,
        /// Join as a client: this computer gives orders, and is no board. Needs a ticket of an operator.
        #[arg(long, conflicts_with = "up")]
        client: bool,
        /// On a clone of another board: become a new member with this name and a new key. The copied data is set aside.
        #[arg(long, value_name = "NAME", conflicts_with = "client")]
        as_new: Option<crate::base::names::ShortName>,
        /// Join as a witness: the third vote for two boards. It needs no root, and gets no service or data.
        #[arg(long, conflicts_with_all = ["client", "as_new"])]
        witness: bool,
        /// Start the board at once, as `up` does.
        #[arg(long)]
        up: bool,
        #[command(flatten)]
        flags: UpArgs,
    },
    /// List, choose and remove the meshes of which this computer is a client.
    #[command(subcommand)]
    Mesh(MeshCommand),
    /// Join clusters at several sites: each stays a mesh of its own.
    #[command(subcommand)]
    Federation(FederationCommand),
    /// List the clusters of the federation, with their boards, problems and releases.
    Clusters,
    /// Run this board in the foreground until it is stopped or leaves.
    Up(UpArgs),
    /// Show whether all is well, and what to do if not.
    ///
    /// It fits one screen. With --verbose it lists every board and service.
    Status(StatusArgs),
    /// Serve the dashboard on this computer, and print a link that logs in once.
    Dashboard(DashboardArgs),
    /// List every member with its id, version and addresses.
    Nodes,
    /// Check this board: what it can do for Hedgerow, what is missing, and the command that fixes it.
    ///
    /// It works before `init` and while the board runs. It changes nothing and sends nothing to other computers.
    /// On a client, it checks the keys and the connection to the mesh.
    Doctor {
        /// The same as `--output json`.
        #[arg(long)]
        json: bool,
    },
    /// Write one archive for support, without keys, tickets, passwords or webhooks.
    ///
    /// It has the versions, the status, the events, the settings and the files of the services. It also works while the board
    /// is down. Read it before you pass it on.
    Bundle(BundleArgs),
    /// Notify a webhook or a command when a problem begins, and when it is resolved.
    #[command(subcommand)]
    Alert(AlertCommand),
    /// Show everything that is known about one board or one service.
    Why {
        /// The name of a service or a board, or the beginning of a board's id.
        #[arg(value_name = "SERVICE|BOARD")]
        object: String,
    },
    /// Show the path to a board, and measure its round trip.
    Ping {
        /// The name of the board, or the beginning of its id.
        #[arg(value_name = "BOARD")]
        node: String,
        /// The number of pings.
        #[arg(short, long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=100_000))]
        count: u32,
        /// The time from one ping to the next.
        #[arg(short, long, default_value = "200ms", value_name = "TIME")]
        interval: hedgerow::orders::Millis,
    },
    /// Show what has happened: deaths, failovers, failures and deployments.
    ///
    /// Routine events, such as copies and messages on topics, are shown with --verbose, and in JSON.
    Events(EventsArgs),
    /// Run a service, or change a running service to the present content of its file.
    Run {
        #[command(flatten)]
        files: FileArgs,
        #[command(flatten)]
        data: DataArgs,
        /// Only print what would happen. Nothing is changed, pulled or built.
        #[arg(long)]
        dry_run: bool,
        /// The same as `--output json`.
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        choices: Choices,
        #[command(flatten)]
        image: Box<ImageArgs>,
    },
    /// Use the commands of Docker Compose, with Docker's meanings.
    ///
    /// They work on the compose project of the current folder. What Docker calls a service is a container here.
    Compose(ComposeArgs),
    /// Start a stopped service again, without its file.
    Start(Names),
    /// Stop a service. Its data is kept, and `start` starts it again.
    Stop(Names),
    /// Restart a service or one container on its board, and wait until it runs.
    ///
    /// It gets its stop signal and its grace period. Replicas are restarted one after the other.
    Restart(RestartArgs),
    /// Stop a service and remove it from the mesh. Its data is set aside.
    Rm(RmArgs),
    /// As `rm`, for the compose project of this folder.
    Down(Names),
    /// Print the files with which a service was deployed. Secrets are hidden.
    Show(ShowArgs),
    /// List the revisions of a service: what was deployed, when, and by whom.
    History(HistoryArgs),
    /// Compare two revisions of a service, or files with the service that runs.
    Diff(DiffArgs),
    /// Run an earlier revision of a service again, on the present data or with the data that it had.
    Rollback(RollbackArgs),
    /// Give a service the newest images for its tags. If they fail their trial, the service returns to the old images.
    Pull(PullArgs),
    /// Show what fills the disks: data, history, images, and data that is set aside.
    Df {
        /// Only this board [default: all boards].
        #[arg(value_name = "BOARD")]
        board: Option<String>,
    },
    /// List the volumes, with their sizes.
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Remove data that was set aside, and unused images. It lists them first, and asks.
    Prune(PruneArgs),
    /// Verify the stored copies of a service, and repair them from its other board.
    ///
    /// Each board also does this monthly.
    Scrub {
        /// The service, or one of its instances [default: all services].
        #[arg(value_name = "SERVICE")]
        name: Option<ShortName>,
    },
    /// Move a service to its standby, with all its files.
    ///
    /// The service gets its stop signal and its grace period, and the last copy follows. A service that needs longer is killed;
    /// the logs on its former board say so.
    Failover {
        /// The service, or one of its instances, such as web.2. The name of a service means its first instance.
        #[arg(value_name = "SERVICE")]
        name: ShortName,
        /// Move it to this board instead, which gets a copy of its data first.
        #[arg(long, value_name = "BOARD")]
        to: Option<String>,
        /// Freeze, copy and kill the service. Data that it has not written to its files is lost.
        #[arg(long)]
        fast: bool,
    },
    /// Change the number of replicas or shards of a service.
    ///
    /// It waits until the new instances serve, and the others have ended. The instances that stay are not restarted. Removed shards
    /// keep their data. The next `run` sets the number of its file again. If the file has `scale`, the number lasts until its
    /// policy changes it.
    Scale {
        /// The service, or NAME=COUNT.
        #[arg(value_name = "SERVICE")]
        name: String,
        /// The number of instances, 1 to 64.
        #[arg(allow_negative_numbers = true)]
        count: Option<String>,
        /// Let this policy set the number from now on: reactive, manual, or one of the boards' program. `auto` means that of the file.
        #[arg(long)]
        policy: Option<String>,
    },
    /// Show or set how clients are spread over the instances of a service.
    ///
    /// A policy or weights count on all boards, and nothing restarts. They last until `auto`, or until the service is removed.
    /// Instances that are not named keep their manual weight, or get 1. Weight 0 drains an instance.
    Route(RouteArgs),
    /// Spread the services better over the boards, one move after the other.
    ///
    /// Each move is a `failover --to`, so it closes the connections of that instance. After a move that fails, the others are
    /// still tried.
    Rebalance {
        /// Only list the moves.
        #[arg(long)]
        dry_run: bool,
    },
    /// Make a checkpoint of a service now.
    Checkpoint {
        /// The service.
        #[arg(value_name = "SERVICE")]
        name: ShortName,
    },
    /// List the snapshots of a service that boards keep, with their times.
    States {
        /// The service.
        #[arg(value_name = "SERVICE")]
        name: ShortName,
    },
    /// Start a service again from an older snapshot, or bring services back from a backup.
    Restore(RestoreArgs),
    /// Save the services with their data and secrets in a folder, by SFTP or on S3: encrypted, and only what has changed.
    Backup(BackupArgs),
    /// Write a snapshot of a service to a tar archive. Without a running board or a key, it reads this board's store.
    Export {
        /// The service.
        #[arg(value_name = "SERVICE")]
        name: ShortName,
        /// A time or a snapshot, as for `restore` [default: the present data].
        #[arg(long, value_name = "TIME|SNAPSHOT")]
        at: Option<At>,
        /// The archive, or `-` for standard output.
        file: PathBuf,
    },
    /// Move everything off a board, before you switch it off.
    Drain {
        /// The board's name, or the beginning of its id.
        board: String,
    },
    /// Let a drained board run services and vote again.
    Undrain {
        /// The board's name, or the beginning of its id.
        board: String,
    },
    /// Let a board sleep, wake it, or cycle its power.
    ///
    /// That needs hooks under `[power]` in hedgerow.toml. The master refuses the sleep of a board that the mesh needs to
    /// decide, to relay or to survive a death. It wakes a sleeping board when it needs one.
    Power(PowerArgs),
    /// Remove a permanently lost board from the mesh.
    Forget {
        /// The board's name, or the beginning of its id. It must be down.
        board: String,
    },
    /// Continue after boards have died: with one service, or with the whole mesh.
    Recover {
        /// The service. Without it, the mesh is recovered: this board decides alone until other boards become
        /// voters, and each service of which only the follower is left continues there.
        service: Option<ShortName>,
        /// The board that is to run the service, from the newest snapshot that it has.
        #[arg(long, value_name = "BOARD")]
        from: Option<String>,
        /// A board that is dead; repeat it for each board. Only to recover the mesh.
        #[arg(long, value_name = "BOARD")]
        dead: Vec<String>,
        /// Confirm that those boards will not come back.
        #[arg(long)]
        force: bool,
    },
    /// List the services with their boards, and whether they are protected.
    ///
    /// A healthy service has one line. With names or --verbose, it also shows all containers, ports and copies.
    Ps(PsArgs),
    /// Show the CPU, memory and clients of services, or the load of boards.
    ///
    /// The table refreshes every two seconds. For a service, 100% is one core; for a board, it is all cores. With `-o json`, each
    /// refresh is one line.
    Stats(StatsArgs),
    /// Print where a service can be reached: only host:port.
    Resolve {
        /// The service.
        #[arg(value_name = "SERVICE")]
        name: ShortName,
        /// The name of the port, if the service has several.
        #[arg(long, value_name = "PORT")]
        port: Option<String>,
    },
    /// Show the output of a service. The output on another board needs the operator's key.
    Logs(LogsArgs),
    /// Run a program in a service or on a board, through the mesh. Needs the operator's key.
    ///
    /// The output and the exit code are those of the program. It ends with this command. `exec SERVICE sh` gives a shell.
    Exec(ExecArgs),
    /// Copy files out of a service, or into it. Needs the operator's key.
    ///
    /// The rules are those of `docker cp`. A source that ends with `/.` means the content of a folder.
    Cp(CpArgs),
    /// Put a load on services by a script or in a shell, and plot the results. Needs the operator's key.
    ///
    /// Clients on the boards that you name send requests at a rate: constant, ramp, sine, flash crowd or trace. The results are CSV
    /// files and one page, with latency, queueing, instances, boards awake and energy. Ctrl-C stops the clients, and writes the
    /// results so far. In the shell, `help` lists the verbs.
    Experiment(ExperimentArgs),
    /// The clients of an experiment on this board.
    #[command(hide = true)]
    ExperimentClients,
    /// Make, list and revoke tickets.
    #[command(subcommand)]
    Ticket(TicketCommand),
    /// Make, list and remove the tokens for the API of this computer.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Publish messages, and subscribe to them.
    #[command(subcommand)]
    Topic(TopicCommand),
    /// Send and receive messages that must not be lost.
    #[command(subcommand)]
    Queue(QueueCommand),
    /// Read, set and watch the values that all boards share.
    #[command(subcommand)]
    Map(MapCommand),
    /// Elect one leader for a name, or show who leads.
    #[command(subcommand)]
    Leader(LeaderCommand),
    /// Sign new software and bring it to the boards.
    #[command(subcommand)]
    Update(update::Command),
    /// Make, apply or inspect a delta between two files or folders.
    #[command(subcommand)]
    Delta(DeltaCommand),
    /// Run a small key-value store over HTTP, as an example of a service.
    #[command(hide = true)]
    Kv {
        /// The folder with its data.
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// The port to listen on.
        #[arg(long)]
        port: u16,
        /// The address to listen on. 0.0.0.0 also serves other computers.
        #[arg(long, default_value_t = Ipv4Addr::LOCALHOST, value_name = "ADDRESS")]
        listen: Ipv4Addr,
        /// When a write is acknowledged: with `async` when it is on this disk, with `standby` when it is on
        /// another board, too.
        #[arg(long, value_enum, default_value_t = CommitArg::Async)]
        commit: CommitArg,
    },
    /// Leave the mesh permanently; the board stops.
    ///
    /// First, the services of this board move to their standbys, and other boards replace it as standby and
    /// as voter. The command is refused if the mesh needs this board: mostly at once, at the latest after two
    /// minutes. Ctrl-C ends the command, but the board continues to leave.
    Leave {
        /// Leave at once. Services may be interrupted or lost, and the other boards may be unable to change
        /// anything any more.
        #[arg(long)]
        force: bool,
    },
    /// Prepare the data folder of this board for a return to release 0.4.0.
    ///
    /// It decompresses the older snapshots and the received write logs, which that release cannot read otherwise. First stop the
    /// services of this board or move them, and stop the agent. Do not start this release again afterwards.
    Downgrade,
    /// Print the script that completes commands and names in a shell.
    ///
    /// For bash, put `source <(hedgerow completion bash)` into ~/.bashrc. The Debian package installs all three scripts.
    Completion {
        /// The shell.
        #[arg(value_enum)]
        shell: Shell,
    },
    /// Show the version of this program and of the running board.
    Version,
}

/// The shells that have a script.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// The options of this `run` command that a later `run` needs to order the same service.
pub(crate) fn recorded_options() -> Vec<String> {
    let command = Args::command();
    let matches = command.clone().get_matches();
    let (Some(run), Some(("run", run_matches))) =
        (command.find_subcommand("run"), matches.subcommand())
    else {
        return Vec::new();
    };
    let mut words = Vec::new();
    for arg in run.get_arguments() {
        let id = arg.get_id().as_str();
        if run_matches.value_source(id) != Some(ValueSource::CommandLine) {
            continue;
        }
        let values = run_matches
            .get_raw(id)
            .into_iter()
            .flatten()
            .map(|it| it.to_string_lossy().into_owned());
        match arg.get_long().filter(|long| !NOT_RECORDED.contains(long)) {
            Some(long) if arg.get_action().takes_values() => {
                words.extend(values.map(|value| format!("--{long}={value}")));
            }
            Some(long) => words.push(format!("--{long}")),
            None if arg.is_last_set() => words.extend(["--".to_owned()].into_iter().chain(values)),
            None => {}
        }
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_help_fits_the_screen() {
        let mut command = Args::command();
        command.clone().debug_assert();
        // Subcommands get the width only when the command is built.
        command.build();
        check(&mut command);
    }

    fn check(command: &mut clap::Command) {
        for line in command.render_long_help().to_string().lines() {
            assert!(line.chars().count() <= crate::base::text::WIDTH, "{line}");
        }
        command.get_subcommands_mut().for_each(check);
    }

    #[test]
    fn the_mdns_switch_can_be_turned_both_ways() {
        let parse = |words: &[&str]| match Args::try_parse_from(words).unwrap().command {
            Command::Up(up) => up.no_mdns,
            other => panic!("{other:?}"),
        };
        assert_eq!(parse(&["hedgerow", "up"]), None);
        assert_eq!(parse(&["hedgerow", "up", "--no-mdns"]), Some(true));
        assert_eq!(parse(&["hedgerow", "up", "--no-mdns=false"]), Some(false));
    }
}
