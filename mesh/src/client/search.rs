//! Finds a gateway. Dials the previous gateway first, then the other boards in batches, and finally the known boards on
//! the LAN.
//!
//! The client dials only keys that its ticket or a gateway has named. Each board must also show that it was admitted to the mesh.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use futures::stream::{self, FuturesUnordered};
use futures::{FutureExt as _, Stream, StreamExt as _, TryFutureExt as _};
use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::base::codec;
use hedgerow_core::base::id::NodeId;
use hedgerow_core::base::signed::Signed;
use hedgerow_core::policy::paths::ip_in;
use hedgerow_core::trust::remote::{Request, SignedRequest, Task};
use hedgerow_core::words::plain::clean;
use hedgerow_network::swarm::client::{DialError, Dialled, Line, dial, dial_over, discover};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{ConnectOptions, Contact, Error, Profile};
use crate::agent::remote::clients::{Verdict, Welcome, challenge};
use crate::board::operator::Operator;

/// The last gateway is dialled alone for this long. Successive commands should see the mesh from one board.
const HEAD_START: Duration = Duration::from_millis(120);
/// This many further boards are dialled at once, with this pause.
const WAVE: usize = 4;
const WAVE_PAUSE: Duration = Duration::from_millis(250);
/// After an isolated board has answered, the other boards get at least this long.
const ISOLATED_WAIT: Duration = Duration::from_millis(150);
/// After a refusal of the operator, the others get this long: the clock of one board may be wrong.
const REFUSED_WAIT: Duration = Duration::from_secs(1);
/// The search on the LAN starts after this time, and lasts at least until `LAN_UNTIL`.
const LAN_AFTER: Duration = Duration::from_millis(500);
const LAN_UNTIL: Duration = Duration::from_secs(3);
/// The maximum number of addresses from the LAN that are dialled.
const DISCOVERED_MAX: usize = 64;
const SEARCH_MAX: Duration = Duration::from_secs(7);
/// With a federation, each board is dialled directly for this long first. If the federation fails, the dial gets
/// `DIRECT_WAIT` more.
const DIRECT_HEAD_START: Duration = Duration::from_millis(300);
const DIRECT_WAIT: Duration = Duration::from_secs(3);
/// The extra search time with a federation, which may have to find its own gateway.
const DETOUR_MAX: Duration = Duration::from_secs(6);
/// The largest message of a board before the session, bytes.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of boards that an error lists.
const LISTED_MAX: usize = 8;

/// A board that serves the client.
pub(super) struct Found {
    /// Has only the address that worked, unless the connection goes through the federation.
    pub(super) board: Contact,
    pub(super) line: Line,
    pub(super) welcome: Welcome,
}

/// Why one board is not the gateway.
struct Failure {
    board: Contact,
    /// Whether the board has refused the operator.
    is_refusal: bool,
    why: String,
}

/// Why there is no connection to a board.
#[derive(Debug, thiserror::Error)]
enum ReachError {
    #[error(transparent)]
    Dial(DialError),
    /// The message of [`Detour::open`](super::Detour::open).
    #[error("{0}")]
    Federation(String),
    #[error("no answer")]
    Timeout,
    #[error("{0}; through the federation: {1}")]
    Both(Box<Self>, Box<Self>),
}

/// Returns the first board that serves the client and is in contact with its mesh. An isolated board is the last resort.
pub(super) async fn search(
    profile: &Profile,
    operator: &Operator,
    options: &ConnectOptions,
    avoided: &[NodeId],
) -> Result<Found, Error> {
    let mut boards = candidates(profile, options)?;
    boards.retain(|board| !avoided.contains(&board.node));

    let is_local = |address: &Text<128>| ip_in(address).is_some_and(|ip| ip.is_loopback());
    let are_all_local = boards.iter().flat_map(|board| &board.addresses).all(is_local);
    let uses_mdns = !options.no_mdns && !are_all_local;
    let mut on_lan = pin!(discover_known(&boards));

    let begun = Instant::now();
    let handshake = |board| handshake(board, profile, operator, options);
    let mut waiting = VecDeque::from(boards.clone());
    let mut running: FuturesUnordered<_> = waiting.pop_front().into_iter().map(handshake).collect();
    let mut next_wave = begun + HEAD_START;
    let longest = SEARCH_MAX + options.detour.as_ref().map_or(Duration::ZERO, |_| DETOUR_MAX);
    let mut end = begun + longest;
    let mut isolated = None;
    let mut failures = Vec::<Failure>::new();

    loop {
        // When all known addresses have been tried, only the LAN can still bring an answer.
        let has_answer = isolated.is_some() || failures.iter().any(|failure| failure.is_refusal);
        let has_tried_all = running.is_empty() && waiting.is_empty();
        if has_tried_all && (has_answer || !uses_mdns) {
            break;
        }
        let ends_at = if has_tried_all { end.min(begun + LAN_UNTIL) } else { end };

        tokio::select! {
            Some(result) = running.next() => {
                let now = Instant::now();
                next_wave = if running.is_empty() { now } else { next_wave };
                match result {
                    Ok(found) if found.welcome.is_whole => return Ok(found),
                    Ok(found) => {
                        end = end.min(now + ISOLATED_WAIT.max(2 * (now - begun)));
                        isolated.get_or_insert(found);
                    }
                    Err(failure) => {
                        end = if failure.is_refusal { end.min(now + REFUSED_WAIT) } else { end };
                        failures.push(failure);
                    }
                }
            }
            () = sleep_until(next_wave), if !waiting.is_empty() => {
                running.extend(waiting.drain(..WAVE.min(waiting.len())).map(handshake));
                next_wave = Instant::now() + WAVE_PAUSE;
            }
            Some(board) = on_lan.next(), if uses_mdns => running.push(handshake(board)),
            () = sleep_until(ends_at) => break,
        }
    }

    // An isolated board may not know of a revocation.
    if let Some(Failure { board, why, .. }) = failures.iter().find(|failure| failure.is_refusal) {
        return Err(Error::Refused { board: clean(&board.name), why: why.clone() });
    }
    isolated.ok_or_else(|| unreachable(profile, &boards, &failures))
}

/// Those of `boards` that answer on the LAN, each with the address found there. The stream never ends.
fn discover_known(boards: &[Contact]) -> impl Stream<Item = Contact> {
    let discovered = sleep(LAN_AFTER).map(|()| discover()).flatten_stream();
    let known = discovered.filter_map(move |(node, address)| {
        let board = boards.iter().find(|board| board.node == node).cloned();
        let addresses = List::capped([Text::capped(&address)]);
        std::future::ready(board.map(|board| Contact { addresses, ..board }))
    });
    known.take(DISCOVERED_MAX).chain(stream::pending())
}

/// The boards that `options` allows. A name has priority over the prefix of an id.
fn candidates(profile: &Profile, options: &ConnectOptions) -> Result<Vec<Contact>, Error> {
    let mut boards = profile.boards.to_vec();
    let Some(via) = &options.via else { return Ok(boards) };

    if boards.iter().any(|board| *board.name == **via) {
        boards.retain(|board| *board.name == **via);
    } else {
        boards.retain(|board| board.node.to_string().starts_with(via));
    }
    if boards.is_empty() { Err(Error::UnknownBoard(via.clone())) } else { Ok(boards) }
}

/// Dials one board at its addresses, and through the federation.
async fn reach(
    board: &Contact,
    profile: &Profile,
    options: &ConnectOptions,
) -> Result<Dialled, ReachError> {
    let addresses: Vec<String> = board.addresses.iter().map(ToString::to_string).collect();
    let mut direct = pin!(dial(board.node, &addresses).map_err(ReachError::Dial));
    let Some(detour) = &options.detour else { return direct.await };

    let mut indirect = pin!(async {
        sleep(DIRECT_HEAD_START).await;
        let stream =
            detour.open(profile.mesh(), board.node).await.map_err(ReachError::Federation)?;
        dial_over(board.node, stream).await.map_err(ReachError::Dial)
    });

    // The first connection wins. If one route fails, the other one still gets its chance.
    let both = |direct, indirect| ReachError::Both(Box::new(direct), Box::new(indirect));
    tokio::select! {
        dialled = &mut direct => match dialled {
            Err(why) => indirect.await.map_err(|indirect| both(why, indirect)),
            dialled => dialled,
        },
        dialled = &mut indirect => match dialled {
            Err(why) => {
                let late = timeout(DIRECT_WAIT, direct).await;
                late.unwrap_or(Err(ReachError::Timeout)).map_err(|direct| both(direct, why))
            }
            dialled => dialled,
        },
    }
}

/// Connects to one board, and authenticates both sides.
async fn handshake(
    board: Contact,
    profile: &Profile,
    operator: &Operator,
    options: &ConnectOptions,
) -> Result<Found, Failure> {
    let failure = |why: &str| Failure { board: board.clone(), is_refusal: false, why: clean(why) };
    let mut dialled =
        reach(&board, profile, options).await.map_err(|why| failure(&why.to_string()))?;

    let verdict = authenticate(&mut dialled, board.node, operator).await;
    match verdict.ok_or_else(|| failure("it closed the connection"))? {
        Verdict::Refused { code, message } => {
            Err(Failure { is_refusal: &*code == "refused", ..failure(&message) })
        }
        Verdict::Welcome(welcome) => {
            let is_member = welcome.credential.verify_node(&profile.root, &board.node);
            is_member.map_err(|_| failure("it is not a board of this mesh"))?;

            // A connection through the federation has no address.
            let addresses = match &*dialled.address {
                "" => board.addresses.clone(),
                address => List::capped([Text::capped(address)]),
            };
            let board = Contact { addresses, ..board };
            Ok(Found { board, line: dialled.line, welcome: *welcome })
        }
    }
}

/// Signs the challenge of the board with the operator's key. Returns the verdict, or None if the exchange fails.
async fn authenticate(
    Dialled { line, key, .. }: &mut Dialled,
    board: NodeId,
    operator: &Operator,
) -> Option<Verdict> {
    let challenge = challenge(&line.receive(MESSAGE_BYTES_MAX).await.ok()?, key);

    let request = Request { target: board, challenge, task: Task::Control };
    let signed = SignedRequest {
        operator: operator.key.public(),
        credential: operator.credential.clone(),
        request: Signed::seal(&request, &operator.key).ok()?,
    };
    line.send(&codec::encode(&signed).ok()?).await.ok()?;

    codec::decode(&line.receive(MESSAGE_BYTES_MAX).await.ok()?).ok()
}

fn unreachable(profile: &Profile, boards: &[Contact], failures: &[Failure]) -> Error {
    let line = |board: &Contact| {
        let last = failures.iter().rfind(|failure| failure.board.node == board.node);
        format!("\n  {}: {}", clean(&board.name), last.map_or("no answer", |failure| &failure.why))
    };
    let tried = boards.iter().take(LISTED_MAX).map(line).collect();
    Error::Unreachable { mesh: clean(&profile.mesh_name), tried }
}
