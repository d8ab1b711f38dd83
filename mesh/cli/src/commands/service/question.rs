//! The questions that `run` and `compose up` ask at a terminal.

use std::io::{self, IsTerminal as _};

use hedgerow_compose::{Decision, Options};

use crate::base::context::Context;
use crate::base::text::{print_stderr, wrap};

pub(crate) fn has_terminal(context: &Context) -> bool {
    !context.json && io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Proposes to continue with the data of a removed service. None: there is no answer.
pub(super) fn resume(about: &str) -> Option<bool> {
    print_stderr(&wrap(about, 0));
    agrees("Continue with that data?")
}

/// Proposes to copy the volumes of Docker. None: there is no answer.
pub(super) fn adopt(about: &str) -> Option<bool> {
    print_stderr(&wrap(about, 0));
    agrees("Begin with a copy of that data? Docker keeps the original.")
}

fn agrees(question: &str) -> Option<bool> {
    loop {
        match &*answer(&format!("{question} [Y/n]"))?.trim().to_lowercase() {
            "" | "y" | "yes" => return Some(true),
            "n" | "no" => return Some(false),
            _ => {}
        }
    }
}

/// Asks which of the ambiguous paths hold state, and adds the answer to `options`. False: there is no terminal, or no answer.
pub(crate) fn ask(context: &Context, paths: &[Decision], options: &mut Options) -> bool {
    if !has_terminal(context) {
        return false;
    }
    let head = "Hedgerow cannot tell whether the standby needs a copy of these paths. Without one, each board has its own \
                folder, and the files stay behind when the service moves.";
    print_stderr(&wrap(head, 0));
    for (number, it) in (1..).zip(paths) {
        print_stderr(&wrap(&format!("  {number}. {}: {}", it.path.display(), it.reason), 5));
    }
    let copied = loop {
        let Some(line) = answer("Which are copied? [all, none, or numbers such as 1 3]") else {
            return false;
        };
        if let Some(copied) = chosen(&line, paths.len()) {
            break copied;
        }
    };
    for (number, it) in (1..).zip(paths) {
        let list = if copied.contains(&number) { &mut options.state } else { &mut options.local };
        list.push(it.path.clone());
    }
    true
}

/// None: the input has ended.
fn answer(question: &str) -> Option<String> {
    eprint!("{question} ");
    let mut line = String::new();
    if io::stdin().read_line(&mut line).unwrap_or(0) == 0 {
        eprintln!();
        return None;
    }
    Some(line)
}

/// The numbers in an answer, from 1 to `count`. An empty line is no answer: neither choice is safe for all data.
fn chosen(line: &str, count: usize) -> Option<Vec<usize>> {
    match &*line.trim().to_lowercase() {
        "all" => Some((1..=count).collect()),
        "none" => Some(Vec::new()),
        numbers => {
            let words = numbers.split([' ', ',']).filter(|word| !word.is_empty());
            let number = |word: &str| word.parse().ok().filter(|it| (1..=count).contains(it));
            words.map(number).collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())
        }
    }
}
