//! `hedgerow power BOARD sleep|wake|cycle`: gives the order, and polls until the board has reached that state.

use std::time::Duration;

use hedgerow::control::schema::{BoardState, NodeView};
use hedgerow_core::interface::power::PowerView;
use hedgerow_core::service::order::Action;
use hedgerow_core::state::power::{PowerPhase, PowerVerb};
use tokio::time::{Instant, sleep};

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::output::{Done, OrderResult};
use crate::operations::board_lookup;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the placement table with the order may take to reach this board.
const ARRIVES_WITHIN: Duration = Duration::from_secs(5);
/// A board reports that it sleeps before it runs its hook. Most hooks that fail do so within this time.
const HOOK_WAIT: Duration = Duration::from_secs(3);
/// Longer than the timeout of each step of the master.
const TIMEOUT: Duration = Duration::from_secs(660);

/// The arguments of `power`.
#[derive(clap::Args, Debug)]
pub(crate) struct PowerArgs {
    /// The board's name, or the beginning of its id.
    pub(crate) board: String,
    /// What to do.
    pub(crate) action: Verb,
    /// Return when the master has accepted the order.
    #[arg(long)]
    pub(crate) no_wait: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Verb {
    /// Move its roles to other boards, and suspend it.
    Sleep,
    /// Switch it on, by a hook or by Wake-on-LAN.
    Wake,
    /// Power-cycle a board that is down.
    Cycle,
}

/// Orders a change of a board's power.
///
/// # Errors
/// There is no such board, this folder has no operator's key, the master refuses, or the board does not reach the
/// requested state.
pub(crate) async fn order(context: &Context, args: &PowerArgs) -> Outcome<OrderResult<Done>> {
    let board = board_lookup::board(context, &args.board).await?;
    let (verb, done, state) = match args.action {
        Verb::Sleep => (PowerVerb::Sleep, "asleep", "sleeps"),
        Verb::Wake => (PowerVerb::Wake, "awake", "is awake"),
        Verb::Cycle => (PowerVerb::Cycle, "cycled", "is back"),
    };
    if board.me && args.action == Verb::Sleep && !args.no_wait {
        let message = format!(
            "{} answers this command, and cannot while it sleeps: give it on another board, or add --no-wait",
            board.name
        );
        return Err(Failure::new(Exit::Usage, "refused", message));
    }
    context.orders().order(Action::Power { node: board.node, verb }).await?;
    let (done, sentence) = if args.no_wait {
        let hint = context.hint(" `{}` shows the progress.", &format!("why {}", board.name));
        ("asked", format!("The master has accepted the order for {}.{hint}", board.name))
    } else {
        wait_for_state(context, &board, args.action).await?;
        (done, format!("{} {state}.", board.name))
    };
    Ok(OrderResult { value: Done { done: done.to_owned(), object: board.name }, sentence })
}

async fn wait_for_state(context: &Context, before: &NodeView, verb: Verb) -> Outcome {
    let (began, mut reported) = (Instant::now(), before.power.clone());
    let mut asleep_at = None;
    loop {
        let board = board_lookup::board(context, &before.node.to_string()).await?;
        let is_current = board.power != before.power || began.elapsed() >= ARRIVES_WITHIN;
        let phase = board.power.as_ref().map_or(PowerPhase::Awake, |it| it.phase);
        let has_failed = match (verb, phase) {
            (Verb::Sleep, PowerPhase::Asleep) => {
                if asleep_at.get_or_insert_with(Instant::now).elapsed() >= HOOK_WAIT {
                    return Ok(());
                }
                false
            }
            (Verb::Wake | Verb::Cycle, PowerPhase::Awake)
                if board.board_state() == BoardState::Up =>
            {
                return Ok(());
            }
            (Verb::Sleep, PowerPhase::Awake | PowerPhase::Waking) | (_, PowerPhase::Lost) => {
                is_current
            }
            _ => false,
        };
        let show_result = |it: &PowerView| format!("{} {}", board.name, it.why);
        if has_failed || began.elapsed() >= TIMEOUT {
            let message = board
                .power
                .as_ref()
                .map_or(format!("{} is {}", board.name, board.state), show_result);
            return Err(Failure::new(Exit::Failed, "not-carried-out", message));
        }
        if board.power != reported && asleep_at.is_none() {
            board.power.iter().for_each(|it| context.note(&show_result(it)));
        }
        reported = board.power;
        sleep(POLL_INTERVAL).await;
    }
}
