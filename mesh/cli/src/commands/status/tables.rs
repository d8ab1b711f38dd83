//! The tables of `status` and `nodes`, 80 columns.

use hedgerow::control::schema::{
    BoardState, ExtendedNodeView, InstanceView, MeshProblem, NodeView, Status, ViewState,
};
use hedgerow_core::interface::findings::BoardFinding;

use crate::base::output::{active, copy, wants_no_standby};
use crate::base::text::{Table, WIDTH, ago, wrap};

/// The indentation of the lines about services.
const WORKLOADS_INDENT: usize = 11;

/// How many letters of an id tell members with the same name apart.
const ID_SHOWN: usize = 6;

/// The state of the other boards, as a board shows it that reaches none of them.
const UNREACHABLE: &str = "unreachable";

/// The first line of `status`.
pub(super) fn head(status: &Status) -> String {
    let view = match status.view {
        ViewState::Whole => "whole mesh".to_owned(),
        other => other.to_string(),
    };
    let master = status.master.as_ref().map_or("no master yet".to_owned(), |master| {
        format!("master {} (term {})", master.name, master.term)
    });
    let head =
        [format!("{}   {}", status.mesh_name, counts(status)), master, format!("view: {view}")];
    let text = head.join("    ");
    if text.chars().count() > WIDTH { wrap(&text, 2) } else { text }
}

/// The rest of `status --verbose`: one line for each member and each instance.
pub(super) fn details(status: &Status) -> String {
    let mut text = String::new();
    let notes = status.master.iter().map(|master| &master.why);
    let notes = notes
        .chain([&status.waits_for, &status.view_why, &status.outdated])
        .chain(&status.warnings);
    // An older board has no list of problems, and reports them in these fields.
    for note in notes.filter(|note| !note.is_empty() && status.problems.is_none()) {
        text.push_str(&wrap(note, 2));
        text.push('\n');
    }
    let mut table = Table::new(&["BOARD", "STATE", "CLASS", "PATH", "RTT", "SEEN", "WHY"]);
    for node in sorted(&status.nodes) {
        table.row(vec![
            marked(node, status),
            state(node, status).to_owned(),
            format!("{:?}", node.class),
            status.network.paths.get(&node.node).map_or(node.path, |it| &it.path).to_owned(),
            node.rtt_us.map_or("-".to_owned(), round_trip),
            match (node.me, node.seen_ms) {
                (true, _) => "now".to_owned(),
                (false, Some(ms)) => ago(ms),
                (false, None) => "-".to_owned(),
            },
            node.why.clone(),
        ]);
    }
    text + &table.render()
        + &section("WORKLOADS", status.workloads.iter().map(workload))
        + &deltas(status)
        + &survival(status)
}

/// The name of a member, with `*` for the board that answers and `M` for the master.
pub(super) fn marked(node: &NodeView, status: &Status) -> String {
    let is_master = status.master.as_ref().is_some_and(|master| master.node == node.node);
    unique_name(node, &status.nodes) + mark(node.me, " *") + mark(is_master, " M")
}

/// The state of a member for people. It is more exact than the state in JSON, whose values are released.
pub(super) fn state(node: &NodeView, status: &Status) -> &'static str {
    let is_rebooting = status.notices.iter().any(|it| {
        it.code == BoardFinding::REBOOTING
            && (it.subject == node.name || it.subject == node.node.short())
    });
    let is_isolated =
        status.problems.iter().flatten().any(|it| it.code == "isolated" && it.board.is_none());
    match node.board_state() {
        BoardState::Up | BoardState::Suspect | BoardState::Down if is_rebooting => {
            BoardFinding::REBOOTING
        }
        BoardState::Suspect | BoardState::Down if is_isolated => UNREACHABLE,
        _ => node.state,
    }
}

/// Whether the mesh survives the next failure.
fn survival(status: &Status) -> String {
    match status.survives {
        None => String::new(),
        Some(true) => section("FAILOVER", [status.survives_why.clone()]),
        Some(false) => section("WARNING", [status.survives_why.clone()]),
    }
}

/// Wrapped lines, with the heading beside the first one.
pub(super) fn section(mut heading: &str, lines: impl IntoIterator<Item = String>) -> String {
    lines.into_iter().fold(String::new(), |text, line| {
        let line = wrap(&format!("{:WORKLOADS_INDENT$}{line}", ""), WORKLOADS_INDENT);
        let heading = std::mem::take(&mut heading);
        text + &format!("{heading:<WORKLOADS_INDENT$}{}\n", line.trim_start())
    })
}

/// The compression level (`effort`) of the deltas for each copy that this board sends, and the reason for that level.
fn deltas(status: &Status) -> String {
    let lines = status.deltas.iter().map(|view| {
        format!("{} to {}: effort {}; {}", view.instance, view.to, view.effort, view.why)
    });
    section("DELTAS", lines)
}

/// The name of a member. If another one has the same name: also the beginning of its id, which every command
/// takes instead of the name.
fn unique_name(node: &NodeView, all: &[NodeView]) -> String {
    if all.iter().all(|other| other.node == node.node || other.name != node.name) {
        return node.name.clone();
    }
    let id: String = node.node.short().chars().take(ID_SHOWN).collect();
    format!("{} {id}", node.name)
}

/// An instance, and what is wrong with it.
fn workload(it: &InstanceView) -> String {
    let standby = it.standby.as_deref().unwrap_or("none");
    let copy = match copy(it) {
        _ if wants_no_standby(it) => " (spare = 0)".to_owned(),
        copy if copy.is_empty() => copy,
        copy => format!(" ({})", copy.trim_start_matches("standby ")),
    };
    let why = if it.why.is_empty() { String::new() } else { format!("; {}", it.why) };
    let InstanceView { instance, state, epoch, .. } = it;
    format!(
        "{instance} {state}, active {}, standby {standby}{copy}, epoch {epoch}{why}",
        active(it)
    )
}

/// One line for each member, with its id and its addresses.
pub(super) fn nodes(nodes: &[ExtendedNodeView], problems: &[MeshProblem]) -> String {
    let mut table = Table::new(&["BOARD", "ID", "STATE", "CLASS", "VERSION", "ADDRESSES"]);
    let mut nodes: Vec<_> = nodes.iter().collect();
    nodes.sort_by_key(|&it| (&it.name, it.node));
    for node in nodes {
        let is_sick = problems.iter().any(|it| {
            it.code == "board-sick" && (it.subject == node.name || it.subject == node.node.short())
        });
        let state = match node.board_state() {
            _ if node.rebooting => BoardFinding::REBOOTING,
            BoardState::Up if is_sick => "sick",
            _ => node.state,
        };
        table.row(vec![
            format!("{}{}", node.name, mark(node.me, " *")),
            node.node.short(),
            state.to_owned(),
            if node.witness { "witness".to_owned() } else { format!("{:?}", node.class) },
            node.version.clone(),
            node.addresses.join("\n"),
        ]);
        // A further column would leave too little width for the addresses.
        if let Some(commit) = &node.commit {
            table.below(&format!("commit {commit}"));
        }
    }
    table.render()
}

fn mark(shown: bool, mark: &'static str) -> &'static str {
    if shown { mark } else { "" }
}

pub(super) fn counts(status: &Status) -> String {
    let states: Vec<&str> = status.nodes.iter().map(|it| state(it, status)).collect();
    let parts: Vec<String> =
        ["up", "suspect", BoardFinding::REBOOTING, UNREACHABLE, "down", "asleep", "left"]
            .into_iter()
            .map(|state| (states.iter().filter(|it| **it == state).count(), state))
            .filter(|(count, state)| *count > 0 || *state == "up")
            .map(|(count, state)| format!("{count} {state}"))
            .collect();
    let all = status.nodes.len();
    format!("{all} board{}: {}", if all == 1 { "" } else { "s" }, parts.join(", "))
}

pub(super) fn sorted(nodes: &[NodeView]) -> Vec<&NodeView> {
    let mut nodes: Vec<&NodeView> = nodes.iter().collect();
    nodes.sort_by(|a, b| (&a.name, a.node).cmp(&(&b.name, b.node)));
    nodes
}

pub(super) fn round_trip(us: u64) -> String {
    match us {
        0..=99_999 => format!("{}.{}ms", us / 1000, us % 1000 / 100),
        _ => format!("{}ms", us / 1000),
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::{Keypair, MeshId};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_commit_and_a_sickness_are_shown_with_their_boards() {
        let old = json!({
            "node": Keypair::from_seed(&[1; 32]).public(), "name": "old", "me": false, "state": "up",
            "class": "Med", "incarnation": 1, "version": "0.3.0", "path": "-", "addresses": [], "why": "",
        });
        let mut new = old.clone();
        (new["name"], new["commit"]) = (json!("new"), json!("0123456789ab"));
        let sick = json!({"code": "board-sick", "subject": "old", "text": "", "next": ""});
        let problems = [serde_json::from_value(sick).unwrap()];
        let text = nodes(&[old, new].map(|it| serde_json::from_value(it).unwrap()), &problems);
        assert!(
            text.lines().all(|it| it.contains(" sick ") == it.trim().starts_with("old")),
            "{text}"
        );
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        assert!(
            matches!(lines[..], [_, new, "commit 0123456789ab", _] if new.starts_with("new")),
            "{text}"
        );
    }

    #[test]
    fn members_with_the_same_name_are_distinguished() {
        let ids = [1, 2, 3].map(|seed| Keypair::from_seed(&[seed; 32]).public());
        let node = |id, name: &str| {
            json!({
                "node": id, "name": name, "me": id == ids[0], "state": "up", "class": "Med",
                "incarnation": 1, "version": "0.2.0", "path": "-", "seen_ms": 1, "rtt_us": 1,
                "addresses": [], "why": "",
            })
        };
        let twin = "raspberrypi-of-the-image";
        let nodes = [node(ids[0], twin), node(ids[1], twin), node(ids[2], "barn")];
        let status: Status = serde_json::from_value(json!({
            "node": ids[0], "name": twin, "mesh": MeshId::of_root(&ids[0]), "mesh_name": "home",
            "incarnation": 1, "view": "whole", "view_why": "", "up": 3, "suspect": 0, "down": 0,
            "left": 0, "master": null, "nodes": nodes,
        }))
        .unwrap();
        let text = details(&status);
        for id in &ids[..2] {
            assert!(text.contains(&format!("{twin} {}", &id.to_string()[..ID_SHOWN])), "{text}");
        }
        assert!(text.contains(" *  up") && text.contains("barn   "), "{text}");
    }
}
