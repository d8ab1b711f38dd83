//! `scrub`: lets the boards of a service verify and repair their copies now.

use hedgerow::control::schema::{ExtendedStatus, InstanceView, NodeView};
use hedgerow::orders::Scrubbed;
use indicatif::HumanBytes;
use serde::Serialize;

use crate::base::context::{Context, progress};
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::text;
use crate::operations::target::Target;

/// `hedgerow scrub`.
#[derive(Serialize)]
struct Report {
    /// `scrubbed`.
    done: &'static str,
    copies: Vec<Checked>,
}

/// One instance on one board. It has either a result or an error.
#[derive(Serialize)]
struct Checked {
    instance: String,
    board: String,
    result: Option<Scrubbed>,
    error: Option<String>,
}

/// Scrubs one service, or all.
///
/// # Errors
/// There is no such service, some damage is not repaired, or a board did not finish.
pub(crate) async fn scrub(context: &Context, name: Option<ShortName>) -> Outcome {
    let status: ExtendedStatus = context.client().get("/v1/status").await?;
    let instances: Vec<InstanceView> = match name {
        Some(name) => {
            let target = Target { instance: name.to_string(), container: None };
            target.known(context).await?.instances
        }
        None => status.workloads.clone(),
    };
    let nodes: Vec<NodeView> = context.client().get("/v1/nodes").await?;
    let (orders, mut copies) = (context.orders(), Vec::new());
    for view in instances.iter().filter(|it| !it.is_everywhere()) {
        let follower = status.followers.get(&view.instance).map(|it| &it.node);
        // A follower that replaces the standby is among the boards, too.
        let follower = follower.filter(|node| !view.boards.contains(node));
        for id in view.boards.iter().chain(follower) {
            let node = nodes.iter().find(|it| it.node == *id);
            let board = node.map_or_else(|| id.short(), |it| it.name.clone());
            let instance = view.instance.clone();
            let bar = progress::of_bytes(context, &format!("{instance} on {board}"));
            let (result, error) = match orders.scrub(*id, &instance, bar).await? {
                Ok(found) => (Some(found), None),
                Err(error) => (None, Some(error.message)),
            };
            copies.push(Checked { instance, board, result, error });
        }
    }
    let report = Report { done: "scrubbed", copies };
    context.show(&report, to_text)?;
    let mut results = report.copies.iter().filter_map(|it| it.result);
    if results.any(|it| it.repaired < it.damaged || it.damaged > 0 && it.lost_states > 0) {
        let message = format!(
            "some damage is not repaired, or has cost snapshots: check the disk of that board. `{}` lists the snapshots that are left",
            context.command("states SERVICE")
        );
        return Err(Failure::new(Exit::Failed, "data-damaged", message));
    }
    if report.copies.iter().any(|it| it.result.is_none()) {
        let message = "some copies were not checked: repeat the command later";
        return Err(Failure::new(Exit::Failed, "incomplete", message));
    }
    Ok(())
}

fn to_text(report: &Report) -> String {
    if report.copies.is_empty() {
        return "There are no copies to check.".to_owned();
    }
    let mut lines = Vec::new();
    for Checked { instance, board, result, error } in &report.copies {
        let what = match result {
            Some(found) => describe(found),
            None => format!("not checked: {}", error.as_deref().unwrap_or_default()),
        };
        lines.push(text::wrap(&format!("{instance} on {board}: {what}."), 2));
    }
    lines.push(
        "Not checked: the write log, and the live files of data that is not in place.".to_owned(),
    );
    lines.join("\n")
}

fn describe(found: &Scrubbed) -> String {
    if *found == Scrubbed::default() {
        return "no stored data".to_owned();
    }
    let Scrubbed { damaged, repaired, lost_states, .. } = *found;
    let damage = match damaged {
        0 if lost_states > 0 => {
            format!(
                "Snapshots lost through a full disk, or through edits by another program: {lost_states}"
            )
        }
        0 if found.has_differing_file => {
            "A file was edited or is damaged: `status` names it".to_owned()
        }
        0 => "No damage".to_owned(),
        _ => format!(
            "Damaged pieces: {damaged}, repaired: {repaired}, snapshots lost: {lost_states}"
        ),
    };
    format!("checked {} of stored snapshots. {damage}", HumanBytes(found.stored_bytes))
}
