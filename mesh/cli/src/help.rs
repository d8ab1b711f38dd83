//! `hedgerow --help`: the commands in groups, the daily ones first.

use clap::{Command, CommandFactory as _};

use crate::args::Args;
use crate::base::text;

/// Every command that is not hidden belongs to one group.
const GROUPS: [(&str, &[&str]); 10] = [
    (
        "Every day",
        &[
            "status", "ps", "stats", "run", "logs", "exec", "cp", "start", "stop", "restart", "rm",
            "down", "compose", "events", "why",
        ],
    ),
    (
        "Services",
        &[
            "show",
            "history",
            "diff",
            "rollback",
            "pull",
            "scale",
            "route",
            "failover",
            "rebalance",
            "resolve",
        ],
    ),
    (
        "Data",
        &["backup", "restore", "states", "checkpoint", "export", "volume", "df", "scrub", "prune"],
    ),
    (
        "Setting up",
        &["init", "ticket", "join", "mesh", "up", "alert", "doctor", "demo", "completion"],
    ),
    ("Boards", &["nodes", "ping", "drain", "undrain", "power", "leave", "forget", "recover"]),
    ("Several sites", &["clusters", "federation"]),
    ("Dashboard and API", &["dashboard", "token"]),
    ("Messages and shared values", &["topic", "queue", "map", "leader"]),
    ("Releases", &["update", "delta", "downgrade"]),
    (OTHERS, &["experiment", "bundle", "version"]),
];
const OTHERS: &str = "Other commands";
/// The column of the descriptions.
const ABOUT_INDENT: usize = 14;

/// The command line, with the groups in its help.
pub(crate) fn command() -> Command {
    let root = Args::command();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{}Options of every command:\n{{options}}{{after-help}}",
        groups(&root)
    );
    root.help_template(template)
}

fn groups(root: &Command) -> String {
    let style = root.get_styles();
    let (header, literal) = (style.get_header(), style.get_literal());
    let line = |command: &Command| {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        let about = text::wrap(&format!("{:ABOUT_INDENT$}{about}", ""), ABOUT_INDENT);
        let (name, width) = (command.get_name(), ABOUT_INDENT - 2);
        format!("  {literal}{name:width$}{literal:#}{}\n", about.trim_start())
    };
    let group = |(heading, names): &(&str, &[&str])| {
        let commands = names.iter().filter_map(|name| root.find_subcommand(name));
        let commands = commands.chain(ungrouped(root).filter(|_| *heading == OTHERS));
        format!("{header}{heading}:{header:#}\n{}\n", commands.map(line).collect::<String>())
    };
    GROUPS.iter().map(group).collect()
}

fn ungrouped(root: &Command) -> impl Iterator<Item = &Command> {
    let is_grouped = |name| GROUPS.iter().any(|(_, names)| names.contains(&name));
    root.get_subcommands().filter(move |it| !it.is_hide_set() && !is_grouped(it.get_name()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_has_each_command_once_and_fits_the_screen() {
        let help = command().render_long_help().to_string();
        for it in Args::command().get_subcommands().filter(|it| !it.is_hide_set()) {
            let lines =
                help.lines().filter(|line| line.starts_with(&format!("  {} ", it.get_name())));
            assert_eq!(lines.count(), 1, "{}", it.get_name());
        }
        let root = Args::command();
        assert_eq!(
            ungrouped(&root).next().map(Command::get_name),
            None,
            "put it into one of the GROUPS"
        );
        assert!(help.lines().all(|line| line.chars().count() <= text::WIDTH), "{help}");
        assert!(help.contains("--home") && help.contains("Exit codes"), "{help}");
    }
}
