//! `compose`: the daily commands of Docker Compose, with Docker's meanings, for the project of the current folder.
//!
//! The project is one service of the mesh. `down` only stops it, so that its data stays replicated and in backups.
//! Docker's "services" are the containers of that service.

mod images;
mod lifecycle;
mod one_off;
mod project;
mod show;
mod up;

use self::lifecycle::{DownArgs, Names, RmArgs, StopArgs};
use self::project::{Project, ProjectArgs};
use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::commands::exec::{self, ExecArgs};
use crate::commands::version;
use crate::operations::service::logs::{self, LogsArgs};

#[derive(clap::Args, Debug)]
pub(crate) struct ComposeArgs {
    #[command(flatten)]
    project: ProjectArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Create or change the containers, and start them. They keep their data and their images.
    Up(up::UpArgs),
    /// Stop the project. Its data is kept, unless you give -v.
    Down(DownArgs),
    /// Download the newest images. The next `up` tries them.
    Pull(images::PullArgs),
    /// Build the images that have `build` in the file. The next `up` tries them.
    Build(images::BuildArgs),
    /// List the images of the containers.
    Images(images::ListArgs),
    /// Create a new project with its volumes, and start no container.
    Create(up::CreateArgs),
    /// Remove stopped containers. Their volumes are kept.
    Rm(RmArgs),
    /// Run a command in a new container, also while the project is down or keeps failing.
    Run(one_off::RunArgs),
    /// List the containers.
    Ps(show::PsArgs),
    /// Show the output of the containers.
    #[command(mut_args(|it| for_containers(it, "targets", "Only these containers")))]
    Logs(LogsArgs),
    /// Run a program in a container.
    #[command(mut_args(|it| for_containers(it, "target", "The container")))]
    Exec(ExecArgs),
    /// Restart containers. Changes of the file have no effect.
    Restart(StopArgs),
    /// Stop containers.
    Stop(StopArgs),
    /// Start stopped containers, and those that they depend on.
    Start(Names),
    /// Check the files, and print them as one, with the values of their variables.
    Config(show::ConfigArgs),
    /// Show the version of Hedgerow.
    Version {
        /// Print only the number.
        #[arg(long)]
        short: bool,
    },
}

/// Runs a command for the project.
///
/// # Errors
/// There is no valid compose file, or the command fails.
pub(crate) async fn compose(context: &Context, args: ComposeArgs) -> Outcome {
    // `version` needs no compose file.
    let project = || Project::read(context, args.project);
    match args.command {
        Command::Up(args) => up::up(&project()?, args).await,
        Command::Create(args) => up::create(&project()?, args).await,
        Command::Down(args) => lifecycle::down(&project()?, args).await,
        Command::Rm(args) => lifecycle::remove(&project()?, args).await,
        Command::Pull(args) => images::pull(&project()?, args).await,
        Command::Build(args) => images::build(&project()?, args).await,
        Command::Images(args) => images::images(&project()?, args).await,
        Command::Run(args) => one_off::run(&project()?.with_context(&context.silent()), args).await,
        Command::Ps(args) => show::ps(&project()?, args).await,
        Command::Restart(StopArgs { names, timeout }) => {
            let project = project()?;
            timeout.explain(&project);
            lifecycle::restart(&project, names).await
        }
        Command::Stop(StopArgs { names, timeout }) => {
            let project = project()?;
            timeout.explain(&project);
            lifecycle::stop(&project, names).await
        }
        Command::Start(names) => lifecycle::start(&project()?, names).await,
        Command::Config(args) => show::config(&project()?, &args),
        Command::Logs(mut args) => {
            let project = project()?;
            let names = Vec::from_iter(args.targets.iter().map(ToString::to_string));
            args.targets = project.known(&names)?.iter().map(|it| project.container(it)).collect();
            args.targets.extend(names.is_empty().then(|| project.target()));
            args.is_compose = true;
            logs::logs(context, args).await
        }
        Command::Exec(mut args) => {
            let project = project()?;
            project.known(std::slice::from_ref(&args.target))?;
            args.target = project.container(&args.target).to_string();
            exec::exec(context, args).await
        }
        Command::Version { short: true } => {
            context.show(&env!("CARGO_PKG_VERSION"), ToString::to_string)
        }
        Command::Version { short: false } => version::version(context).await,
    }
}

/// Changes the help of the argument `id`, which takes services in the command without `compose`.
fn for_containers(arg: clap::Arg, id: &str, help: &'static str) -> clap::Arg {
    if arg.get_id() == id { arg.value_name("CONTAINER").help(help) } else { arg }
}

/// What to do instead of a command or a flag that only Docker has.
pub(crate) fn tip(word: &str) -> &'static str {
    match word {
        "cp" | "stats" | "events" => "leave out `compose`: Hedgerow has a command of that name",
        "ls" => "`hedgerow ps` lists all projects",
        "kill" | "pause" => "`hedgerow compose stop` stops containers",
        "--volumes" => "`hedgerow volume reset PROJECT VOLUME` empties one volume",
        "--scale" => "`hedgerow scale PROJECT COUNT` sets the number of replicas",
        "--index" => "`hedgerow exec PROJECT.1` reaches the second replica",
        "--rmi" => "`hedgerow prune` removes unused images",
        "--env-file" | "--profile" => "write that option directly after `compose`",
        "--project-directory" => "change to that folder, or name its file with -f",
        "--set-aside" | "--state" | "--local" | "--import" | "--fresh" | "--resume"
        | "--update" => "give that option to `hedgerow compose up -d`",
        "--keep" | "--drill" | "--replicas" | "--shards" | "--spare" | "--constraint" => {
            "give that option once to `hedgerow run`, or write it below `x-hedgerow`"
        }
        _ => {
            "Hedgerow has the daily commands and flags of Docker Compose: `hedgerow compose COMMAND --help` lists them"
        }
    }
}
