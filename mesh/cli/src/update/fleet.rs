//! The commands about releases and their rollout.

use std::path::PathBuf;
use std::time::Duration;

use hedgerow::net::updates::{Request, sign_note};
use hedgerow_updates::{Note, Statement, Status};

use super::repository::Location;
use super::{carry, release, status};
use crate::context::Context;
use crate::exit::{Failure, Outcome};
use crate::service::everywhere;
use crate::service::operator::Operator;

/// The board may be busy with a large release on a slow disk.
const ANSWER_WAIT: Duration = Duration::from_secs(900);

#[derive(clap::Subcommand, Debug)]
pub(crate) enum Command {
    /// Add a release to the repository, and sign it.
    Add(Box<release::Add>),
    /// Give the repository to this board, which passes it on.
    Push {
        /// Show the progress until the new rollouts end. Fail unless all boards succeed.
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        location: Location,
    },
    /// Show how far each board is, and why it waits.
    Status {
        /// Only this package.
        name: Option<String>,
        /// Show the progress until the rollouts end. Fail unless all boards succeed.
        #[arg(long)]
        wait: bool,
    },
    /// Let no further board begin with a release. Needs an operator's key.
    Pause {
        /// The package.
        name: String,
    },
    /// Sign that a paused or halted rollout goes on. Then push.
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
    /// For a board: write the specification of a released service, and take its images in.
    #[command(hide = true)]
    Describe { file: PathBuf, to: PathBuf },
}

pub(super) async fn run(context: &Context, command: Command) -> Outcome {
    match command {
        Command::Add(add) => release::add(context, &add),
        Command::Push { wait, location } => {
            let (before, now) = carry::push(context, &location).await?;
            status::show(context, now, None, wait.then_some(&before)).await
        }
        Command::Status { name, wait } => {
            status::show(
                context,
                ask(context, &Request::Status).await?,
                name.as_deref(),
                wait.then_some(&[]),
            )
            .await
        }
        Command::Pause { name } => {
            let all = ask(context, &Request::Status).await?.releases;
            for release in release::found(
                all.iter().map(|it| &it.release).filter(|it| it.name == name),
                &name,
            )? {
                order(context, Statement::Pause(release.target(), release.round)).await?;
            }
            status::show(context, ask(context, &Request::Status).await?, Some(&name), None).await
        }
        Command::Resume { name, channel, location } => {
            release::resume(context, &location, &name, &channel)
        }
        Command::Revoke { name, number, to, location } => {
            release::revoke(context, &location, &name, number, to)
        }
        Command::Export { file, from_board, location } => {
            carry::export(context, (!from_board).then_some(&location), &file)
        }
        Command::Import { file } => {
            let now = carry::import(context, &file).await?;
            status::show(context, now, None, None).await
        }
        Command::Describe { file, to } => everywhere::describe(context, &file, &to).await,
    }
}

pub(crate) async fn ask(context: &Context, request: &Request) -> Outcome<Status> {
    let body = serde_json::to_vec(request).map_err(|error| Failure::failed(error.to_string()))?;
    context.client().ask_long("/v1/updates", body, ANSWER_WAIT).await
}

/// Signs a note as the operator of this folder, and spreads it.
pub(crate) async fn order(context: &Context, says: Statement) -> Outcome {
    let Operator { key, credential, .. } = Operator::of(context).await?;
    // The time orders the notes of operators who have not heard of each other.
    let number = ask(context, &Request::Status).await?.next_note.max(crate::ticket::now());
    ask(context, &Request::Note(sign_note(&Note { number, says }, &key, credential)))
        .await
        .map(drop)
}
