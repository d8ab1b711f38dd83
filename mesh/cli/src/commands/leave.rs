//! `leave`: takes this board out of its mesh.

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use hedgerow::control::schema::{BoardState, ServiceState, Status};
use hedgerow_core::words::shell::quote;
use tokio::time::timeout;

use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::base::output::Done;
use crate::base::text;

/// After this time the command explains what it waits for.
const EXPLAIN_AFTER: Duration = Duration::from_secs(2);

/// Leaves the mesh.
///
/// # Errors
/// No agent answers, or the agent refuses to leave.
pub(crate) async fn leave(context: &Context, force: bool) -> Outcome {
    let client = context.client();
    let status: Status = client.get("/v1/status").await?;
    let path = if force { "/v1/leave?force=true" } else { "/v1/leave" };
    let mut left = pin!(client.post_long(path, Vec::new()));
    match timeout(EXPLAIN_AFTER, &mut left).await {
        Ok(left) => left?,
        Err(_) => {
            context.note(match force {
                true => "Leaving: services with a ready standby get a few seconds to move.",
                false => {
                    "Leaving: the services and the vote of this board move to other boards first."
                }
            });
            left.await?;
        }
    }
    let keys = context.home.join("root.key").exists();
    let done = Done { done: "left".to_owned(), object: status.name.clone() };
    context.show(&done, |done| {
        let next = match keys {
            true => format!(
                "The keys of the mesh are in {}: copy root.key, operator.key, operator.credential and \
                 tickets.log to the data folder of a board that stays.",
                context.home.display()
            ),
            false => "To come back, this board needs a ticket: `hedgerow ticket new` on the board with the \
                      root key."
                .to_owned(),
        };
        let mut lines =
            vec![format!("{} has left the mesh {} and stops.", done.object, status.mesh_name)];
        lines.extend(force.then(|| lost_states(&status, &context.home)).flatten());
        lines.push(next);
        lines.extend(force.then(|| lost_vote(&status)).flatten().or_else(|| few_boards_warning(&status)));
        lines.iter().map(|it| text::wrap(it, 2)).collect::<Vec<_>>().join("\n")
    })
}

/// A warning if few boards remain.
fn few_boards_warning(before: &Status) -> Option<String> {
    let message = match before.up.saturating_sub(1) {
        1 => "Only one board stays, so its services have no standby.",
        2 => "Two boards stay: until a third one joins, a crash of the master needs an operator.",
        _ => return None,
    };
    Some(message.to_owned())
}

/// The states that no other board has after this one has left by force.
fn lost_states(before: &Status, home: &Path) -> Option<String> {
    let lost = before.workloads.iter().filter(|it| {
        it.active == before.name && !it.ready && it.service_state() != ServiceState::Removing
    });
    let names: Vec<&str> = lost.map(|it| &*it.instance).collect();
    (!names.is_empty()).then(|| {
        format!(
            "No other board was ready to take over {}: the newest data is only in {}.",
            names.join(", "),
            home.join("services").display()
        )
    })
}

/// What to do if too few voters are left after this board has left by force.
fn lost_vote(before: &Status) -> Option<String> {
    let (me, voters) = (&before.name, &before.master.as_ref()?.voters);
    let is_up = |name: &str| {
        before.nodes.iter().any(|it| {
            it.name == name && matches!(it.board_state(), BoardState::Up | BoardState::Suspect)
        })
    };
    let stays = |name: &&String| *name != me && is_up(name);
    let (staying, gone): (Vec<&String>, Vec<&String>) = voters.iter().partition(stays);
    if !voters.contains(me) || staying.len() * 2 > voters.len() || before.up < 2 {
        return None;
    }
    // `recover` is refused unless it names every voter that is missing.
    let dead: Vec<String> = gone.iter().map(|name| format!("--dead {}", quote(name))).collect();
    let is_down = |name: &&str| {
        before.nodes.iter().any(|it| it.name == *name && it.board_state() == BoardState::Down)
    };
    let down: Vec<&str> = gone.iter().map(|name| name.as_str()).filter(is_down).collect();
    let until = match down.is_empty() {
        true => ". On a board that stays".to_owned(),
        false => format!(
            " until {} returns. If that will not happen, on a board that stays",
            down.join(" or ")
        ),
    };
    Some(format!(
        "Too few voters are left, so nothing can be changed{until}: `hedgerow recover {} --force`",
        dead.join(" ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forced_leave_reports_what_is_lost() {
        let root = hedgerow_core::base::id::Keypair::from_seed(&[1; 32]).public();
        let board = |name: &str, state: &str| {
            serde_json::json!({
                "node": root, "name": name, "me": false, "state": state, "class": "Med",
                "incarnation": 1, "version": "", "path": "-", "addresses": [], "why": "",
            })
        };
        let status = |up: u32, ready: bool| -> Status {
            serde_json::from_value(serde_json::json!({
                "node": root,
                "mesh": hedgerow_core::base::id::MeshId::of_root(&root), "mesh_name": "home", "name": "a",
                "incarnation": 1, "view": "whole", "view_why": "", "up": up, "suspect": 0,
                "down": 3 - up, "left": 0, "nodes": [board("b", "up"), board("c", if up == 3 { "up" } else { "down" })],
                "master": {
                    "node": root,
                    "name": "a", "term": 1, "version": 1, "voters": ["a", "b", "c"],
                    "voters_up": up, "reigns": true, "why": "",
                },
                "workloads": [{
                    "instance": "kv", "state": "running", "active": "a", "standby": "b",
                    "epoch": 5, "endpoints": [], "ready": ready, "why": "",
                }],
            }))
            .unwrap()
        };
        let lost = |ready| lost_states(&status(3, ready), Path::new("/data"));
        assert_eq!((lost(true), lost_vote(&status(3, true))), (None, None));
        assert!(lost(false).unwrap().contains("kv: the newest data is only in /data/services"));
        assert!(lost_vote(&status(2, true)).unwrap().contains("recover --dead a --dead c --force"));
    }
}
