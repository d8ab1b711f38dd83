//! The verbs of a script, typed one by one while the clients run.

use std::io::{self, IsTerminal as _, Write as _};

use hedgerow::orders::decode;

use super::protocol::input_lines;
use super::record::{Kind, Recorder, print_note};
use super::results::summary::{Row, table};
use super::script::{FORMS, LINE_BYTES_MAX, Parser};
use super::session::{Session, check};
use super::tally::Tally;
use super::{at_line, invalid_script};
use crate::base::exit::{Failure, Outcome};
use crate::base::text;

/// Reads lines until `quit` or the end of the input.
///
/// # Errors
/// A line fails, and the input is not a terminal: a program would continue as if the line had worked.
pub(super) async fn run(session: &mut Session) -> Outcome {
    let (mut lines, mut parser) = (input_lines(LINE_BYTES_MAX), Parser::default());
    let is_command_line = io::stdin().is_terminal();
    if is_command_line {
        print_note("`help` lists the verbs. `quit` or Ctrl-D writes the results.");
    }
    for number in 1.. {
        if is_command_line {
            let _ = write!(io::stderr(), "experiment> ");
        }
        let Some(line) = lines.recv().await else { break };
        let line = line.map_err(|it| Failure::failed(format!("cannot read the input: {it}")))?;
        let done = match decode("input", &line).as_deref().map(str::trim) {
            Ok("quit" | "exit") => break,
            Ok(text) if text.split_whitespace().next() == Some("help") => {
                FORMS
                    .iter()
                    .chain(&["status", "quit"])
                    .for_each(|it| print_note(&text::wrap(it, 4)));
                continue;
            }
            Ok("status") => {
                print_note(&status(&session.record));
                continue;
            }
            Ok(text) => execute(session, &mut parser, number, text).await,
            Err(_) => Err(invalid_script("the line is not in UTF-8")),
        };
        match done {
            Err(failure) if is_command_line => print_note(&text::wrap(&failure.message, 2)),
            done => done.map_err(at_line("input", number))?,
        }
    }
    Ok(())
}

async fn execute(session: &mut Session, parser: &mut Parser, number: usize, text: &str) -> Outcome {
    // A line that fails does not change the parser, so the name of its clients is free again.
    let mut after = parser.clone();
    let Some(line) = after.line(number, text).map_err(invalid_script)? else { return Ok(()) };
    check(&session.context, &line.verb, &session.record).await?;
    if let Err(failure) = session.run(&line).await {
        session.record.note(Kind::Warning, &format!("`{}` has failed", line.text));
        return Err(failure);
    }
    *parser = after;
    Ok(())
}

/// A summary of the last seconds.
fn status(recorder: &Recorder) -> String {
    let since = (recorder.now().as_secs() as u32).saturating_sub(STATUS_SECONDS);
    let record = recorder.lock();
    let rows = record.groups.iter().map(|(name, it)| {
        let tally = Tally::sum(it.seconds.range(since..).map(|it| it.1));
        Row::new(name, &it.service, &tally, record.target)
    });
    let mut text = format!("The last {STATUS_SECONDS} s:\n{}", table(&Vec::from_iter(rows)));
    if let Some(sample) = record.samples.last() {
        for it in &sample.services {
            text += &format!("Instances of {}: {}. ", it.name, it.instances);
        }
        let awake = sample.boards.iter().filter(|it| it.is_awake()).count();
        text += &format!("Boards awake: {awake} of {}.", sample.boards.len());
    }
    text
}

const STATUS_SECONDS: u32 = 10;
