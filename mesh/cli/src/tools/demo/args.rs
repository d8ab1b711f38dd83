//! The arguments of `demo` and `trial`.

use clap::{Subcommand, ValueEnum};

use crate::base::names::PresetName;
use crate::tools::kv::CommitArg;

/// The mesh that `demo` and `trial` start.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct MeshArgs {
    /// The number of boards.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(3..=20))]
    pub(crate) nodes: u16,
    /// How long leases last. Use `sd` on a slow or busy computer.
    #[arg(long, value_enum, default_value_t = PresetName::Lan)]
    pub(crate) preset: PresetName,
    /// The time between two copies of the service's data: 500ms, 1s, ...
    #[arg(long, default_value = "1s", value_name = "TIME")]
    pub(crate) every: String,
    /// When the service acknowledges a write: when it is on its own disk, or on the standby, too.
    #[arg(long, value_enum, default_value_t = CommitArg::Standby)]
    pub(crate) commit: CommitArg,
    /// The seed of all random choices [default: random].
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Keep the folders of the boards, with their logs.
    #[arg(long)]
    pub(crate) keep: bool,
}

/// The options of `demo`.
#[derive(clap::Args, Debug)]
pub(crate) struct DemoArgs {
    #[command(subcommand)]
    pub(crate) command: Option<DemoCommand>,
    /// Keep a mesh running until Ctrl-C, with a dashboard and a few services to try.
    #[arg(long, conflicts_with_all = ["oci", "update", "size", "keep"])]
    pub(crate) stay: bool,
    /// With --stay: the port of the service kv on 127.0.0.1; 0 is a free one. Without it: 8080, if that is free.
    #[arg(long, requires = "stay", conflicts_with_all = ["oci", "update", "keep"])]
    pub(crate) port: Option<u16>,
    /// Run the service in a container; with its memory, if CRIU is installed. Needs root, runc and nftables.
    #[arg(long, conflicts_with = "commit")]
    pub(crate) oci: bool,
    /// Show signed updates: waves, a rollback, and a new program.
    #[arg(long, conflicts_with = "oci")]
    pub(crate) update: bool,
    /// With --update: only measure how a release of this size spreads.
    #[arg(long, requires = "update", value_name = "MB")]
    pub(crate) size: Option<u32>,
    #[command(flatten)]
    pub(crate) mesh: MeshArgs,
}

/// The commands for the mesh of `demo --stay`.
#[derive(Subcommand, Debug)]
pub(crate) enum DemoCommand {
    /// Kill all processes of a board of `demo --stay`, as a power cut does.
    Unplug {
        /// The name of the board, such as barn.
        board: String,
    },
    /// Start an unplugged board of `demo --stay` again.
    Plug {
        /// The name of the board, such as barn.
        board: String,
    },
    /// Remove the processes and files of `demo --stay` after it was killed.
    #[command(hide = true)]
    CleanUp,
}

/// The options of `trial`.
#[derive(clap::Args, Debug)]
pub(crate) struct TrialArgs {
    /// The measurement.
    #[arg(value_enum)]
    pub(crate) kind: TrialKind,
    /// The number of runs.
    #[arg(long, alias = "kills", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) runs: u32,
    /// The size of a file that the service has from the beginning, MiB.
    #[arg(long, default_value_t = 0, value_name = "MIB")]
    pub(crate) size: u32,
    #[command(flatten)]
    pub(crate) mesh: MeshArgs,
}

/// The measurements.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum TrialKind {
    /// Kill the board of the service: how long until another board answers?
    Takeover,
    /// The same at random moments while clients write: what is lost?
    Commit,
    /// Move the service: how long does nobody answer?
    Move,
    /// Pause processes and continue them: do two services ever answer at once?
    Pause,
    /// Kill agents and start them again: is anything lost?
    Restarts,
}
