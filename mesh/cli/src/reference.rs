//! Generates the manual's reference of commands from the definitions that `--help` uses.

mod mentions;

use std::path::{Path, PathBuf};
use std::{env, fs};

use clap::builder::StyledStr;
use clap::{Arg, Command, CommandFactory as _};

use crate::args::Args;
use crate::base::exit;
use crate::base::meshes::GLOBAL;

#[test]
fn the_page_of_commands_is_current() {
    let path = repository().join(PAGE);
    let page = page();
    if env::var_os("HEDGEROW_WRITE_REFERENCE").is_some() {
        fs::write(&path, &page).unwrap();
    }
    assert!(fs::read_to_string(&path).unwrap() == page, "{PAGE} is stale: run `{REGENERATE}`");
}

#[test]
fn every_visible_flag_is_in_the_section_of_its_command() {
    let (page, root) = (page(), program());
    let text = |heading: &str| {
        let rest = page.split_once(&format!("# {heading}\n")).expect(heading).1;
        rest.split("\n##").next().unwrap_or_default()
    };
    let mut open = vec![(&root, text(GLOBAL).to_owned())];
    while let Some((command, text_so_far)) = open.pop() {
        for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
            for long in arg.get_long_and_visible_aliases().unwrap_or_default() {
                let flag = format!("`--{long}");
                let mut rests = text_so_far.split(&flag).skip(1);
                let is_named = rests.any(|rest| rest.starts_with(['`', ' ', '[', '=', '.']));
                assert!(is_named, "{PAGE} lacks `{command} --{long}`");
            }
        }
        let sections = documented(command).map(|it| (it, text(full_name(it))));
        open.extend(sections.map(|(it, section)| (it, format!("{text_so_far}{section}"))));
    }
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn program() -> Command {
    let mut root = Args::command().disable_help_subcommand(true);
    // Subcommands get their full names and the global flags only when the command is built.
    root.build();
    root
}

fn page() -> String {
    let root = program();
    let global = root.get_arguments().filter(|arg| arg.is_global_set());
    let mut blocks = vec![
        "# Commands".to_owned(),
        "For operators who look up a command, an option or an exit code.".to_owned(),
        format!("<!-- Generated from the program. To update it: {REGENERATE} -->"),
        "`hedgerow COMMAND --help` prints the same texts. [The command line](command-line.md) says which \
         commands need a key."
            .to_owned(),
        index(&root),
        format!("## {GLOBAL}"),
        arguments(global),
        "`--help` explains a command. Without a command, `--version` prints the version.".to_owned(),
        "## Exit codes".to_owned(),
        format!("```text\n{}```", exit::table().trim_start_matches("Exit codes:\n")),
    ];
    blocks.extend(documented(&root).flat_map(|command| section(&root, command, 2)));
    blocks.retain(|block| !block.is_empty());
    blocks.join("\n\n") + "\n"
}

/// The blocks of text for a command and its subcommands.
fn section(parent: &Command, command: &Command, level: usize) -> Vec<String> {
    let usage = command.clone().render_usage().to_string();
    let is_inherited = |arg: &Arg| {
        parent.get_arguments().any(|it| it.is_global_set() && it.get_id() == arg.get_id())
    };
    let is_own = |arg: &&Arg| !is_inherited(arg) && !arg.is_hide_set() && arg.get_id() != "help";
    let mut blocks = vec![
        format!("{} {}", "#".repeat(level), full_name(command)),
        prose(command.get_long_about().or(command.get_about())),
        format!("```text\n{}\n```", usage.trim_start_matches("Usage:").trim()),
        arguments(command.get_arguments().filter(is_own)),
        prose(command.get_after_help()),
        index(command),
    ];
    blocks.extend(documented(command).flat_map(|child| section(command, child, level + 1)));
    blocks
}

fn documented(parent: &Command) -> impl Iterator<Item = &Command> {
    parent.get_subcommands().filter(|it| !it.is_hide_set() || HIDDEN.contains(&it.get_name()))
}

fn full_name(command: &Command) -> &str {
    command.get_bin_name().expect("the root command was built")
}

/// A table with a link to each subcommand.
fn index(parent: &Command) -> String {
    let rows = documented(parent).map(|command| {
        let anchor = full_name(command).replace(' ', "-");
        [format!("[`{}`](#{anchor})", command.get_name()), prose(command.get_about())]
    });
    table("command", rows)
}

fn arguments<'a>(args: impl Iterator<Item = &'a Arg>) -> String {
    let rows = args.map(|arg| {
        let short = arg.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
        let shorts = arg.get_visible_short_aliases().into_iter().flatten();
        let longs = arg.get_visible_aliases().into_iter().flatten();
        let aliases =
            shorts.map(|it| format!(", `-{it}`")).chain(longs.map(|it| format!(", `--{it}`")));
        [format!("{short}`{arg}`{}", aliases.collect::<String>()), meaning(arg)]
    });
    table("argument", rows)
}

/// The help of an argument, with its possible values, its default and its variable.
fn meaning(arg: &Arg) -> String {
    let mut lines = vec![prose(arg.get_long_help().or(arg.get_help()))];
    if arg.get_action().takes_values() {
        if !arg.is_hide_possible_values_set() {
            let values = arg.get_possible_values();
            lines.extend(values.iter().filter(|it| !it.is_hide_set()).map(|value| {
                match value.get_help() {
                    Some(help) => format!("`{}`: {}", value.get_name(), prose(Some(help))),
                    None => format!("`{}`", value.get_name()),
                }
            }));
        }
        let defaults = arg.get_default_values().iter();
        lines.extend(defaults.map(|value| format!("Default: `{}`.", value.display())));
    }
    lines.extend(arg.get_env().map(|name| format!("Variable: `{}`.", name.display())));
    lines.join("\n")
}

/// A table of names and meanings. Empty if there is no row.
fn table(what: &str, rows: impl Iterator<Item = [String; 2]>) -> String {
    let cell = |text: String| text.replace('|', "\\|").replace("\n\n", "\n").replace('\n', "<br>");
    let rows: Vec<_> = rows.map(|row| format!("| {} |", row.map(cell).join(" | "))).collect();
    if rows.is_empty() {
        return String::new();
    }
    format!("| {what} | meaning |\n|---|---|\n{}", rows.join("\n"))
}

/// A help text as sentences: clap removes the full stop of a single one.
fn prose(help: Option<&StyledStr>) -> String {
    let text = help.map(ToString::to_string).unwrap_or_default();
    let text = text.trim();
    if text.is_empty() || text.ends_with(['.', '?']) { text.to_owned() } else { format!("{text}.") }
}

const PAGE: &str = "docs/reference/commands.md";
const REGENERATE: &str =
    "HEDGEROW_WRITE_REFERENCE=1 cargo test --workspace --bin hedgerow reference";
/// The commands that `--help` hides and the manual uses. Only the program itself calls the other hidden ones.
const HIDDEN: [&str; 2] = ["kv", "trial"];
