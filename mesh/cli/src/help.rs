//! The help of the program itself. `-h` has the commands of a first week, on one screen. `--help` has all commands in
//! groups.

use std::ffi::OsString;

use clap::error::{ContextKind, Error, ErrorKind};
use clap::{Command, CommandFactory as _};

use crate::args::Args;
use crate::base::text;

/// The commands of `-h`, in the order in which a new user needs them. Each description fits one line.
const COMMON: [(&str, &str); 15] = [
    ("demo", "Try a whole mesh on this computer"),
    ("init", "Create a mesh, with this computer as its first board"),
    ("ticket", "Make a ticket that lets more boards join"),
    ("join", "Join a mesh with a ticket"),
    ("compose", "Use the commands of Docker Compose, such as `compose up -d`"),
    ("run", "Deploy a compose file, a service file or an image"),
    ("status", "Show whether all is well, and what to do if not"),
    ("ps", "List the services, and whether they are protected"),
    ("logs", "Show the output of a service"),
    ("exec", "Run a program in a service or on a board"),
    ("dashboard", "Show the mesh in a browser"),
    ("rollback", "Undo the last update of a service"),
    ("backup", "Save the services with their data"),
    ("restore", "Bring data back from a snapshot or a backup"),
    ("rm", "Remove a service, and set its data aside"),
];
const WAYS_TO_MORE: &str = "`hedgerow --help` lists all commands, and the options that they share.\n\
                            `hedgerow COMMAND --help` explains one command.";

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

/// The command line, with the help that these words may ask for. clap has only one template for both `-h` and `--help`.
pub(crate) fn command(mut words: impl Iterator<Item = OsString>) -> Command {
    let root = Args::command();
    let body = if words.any(|word| word == "--help" || word == "help") {
        format!("{}Options of every command:\n{{options}}{{after-help}}", groups(&root))
    } else {
        format!("{}\n{WAYS_TO_MORE}", common_commands(&root))
    };
    root.help_template(format!("{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{body}"))
}

/// The short help, if `error` says that the line has no command. clap shows it by itself only if there is no option
/// either, and a variable such as `HEDGEROW_HOME` counts as one.
pub(crate) fn instead_of(error: &Error) -> Option<String> {
    let parent = error.get(ContextKind::InvalidSubcommand)?.to_string();
    let is_about_root = error.kind() == ErrorKind::MissingSubcommand && !parent.contains(' ');
    is_about_root.then(|| command(std::iter::empty()).render_help().to_string())
}

fn common_commands(root: &Command) -> String {
    let header = root.get_styles().get_header();
    let lines: String = COMMON.iter().map(|(name, about)| line(root, name, about)).collect();
    format!("{header}Common commands:{header:#}\n{lines}")
}

fn groups(root: &Command) -> String {
    let header = root.get_styles().get_header();
    let describe = |command: &Command| {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        line(root, command.get_name(), &about)
    };
    let group = |(heading, names): &(&str, &[&str])| {
        let commands = names.iter().filter_map(|name| root.find_subcommand(name));
        let commands = commands.chain(ungrouped(root).filter(|_| *heading == OTHERS));
        format!("{header}{heading}:{header:#}\n{}\n", commands.map(describe).collect::<String>())
    };
    GROUPS.iter().map(group).collect()
}

/// One command in a list.
fn line(root: &Command, name: &str, about: &str) -> String {
    let (literal, width) = (root.get_styles().get_literal(), ABOUT_INDENT - 2);
    let about = text::wrap(&format!("{:ABOUT_INDENT$}{about}", ""), ABOUT_INDENT);
    format!("  {literal}{name:width$}{literal:#}{}\n", about.trim_start())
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
        let help = command(["--help".into()].into_iter()).render_long_help().to_string();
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
