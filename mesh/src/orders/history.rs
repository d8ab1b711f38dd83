//! Asks the boards of a service for its [revisions](super::revisions), and stores new ones there.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt as _};
use hedgerow_core::base::id::{Digest16, MeshId, NodeId};
use hedgerow_core::interface::io::{InstanceView, StatusView};
use hedgerow_core::interface::views::{BoardState, ServiceState};
use hedgerow_core::service::spec::ServiceSpec;
use hedgerow_core::trust::remote::Verb;
use hedgerow_core::wire::WIRE_NETWORKS;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::board::{is_reachable, is_stopped};
use super::revisions::{Derived, Draft, History};
use super::specs::set_containers;
use super::{Error, Operator, POLL_INTERVAL, Result, Revision, Session, everywhere};
use crate::board::revisions::{Held, REVISION_BYTES_MAX, Sealed, Wanted};
use crate::remote::{CHUNK_BYTES_MAX, Frame, service_task};

/// How long the first board may take to answer, or to store a revision.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How much longer the other boards may take. One of them may have died just now.
const OTHERS_WAIT: Duration = Duration::from_secs(1);
/// How long the board behind the API may take to learn of a new service.
const APPEAR_WAIT: Duration = Duration::from_secs(2);
/// The maximum number of boards that are asked, or that get a revision.
const BOARDS_MAX: usize = 8;

/// The names of all services, with a warning if the list may be incomplete.
pub(super) async fn services(session: &Session) -> Result<(Vec<String>, Option<String>)> {
    let (status, instances) = (session.board.status().await?, session.board.instances().await?);
    let mut all: BTreeSet<String> = instances.iter().map(|it| it.service().into()).collect();
    let updates = everywhere::known_status(session).await;
    let has_unknown = instances.iter().any(|view| view.service_state() == ServiceState::Unknown);
    let warning = if status.master.is_none() || has_unknown {
        Some(format!("no master has told {} what runs", status.name))
    } else if updates.is_none() {
        Some(format!("{} has not told which services run everywhere", status.name))
    } else {
        None
    };
    let orders = updates.unwrap_or_default().decrees;
    all.extend(orders.into_iter().filter(|(_, runs)| *runs).map(|(name, _)| name));
    Ok((all.into_iter().collect(), warning))
}

/// The revision that a service has now.
pub(super) async fn present(session: &Session, service: &str) -> Result<Revision> {
    known(session, service).await?.require_current(service).cloned()
}

/// As [`read`], but the result has at least one revision. If the boards of the service are gone, its
/// former boards are asked.
pub(super) async fn known(session: &Session, service: &str) -> Result<History> {
    let (status, views) = (session.board.status().await?, session.views_of(service).await?);
    let mut found = history_on(session, &boards_of(&status, &views), service, &views).await;
    if !views.is_empty() && !found.as_ref().is_ok_and(|it| !it.revisions.is_empty()) {
        found = history_on(session, &boards_of(&status, &[]), service, &views).await;
    }
    match found {
        Ok(history) if !history.revisions.is_empty() => Ok(history),
        Err(error @ (Error::NoOperator { .. } | Error::Unreachable(_))) => Err(error),
        Err(error) if status.wire >= WIRE_NETWORKS => Err(error),
        _ if views.is_empty() => Err(no_service(session, service).await),
        _ if status.wire < WIRE_NETWORKS => Err(Error::refused(
            "update-first",
            format!(
                "the boards of {service} run an older release, which keeps no revisions: update them"
            ),
        )),
        _ => Err(Error::refused(
            "no-revision",
            format!(
                "no board that is up knows what was deployed for {service}: start one of its boards"
            ),
        )),
    }
}

/// The history before an order. An order does not depend on it, so it is empty if no board answers.
pub(super) async fn read(session: &Session, service: &str, is_everywhere: bool) -> Result<History> {
    let views = session.views_of(service).await?;
    if views.is_empty() && !is_everywhere {
        return Ok(History::default());
    }
    let boards = boards_of(&session.board.status().await?, &views);
    let unknown = History { is_unknown: true, ..History::default() };
    Ok(history_on(session, &boards, service, &views).await.unwrap_or(unknown))
}

/// For each of these archives, a board of the service that has it.
async fn holders(
    session: &Session,
    service: &str,
    parts: Vec<String>,
) -> Result<Vec<(String, NodeId)>> {
    let boards = boards_of(&session.board.status().await?, &session.views_of(service).await?);
    let answers =
        ask_boards(session, &boards, service, &Wanted { parts, ..Wanted::default() }).await?;
    let of_board =
        |(board, held): (NodeId, Held)| held.parts.into_iter().map(move |it| (it, board));
    Ok(answers.into_iter().flat_map(of_board).collect())
}

/// Whether this board says that it has the archive with this digest.
pub(super) async fn has_archive(
    session: &Session,
    board: NodeId,
    service: &str,
    digest: &str,
) -> bool {
    let wanted = Wanted { parts: vec![digest.to_owned()], ..Wanted::default() };
    let answers = ask_boards(session, &[board], service, &wanted).await.unwrap_or_default();
    answers.iter().any(|(_, held)| !held.parts.is_empty())
}

/// Stores the revision of an accepted order, unless it is the current one. `digest` is that of the order.
pub(super) async fn record(
    session: &Session,
    mut draft: Draft,
    spec: &ServiceSpec,
    digest: Digest16,
    is_everywhere: bool,
) {
    if draft.history.is_unknown
        && let Ok(history) = read(session, &spec.name, is_everywhere).await
    {
        draft.history = history;
    }

    let Draft { history, written, source, .. } = &draft;
    let current = history.current();
    let is_same = current.is_some_and(|it| it.digest == digest);
    // An edit through the API needs the folder.
    let lacks_folder =
        |it: &Revision| it.written.computer.folder.is_none() && written.computer.folder.is_some();
    let is_kept = |it: &Revision| {
        it.written == *written && it.spec == *spec && !it.is_revoked && !lacks_folder(it)
    };
    if is_same && history.derived.is_none() && current.is_some_and(is_kept) {
        return;
    }

    // A derived revision gets its files under its own number, or is kept so that `rollback` can go back to it.
    let is_replaced = is_same && history.derived.is_some();
    let is_ordered = history.derived == Some(Derived::FromOrder);
    let earlier = current.filter(|it| !is_same && is_ordered && !it.is_revoked);
    let numbers = history.revisions.iter().map(|it| it.number).chain(source.map(|it| it.0));
    let previous = match current {
        Some(current) if is_replaced => current.previous,
        Some(current) => Some(current.number),
        None => source.and_then(|(_, previous)| previous),
    };

    let stored = async {
        // Without the history, a number could be used twice, which would hide a revision.
        if history.is_unknown {
            return Err(no_answer());
        }
        let new = Revision {
            number: numbers.max().unwrap_or(0).saturating_add((!is_replaced).into()),
            operator: session.signer().operator().await?.key.public().to_string(),
            previous,
            ..draft.revision(spec.clone(), digest, is_everywhere)
        };
        // Boards fetch no revisions of a service that runs everywhere, so a new board gets them here.
        let signed = history.revisions.iter().filter(|it| {
            is_everywhere && !it.is_revoked && !(it.is_present && history.derived.is_some())
        });
        for revision in [&new].into_iter().chain(earlier).chain(signed) {
            store(session, revision).await?;
        }
        Ok::<_, Error>(())
    };

    if let Err(why) = stored.await
        && session.board.status().await.is_ok_and(|status| status.wire >= WIRE_NETWORKS)
    {
        session.warn(&format!(
            "the mesh has not stored the files of {} ({why}): keep them, and repeat this command later",
            spec.name
        ));
    }
}

/// Succeeds if one board has stored the revision.
pub(super) async fn store(session: &Session, revision: &Revision) -> Result<()> {
    let begun = Instant::now();
    let mut views = Vec::new();
    while !revision.is_everywhere && views.is_empty() {
        views = session.views_of(&revision.service).await?;
        if views.is_empty() && begun.elapsed() > APPEAR_WAIT {
            return Err(no_service(session, &revision.service).await);
        }
        if views.is_empty() {
            sleep(POLL_INTERVAL).await;
        }
    }

    let json = sealed(revision, &session.signer().operator().await?)?;
    let mut status = session.board.status().await?;
    session.remove_witnesses(&mut status.nodes).await;
    let boards = boards_of(&status, &views);

    let put = async |board: NodeId| {
        let task = service_task(&revision.service, Verb::PutRevision, &());
        let channel = session.begin(board, task.map_err(Error::Refused)?).await?;
        for chunk in json.chunks(CHUNK_BYTES_MAX).filter_map(|it| it.to_vec().try_into().ok()) {
            // The output tells why the board has closed the stream.
            let _ = channel.send(Frame::Input(chunk)).await;
        }
        let _ = channel.send(Frame::InputEnd).await;
        channel.output().await.map_err(Error::Refused)
    };

    let all = join_all(boards.iter().map(|board| timeout(ANSWER_TIMEOUT, put(*board)))).await;
    let results = all.into_iter().map(|it| it.unwrap_or_else(|_| Err(no_answer())));
    results.reduce(Result::or).unwrap_or_else(|| Err(no_answer())).map(drop)
}

pub(super) async fn history_on(
    session: &Session,
    boards: &[NodeId],
    service: &str,
    views: &[InstanceView],
) -> Result<History> {
    let mesh = session.board.status().await?.mesh;
    let answers = ask_boards(session, boards, service, &Wanted::default()).await?;
    let answers = answers.into_iter().map(|(_, held)| held);
    let answers: Vec<Held> = answers.filter(|it| MeshId::of_root(&it.root) == mesh).collect();
    Ok(History::of(service, views.first(), &answers))
}

/// The answers, in the order of `boards`. There is at least one.
async fn ask_boards(
    session: &Session,
    boards: &[NodeId],
    service: &str,
    wanted: &Wanted,
) -> Result<Vec<(NodeId, Held)>> {
    let task = service_task(service, Verb::GetRevisions, wanted).map_err(Error::Refused)?;
    let ask = async |board: NodeId| {
        let json = session.begin(board, task.clone()).await?.output().await;
        let held = serde_json::from_slice(&json.map_err(Error::Refused)?);
        let garbled = |error| Error::Failed(format!("a board's answer is not understood: {error}"));
        Ok((board, held.map_err(garbled)?))
    };

    let mut open: FuturesUnordered<_> = boards.iter().map(|board| ask(*board)).collect();
    let (mut answers, mut failure) = (Vec::<(NodeId, Held)>::new(), no_answer());
    let mut end = Instant::now() + ANSWER_TIMEOUT;
    while let Ok(Some(answer)) = timeout_at(end, open.next()).await {
        match answer {
            // Only an answer with the order shortens the wait, because a board that knows nothing answers fastest.
            Ok(answer @ (_, Held { order: Some(_), .. })) => {
                end = end.min(Instant::now() + OTHERS_WAIT);
                answers.push(answer);
            }
            Ok(answer) => answers.push(answer),
            Err(error) => failure = error,
        }
    }

    answers.sort_by_key(|(board, _)| boards.iter().position(|it| it == board));
    if answers.is_empty() { Err(failure) } else { Ok(answers) }
}

async fn no_service(session: &Session, name: &str) -> Error {
    let all = services(session).await.unwrap_or_default().0;
    let advice = match super::nearest(name, all.iter().map(String::as_str)) {
        Some(near) => format!("did you mean `{near}`?"),
        None => format!("`{} ps` lists the services", session.program),
    };
    Error::refused("not-found", format!("there is no service `{name}`: {advice}"))
}

/// An operator signs only what an operator has signed before (rule `revisions-are-signed`).
pub(super) fn check_signed(
    session: &Session,
    history: &History,
    revision: &Revision,
    is_chosen: bool,
) -> Result<()> {
    let (Revision { service, number, .. }, program) = (revision, &session.program);
    let message = if revision.is_present && history.derived == Some(Derived::FromBoard) {
        format!(
            "the mesh has no signed revision of {service} yet: give its file to `{program} run` once"
        )
    } else if revision.is_revoked && !is_chosen {
        format!(
            "a revoked operator has deployed revision {number} of {service}. Read it with `{program} show {service} \
             {number}`. If it is right, deploy it with `{program} rollback {service} {number}`"
        )
    } else {
        return Ok(());
    };
    Err(Error::refused("untrusted-revision", message))
}

/// Gives an earlier specification the current number of instances.
pub(super) async fn keep_count(
    session: &Session,
    history: &History,
    spec: &mut ServiceSpec,
) -> Result<()> {
    let views = session.instances_of(&spec.name).await?;

    // `scale` leaves the shards that it takes away as stopped instances.
    let shards = history.shards().unwrap_or(u16::MAX);
    let counted = views.iter().filter(|it| {
        it.service_state() != ServiceState::Removing && !(it.ordinal >= shards && is_stopped(it))
    });
    let Some(last) = counted.map(|it| it.ordinal).max() else { return Ok(()) };
    let mut counted = spec.clone();
    counted.later.placement.count = if last == 0 { 0 } else { last + 1 };
    counted.later.update_by_move &= last == 0;
    if counted.check().is_ok() {
        *spec = counted;
    }
    Ok(())
}

/// Boards fetch the archive of an import only from the board that packed it (its "packer"). If that board is gone,
/// a board of the service takes its place, or the packer of the same archive in another revision. After a restore,
/// only that board may have the archive.
pub(super) async fn find_packers(
    session: &Session,
    spec: &mut ServiceSpec,
    history: &History,
) -> Result<()> {
    let Some(mut all) = spec.containers() else { return Ok(()) };
    let nodes = session.board.status().await?.nodes;
    let is_up =
        |board| nodes.iter().any(|it| it.node == board && it.board_state() == BoardState::Up);
    let mut lost: Vec<_> =
        all.seeds.values_mut().filter(|it| !it.packer.is_none_or(is_up)).collect();
    if lost.is_empty() {
        return Ok(());
    }

    let digests = lost.iter().map(|seed| seed.digest.clone()).collect();
    let mut holders = holders(session, &spec.name, digests).await.unwrap_or_default();
    let others = history.revisions.iter().rev().filter_map(|it| it.spec.containers());
    let others = others.flat_map(|all| all.seeds.into_values());
    holders.extend(
        others.filter_map(|it| Some((it.digest, it.packer.filter(|board| is_up(*board))?))),
    );

    for seed in &mut lost {
        let holder = holders.iter().find(|(digest, _)| *digest == seed.digest);
        seed.packer = holder.map(|(_, board)| *board).or(seed.packer);
    }
    set_containers(spec, &all)?;
    Ok(())
}

/// The boards that are up and that `views` name, the first active first. For a service that runs everywhere, any boards.
pub(super) fn boards_of(status: &StatusView, views: &[InstanceView]) -> Vec<NodeId> {
    let mut up: Vec<_> = status.nodes.iter().filter(|it| is_reachable(it)).collect();
    if views.first().is_none_or(InstanceView::is_everywhere) {
        up.sort_by_key(|it| (!it.me, it.node));
    } else {
        // Never by name: any member can take the name of the active.
        let named: Vec<NodeId> = views.iter().flat_map(|it| &it.boards).copied().collect();
        up.retain(|it| named.contains(&it.node));
        up.sort_by_key(|it| named.iter().position(|node| *node == it.node));
    }
    up.iter().take(BOARDS_MAX).map(|it| it.node).collect()
}

/// The signed revision as JSON.
fn sealed(revision: &Revision, Operator { key, credential, .. }: &Operator) -> Result<Vec<u8>> {
    let body = serde_json::to_string(revision).map_err(Error::failed)?;
    let json =
        serde_json::to_vec(&Sealed::new(body, key, credential.clone())).map_err(Error::failed)?;
    if json.len() > REVISION_BYTES_MAX {
        return Err(Error::Failed(format!("they have more than {} MiB", REVISION_BYTES_MAX >> 20)));
    }
    Ok(json)
}

fn no_answer() -> Error {
    Error::refused("unreachable", "no board of the service answers".to_owned())
}
