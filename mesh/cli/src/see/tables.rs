//! The tables of `status` and `nodes`, 80 columns.

use hedgerow::control::schema::{InstanceView, NodeView, Status, ViewState};

use crate::output::{active, copy, wants_no_standby};
use crate::text::{Table, WIDTH, ago, wrap};

/// The indentation of the lines about services.
const WORKLOADS_INDENT: usize = 11;

/// With more instances, `status` counts those that are well, and lists only the others.
const WORKLOADS_LISTED_MAX: usize = 8;
/// How many copies `status` lists.
const DELTAS_LISTED_MAX: usize = 4;

/// How many letters of an id tell members with the same name apart.
const ID_SHOWN: usize = 6;

/// A header, warnings, and one line for each member.
pub(super) fn status(status: &Status) -> String {
    let view = match status.view {
        ViewState::Whole => "whole mesh".to_owned(),
        other => other.to_string(),
    };
    let master = status.master.as_ref().map_or("no master yet".to_owned(), |master| {
        format!("master {} (term {})", master.name, master.term)
    });
    let head =
        [format!("{}   {}", status.mesh_name, counts(status)), master, format!("view: {view}")];
    let mut text = head.join("    ");
    if text.chars().count() > WIDTH {
        text = wrap(&text, 2);
    }
    text.push('\n');
    if let Some(master) = status.master.as_ref().filter(|master| !master.why.is_empty()) {
        text.push_str(&wrap(&master.why, 2));
        text.push('\n');
    }
    let notes = [&status.waits_for, &status.view_why, &status.outdated];
    let notes = notes.into_iter().chain(&status.warnings);
    for note in notes.filter(|note| !note.is_empty()) {
        text.push_str(&wrap(note, 2));
        text.push('\n');
    }
    let mut table = Table::new(&["NODE", "STATE", "CLASS", "PATH", "RTT", "SEEN", "WHY"]);
    let is_master = |node: &NodeView| status.master.as_ref().is_some_and(|m| m.node == node.node);
    for node in sorted(&status.nodes) {
        let marks = format!("{}{}", mark(node.me, " *"), mark(is_master(node), " M"));
        table.row(vec![
            told_apart(node, &status.nodes) + &marks,
            node.state.to_owned(),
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
    text + &table.render() + &workloads(&status.workloads) + &deltas(status) + &survival(status)
}

/// Whether the mesh survives the next death.
fn survival(status: &Status) -> String {
    match status.survives {
        None => String::new(),
        Some(true) => section("FAILOVER", [status.survives_why.clone()]),
        Some(false) => section("WARNING", [status.survives_why.clone()]),
    }
}

/// Wrapped lines, with the heading beside the first one.
fn section(mut heading: &str, lines: impl IntoIterator<Item = String>) -> String {
    lines.into_iter().fold(String::new(), |text, line| {
        let line = wrap(&format!("{:WORKLOADS_INDENT$}{line}", ""), WORKLOADS_INDENT);
        let heading = std::mem::take(&mut heading);
        text + &format!("{heading:<WORKLOADS_INDENT$}{}\n", line.trim_start())
    })
}

/// The effort for each copy that this board feeds, and its reason.
fn deltas(status: &Status) -> String {
    let lines = status.deltas.iter().take(DELTAS_LISTED_MAX).map(|view| {
        format!("{} to {}: effort {}; {}", view.instance, view.to, view.effort, view.why)
    });
    let more = status.deltas.len().saturating_sub(DELTAS_LISTED_MAX);
    section("DELTAS", lines.chain((more > 0).then(|| format!("{more} more; `-o json` has all"))))
}

/// The name of a member. If another one has the same name: also the beginning of its id, which every command
/// takes instead of the name.
fn told_apart(node: &NodeView, all: &[NodeView]) -> String {
    if all.iter().all(|other| other.node == node.node || other.name != node.name) {
        return node.name.clone();
    }
    let id: String = node.node.short().chars().take(ID_SHOWN).collect();
    format!("{} {id}", node.name)
}

/// One line for each instance, and what is wrong with it. If there are many, those that are well share one line.
fn workloads(instances: &[InstanceView]) -> String {
    let is_counted = |it: &&InstanceView| {
        let is_well =
            it.state == "running" && it.why.is_empty() && (it.ready || it.standby.is_none());
        is_well && instances.len() > WORKLOADS_LISTED_MAX
    };
    let (well, listed): (Vec<_>, Vec<_>) = instances.iter().partition(is_counted);
    let (well, all) = (well.len(), instances.len());
    let sum = (well > 0)
        .then(|| format!("{well} of {all} instances run as ordered; `hedgerow ps` lists all"));
    section("WORKLOADS", sum.into_iter().chain(listed.into_iter().map(workload)))
}

fn workload(it: &InstanceView) -> String {
    let standby = it.standby.as_deref().unwrap_or("none");
    let copy = match copy(it) {
        _ if wants_no_standby(it) => " (spare = 0)".to_owned(),
        copy if copy.is_empty() => copy,
        copy => format!(" ({copy})"),
    };
    let why = if it.why.is_empty() { String::new() } else { format!("; {}", it.why) };
    let InstanceView { instance, state, epoch, .. } = it;
    format!(
        "{instance} {state}, active {}, standby {standby}{copy}, epoch {epoch}{why}",
        active(it)
    )
}

/// One line for each member, with its id and its addresses.
pub(super) fn nodes(nodes: &[NodeView]) -> String {
    let mut table = Table::new(&["NODE", "ID", "STATE", "CLASS", "VERSION", "ADDRESSES"]);
    for node in sorted(nodes) {
        table.row(vec![
            format!("{}{}", node.name, mark(node.me, " *")),
            node.node.short(),
            node.state.to_owned(),
            format!("{:?}", node.class),
            node.version.clone(),
            node.addresses.join("\n"),
        ]);
    }
    table.render()
}

fn mark(shown: bool, mark: &'static str) -> &'static str {
    if shown { mark } else { "" }
}

fn counts(status: &Status) -> String {
    let by_state = [
        (status.up, "up"),
        (status.suspect, "suspect"),
        (status.down, "down"),
        (status.left, "left"),
    ];
    let parts: Vec<String> = by_state
        .iter()
        .filter(|(count, state)| *count > 0 || *state == "up")
        .map(|(count, state)| format!("{count} {state}"))
        .collect();
    let all = status.nodes.len();
    format!("{all} node{}: {}", if all == 1 { "" } else { "s" }, parts.join(", "))
}

fn sorted(nodes: &[NodeView]) -> Vec<&NodeView> {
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
    fn of_many_instances_only_those_with_a_fault_are_listed() {
        let instance = |number| InstanceView {
            instance: format!("app-{number}"),
            state: if number == 7 { "down" } else { "running" },
            standby: Some("pi-2".to_owned()),
            ready: true,
            ..InstanceView::default()
        };
        let text = workloads(&(0..24).map(instance).collect::<Vec<_>>());
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[0].starts_with("WORKLOADS  23 of 24 instances run"), "{text}");
        assert!(lines.len() == 2 && lines[1].contains("app-7 down"), "{text}");
    }

    #[test]
    fn members_with_the_same_name_are_told_apart() {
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
        let told: Status = serde_json::from_value(json!({
            "node": ids[0], "name": twin, "mesh": MeshId::of_root(&ids[0]), "mesh_name": "home",
            "incarnation": 1, "view": "whole", "view_why": "", "up": 3, "suspect": 0, "down": 0,
            "left": 0, "master": null, "nodes": nodes,
        }))
        .unwrap();
        let text = status(&told);
        for id in &ids[..2] {
            assert!(text.contains(&format!("{twin} {}", &id.to_string()[..ID_SHOWN])), "{text}");
        }
        assert!(text.contains(" *  up") && text.contains("barn   "), "{text}");
    }
}
