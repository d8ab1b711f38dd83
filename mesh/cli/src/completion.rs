//! Completion in shells. The script of a shell calls this program again, with the words so far.
//!
//! An argument gets the names of the mesh by its value name: `SERVICE`, `BOARD` or `CONTAINER` anywhere in it.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;
use std::{env, thread};

use clap::{Arg, Command, CommandFactory as _, Parser as _};
use clap_complete::engine::ValueCompleter as _;
use clap_complete::env::{Bash, EnvCompleter, Fish, Zsh};
use clap_complete::{ArgValueCompleter, CompleteEnv, CompletionCandidate, PathCompleter};
use hedgerow::control::schema::{BoardState, Detail, InstanceView, NodeView};
use hedgerow_core::words::shell::quote;
use hedgerow_sys::threads::SpawnThread as _;

use crate::args::{Args, Shell};
use crate::base::client::segment;
use crate::base::context::{Context, print};
use crate::base::exit::{Failure, Outcome};
use crate::base::runtime;

/// The script sets this variable to the name of its shell.
const VARIABLE: &str = "HEDGEROW_COMPLETE";
/// After this time the shell gets no names.
const TIMEOUT: Duration = Duration::from_secs(1);
/// zsh loads an installed script as the function `_hedgerow` at the first completion, and expects the answer from that call.
const ZSH_FIRST_CALL: &str =
    "if [[ $funcstack[1] == _hedgerow ]]; then _clap_dynamic_completer_hedgerow \"$@\"; fi\n";

/// The names that an argument takes.
#[derive(Clone, Copy, Debug)]
struct NameKinds {
    services: bool,
    containers: bool,
    boards: bool,
    files: bool,
}

/// If a shell asks for completions: prints them, and ends the process. Call it before any thread starts.
pub(crate) fn answer_shell() {
    CompleteEnv::with_factory(|| with_names(Args::command())).var(VARIABLE).complete();
}

/// `hedgerow completion SHELL`.
///
/// # Errors
/// Standard output cannot be written.
pub(crate) fn print_script(shell: Shell) -> Outcome {
    print(&script(shell)?)
}

/// The script for a shell. It calls the `hedgerow` of the search path.
///
/// # Errors
/// None in practice: the script is written into memory.
pub(crate) fn script(shell: Shell) -> Outcome<String> {
    let completer: &dyn EnvCompleter = match shell {
        Shell::Bash => &Bash,
        Shell::Zsh => &Zsh,
        Shell::Fish => &Fish,
    };
    let mut script = Vec::new();
    completer
        .write_registration(VARIABLE, "hedgerow", "hedgerow", "hedgerow", &mut script)
        .map_err(|error| Failure::failed(format!("cannot make the script: {error}")))?;
    let end = if shell == Shell::Zsh { ZSH_FIRST_CALL } else { "" };
    Ok(String::from_utf8_lossy(&script).into_owned() + end)
}

fn with_names(command: Command) -> Command {
    let with_completer = |arg: Arg| match NameKinds::of(&arg) {
        Some(kinds) => arg.add(ArgValueCompleter::new(move |typed: &OsStr| kinds.complete(typed))),
        None => arg,
    };
    command.mut_args(with_completer).mut_subcommands(with_names)
}

impl NameKinds {
    fn of(arg: &Arg) -> Option<Self> {
        let names = arg.get_value_names().unwrap_or_default();
        let has = |word: &str| names.iter().any(|name| name.contains(word));
        let kinds = Self {
            services: has("SERVICE") || has("INSTANCE"),
            containers: has("CONTAINER"),
            boards: has("BOARD") || has("NODE"),
            files: has("FILE") || has("PATH"),
        };
        (arg.get_action().takes_values() && (kinds.services || kinds.boards)).then_some(kinds)
    }

    fn complete(self, typed: &OsStr) -> Vec<CompletionCandidate> {
        let typed = typed.to_string_lossy().into_owned();
        let (found, names) = mpsc::channel();
        let prefix = typed.clone();
        // On a thread of its own, nothing can make the shell wait: not even a data folder on a disk that hangs.
        let ask = move || {
            runtime::block_on(async {
                let context = context_of(env::args_os().collect())?;
                found.send(self.names(&context, &prefix).await?).map_err(|_| Failure::reader_gone())
            })
        };
        // Without the thread, or after any failure in it, there are no names.
        let _ = thread::Builder::new().spawn_boxed(ask);
        let names = names.recv_timeout(TIMEOUT).unwrap_or_default().into_iter();
        // Other boards choose their names, and bash puts them into the command line as they are.
        let names = names.filter(|name| name.starts_with(&typed) && quote(name) == *name);
        let files = self.files.then(|| PathCompleter::any().complete(typed.as_ref()));
        names.map(CompletionCandidate::new).chain(files.into_iter().flatten()).collect()
    }

    async fn names(self, context: &Context, typed: &str) -> Outcome<BTreeSet<String>> {
        let (client, mut names) = (context.client(), BTreeSet::new());
        if let Some((instance, _)) = typed.split_once('/').filter(|_| self.containers) {
            let all: Vec<InstanceView> = client.get("/v1/instances").await?;
            let service = all
                .iter()
                .find(|it| it.instance == instance)
                .map_or(instance, InstanceView::service);
            let path = format!("/v1/details?service={}", segment(service));
            let details: BTreeMap<String, Detail> = client.get(&path).await?;
            let containers = details.values().flat_map(|it| &it.containers);
            return Ok(containers.map(|it| format!("{instance}/{}", it.name)).collect());
        }
        if self.services {
            let all: Vec<InstanceView> = client.get("/v1/instances").await?;
            names.extend(all.into_iter().map(|it| it.instance));
        }
        if self.boards {
            let all: Vec<NodeView> = client.get("/v1/nodes").await?;
            names.extend(
                all.into_iter().filter(|it| it.board_state() != BoardState::Left).map(|it| it.name),
            );
        }
        Ok(names)
    }
}

/// Builds the context from the global options, at any position in `words`.
fn context_of(words: Vec<OsString>) -> Outcome<Context> {
    let root = Args::command();
    // The name after `--via` may be the word that is not complete yet.
    let takes_value = |arg: &&Arg| {
        arg.is_global_set() && arg.get_action().takes_values() && NameKinds::of(arg).is_none()
    };
    let flags: Vec<String> = root
        .get_arguments()
        .filter(takes_value)
        .filter_map(Arg::get_long)
        .map(|it| format!("--{it}"))
        .collect();
    // bash passes `--home=DIR` as three words.
    let words = words.iter().map(|word| word.to_string_lossy()).filter(|word| word != "=");
    let (mut words, mut line) = (words.map(String::from), vec!["hedgerow".to_owned()]);
    while let Some(word) = words.next() {
        let (flag, value) =
            word.split_once('=').map_or((&*word, None), |(flag, value)| (flag, Some(value)));
        if flags.iter().any(|it| it == flag) {
            let value = value.map(str::to_owned).or_else(|| words.next()).unwrap_or_default();
            line.push(format!("{flag}={}", expanded(&value)));
        }
    }
    line.push("nodes".to_owned());
    Args::try_parse_from(line).map_err(|error| Failure::failed(error.to_string()))?.context()
}

/// A word as it was typed, without its quotes, and with a variable or `~` at its beginning replaced. Shells do not do that
/// before a completion.
fn expanded(word: &str) -> String {
    let word = word.trim_matches(['"', '\'']).replace("\\ ", " ");
    let (first, rest) = word.split_once('/').unwrap_or((&word, ""));
    let variable = if first == "~" { Some("HOME") } else { first.strip_prefix('$') };
    match variable.and_then(|name| env::var(name.trim_matches(['{', '}'])).ok()) {
        Some(value) if rest.is_empty() => value,
        Some(value) => Path::new(&value).join(rest).to_string_lossy().into_owned(),
        None => word,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ids that suggest a name of the mesh.
    const IDS: [&str; 9] =
        ["name", "service", "services", "instance", "target", "targets", "object", "board", "node"];
    /// These take a new name, or that of a mesh, a package or a container of a file.
    const OTHER_NAMES: [&str; 8] =
        ["compose", "init", "join", "up", "run", "update", "delta", "mesh"];

    fn without_completer(command: &Command) -> Vec<String> {
        let is_name = |arg: &&Arg| {
            let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
            let is_described = ["The service", "Services", "The board", "The name of the board"]
                .iter()
                .any(|it| help.starts_with(it));
            // `--name` gives a name to something new.
            arg.get_long() != Some("name")
                && arg.get_action().takes_values()
                && (is_described || IDS.contains(&arg.get_id().as_str()))
        };
        let own = command
            .get_arguments()
            .filter(is_name)
            .filter(|arg| arg.get::<ArgValueCompleter>().is_none());
        let below = command
            .get_subcommands()
            .filter(|it| !it.is_hide_set() && !OTHER_NAMES.contains(&it.get_name()));
        own.map(|arg| format!("{} {}", command.get_name(), arg.get_id()))
            .chain(below.flat_map(without_completer))
            .collect()
    }

    #[test]
    fn every_argument_that_names_a_service_or_a_board_is_completed() {
        let without_completer = without_completer(&with_names(Args::command()));
        assert!(
            without_completer.is_empty(),
            "give these a value name with SERVICE or BOARD: {without_completer:?}"
        );
    }

    #[test]
    fn the_data_folder_is_found_as_each_shell_passes_it() {
        for line in
            ["--home /a/b stop", "stop --home=/a/b", "--home = /a/b stop", "stop --home '/a/b'"]
        {
            let words = ["hedgerow", "--", "hedgerow"].into_iter().chain(line.split(' '));
            assert_eq!(
                context_of(words.map(OsString::from).collect()).unwrap().home,
                Path::new("/a/b")
            );
        }
    }
}
