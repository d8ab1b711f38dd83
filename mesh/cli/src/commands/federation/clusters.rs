//! `hedgerow clusters`.

use hedgerow::federation::Cluster;
use hedgerow_sys::clock::unix_now;
use hedgerow_updates::federation::ClusterRollout;

use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::base::text::{self, Table};
use crate::operations::clusters::{all, label};

/// Prints all clusters.
///
/// # Errors
/// As for [`all`].
pub(crate) async fn show(context: &Context) -> Outcome {
    context.show(&all(context).await?, |all| to_text(all))
}

pub(crate) fn to_text(all: &[Cluster]) -> String {
    let mut table = Table::new(&["CLUSTER", "BOARDS", "SERVICES", "GATEWAYS", "STATE"]);
    for cluster in all {
        let summary = &cluster.summary;
        let gateways_up = cluster.gateways.iter().filter(|it| it.is_up).count();
        table.row(vec![
            label(all, cluster),
            format!("{}/{}", summary.boards_up, summary.boards),
            format!("{}/{}", summary.services_running, summary.services),
            format!("{gateways_up}/{}", cluster.gateways.len()),
            state(cluster),
        ]);
        let behind = Some(summary.why_behind.clone()).filter(|it| !it.is_empty());
        for line in summary.releases.iter().map(progress).chain(behind) {
            text::wrap(&line, 2).lines().for_each(|line| table.below(line));
        }
    }
    table.render()
}

pub(crate) fn progress(it: &ClusterRollout) -> String {
    let kind = if it.is_removal { " (removal)" } else { "" };
    format!("{}{kind}: {} of {} boards, {}", it.target, it.committed, it.boards, it.state)
}

fn state(cluster: &Cluster) -> String {
    let problems = cluster.summary.problems.iter().map(|it| format!("{}: {}", it.subject, it.code));
    match (cluster.last_heard, problems.collect::<Vec<_>>().join(", ")) {
        (Some(at), _) => {
            let ms = unix_now().saturating_sub(at).max(1).saturating_mul(1000);
            format!("no answer; last heard {} ago", text::ago(ms))
        }
        (None, problems) if problems.is_empty() => "ok".to_owned(),
        (None, problems) => problems,
    }
}
