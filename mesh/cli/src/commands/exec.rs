//! `exec`: runs a program in a service or on a board.

mod terminal;

use std::collections::BTreeMap;
use std::future::pending;
use std::io::{self, IsTerminal as _};
use std::time::Duration;

use hedgerow::control::schema::{BoardState, NodeView};
use hedgerow::net::remote::{Channel, ExecDetails, Frame, service_task};
use hedgerow_core::base::bounded::Text;
use hedgerow_core::trust::remote::{Task, Verb};
use tokio::time::timeout;

use self::terminal::RawMode;
pub(crate) use self::terminal::Signals;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::operations::board_lookup;
use crate::operations::remote::{self, begin, connection_lost, too_long};
use crate::operations::target::{Found, Target};

/// The time in which a program may end by itself after a signal to this command.
const GRACE: Duration = Duration::from_secs(3);

/// The arguments of `exec`.
#[derive(Debug, clap::Args)]
pub(crate) struct ExecArgs {
    #[command(flatten)]
    program: ProgramArgs,
    /// Start the program and return. Its output is dropped.
    #[arg(long, short)]
    detach: bool,
    /// For a service with `everywhere`: the board on which the program runs.
    #[arg(long)]
    board: Option<String>,
    /// SERVICE, SERVICE/CONTAINER, or a board. If a board has the name of a service, `SERVICE/` means the service.
    #[arg(value_name = "SERVICE_CONTAINER_OR_BOARD")]
    pub(crate) target: String,
    /// The program and its arguments. No shell reads them.
    #[arg(required = true, trailing_var_arg = true)]
    command: Vec<String>,
}

/// The options that `exec` and `compose run` share.
#[derive(Debug, clap::Args)]
pub(crate) struct ProgramArgs {
    /// Pass the standard input on. A program in a service always gets it.
    #[arg(long, short = 'i', visible_alias = "interactive")]
    stdin: bool,
    /// Give the program a terminal. In a service, that is the default if input and output are terminals.
    #[arg(long, short)]
    tty: bool,
    /// Give it no terminal, also with --tty.
    #[arg(long, short = 'T', alias = "no-TTY")]
    no_tty: bool,
    /// Run it as this user [default: that of the service].
    #[arg(long, short, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Run it in this folder [default: that of the service].
    #[arg(long, short, value_name = "DIR")]
    workdir: Option<String>,
    /// Set a variable. NAME alone passes on the value that it has here.
    #[arg(long, short, value_name = "NAME=VALUE")]
    env: Vec<String>,
}

/// Runs a program, and ends this process with the program's exit code.
///
/// # Errors
/// The program did not start, or its end is unknown.
pub(crate) async fn exec(context: &Context, args: ExecArgs) -> Outcome {
    let destination = destination(context, &args).await?;
    let mut details = args.program.details(
        &args.command,
        matches!(destination, Destination::Service(_)),
        args.detach,
    )?;
    let (board, service) = match destination {
        Destination::Board(board) => (board, None),
        Destination::Service(target) => {
            let found = target.resolve(context, args.board.as_deref()).await?;
            details.container = found.container;
            (found.board, Some(found.instance))
        }
    };
    details.on_board = service.is_none();
    let ended = if details.on_board && is_plain(&details) {
        // Release 0.3.0 knows this task. It takes no signals, and reports every failure with exit code 1.
        let words: Result<Vec<_>, _> =
            args.command.iter().map(|it| Text::try_from(&**it)).collect();
        let task = Task::Exec(words.and_then(TryInto::try_into).map_err(|_| too_long())?);
        Ok(forward_io(&begin(context, &board, task).await?, &board, args.program.stdin).await?)
    } else {
        let name = service.as_deref().unwrap_or("board");
        let task = service_task(name, Verb::Exec, &details).map_err(|_| too_long())?;
        forward_io_and_signals(&begin(context, &board, task).await?, &board, &details).await
    };
    std::process::exit(exit_code(context, ended)?.into())
}

/// Runs a program in a container, and returns its exit code.
///
/// # Errors
/// As for [`exec`].
pub(crate) async fn in_service(
    context: &Context,
    target: &Target,
    details: &mut ExecDetails,
) -> Outcome<u8> {
    let Found { instance, container, board } = target.resolve(context, None).await?;
    details.container = container;
    let task = service_task(&instance, Verb::Exec, &*details).map_err(|_| too_long())?;
    let channel = begin(context, &board, task).await?;
    exit_code(context, forward_io_and_signals(&channel, &board, details).await)
}

/// A program that has not run to its end gets the exit code that a shell would give it.
fn exit_code(context: &Context, ended: Outcome<u8>) -> Outcome<u8> {
    ended.or_else(|failure| {
        let code = match &*failure.code {
            "cannot-start" => 126,
            "no-program" => 127,
            "ended" => 137,
            _ => return Err(failure),
        };
        let _usual_code = failure.report(context.json);
        Ok(code)
    })
}

enum Destination {
    Board(NodeView),
    Service(Target),
}

/// The name of a board comes first, then that of a service, then the beginning of a board's id.
async fn destination(context: &Context, args: &ExecArgs) -> Outcome<Destination> {
    let given = &args.target;
    let nodes: Vec<NodeView> = context.client().get("/v1/nodes").await?;
    if args.board.is_none()
        && nodes.iter().any(|it| it.name == *given && it.board_state() != BoardState::Left)
    {
        return board_lookup::board(context, given).await.map(Destination::Board);
    }
    let target = given.strip_suffix('/').unwrap_or(given).parse::<Target>();
    let unknown = match target {
        Ok(target) if args.board.is_some() || given.contains('/') => {
            return Ok(Destination::Service(target));
        }
        Ok(target) => match target.known(context).await {
            Ok(_) => return Ok(Destination::Service(target)),
            Err(failure) => Some(failure),
        },
        Err(_) => None,
    };
    match (board_lookup::board(context, given).await, unknown) {
        (Err(failure), Some(mut unknown)) if failure.code == "not-found" => {
            unknown.message =
                unknown.message.replacen("no service has", "no service and no board has", 1);
            Err(unknown)
        }
        (board, _) => board.map(Destination::Board),
    }
}

impl ProgramArgs {
    /// A service has the defaults of `docker compose exec`, and a board those of `docker exec`.
    pub(crate) fn details(
        &self,
        words: &[String],
        in_service: bool,
        detach: bool,
    ) -> Outcome<ExecDetails> {
        let is_at_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
        let has_terminal = (self.tty || in_service && is_at_terminal) && !self.no_tty && !detach;
        let mut details = ExecDetails::default();
        details.has_input = (self.stdin || in_service) && !detach;
        if has_terminal && self.stdin && !io::stdin().is_terminal() {
            let message = "the input is not a terminal; leave out -t, or add -T";
            return Err(Failure::new(Exit::Usage, "no-terminal", message));
        }
        details.terminal = has_terminal.then(terminal::size);
        details.words = words.to_vec();
        details.env = variables(&self.env)?;
        (details.user, details.folder) = (self.user.clone(), self.workdir.clone());
        details.detach = detach;
        Ok(details)
    }
}

fn variables(given: &[String]) -> Outcome<BTreeMap<String, String>> {
    let pair = |text: &String| match text.split_once('=') {
        Some(("", _)) => {
            Some(Err(Failure::new(Exit::Usage, "usage", "-e needs a name before `=`")))
        }
        Some((name, value)) => Some(Ok((name.to_owned(), value.to_owned()))),
        None => std::env::var(text).ok().map(|value| Ok((text.clone(), value))),
    };
    given.iter().filter_map(pair).collect()
}

fn is_plain(details: &ExecDetails) -> bool {
    let ExecDetails { terminal, user, folder, env, detach, .. } = details;
    terminal.is_none() && user.is_none() && folder.is_none() && env.is_empty() && !detach
}

/// Forwards input and output. Returns the exit code.
async fn forward_io(channel: &Channel, board: &NodeView, has_input: bool) -> Outcome<u8> {
    let output = async {
        loop {
            match channel.receive().await {
                Ok(Frame::Output(bytes)) => remote::write(tokio::io::stdout(), &bytes).await?,
                Ok(Frame::Errors(bytes)) => remote::write(tokio::io::stderr(), &bytes).await?,
                Ok(Frame::Exit(code)) => return Ok(code),
                other => return Err(connection_lost(board, other)),
            }
        }
    };
    tokio::select! {
        ended = output => ended,
        Err(failure) = remote::send_input(channel, has_input.then(io::stdin)) => Err(failure),
    }
}

/// Also forwards signals and the terminal. The terminal is restored before this function returns.
async fn forward_io_and_signals(
    channel: &Channel,
    board: &NodeView,
    details: &ExecDetails,
) -> Outcome<u8> {
    let mut signals = Signals::catch()?;
    let has_terminal = details.terminal.is_some();
    let has_keys = has_terminal && details.has_input && io::stdin().is_terminal();
    let _raw = has_keys.then(RawMode::begin).transpose()?;
    let interrupted = async {
        let number = signals.next().await;
        let passed_on = async {
            let _ = channel.send(Frame::Signal(number)).await;
            pending().await
        };
        let _ = timeout(GRACE, async {
            tokio::select! { () = passed_on => {}, _ = signals.next() => {} }
        })
        .await;
        128 + number
    };
    tokio::select! {
        ended = forward_io(channel, board, details.has_input) => ended,
        code = interrupted => Ok(code),
        Err(failure) = terminal::send_sizes(channel), if has_terminal => Err(failure),
    }
}
