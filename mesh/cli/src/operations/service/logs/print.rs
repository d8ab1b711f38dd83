//! Prints the lines of logs.

use std::cell::RefCell;
use std::fmt;

use hedgerow::net::remote::logs::Line;
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::{Mutex, mpsc};

use crate::base::exit::{Failure, Outcome};
use crate::base::text;
use crate::operations::remote;

/// How lines are printed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Format {
    /// As the files have them, with the time and the stream.
    Stored,
    /// The stored lines in one JSON object.
    Object,
    /// As Docker prints them.
    Docker { times: bool, names: bool },
    /// One JSON object for each line.
    JsonLines,
}

/// The instance or container whose lines are shown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Origin {
    pub(super) instance: String,
    /// None: all containers.
    pub(super) container: Option<String>,
    /// All containers of the instance, if its board has reported them.
    pub(super) containers: Vec<String>,
}

/// A line for programs.
#[derive(Serialize)]
struct Entry<'a> {
    instance: &'a str,
    container: Option<&'a str>,
    time: &'a str,
    stream: &'a str,
    text: &'a str,
}

/// A line of a log.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LogLine")]
pub(crate) struct Sent {
    /// When it was written, unix milliseconds. 0: unknown.
    pub(super) at_ms: i64,
    instance: String,
    /// None: a process or the supervisor has written it.
    pub(super) container: Option<String>,
    /// `out` or `err`.
    stream: String,
    /// Without colours and control characters.
    pub(crate) text: String,
}

pub(super) struct Printer {
    /// None: standard output.
    reader: Option<mpsc::Sender<Sent>>,
    form: Format,
    origins: RefCell<Vec<Origin>>,
    /// Keeps the lines of two instances from interleaving.
    output_lock: Mutex<()>,
}

impl Printer {
    pub(super) fn new(form: Format, origins: Vec<Origin>) -> Self {
        Self { reader: None, form, origins: RefCell::new(origins), output_lock: Mutex::new(()) }
    }

    pub(super) fn to(self, reader: Option<mpsc::Sender<Sent>>) -> Self {
        Self { reader, ..self }
    }

    pub(super) fn has(&self, origin: &Origin) -> bool {
        self.origins.borrow().iter().any(|it| it.covers(origin))
    }

    /// Adds an origin, and returns its number.
    pub(super) fn add(&self, origin: Origin) -> usize {
        self.origins.borrow_mut().push(origin);
        self.origins.borrow().len() - 1
    }

    /// Prints lines, each with the number of its origin. A slow reader does not block this thread.
    ///
    /// # Errors
    /// The output cannot be written.
    pub(super) async fn print(&self, lines: impl Iterator<Item = (usize, &str)>) -> Outcome {
        let _guard = self.output_lock.lock().await;
        if let Some(reader) = &self.reader {
            for (origin, stored) in lines {
                let line = self.origins.borrow()[origin].sent(&Line::of(stored));
                reader.send(line).await.map_err(|_| Failure::reader_gone())?;
            }
            return Ok(());
        }
        for (is_error, text) in self.render(lines) {
            match is_error {
                true => remote::write(tokio::io::stderr(), text.as_bytes()).await?,
                false => remote::write(tokio::io::stdout(), text.as_bytes()).await?,
            }
        }
        Ok(())
    }

    /// The texts in their order, each with whether it goes to standard error.
    fn render<'a>(&self, lines: impl Iterator<Item = (usize, &'a str)>) -> Vec<(bool, String)> {
        let origins = self.origins.borrow();
        let with_instance = origins.iter().any(|it| it.instance != origins[0].instance);
        let names: Vec<String> = origins.iter().flat_map(|it| it.names(with_instance)).collect();
        let (is_one, width) = (names.len() == 1, names.iter().map(String::len).max().unwrap_or(0));
        let mut all: Vec<(bool, String)> = Vec::new();
        for (origin, stored) in lines {
            let (origin, line) = (&origins[origin], Line::of(stored));
            let (container, text) = origin.split(&line);
            let (time, stream) = (line.time, line.stream.trim_end_matches('+'));
            let shown = match self.form {
                Format::Stored | Format::Object if !with_instance => as_stored(stored),
                Format::Stored | Format::Object => as_stored(&format!(
                    "{time} {} {} | {}",
                    line.stream, origin.instance, line.text
                )),
                Format::JsonLines => {
                    let (instance, time, text) =
                        (&*origin.instance, &*text::clean(time), &*plain(text));
                    serde_json::json!(Entry { instance, container, time, stream, text }).to_string()
                }
                Format::Docker { times, names } => {
                    let name = (names && !is_one)
                        .then(|| format!("{:width$} | ", origin.name(container, with_instance)));
                    let time = times.then(|| format!("{time} "));
                    plain(&[&name.unwrap_or_default(), &time.unwrap_or_default(), text].concat())
                }
            };
            // `docker logs` keeps the streams apart, and `docker compose logs` does not.
            let is_error = matches!(self.form, Format::Docker { .. }) && is_one && stream == "err";
            match all.last_mut().filter(|(last, _)| *last == is_error) {
                Some((_, text)) => text.extend([&*shown, "\n"]),
                None => all.push((is_error, shown + "\n")),
            }
        }
        all
    }
}

impl Origin {
    fn sent(&self, line: &Line<'_>) -> Sent {
        let (container, text) = self.split(line);
        Sent {
            at_ms: line.time.parse().map_or(0, Timestamp::as_millisecond),
            instance: self.instance.clone(),
            container: container.map(str::to_owned),
            stream: line.stream.trim_end_matches('+').to_owned(),
            text: plain(text),
        }
    }

    /// Whether this origin includes all lines of `other`.
    pub(super) fn covers(&self, other: &Self) -> bool {
        self.instance == other.instance
            && (self.container.is_none() || self.container == other.container)
    }

    /// The container of a line, and its text without the label. None: a process or the supervisor has written it.
    fn split<'a>(&'a self, line: &Line<'a>) -> (Option<&'a str>, &'a str) {
        let is_known =
            |name: &str| self.containers.iter().chain(&self.container).any(|it| it == name);
        match (&self.containers[..], line.label()) {
            ([only], _) => (Some(only), line.text),
            (_, Some((name, text))) if is_known(name) => (Some(name), text),
            _ => (self.container.as_deref(), line.text),
        }
    }

    fn name(&self, container: Option<&str>, with_instance: bool) -> String {
        match container.filter(|_| self.containers.len() != 1) {
            Some(container) if with_instance => format!("{}/{container}", self.instance),
            Some(container) => container.to_owned(),
            None => self.instance.clone(),
        }
    }

    /// All names that its lines may get.
    fn names(&self, with_instance: bool) -> Vec<String> {
        let name = |container| self.name(container, with_instance);
        match (&self.container, &self.containers[..]) {
            (None, all @ [_, _, ..]) => {
                all.iter().map(|it| Some(&**it)).chain([None]).map(name).collect()
            }
            (container, _) => vec![name(container.as_deref())],
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name(self.container.as_deref(), true))
    }
}

/// A line of a file, without control characters.
pub(super) fn as_stored(line: &str) -> String {
    text::clean(&line.replace('\t', " "))
}

/// As [`as_stored`], but keeps tabs, and removes whole colour sequences.
fn plain(text: &str) -> String {
    let mut parts = text.split("\u{1b}[");
    let first = parts.next().unwrap_or_default();
    let rest = parts.map(|part| {
        let behind =
            part.trim_start_matches(|it: char| it.is_ascii_digit() || matches!(it, ';' | '?'));
        behind.strip_prefix(|it: char| it.is_ascii_alphabetic()).unwrap_or(part)
    });
    let text: String = std::iter::once(first).chain(rest).collect();
    text.split('\t').map(crate::base::text::clean).collect::<Vec<_>>().join("\t")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(instance: &str, container: Option<&str>, containers: &[&str]) -> Origin {
        let containers = containers.iter().map(|it| (*it).to_owned()).collect();
        Origin {
            instance: instance.to_owned(),
            container: container.map(str::to_owned),
            containers,
        }
    }

    #[test]
    fn lines_look_like_those_of_docker_and_cannot_control_the_terminal() {
        let render = |origins, times, line| {
            let printer = Printer::new(Format::Docker { times, names: true }, origins);
            printer.render([(0, line)].into_iter()).remove(0)
        };
        let (shop, line) = (["db", "web"], "T err db | \u{1b}[1;31ma\tb\u{1b}]0;x\u{7}");
        assert_eq!(
            render(vec![origin("shop", None, &shop)], true, line),
            (false, "db   | T a\tb]0;x\n".into())
        );
        assert_eq!(
            render(vec![origin("shop", Some("db"), &shop)], false, line),
            (true, "a\tb]0;x\n".into())
        );
        let replicas = vec![origin("db", None, &["db"]), origin("db.1", None, &["db"])];
        assert_eq!(render(replicas, false, "T out db | own").1, "db   | db | own\n");
    }
}
