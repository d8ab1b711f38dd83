//! One schedule for maps and leaders.
//!
//! The failover is a model of what the node and the write log promise: one run has the lease at a time, and the next one finds
//! all that was synced, and a random part of the rest. A former run may still get requests. `netsim campaign --schedule fsync`
//! checks those promises.

mod board;
mod server;

use std::time::Duration;

use hedgerow_core::base::machine::Time;
use hedgerow_messaging::disk::MemoryDisk;
use hedgerow_messaging::maps::{Request, Response};

use self::board::{Board, Observations};
use self::server::Server;
use crate::linearizable::is_linearizable;
use crate::world::{Network, Rng, Trace, ticks};
use crate::{Counts, Plant};

const BOARDS: usize = 4;
const FAULT_SECONDS: u64 = 20;
/// After the faults, boards begin operations for this long. They then have as long again to finish them.
const CALM_SECONDS: u64 = 6;

/// A board, and a number that it has given to its request.
type Caller = (usize, u64);

#[derive(Clone, Debug)]
enum Message {
    /// For the run with this index.
    Request(usize, Caller, Request),
    Response(Caller, Response),
}

/// What the parts of the simulation share.
struct Context<'a> {
    now: Time,
    rng: Rng,
    network: Network<Message>,
    plant: Option<Plant>,
    trace: &'a mut Trace,
    seen: Observations,
}

struct Simulation<'a> {
    context: Context<'a>,
    /// All runs of the service, oldest first.
    servers: Vec<Server>,
    /// The next run, while there is none: when it begins, and its disk.
    successor: Option<(Time, MemoryDisk)>,
    boards: Vec<Board>,
}

/// Returns the rule that is broken.
pub(crate) fn run(
    seed: u64,
    plant: Option<Plant>,
    trace: &mut Trace,
    counts: &mut Counts,
) -> Result<(), String> {
    let mut rng = Rng::new(seed);
    let (network, boards) =
        (Network::new(&mut rng), (0..BOARDS).map(|it| Board::new(it, &mut rng)).collect());
    let context =
        Context { now: Time(0), rng, network, plant, trace, seen: Observations::default() };
    let successor = Some((Time(0), MemoryDisk::default()));
    let mut simulation = Simulation { context, servers: Vec::new(), successor, boards };

    for now in ticks(0..FAULT_SECONDS) {
        counts.faults += usize::from(simulation.maybe_inject_fault());
        simulation.step(now, true)?;
    }
    simulation.context.network.fault_period = None;
    for now in ticks(FAULT_SECONDS..FAULT_SECONDS + 2 * CALM_SECONDS) {
        simulation.step(now, now < Time(0) + Duration::from_secs(FAULT_SECONDS + CALM_SECONDS))?;
    }

    let Simulation { context: Context { seen, .. }, boards, .. } = simulation;
    let history = seen.history();
    if !is_linearizable(&history) {
        return Err(
            "maps-are-linearizable: no order of the operations explains their results".into()
        );
    }
    boards.iter().try_for_each(|board| board.check_settled(&boards[0]))?;

    counts.operations += history.len();
    counts.leaders += seen.leaders;
    Ok(())
}

impl Simulation<'_> {
    fn step(&mut self, now: Time, begins_operations: bool) -> Result<(), String> {
        let context = &mut self.context;
        context.now = now;
        if let Some((_, disk)) = self.successor.take_if(|(at, _)| *at <= now) {
            self.servers.push(Server::start(self.servers.len(), disk, context)?);
        }

        while let Some(message) = context.network.receive(now) {
            match message {
                Message::Request(run, caller, request) => {
                    self.servers[run].receive(caller, request)
                }
                Message::Response((board, call), response) => {
                    self.boards[board].on_response(call, response, context)?;
                }
            }
        }

        for server in self.servers.iter_mut().rev().take(2) {
            if let Some(disk) = server.step(context) {
                self.successor.get_or_insert((now + context.rng.millis(100..1200), disk));
            }
        }
        for board in &mut self.boards {
            board.step(&mut self.servers, begins_operations, context)?;
        }

        let leaders = self.boards.iter().filter(|board| board.leads(now)).count();
        if leaders > 1 { Err(format!("one-leader: {leaders} boards lead at once")) } else { Ok(()) }
    }

    fn maybe_inject_fault(&mut self) -> bool {
        let context = &mut self.context;
        if !context.rng.one_in(100) {
            return false;
        }

        if context.rng.one_in(4) {
            let index = context.rng.index(BOARDS);
            context.trace.note(context.now, format_args!("board {index} loses power"));
            self.boards[index] = Board::new(index, &mut context.rng);
        } else if let Some(server) = self.servers.last_mut() {
            server.inject_fault(context);
        }
        true
    }
}
