//! `ps` without names: one line for each instance, and below it only what needs attention.

use std::collections::BTreeMap;

use hedgerow::control::schema::{
    ContainerState, ContainerView, Detail, FollowerView, FsyncState, InstanceView, MeshProblem,
};
use hedgerow_core::interface::io::PublishedView;

use super::{condition, containers, follower, reasons, restarts, up};
use crate::base::output::{active, loss, readiness, wants_no_standby};
use crate::base::text::{Table, wrap};
use crate::operations::service::addresses::short_ports;

const HEADINGS: [&str; 6] = ["INSTANCE", "STATE", "ACTIVE", "STANDBY", "PORTS", "PROTECTION"];
const PORTS_COLUMN: usize = 4;
/// A restart gets a line of its own for this long.
const RECENT_RESTART_MS: u64 = 3_600_000;
/// The indentation of the further lines of a note.
const NOTE_INDENT: usize = 4;

/// What is known about the instances, besides their views.
#[derive(Clone, Copy)]
pub(super) struct Overview<'a> {
    pub(super) published: &'a [PublishedView],
    pub(super) problems: &'a [MeshProblem],
    pub(super) details: &'a BTreeMap<String, Detail>,
    pub(super) followers: &'a BTreeMap<String, FollowerView>,
    /// Whether the mesh has one board. One line below the table then explains the lack of standbys.
    pub(super) is_only_board: bool,
}

impl Overview<'_> {
    /// The table for a screen of this width.
    pub(super) fn table(&self, instances: &[InstanceView], screen: usize) -> Table {
        let cells = |instance: &InstanceView| {
            vec![
                instance.instance.clone(),
                instance.state.to_owned(),
                active(instance).to_owned(),
                instance.standby.clone().unwrap_or_else(|| "-".to_owned()),
                String::new(),
                self.protection(instance).to_owned(),
            ]
        };
        let rows: Vec<Vec<String>> = instances.iter().map(cells).collect();

        // The ports get the width that the other columns and their gaps leave, so that no row needs a second line.
        let width = |column: usize| {
            rows.iter().map(|row| row[column].len()).fold(HEADINGS[column].len(), usize::max) + 2
        };
        let others = (0..HEADINGS.len()).filter(|column| *column != PORTS_COLUMN);
        let ports_width = screen.saturating_sub(others.map(width).sum());

        let mut table = Table::new(&HEADINGS);
        for (instance, mut row) in instances.iter().zip(rows) {
            row[PORTS_COLUMN] = ports(&short_ports(instance, self.published), ports_width);
            table.row(row);

            for note in self.notes(instance) {
                // The table indents the first line, and the two spaces keep space for that.
                table.below(wrap(&format!("  {note}"), NOTE_INDENT).trim_start());
            }
        }
        table
    }

    fn protection(&self, instance: &InstanceView) -> &'static str {
        if instance.standby.is_some() {
            readiness(instance)
        } else if self.is_only_board || instance.is_everywhere() || !instance.is_up() {
            "-"
        } else if wants_no_standby(instance) {
            "none: spare = 0"
        } else {
            "unprotected"
        }
    }

    /// What is wrong with an instance, or under way. Empty for a healthy one.
    fn notes(&self, instance: &InstanceView) -> Vec<String> {
        let name = &instance.instance;
        let mut notes = Vec::from_iter(reasons(instance, self.is_only_board));
        notes.extend(self.further_problems(instance));

        // A standby can be ready although it lacks writes that were synced.
        let may_lose_fsyncs =
            matches!(instance.fsync_state(), Some(FsyncState::Unprotected | FsyncState::Off));
        notes.extend(loss(instance).filter(|_| instance.ready && may_lose_fsyncs));
        notes.extend(self.followers.get(name).filter(|it| !it.up).map(follower));

        let Some(detail) = self.details.get(name) else { return notes };
        // Each run of a job counts as a restart.
        let is_process = detail.containers.is_empty() && instance.job.is_none();
        if is_process && has_just_restarted(detail.restarts, detail.uptime_ms) {
            notes.extend(detail.uptime_ms.map(|ms| up(ms) + &restarts(detail.restarts)));
        }

        let troubled = containers(instance, &detail.containers).filter(|it| !is_healthy(it));
        notes.extend(troubled.map(|it| format!("{name}/{}: {}", it.name, condition(it))));
        notes
    }

    /// The problems of `status` that the reasons of the instance lack, such as an old copy, or a fault on another board.
    fn further_problems(&self, instance: &InstanceView) -> Vec<String> {
        let is_about_it = |problem: &&MeshProblem| {
            problem.subject == instance.service() && problem.instances.contains(&instance.instance)
        };
        let is_told = |problem: &&MeshProblem| {
            let why = instance.why.as_str();
            why.contains(&problem.text) || (!why.is_empty() && problem.text.contains(why))
        };

        let further = self.problems.iter().filter(is_about_it).filter(|it| !is_told(it));
        let describe = |problem: &MeshProblem| match &problem.board {
            Some(board) => format!("{board} reports: {}", problem.text),
            None => problem.text.clone(),
        };
        further.map(describe).collect()
    }
}

/// As many ports as fit into `width`, and the number of the others: `80, 443 +2`.
fn ports(all: &[String], width: usize) -> String {
    if all.is_empty() {
        return "-".to_owned();
    }

    let with = |shown: usize| match all.len() - shown {
        0 => all.join(", "),
        more => format!("{} +{more}", all[..shown].join(", ")),
    };
    let fitting = (1..=all.len()).rev().map(with).find(|text| text.len() <= width);
    fitting.unwrap_or_else(|| format!("+{}", all.len()))
}

fn is_healthy(it: &ContainerView) -> bool {
    let runs = it.state == ContainerState::Running && it.healthy != Some(false);
    let is_done = it.state == ContainerState::Exited && it.exit_code.unwrap_or(0) == 0;
    (runs || is_done) && !it.failing && !has_just_restarted(it.restarts.into(), it.uptime_ms)
}

fn has_just_restarted(restarts: u64, uptime_ms: Option<u64>) -> bool {
    restarts > 0 && uptime_ms.is_some_and(|ms| ms < RECENT_RESTART_MS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::text::WIDTH;

    fn healthy() -> InstanceView {
        InstanceView {
            instance: "shop".to_owned(),
            state: "running",
            active: "barn".to_owned(),
            standby: Some("shed".to_owned()),
            epoch: 7,
            ready: true,
            fsync: "protected".to_owned(),
            published: [80, 443, 8080, 8443, 9000].map(|port| format!("p{port}={port}")).into(),
            ..InstanceView::default()
        }
    }

    /// The lines below the headings.
    fn lines(instance: InstanceView, problems: &[MeshProblem]) -> Vec<String> {
        let (details, followers) = (&BTreeMap::new(), &BTreeMap::new());
        let overview =
            Overview { published: &[], problems, details, followers, is_only_board: false };
        let text = overview.table(&[instance], WIDTH).render();
        assert!(text.lines().all(|line| line.len() <= WIDTH), "{text}");
        text.lines().skip(1).map(str::to_owned).collect()
    }

    #[test]
    fn a_healthy_service_has_one_line_however_many_ports_it_has() {
        let line = "shop      running  barn    shed     80, 443, 8080, 8443, 9000  standby ready";
        assert_eq!(lines(healthy(), &[]), [line]);

        let long = InstanceView {
            instance: "home-assistant".to_owned(),
            active: "raspberrypi-1".to_owned(),
            standby: Some("raspberrypi-2".to_owned()),
            ..healthy()
        };
        let floating = InstanceView { addresses: vec!["192.0.2.53/24".to_owned()], ..long.clone() };
        for (instance, end) in
            [(long, "  80, 443 +3  standby ready"), (floating, "  +5     standby ready")]
        {
            let lines = lines(instance, &[]);
            assert!(lines.len() == 1 && lines[0].ends_with(end), "{lines:?}");
        }
    }

    #[test]
    fn each_gap_in_the_protection_shows() {
        let why = "word ".repeat(30);
        for (instance, wanted) in [
            (InstanceView { ready: false, ..healthy() }, "standby not ready"),
            (InstanceView { ready: false, unable: true, ..healthy() }, "cannot start it"),
            (InstanceView { standby: None, why, ..healthy() }, "unprotected"),
            (InstanceView { standby: None, ..healthy() }, "spare = 0"),
            (InstanceView { fsync: "unprotected".to_owned(), ..healthy() }, "may lose"),
            (InstanceView { fsync: "off".to_owned(), ..healthy() }, "write log is off"),
        ] {
            let text = lines(instance, &[]).join("\n");
            assert!(text.contains(wanted), "{text}");
        }
    }

    #[test]
    fn a_problem_of_status_shows_once() {
        let mut problem = MeshProblem::new("copy-old", "shop", "its copy is old");
        problem.instances.push("shop".to_owned());
        let problems = [problem];

        for why in ["", "its copy is old"] {
            let instance = InstanceView { why: why.to_owned(), ..healthy() };
            assert_eq!(lines(instance, &problems)[1..], ["  its copy is old"]);
        }
    }

    #[test]
    fn an_old_restart_is_no_news() {
        assert!(has_just_restarted(1, Some(60_000)));
        assert!(!has_just_restarted(1, Some(RECENT_RESTART_MS)));
    }
}
