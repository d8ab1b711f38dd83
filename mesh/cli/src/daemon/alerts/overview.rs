//! The targets of the whole mesh and their boards: the answer of `GET /v1/alerts`, and the entries for the status.

use hedgerow::control::schema::{MeshProblem, Status};
use hedgerow_core::base::id::NodeId;
use serde::{Deserialize, Serialize};

use super::reports::{Reports, is_alive, members};

/// The code of the entry for a message that has not arrived.
pub(super) const FAILED: &str = "alert-failed";

/// One target.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TargetView {
    /// The hash of its address or command.
    pub(super) id: String,
    pub(crate) name: String,
    /// The boards that have it, in the order in which they send.
    pub(crate) boards: Vec<SenderView>,
    /// Why the failure of one board would not be reported.
    pub(crate) warning: Option<String>,
}

/// A board that has a target.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SenderView {
    pub(super) node: NodeId,
    pub(crate) name: String,
    pub(crate) up: bool,
    /// Why its last try has failed.
    pub(crate) failure: Option<String>,
    /// Whether it was asked for a test message in this call.
    pub(crate) tested: bool,
}

pub(super) fn targets(status: &Status, reports: &Reports) -> Vec<TargetView> {
    let view = |id: &str| {
        let senders = reports.senders(status, id);
        let boards = senders.iter().map(|(board, offer)| SenderView {
            node: board.node,
            name: board.name.clone(),
            up: is_alive(status, board),
            failure: offer.failure.clone(),
            tested: false,
        });
        let boards: Vec<SenderView> = boards.collect();
        let warning = match boards.iter().filter(|it| it.up).collect::<Vec<_>>()[..] {
            [] => Some("no board that is up can send these alerts".to_owned()),
            [one] => Some(format!(
                "only {} can send these alerts: no alert is sent if it fails",
                one.name
            )),
            _ => None,
        };
        Some(TargetView {
            id: id.to_owned(),
            name: senders.first()?.1.name.clone(),
            boards,
            warning,
        })
    };
    let mut all: Vec<TargetView> = reports.targets(status).into_iter().filter_map(view).collect();
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all
}

/// The problems and the notices about the targets.
pub(super) fn entries(status: &Status, reports: &Reports) -> (Vec<MeshProblem>, Vec<MeshProblem>) {
    let (mut problems, mut notices) = (Vec::new(), Vec::new());
    for target in targets(status, reports) {
        let entry = |code, text: String, next: &str| {
            let mut entry = MeshProblem::new(code, &target.name, text);
            next.clone_into(&mut entry.next);
            entry
        };
        let senders = reports.senders(status, &target.id);
        let up = senders.iter().filter(|(board, _)| is_alive(status, board));
        let failed =
            up.filter_map(|(board, it)| Some((it.is_stuck, &board.name, it.failure.as_ref()?)));
        match failed.max_by_key(|(is_stuck, ..)| *is_stuck) {
            Some((true, board, why)) => {
                let text = format!("an alert waits, and is tried again. On {board}, {why}");
                problems.push(entry(FAILED, text, "`hedgerow alert test --all`"));
            }
            Some((false, board, why)) => {
                let text = format!("the last message from {board} has not arrived: {why}");
                notices.push(entry(FAILED, text, "`hedgerow alert test --all`"));
            }
            None => {}
        }
        // With only one board up, the user cannot add a second sender.
        let has_others = members(status).filter(|it| is_alive(status, it)).count() > 1;
        if let Some(warning) = target.warning.clone().filter(|_| has_others) {
            notices.push(entry("alert-senders", warning, "give more boards the same [[alert]]"));
        }
    }
    (problems, notices)
}
