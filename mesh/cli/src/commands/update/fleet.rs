//! The commands about releases and their rollout.

use std::path::PathBuf;

use hedgerow::net::updates::Request;

use super::repository::Location;
use super::{federated, release, status, transfer};
use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::operations::rollout::{ask, pause};

#[derive(clap::Subcommand, Debug)]
pub(crate) enum Command {
    /// Add a release to the repository, and sign it.
    Add(Box<release::Add>),
    /// Sign that the boards remove a package. Then push.
    Remove {
        /// The package.
        name: String,
        /// Its channel.
        #[arg(long, default_value = "all", value_name = "NAME")]
        channel: String,
        #[command(flatten)]
        location: Location,
    },
    /// Give the repository to this board, which passes it on.
    Push {
        /// Show the progress until the new rollouts end. Fail unless all boards succeed.
        #[arg(long)]
        wait: bool,
        /// Give it to every cluster of the federation.
        #[arg(long)]
        all_clusters: bool,
        #[command(flatten)]
        location: Location,
    },
    /// Show the progress of each board, and why it waits.
    Status {
        /// Only this package.
        name: Option<String>,
        /// Show the progress until the rollouts end. Fail unless all boards succeed.
        #[arg(long)]
        wait: bool,
        /// Show every cluster of the federation.
        #[arg(long)]
        all_clusters: bool,
    },
    /// Pause a rollout: no further board installs the release. Needs an operator's key.
    Pause {
        /// The package.
        name: String,
    },
    /// Sign that a paused or halted rollout continues. Then push.
    Resume {
        /// The package.
        name: String,
        /// Its channel.
        #[arg(long, default_value = "all", value_name = "NAME")]
        channel: String,
        #[command(flatten)]
        location: Location,
    },
    /// Sign that all boards must leave a version. Then push.
    Revoke {
        /// The package.
        name: String,
        /// The bad version.
        number: u64,
        /// A version that is known to work. 0: withdraw the package; boards keep what they have.
        #[arg(long, value_name = "N")]
        to: u64,
        #[command(flatten)]
        location: Location,
    },
    /// Write the repository into one file, for boards without a connection.
    Export {
        /// The new file.
        file: PathBuf,
        /// Take the releases of this board instead of the repository.
        #[arg(long)]
        from_board: bool,
        #[command(flatten)]
        location: Location,
    },
    /// Give an exported file to this board, which passes it on.
    Import {
        /// The file.
        file: PathBuf,
    },
    /// For the agent of release 0.3.0, which may run beside a newer program: write the specification of a released service, and take its images in.
    #[command(hide = true)]
    Describe { file: PathBuf, to: PathBuf },
}

impl Command {
    pub(super) fn targets_one_mesh(&self) -> bool {
        match self {
            Self::Add(_) | Self::Remove { .. } | Self::Resume { .. } | Self::Revoke { .. } => false,
            Self::Push { all_clusters, .. } | Self::Status { all_clusters, .. } => !all_clusters,
            Self::Export { from_board, .. } => *from_board,
            Self::Pause { .. } | Self::Import { .. } | Self::Describe { .. } => true,
        }
    }
}

pub(super) async fn run(context: &Context, command: Command) -> Outcome {
    match command {
        Command::Add(add) => {
            release::add(context, &add, &federated::canaries(context, &add.canaries).await?)
        }
        Command::Push { wait, all_clusters: true, location } => {
            federated::push(context, &location, wait).await
        }
        Command::Status { name, wait, all_clusters: true } => {
            federated::status(context, name.as_deref(), wait).await
        }
        Command::Remove { name, channel, location } => {
            release::remove(context, &location, &name, &channel)
        }
        Command::Push { wait, location, .. } => {
            if context.federation().is_some() {
                context.note("This goes to one cluster. With --all-clusters, it goes to all.");
            }
            let (before, now) = transfer::push(context, &location).await?;
            status::show(context, now, None, wait.then_some(&before)).await
        }
        Command::Status { name, wait, .. } => {
            status::show(
                context,
                ask(context, &Request::Status).await?,
                name.as_deref(),
                wait.then_some(&[]),
            )
            .await
        }
        Command::Pause { name } => {
            pause(context, &name).await?;
            status::show(context, ask(context, &Request::Status).await?, Some(&name), None).await
        }
        Command::Resume { name, channel, location } => {
            release::resume(context, &location, &name, &channel)
        }
        Command::Revoke { name, number, to, location } => {
            release::revoke(context, &location, &name, number, to)
        }
        Command::Export { file, from_board, location } => {
            transfer::export(context, (!from_board).then_some(&location), &file)
        }
        Command::Import { file } => {
            let now = transfer::import(context, &file).await?;
            status::show(context, now, None, None).await
        }
        Command::Describe { file, to } => Ok(context.orders().describe(&file, &to).await?),
    }
}
