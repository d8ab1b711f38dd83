//! `hedgerow doctor`: what this board can do, what is missing, and the command that fixes it.
//!
//! It works with and without a data folder, a running board and root. It changes nothing and sends nothing to
//! other computers. To add a check, write a function like those in the modules below, and name it in
//! [`CHECKS`].

mod board;
mod client;
mod disk;
mod network;
mod power;
mod services;

use std::path::{Path, PathBuf};

use hedgerow::control::schema::{NodeView, Version};
use hedgerow::net::faults::Fault;
use hedgerow::net::{Home, Settings};
use serde::Serialize;

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::settings::flags::UpArgs;
use crate::base::{settings, text};

/// One check. It returns nothing if it does not apply to this board.
type Check = fn(&Board) -> Vec<Finding>;

/// All checks, in the order of the output. The name is printed before each result.
const CHECKS: [(&str, Check); 13] = [
    ("board", board::agent),
    ("clock", board::clock),
    ("disk", disk::folder),
    ("write-log", disk::write_log),
    ("containment", services::containment),
    ("limits", services::limits),
    ("memory", services::memory_pressure),
    ("containers", services::containers),
    ("addresses", network::addresses),
    ("ports", network::ports),
    ("firewall", network::firewall),
    ("forwarding", network::forwarding),
    ("power", power::settings),
];

/// The checks that matter without services.
const WITNESS_CHECKS: [&str; 6] = ["board", "clock", "disk", "addresses", "ports", "firewall"];

/// The width of the column with the results.
const INDENT: usize = 8;

/// What the checks may need.
struct Board {
    context: Context,
    /// The version of the board that runs here, if one runs.
    agent: Outcome<Version>,
    /// The addresses of the board that runs here.
    listens: Vec<String>,
    /// The names of the members. Empty if no board runs here.
    members: Vec<String>,
    /// The settings with which `up` would start.
    settings: Outcome<Settings>,
    /// How the processes of services would be contained, or why that is unknown.
    containment: Result<hedgerow::workload::wire::Containment, String>,
}

/// One result of a check.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
struct Finding {
    /// How bad it is.
    result: Severity,
    /// A sentence for people.
    text: String,
    /// The command that fixes it, if there is one.
    fix: Option<String>,
}

/// How bad a result is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
enum Severity {
    /// As it should be.
    Ok,
    /// Hedgerow works, but not everything does.
    Weak,
    /// Hedgerow needs this.
    Missing,
}

/// One line of the answer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct Line {
    /// The name of the check.
    check: &'static str,
    #[serde(flatten)]
    found: Finding,
}

impl Finding {
    fn ok(text: impl Into<String>) -> Self {
        Self { result: Severity::Ok, text: text.into(), fix: None }
    }

    fn weak(text: impl Into<String>) -> Self {
        Self { result: Severity::Weak, text: text.into(), fix: None }
    }

    fn missing(text: impl Into<String>) -> Self {
        Self { result: Severity::Missing, text: text.into(), fix: None }
    }

    fn fault(fault: Fault) -> Self {
        let result = if fault.is_fatal { Severity::Missing } else { Severity::Weak };
        Self { result, text: fault.text, fix: fault.fix }
    }

    /// Adds the command that fixes the problem.
    fn with_fix(self, command: impl Into<String>) -> Self {
        Self { fix: Some(command.into()), ..self }
    }
}

/// Runs all checks, and prints the results.
///
/// # Errors
/// Something that Hedgerow needs is missing.
pub(crate) async fn doctor(context: &Context) -> Outcome {
    let (lines, what) =
        (run_checks(context).await?, if context.is_client() { "client" } else { "board" });
    context.show(&lines, |lines| to_text(lines))?;
    let missing = lines.iter().filter(|line| line.found.result == Severity::Missing);
    match missing.map(|line| line.check).collect::<Vec<_>>() {
        missing if missing.is_empty() => Ok(()),
        missing => {
            let message = format!("this {what} lacks something needed: {}", missing.join(", "));
            Err(Failure::new(Exit::Unfit, "unfit", message))
        }
    }
}

/// The results of all checks.
///
/// # Errors
/// The folder of a client cannot be read.
pub(crate) async fn run_checks(context: &Context) -> Outcome<Vec<Line>> {
    match &context.gateway {
        Some(gateway) => client::run_checks(context, gateway).await,
        None => Ok(Board::read(context).await.run_checks()),
    }
}

impl Board {
    async fn read(context: &Context) -> Self {
        let client = context.client();
        let nodes: Vec<NodeView> = client.get("/v1/nodes").await.unwrap_or_default();
        let members = nodes.iter().map(|node| node.name.clone()).collect();
        let me = nodes.into_iter().find(|node| node.me);
        Self {
            context: context.clone(),
            agent: client.get("/v1/version").await,
            listens: me.map(|me| me.addresses).unwrap_or_default(),
            members,
            settings: settings::resolve(&Home::at(&context.home), UpArgs::from_env(), None),
            containment: services::probe(),
        }
    }

    fn run_checks(&self) -> Vec<Line> {
        let is_witness = Home::at(&self.context.home).is_witness();
        CHECKS
            .iter()
            .filter(|(check, _)| !is_witness || WITNESS_CHECKS.contains(check))
            .flat_map(|(check, run_checks)| {
                run_checks(self).into_iter().map(|found| Line { check, found })
            })
            .collect()
    }

    /// The data folder or, if it does not exist, its nearest existing ancestor.
    fn nearest_folder(&self) -> PathBuf {
        let mut folders = self.context.home.ancestors();
        folders.find(|folder| folder.exists()).unwrap_or(Path::new("/")).to_owned()
    }
}

/// Commands have a line of their own, which is never broken, so that they can be copied.
fn to_text(lines: &[Line]) -> String {
    lines.iter().fold(String::new(), |mut all, Line { check, found }| {
        let mark = match found.result {
            Severity::Ok => "ok",
            Severity::Weak => "weak",
            Severity::Missing => "MISSING",
        };
        let text = text::wrap(&format!("{:INDENT$}{check}: {}", "", found.text), INDENT);
        all += &format!("{mark:<INDENT$}{}\n", text.trim_start());
        if let Some(fix) = &found.fix {
            all += &format!("{:INDENT$}→ {fix}\n", "");
        }
        all
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suggested_command_is_never_wrapped() {
        let fix = "sudo sed -i 's/a  b/c/' ".repeat(6);
        let found = Finding::weak("word ".repeat(30)).with_fix(&fix);
        let text = to_text(&[Line { check: "disk", found }]);
        assert!(text.starts_with("weak    disk: word"), "{text}");
        assert!(text.ends_with(&format!("→ {fix}\n")), "{text}");
    }
}
