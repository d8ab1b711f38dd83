//! `update status`, and the part of `why` that is about releases.

use std::collections::BTreeMap;
use std::time::Duration;

use hedgerow::net::updates::Request;
use hedgerow_tuf::date;
use hedgerow_updates::{BoardStatus, Phase, Release, ReleaseStatus, RolloutState, Status};

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::text::{Table, wrap};
use crate::operations::rollout::{ask, found};

const BAR_WIDTH: usize = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// This many polls in a row may fail, because the program of this board restarts when it is updated.
const MISSES_MAX: u32 = 400;

/// Prints the status. With `wait`, first waits for the rollouts that are not in that list. If there are none, waits for
/// all.
pub(super) async fn show(
    context: &Context,
    first: Status,
    name: Option<&str>,
    wait: Option<&[Release]>,
) -> Outcome {
    let narrow = |mut status: Status| {
        status.releases.retain(|it| name.is_none_or(|name| it.release.name == name));
        status
    };
    let (mut status, mut shown, mut misses) = (narrow(first), Vec::new(), 0);
    if let Some(name) = name {
        found(status.releases.iter().map(|it| &it.release), &format!("{name} on this board"))?;
    }
    let is_new = |it: &ReleaseStatus| wait.is_some_and(|old| !old.contains(&it.release));
    let follows_all = wait.is_some() && !status.releases.iter().any(is_new);
    let is_followed = |it: &&ReleaseStatus| follows_all || is_new(it);
    let mut highest = BTreeMap::new();
    loop {
        let open = status
            .releases
            .iter()
            .filter(is_followed)
            .filter(|it| it.rollout_state() == RolloutState::Spreading);
        let lines: Vec<String> =
            open.flat_map(|it| [progress(it)].into_iter().chain(delay(it))).collect();
        if lines.is_empty() {
            break;
        }
        if !has_lost_results(&status, &mut highest) {
            lines.iter().filter(|line| !shown.contains(*line)).for_each(|line| context.note(line));
            shown = lines;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        match ask(context, &Request::Status).await.map(narrow) {
            Ok(next) => (status, misses) = (next, 0),
            Err(_) if misses < MISSES_MAX => misses += 1,
            Err(failure) => return Err(failure),
        }
    }
    context.show(&status, to_text)?;
    let followed = || status.releases.iter().filter(is_followed);
    // The release for a second processor may fit no board.
    let is_used =
        |name| followed().any(|it| it.release.name == name && count(it, Phase::Committed) > 0);
    match followed().find(|it| {
        !matches!(it.rollout_state(), RolloutState::Done | RolloutState::NoBoard)
            || count(it, Phase::Failed) > 0
            || !is_used(it.release.name.as_str())
    }) {
        Some(it) => Err(Failure::new(
            Exit::Failed,
            "not-installed",
            format!("{} is not installed on all boards", it.release.target()),
        )),
        None => Ok(()),
    }
}

/// Whether this board counts fewer commits than before. After its program restarts, the board must receive the results
/// again. `highest` has the highest count of each rollout, for each number of its boards.
fn has_lost_results(status: &Status, highest: &mut BTreeMap<(String, usize), usize>) -> bool {
    let fewer = status.releases.iter().filter(|it| {
        let (now, highest) = (
            count(it, Phase::Committed),
            highest.entry((it.release.target(), it.boards.len())).or_default(),
        );
        *highest = now.max(*highest);
        now < *highest
    });
    fewer.count() > 0
}

/// Sentences about the package or the board with this name.
pub(crate) async fn findings(context: &Context, name: &str) -> Vec<String> {
    let mut findings = Vec::new();
    // An older daemon has no such route.
    let status: Status = context.client().get("/v1/updates").await.unwrap_or_default();
    if let Some(runs) = status.decrees.get(name) {
        let order = if *runs { "run" } else { "stop" };
        findings.push(format!("an operator has ordered it to {order} on every board; a newer release replaces this order"));
    }
    for it in status.releases {
        let is_package = it.release.name == name;
        if is_package {
            findings.extend([progress(&it)].into_iter().chain(reasons(&it)));
        }
        for board in it
            .boards
            .iter()
            .filter(|board| board.name == name || is_package && board.phase != Phase::Committed)
        {
            let why = if board.why.is_empty() { String::new() } else { format!(": {}", board.why) };
            findings.push(format!(
                "{} on {}: {}{why}",
                it.release.target(),
                board.name,
                phase(board)
            ));
        }
    }
    findings
}

fn to_text(status: &Status) -> String {
    let mut lines = Vec::new();
    for it in &status.releases {
        lines.extend([progress(it)].into_iter().chain(reasons(it)).map(|line| wrap(&line, 2)));
        if count(it, Phase::Committed) < it.boards.len() {
            let mut table = Table::new(&["BOARD", "WAVE", "HAS", "STATE", "WHY"]);
            for board in &it.boards {
                let has =
                    if board.committed == 0 { "-".to_owned() } else { board.committed.to_string() };
                table.row(vec![
                    board.name.clone(),
                    board.wave.to_string(),
                    has,
                    phase(board),
                    board.why.clone(),
                ]);
            }
            lines.push(table.render());
        }
    }
    if lines.is_empty() {
        lines.push("This board knows no release; `hedgerow update push` brings them.".to_owned());
    }
    lines.extend(status.warnings.iter().map(|warning| wrap(&format!("Warning: {warning}"), 2)));
    lines.join("\n")
}

pub(crate) fn progress(it: &ReleaseStatus) -> String {
    let marks = [(Phase::Committed, '#'), (Phase::Failed, 'x'), (Phase::Installing, '>')];
    let marks: Vec<char> =
        marks.iter().flat_map(|(phase, mark)| vec![*mark; count(it, *phase)]).collect();
    let bar: String = (0..BAR_WIDTH)
        .map(|at| marks.get(at * it.boards.len() / BAR_WIDTH).unwrap_or(&'.'))
        .collect();
    format!(
        "{}{} [{bar}] {} of {} boards, {}",
        it.release.target(),
        if it.release.is_removal() { " (removal)" } else { "" },
        count(it, Phase::Committed),
        it.boards.len(),
        it.state
    )
}

/// Why the next board waits, if no board is installing.
fn delay(it: &ReleaseStatus) -> Option<String> {
    let next = it.boards.iter().find(|it| !matches!(it.phase, Phase::Committed | Phase::Failed))?;
    let is_idle = count(it, Phase::Installing) + count(it, Phase::Fetching) == 0;
    (is_idle && !next.why.is_empty()).then(|| format!("{}: {}", next.name, next.why))
}

fn reasons(it: &ReleaseStatus) -> impl Iterator<Item = String> {
    let stale = it.stale_since.map(|since| {
        format!("stale since {}: no board begins until it is signed and pushed again", date(since))
    });
    let unfit = it.boards.is_empty().then(|| match it.release.is_removal() {
        true => "no board can remove it: if it is a service that still runs, use `rm`".to_owned(),
        false => "it fits no board: check its channel, labels and processor".to_owned(),
    });
    Some(it.why.clone()).filter(|why| !why.is_empty()).into_iter().chain(stale).chain(unfit)
}

fn count(it: &ReleaseStatus, phase: Phase) -> usize {
    it.boards.iter().filter(|board| board.phase == phase).count()
}

fn phase(board: &BoardStatus) -> String {
    format!("{:?}", board.phase).to_lowercase()
}
