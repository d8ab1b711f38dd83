//! Every command in a Markdown file of the project names subcommands and flags that the program has.
//!
//! The pages write placeholders and parts of commands, so clap cannot parse them. Values are not checked.

use std::path::{Path, PathBuf};
use std::{fs, mem};

use clap::{Arg, Command};

use crate::reference::{program, repository};

#[test]
fn every_command_on_a_page_exists() {
    let program = program();
    let (mut count, mut wrong) = (0, Vec::new());
    for path in pages(&repository()) {
        for words in calls(&fs::read_to_string(&path).unwrap()) {
            count += 1;
            if let Err(why) = check(&program, &words) {
                wrong.push(format!("{}: `hedgerow {}`: {why}", path.display(), words.join(" ")));
            }
        }
    }
    assert!(count > 100, "the pages have only {count} commands");
    assert!(wrong.is_empty(), "wrong commands:\n{}", wrong.join("\n"));
}

#[test]
fn a_wrong_command_is_found_wherever_it_stands() {
    let program = program();
    let is_right = |page: &str| calls(page).iter().all(|words| check(&program, words).is_ok());
    for page in [
        "Run `hedgerow\nstatsu`.",
        "`hedgerow ticket neww`",
        "`hedgerow nodes barn`",
        "`hedgerow --home DIR logs -fZ NAME`",
        "| `cat ticket \\| sudo hedgerow join - --upp` |",
        "`hedgerow exec barn -- hedgerow alert ad`",
        "`ssh barn 'hedgerow statsu'`",
        "`ssh barn hedgerow statsu`",
        "`cargo run --release -- demo --nothing`",
        "```sh\nTOKEN=$(hedgerow token new \\\n  --nothing=1)\n```",
        "1. Step\n   ```console\n   $ A=1 target/release/hedgerow statsu\n   ```",
        "```text\nshop is down → `hedgerow logz shop`\n```",
    ] {
        assert!(!is_right(page), "{page}");
    }
    for page in [
        "hedgerow is a word, and `cargo test -p hedgerow --lib` is no call",
        "`hedgerow COMMAND --help`, `hedgerow update …`, `hedgerow -o json ps`",
        "`hedgerow exec barn df --anything`",
        "```sh\nhedgerow status 2>&1 | grep --anything  # hedgerow prints --anything\n```",
        "```toml\nhedgerow = { path = \"mesh\" }\n```",
    ] {
        assert!(is_right(page), "{page}");
    }
}

fn pages(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        let name = path.file_name().unwrap().to_string_lossy();
        if name.ends_with(".md") {
            found.push(path);
        } else if path.is_dir() && name != "target" && !name.starts_with('.') {
            found.extend(pages(&path));
        }
    }
    found
}

/// The arguments of each call of the program in the code of a page.
fn calls(page: &str) -> Vec<Vec<String>> {
    let mut code = Vec::new();
    for (index, part) in page.replace("\\\n", " ").split("```").enumerate() {
        if index % 2 == 0 {
            code.extend(part.split('`').skip(1).step_by(2).map(str::to_owned));
        } else {
            code.extend(part.split(['\n', '`']).map(str::to_owned));
        }
    }
    let mut calls = Vec::new();
    for words in code.iter().flat_map(|line| shell_commands(line)) {
        let starts = (1..=words.len()).filter(|&start| starts_the_program(&words[..start]));
        calls.extend(starts.map(|start| words[start..].to_vec()));
    }
    calls
}

/// Whether the next word is the first argument of the program.
fn starts_the_program(words: &[String]) -> bool {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words.as_slice() {
        ["cargo", "run", "--"] | ["cargo", "run", "--release", "--"] => true,
        [before @ .., name] if name.rsplit('/').next() == Some("hedgerow") => match before {
            [] | [.., "$" | "sudo" | "--" | "watch"] | [.., "ssh", _] => true,
            [.., variable] => variable.contains('=') && !variable.starts_with('-'),
        },
        _ => false,
    }
}

/// The words of each command in a line for a shell. A quoted text is a word, and may hold commands, too.
fn shell_commands(line: &str) -> Vec<Vec<String>> {
    let (mut commands, mut words, mut word) = (Vec::new(), Vec::new(), String::new());
    let mut chars = line.chars().chain([';']);
    while let Some(c) = chars.next() {
        let ends_command = "|&;()<>".contains(c) || (c == '#' && word.is_empty());
        if c == '"' || c == '\'' {
            let quoted: String = chars.by_ref().take_while(|&next| next != c).collect();
            commands.extend(shell_commands(quoted.trim_end_matches(';')));
            word.push_str(&format!("{c}{quoted}{c}"));
        } else if ends_command || c.is_whitespace() {
            words.extend(Some(mem::take(&mut word)).filter(|word| !word.is_empty()));
        } else if !"[]\\".contains(c) {
            word.push(c);
        }
        if ends_command {
            commands.push(mem::take(&mut words));
            if c == '#' {
                break;
            }
        }
    }
    commands.push(words);
    commands
}

fn check(program: &Command, words: &[String]) -> Result<(), String> {
    let (mut command, mut position) = (program, 0);
    let mut words =
        words.iter().skip_while(|word| *word == "help").take_while(|word| *word != "--");
    while let Some(word) = words.next() {
        if word.starts_with('-') && word != "-" {
            if needs_value(command, word).ok_or(format!("`{command}` has no flag `{word}`"))? {
                words.next();
            }
        } else if let Some(subcommand) = command.find_subcommand(word) {
            (command, position) = (subcommand, 0);
        } else if let Some(argument) = command.get_positionals().nth(position) {
            if argument.is_trailing_var_arg_set() {
                break;
            }
            position += 1;
        } else if position == 0 && word.starts_with(|c: char| c.is_ascii_lowercase()) {
            return Err(format!("`{command}` has no subcommand `{word}`"));
        } else if position == 0 && command.has_subcommands() {
            // A placeholder, such as `COMMAND` or `…`.
            break;
        }
    }
    Ok(())
}

/// Whether the next word is the value of this flag. `None` if the command has no such flag.
fn needs_value(command: &Command, word: &str) -> Option<bool> {
    let takes_value = |arg: &Arg| arg.get_num_args().is_some_and(|range| range.takes_values());
    if let Some(long) = word.strip_prefix("--") {
        let name = long.split('=').next()?;
        let arg = command.get_arguments().find(|arg| {
            arg.get_long() == Some(name)
                || arg.get_all_aliases().is_some_and(|it| it.contains(&name))
        })?;
        return Some(takes_value(arg) && !arg.is_require_equals_set() && name == long);
    }
    for (index, short) in word.char_indices().skip(1) {
        let arg = command.get_arguments().find(|arg| {
            arg.get_short() == Some(short)
                || arg.get_all_short_aliases().is_some_and(|it| it.contains(&short))
        })?;
        if takes_value(arg) {
            return Some(index + 1 == word.len());
        }
    }
    Some(false)
}
