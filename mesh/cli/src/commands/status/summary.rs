//! `status`: a summary on one screen, with the problems first. The board decides what counts as a problem.

use std::collections::BTreeMap;

use hedgerow::control::schema::{
    BoardState, ExtendedStatus, InstanceView, MeshProblem, ServiceState, Status,
};
use hedgerow_core::interface::findings::BoardFinding;

use super::tables;
use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::instances;
use crate::base::text::wrap;
use crate::operations::remote;

/// A screen has 24 lines. The prompt needs one, and a client adds one about its gateway.
const LINES_MAX: usize = 22;
/// Without `--verbose`, notices get this many lines at most.
const NOTICE_LINES_MAX: usize = 6;
/// A list names this many boards or instances, and counts the others.
const NAMED_MAX: usize = 4;
/// With more boards, only their numbers are shown.
const BOARDS_NAMED_MAX: usize = 6;
/// The advice for these problems is a command to run on the affected board, so it must not get the options of this computer.
const FIXED_ON_THEIR_BOARD: [&str; 7] =
    ["disk", "settings", "board-sick", "has-clone", "is-clone", "keys-in-one-place", "two-boards"];

const TOO_OLD: &str =
    "the board runs an older version of Hedgerow, which does not check what is wrong: update it";

/// The arguments of `status`.
#[derive(clap::Args, Debug)]
pub(crate) struct StatusArgs {
    /// Ask this board instead, through the mesh. Needs the operator's key.
    board: Option<String>,
    /// End with exit code 12 if something is wrong.
    #[arg(long)]
    check: bool,
}

/// Shows the mesh.
///
/// # Errors
/// No agent answers. With `--check`: something is wrong, or the board is too old to tell.
pub(crate) async fn status(context: &Context, args: StatusArgs) -> Outcome {
    let status: ExtendedStatus = match &args.board {
        Some(board) => remote::status(context, board).await?,
        None => context.client().get("/v1/status").await?,
    };
    let screen = Screen { status: &status, program: context.command("") };
    let shown = context.show(&status, |_| screen.text(context.verbose > 0));
    context.show_gateway().await?;
    // `--check` sets the exit code even if standard output was closed.
    if args.check { check(&status).and(shown) } else { shown }
}

fn check(status: &Status) -> Outcome {
    match status.problems.as_deref() {
        None => Err(Failure::new(Exit::Failed, "update-first", TOO_OLD)),
        Some([]) => Ok(()),
        Some(_) => Err(Failure::new(Exit::Unhealthy, "unwell", "something is wrong in the mesh")),
    }
}

struct Screen<'a> {
    status: &'a Status,
    /// The beginning of a command for this mesh, with a space at its end.
    program: String,
}

/// Entries with the same code and text.
struct ProblemGroup<'a> {
    first: &'a MeshProblem,
    names: Vec<&'a str>,
}

impl Screen<'_> {
    fn text(&self, is_verbose: bool) -> String {
        let (status, head) = (self.status, tables::head(self.status));
        let Some(problems) = &status.problems else {
            return format!(
                "{head}\n{}\n{}",
                wrap(&format!("NOT CHECKED: {TOO_OLD}"), 2),
                tables::details(status)
            );
        };
        let (problems, mut notices) = (group_problems(problems), group_problems(&status.notices));
        // This notice never ends, so it must not push others off the screen.
        notices.sort_by_key(|it| it.first.code == BoardFinding::WITNESS);
        let mut top = vec![head];
        top.extend(problems.is_empty().then(|| wrap(all_is_well(status), 2)));
        if is_verbose {
            top.extend(problems.iter().map(|it| self.entry("WRONG", it, usize::MAX)));
            top.extend(notices.iter().map(|it| self.entry("note", it, usize::MAX)));
            return format!("{}\n\n{}", top.join("\n"), tables::details(status));
        }
        let sums = [boards(status), services(&status.workloads)].join("\n");
        let free_lines =
            |top: &[String]| LINES_MAX.saturating_sub(height(top) + sums.lines().count());
        top.extend(self.fitting("WRONG", &problems, free_lines(&top)));
        top.extend(self.fitting("note", &notices, free_lines(&top).min(NOTICE_LINES_MAX)));
        top.push(sums);
        top.join("\n")
    }

    /// As many entries as fit into `lines` lines, and a line that counts the others.
    fn fitting(&self, heading: &str, all: &[ProblemGroup<'_>], lines: usize) -> Vec<String> {
        let mut shown: Vec<String> =
            all.iter().map(|it| self.entry(heading, it, NAMED_MAX)).collect();
        if height(&shown) <= lines {
            return shown;
        }
        let rest = |shown: &[String]| {
            let text = format!("{} more: `{}status -v`", all.len() - shown.len(), self.program);
            tables::section(heading, [text]).trim_end().to_owned()
        };
        while shown.pop().is_some() {
            let rest = rest(&shown);
            if height(&shown) + rest.lines().count() <= lines {
                shown.push(rest);
                break;
            }
        }
        shown
    }

    fn entry(&self, heading: &str, it: &ProblemGroup<'_>, named_max: usize) -> String {
        let MeshProblem { code, text, next, .. } = it.first;
        // A board that is embedded in an application puts a placeholder for `--home` into its advice.
        let next = next.replace("`hedgerow --home DATA_DIR ", "`hedgerow ");
        let next = match FIXED_ON_THEIR_BOARD.contains(&code.as_str()) {
            true => next,
            false => next.replace("`hedgerow ", &format!("`{}", self.program)),
        };
        let next = (!next.is_empty()).then(|| format!("→ {next}"));
        let lines = [format!("{}: {text}", named(&it.names, named_max))].into_iter().chain(next);
        tables::section(heading, lines).trim_end().to_owned()
    }
}

fn all_is_well(status: &Status) -> &'static str {
    let is_rebooting = status.notices.iter().any(|it| it.code == BoardFinding::REBOOTING);
    match status.survives {
        _ if is_rebooting && (status.suspect == 0 || status.suspect == 1 && status.down == 0) => {
            "A board is rebooting."
        }
        _ if status.suspect > 0 => {
            "A board does not answer. It is not yet known whether it is down."
        }
        Some(false) if status.workloads.iter().any(awaits_standby) => {
            "A standby is not ready, so its service is not protected at the moment."
        }
        Some(true) if status.workloads.iter().any(|it| is_alone(it, status)) => {
            "All is well. The mesh survives the death of any one board, but a service with `spare = 0` has no standby."
        }
        Some(true) => "All is well, and the mesh survives the death of any one board.",
        Some(false) => "All is well now, but the death of one board could stop a service.",
        None => "All is well.",
    }
}

fn is_alone(it: &InstanceView, status: &Status) -> bool {
    let instances = status.workloads.iter().filter(|other| other.service() == it.service());
    it.service_state() == ServiceState::Running
        && it.standby.is_none()
        && it.job.is_none()
        && !it.is_everywhere()
        && instances.count() == 1
}

fn awaits_standby(it: &InstanceView) -> bool {
    it.service_state() == ServiceState::Running && it.standby.is_some() && !it.ready
}

fn group_problems(all: &[MeshProblem]) -> Vec<ProblemGroup<'_>> {
    let mut groups: Vec<ProblemGroup<'_>> = Vec::new();
    for it in all {
        // The entry of a service names the replicas that it is about.
        let is_own = |name: &String| {
            *name == it.subject || instances::is_numbered_instance(name, &it.subject)
        };
        let names = match !it.instances.is_empty() && it.instances.iter().all(is_own) {
            true => it.instances.iter().map(String::as_str).collect(),
            false => vec![&*it.subject],
        };
        match groups.iter_mut().find(|old| old.first.code == it.code && old.first.text == it.text) {
            Some(old) => old.names.extend(names),
            None => groups.push(ProblemGroup { first: it, names }),
        }
    }
    groups
}

/// `pi-1 * M up, pi-2 up, pi-3 down`.
fn boards(status: &Status) -> String {
    let present: Vec<_> = tables::sorted(&status.nodes)
        .into_iter()
        .filter(|it| it.board_state() != BoardState::Left)
        .collect();
    let text = match present.len() {
        0..=BOARDS_NAMED_MAX => {
            let each = present
                .iter()
                .map(|it| format!("{} {}", tables::marked(it, status), tables::state(it, status)));
            each.collect::<Vec<_>>().join(", ")
        }
        _ => format!("{}; {} answers", tables::counts(status), status.name),
    };
    tables::section("BOARDS", [text]).trim_end().to_owned()
}

/// `22 running; 2 stopped (blog, wiki)`.
fn services(instances: &[InstanceView]) -> String {
    let mut by_state: BTreeMap<(bool, &str), Vec<&str>> = BTreeMap::new();
    for it in instances {
        let state = if it.failing { "failing" } else { it.state };
        let is_healthy = !it.failing && it.service_state() == ServiceState::Running;
        by_state.entry((!is_healthy, state)).or_default().push(&it.instance);
    }
    let parts = by_state.iter().map(|((_, state), names)| match names.len() {
        count if count <= NAMED_MAX && instances.len() <= NAMED_MAX || count == 1 => {
            format!("{count} {state} ({})", names.join(", "))
        }
        count => format!("{count} {state}"),
    });
    let text = Some(parts.collect::<Vec<_>>().join(", ")).filter(|text| !text.is_empty());
    tables::section("SERVICES", [text.unwrap_or_else(|| "none".to_owned())]).trim_end().to_owned()
}

fn named(names: &[&str], max: usize) -> String {
    match names.split_at_checked(max) {
        Some((first, more @ [_, ..])) => format!("{} and {} more", first.join(", "), more.len()),
        _ => names.join(", "),
    }
}

fn height(parts: &[String]) -> usize {
    parts.iter().map(|part| part.lines().count()).sum()
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::{Keypair, MeshId};
    use serde_json::{Value, json};

    use super::*;
    use crate::base::text::WIDTH;

    /// A board with 24 services and these problems.
    fn status(problems: &Value) -> Status {
        let id = Keypair::from_seed(&[1; 32]).public();
        let instance = |number| InstanceView::<String> {
            instance: format!("app-{number}"),
            state: "running",
            ..InstanceView::default()
        };
        serde_json::from_value(json!({
            "node": id, "name": "pi", "mesh": MeshId::of_root(&id), "mesh_name": "home",
            "incarnation": 1, "view": "whole", "view_why": "", "up": 3, "suspect": 0, "down": 0,
            "left": 0, "master": null, "nodes": [], "problems": problems,
            "workloads": (0..24).map(instance).collect::<Vec<_>>(),
        }))
        .unwrap()
    }

    fn text(status: &Status, is_verbose: bool) -> String {
        Screen { status, program: "hedgerow ".to_owned() }.text(is_verbose)
    }

    fn failing(how: impl Fn(usize) -> String) -> Status {
        let problem = |number| json!({"code": "service-failing", "subject": format!("app-{number}"), "text": how(number), "next": "look"});
        status(&(0..24).map(problem).collect())
    }

    #[test]
    fn many_problems_fit_the_screen_and_those_left_out_are_counted() {
        for words in 0..60 {
            let status = failing(|number| format!("{}{number}", "word ".repeat(words)));
            let short = text(&status, false);
            assert!(short.lines().count() <= LINES_MAX, "{short}");
            assert!(short.lines().all(|line| line.chars().count() <= WIDTH), "{short}");
            let left_out = 24 - short.matches("→ look").count();
            assert!(short.contains(&format!("WRONG      {left_out} more")), "{short}");
            assert_eq!(text(&status, true).matches("→ look").count(), 24);
        }
    }

    #[test]
    fn services_that_fail_in_the_same_way_are_one_entry() {
        let text = text(&failing(|_| "it ended".to_owned()), false);
        let second = text.lines().nth(1).unwrap();
        assert_eq!(second, "WRONG      app-0, app-1, app-2, app-3 and 20 more: it ended");
    }

    #[test]
    fn a_command_for_another_board_gets_no_local_options() {
        for (code, expected) in
            [("disk", "`hedgerow prune`"), ("failing", "`hedgerow --mesh home prune`")]
        {
            let mut problem = MeshProblem::new(code, "pi-2", "it is full");
            problem.next = "`hedgerow prune`".to_owned();
            let status = status(&json!([problem]));
            let text =
                Screen { status: &status, program: "hedgerow --mesh home ".to_owned() }.text(false);
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn all_is_not_well_while_a_board_is_suspect() {
        let mut status = status(&json!([]));
        status.seen.suspect = 1;
        assert!(!text(&status, false).contains("All is well"));
    }

    #[test]
    fn the_notice_of_a_witness_comes_last() {
        let mut status = status(&json!([]));
        status.notices =
            [BoardFinding::WITNESS, "alerts"].map(|it| MeshProblem::new(it, "nas", it)).into();
        let text = text(&status, false);
        assert!(text.find("nas: alerts").unwrap() < text.find("nas: witness").unwrap(), "{text}");
    }

    #[test]
    fn all_is_not_well_while_a_board_reboots() {
        let mut status = status(&json!([]));
        status.notices.push(MeshProblem::new(BoardFinding::REBOOTING, "shed", "rebooting"));
        assert!(!text(&status, false).contains("All is well"));
    }

    #[test]
    fn all_is_not_well_while_a_standby_is_not_ready() {
        let mut status = status(&json!([]));
        status.seen.survives = Some(false);
        assert!(text(&status, false).contains("could stop a service"), "no service has a standby");
        status.workloads[0].standby = Some("shed".into());
        assert!(text(&status, false).contains("is not protected"));
    }

    #[test]
    fn all_is_well_only_if_the_board_has_checked() {
        let (well, older) = (status(&json!([])), status(&Value::Null));
        assert!(check(&well).is_ok() && text(&well, false).contains("All is well"));
        assert_eq!(check(&older).unwrap_err().code, "update-first");
        assert!(!text(&older, false).contains("All is well"));
    }
}
