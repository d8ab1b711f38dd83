//! Compares the command tree with `tests/interface/commands.txt`. Only a unit test can see hidden commands and flags.

#[path = "../tests/interface/list.rs"]
mod list;

use clap::{Arg, ArgAction, Command, CommandFactory as _};

use self::list::List;
use crate::args::Args;

#[test]
fn released_commands_and_flags_remain() {
    let mut root = Args::command().disable_help_subcommand(true);
    root.build();
    let mut list = List::open("commands.txt");
    add_command(&mut list, "hedgerow", &root, None);
    list.check();
}

fn add_command(list: &mut List, path: &str, command: &Command, parent: Option<&Command>) {
    for child in command.get_subcommands() {
        let name = child.get_name();
        list.add(path, name);
        child.get_all_aliases().for_each(|alias| list.add(path, &format!("{alias}={name}")));
        add_command(list, &format!("{path} {name}"), child, Some(command));
    }
    // A new required argument breaks a script, although it removes nothing.
    let required = command.get_arguments().filter(|arg| arg.is_required_set()).count();
    list.add(
        path,
        &format!("required={}", required + usize::from(command.is_subcommand_required_set())),
    );
    for arg in command.get_arguments().filter(|arg| arg.get_id() != "help") {
        let is_same = |it: &Arg| it.is_global_set() && name(it) == name(arg);
        if !parent.is_some_and(|it| it.get_arguments().any(is_same)) {
            let subject = format!("{path} {}", name(arg));
            properties(arg).iter().for_each(|it| list.add(&subject, it));
        }
    }
}

/// What a user types. The name of a positional argument is only help text, so its position stands for it.
fn name(arg: &Arg) -> String {
    match (arg.get_long(), arg.get_short()) {
        (Some(long), _) => format!("--{long}"),
        (None, Some(short)) => format!("-{short}"),
        (None, None) => format!("<{}>", arg.get_index().unwrap()),
    }
}

fn properties(arg: &Arg) -> Vec<String> {
    let count = arg.get_num_args().unwrap();
    let repeats = matches!(arg.get_action(), ArgAction::Append | ArgAction::Count);
    let forms = [
        ("flag", count.min_values() == 0 && !arg.is_positional()),
        ("value", count.takes_values()),
        ("many", repeats || count.max_values() > 1),
        ("global", arg.is_global_set()),
    ];
    let mut all: Vec<String> =
        forms.iter().filter(|(_, applies)| *applies).map(|(form, _)| form.to_string()).collect();
    let shorts = arg.get_all_short_aliases().into_iter().flatten().chain(arg.get_short());
    all.extend(shorts.map(|it| format!("-{it}")));
    all.extend(arg.get_all_aliases().into_iter().flatten().map(|it| format!("--{it}")));
    all.extend(arg.get_env().map(|it| format!("${}", it.display())));
    all.extend(arg.get_value_delimiter().map(|it| format!("delimiter={it}")));
    if count.takes_values() {
        all.extend(arg.get_default_values().iter().map(|it| format!("default={}", it.display())));
        for value in arg.get_possible_values() {
            all.extend(value.get_name_and_aliases().map(|it| format!("={it}")));
        }
    }
    all
}
