//! The language of experiments: one verb on each line. This module needs no mesh.

#[cfg(test)]
mod tests;
mod trace;
mod words;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum as _;
use hedgerow::orders::{Steering, decode};
use hedgerow_core::service::scaling::{AUTO, PolicyName, Scaling, ScalingError};

use self::words::{Words, number, time};
use super::energy::Model;
use super::protocol::Requests;
use super::rate::{Rate, Spacing};
use crate::base::names::ShortName;
use crate::operations::power;
use crate::operations::service::route;

/// Each verb with its forms, for `help` and for errors.
pub(super) const FORMS: &[&str] = &[
    "clients NAME SERVICE[:PORT][/PATH] on BOARD... [timeout=10s] [connections=256] [arrivals=even|poisson]",
    "rps NAME RATE",
    "rps NAME ramp FROM TO over=TIME",
    "rps NAME sine LOW HIGH period=TIME",
    "rps NAME flash BASE PEAK rise=TIME hold=TIME [fall=TIME]",
    "rps NAME trace FILE",
    "sleep TIME",
    "scale SERVICE COUNT",
    "policy SERVICE POLICY",
    "power BOARD sleep|wake|cycle",
    "route SERVICE equal|cpu|latency|auto|INSTANCE=WEIGHT...",
    "mark TEXT",
    "title TEXT",
    "target TIME",
    "watts [BOARD...] idle=WATTS busy=WATTS [asleep=WATTS]",
];

#[derive(Clone, PartialEq, Debug)]
pub(super) struct Line {
    pub(super) number: usize,
    /// Without its comment.
    pub(super) text: String,
    pub(super) verb: Verb,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Verb {
    Clients(Group),
    Rps(ShortName, Rate),
    Sleep(Duration),
    Scale(ShortName, u64),
    Policy(ShortName, String),
    Power(String, power::Verb),
    Route(ShortName, Steering),
    Mark(String),
    Title(String),
    Target(Duration),
    /// The power model for these boards. With an empty list: for all boards without a model of their own.
    Watts(Vec<String>, Model),
}

impl Verb {
    /// Whether it only describes the experiment.
    pub(super) fn is_remark(&self) -> bool {
        matches!(self, Self::Mark(_) | Self::Title(_) | Self::Target(_) | Self::Watts(..))
    }
}

/// The arguments of `clients`.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Group {
    pub(super) name: ShortName,
    pub(super) service: ShortName,
    /// Its name or its published number.
    pub(super) port: Option<String>,
    pub(super) boards: Vec<String>,
    pub(super) requests: Requests,
}

/// Parses lines, and keeps the state from earlier lines.
#[derive(Clone, Debug, Default)]
pub(super) struct Parser {
    /// Paths of traces are relative to this folder.
    folder: PathBuf,
    groups: BTreeSet<ShortName>,
    slept: Duration,
    trace_rows: usize,
}

/// Parses all lines of a script. `folder` contains the script.
///
/// # Errors
/// The number of the first wrong line, and what is wrong with it.
pub(super) fn parse(text: &str, folder: &Path) -> Result<Vec<Line>, (usize, String)> {
    let mut parser = Parser { folder: folder.to_owned(), ..Parser::default() };
    let parsed = lines(text).map(|(number, it)| parser.line(number, it).map_err(|it| (number, it)));
    parsed.filter_map(Result::transpose).collect()
}

/// The text of a script or a trace, in any encoding that editors write.
pub(super) fn read(path: &Path) -> Result<String, String> {
    let (shown, mut bytes) = (path.display().to_string(), Vec::new());
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read {shown}: {error}"))?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(format!("{shown} is larger than {} MiB", FILE_BYTES_MAX >> 20));
    }
    decode(&shown, &bytes).map_err(|error| error.to_string())
}

/// The lines with their numbers. Spreadsheets on a Mac end lines with CR alone.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.lines().flat_map(|line| line.split('\r')))
}

/// A comment is a line that begins with `#`, or begins at a `#` that is a word of its own. So `run #2` is text.
fn without_comment(line: &str) -> &str {
    let line = line.trim();
    let is_comment = |at: &usize| {
        let is_word = line[..*at].ends_with(char::is_whitespace)
            && line[at + 1..].chars().next().is_none_or(char::is_whitespace);
        *at == 0 || is_word
    };
    line.match_indices('#').map(|it| it.0).find(is_comment).map_or(line, |at| line[..at].trim_end())
}

impl Parser {
    /// None: the line is empty or a comment.
    pub(super) fn line(&mut self, number: usize, text: &str) -> Result<Option<Line>, String> {
        let text = without_comment(text);
        if text.len() > LINE_BYTES_MAX {
            return Err(format!("a line has at most {LINE_BYTES_MAX} bytes"));
        }
        let Some((verb, mut words)) = Words::of(text) else { return Ok(None) };
        let verb = match verb {
            "clients" => Verb::Clients(self.group(&mut words)?),
            "rps" => Verb::Rps(self.known(words.name("NAME")?)?, self.rate(&mut words)?),
            "sleep" => Verb::Sleep(self.sleep(words.next("TIME")?)?),
            "scale" => {
                let service = words.name("SERVICE")?;
                Verb::Scale(service, integer(words.next("COUNT")?, INSTANCES_MAX)?.into())
            }
            "policy" => Verb::Policy(words.name("SERVICE")?, policy(words.next("POLICY")?)?),
            "power" => {
                let board = words.next("BOARD")?.to_owned();
                let action = power::Verb::from_str(words.next("the action")?, false);
                Verb::Power(board, action.map_err(|_| words.lacks("the action"))?)
            }
            "route" => {
                let service = words.name("SERVICE")?;
                let setting = words.rest("the policy")?.split_whitespace().map(str::to_owned);
                let steering = route::steering(&service, &Vec::from_iter(setting));
                Verb::Route(service, steering.map_err(|it| it.message)?)
            }
            "mark" => Verb::Mark(words.rest("TEXT")?.to_owned()),
            "title" => Verb::Title(words.rest("TEXT")?.to_owned()),
            "target" => Verb::Target(positive(words.next("TIME")?)?),
            "watts" => Verb::Watts(words.names(), model(&mut words)?),
            other => {
                let mut verbs = Vec::from_iter(FORMS.iter().filter_map(|it| it.split(' ').next()));
                verbs.dedup();
                return Err(format!(
                    "`{other}` is not a valid verb: write one of {}",
                    verbs.join(", ")
                ));
            }
        };
        words.end()?;
        Ok(Some(Line { number, text: text.to_owned(), verb }))
    }

    fn group(&mut self, words: &mut Words<'_>) -> Result<Group, String> {
        let (name, target) = (words.name("NAME")?, words.next("SERVICE")?);
        if target.contains("://") {
            return Err("clients call a service of the mesh, not a URL: write `web/path`".into());
        }
        let (target, path) = target.split_at(target.find('/').unwrap_or(target.len()));
        let (service, port) =
            target.split_once(':').map_or((target, None), |it| (it.0, Some(it.1)));
        if words.next("`on`")? != "on" {
            return Err(words.lacks("`on`"));
        }
        let boards = words.names();
        if boards.is_empty() {
            return Err(words.lacks("BOARD"));
        }
        let requests = Requests {
            path: if path.is_empty() { "/" } else { path }.to_owned(),
            timeout: words.option("timeout").map_or(Ok(TIMEOUT), positive)?,
            connections: (words.option("connections"))
                .map_or(Ok(CONNECTIONS), |it| integer(it, CONNECTIONS_MAX))?,
            spacing: match words.option("arrivals") {
                None | Some("even") => Spacing::Even,
                Some("poisson") => Spacing::Poisson,
                Some(other) => return Err(format!("write `even` or `poisson`, not `{other}`")),
            },
        };
        if requests.timeout > TIMEOUT_MAX {
            return Err(format!("the timeout is at most {TIMEOUT_MAX:?}"));
        }
        if !self.groups.insert(name.clone()) {
            return Err(format!("there are clients called `{name}` already: choose another name"));
        }
        if self.groups.len() > GROUPS_MAX {
            return Err(format!("an experiment has at most {GROUPS_MAX} lines with `clients`"));
        }
        let port = port.map(str::to_owned);
        Ok(Group { name, service: service.parse()?, port, boards, requests })
    }

    fn known(&self, name: ShortName) -> Result<ShortName, String> {
        match self.groups.contains(&name) {
            true => Ok(name),
            false => Err(format!(
                "no clients are called `{name}`: first write `clients {name} SERVICE on BOARD`"
            )),
        }
    }

    fn rate(&mut self, words: &mut Words<'_>) -> Result<Rate, String> {
        let shape = words.next("RATE")?;
        let mut two = |first, second| -> Result<_, String> {
            Ok((rate(words.next(first)?)?, rate(words.next(second)?)?))
        };
        Ok(match shape {
            "ramp" => {
                let (from, to) = two("FROM", "TO")?;
                Rate::Lines(vec![(0.0, from), (positive(words.needed("over")?)?.as_secs_f64(), to)])
            }
            "sine" => {
                let (low, high) = two("LOW", "HIGH")?;
                Rate::Sine { low, high, period: positive(words.needed("period")?)?.as_secs_f64() }
            }
            "flash" => {
                let (base, peak) = two("BASE", "PEAK")?;
                let rise = time(words.needed("rise")?)?;
                let held = rise + time(words.needed("hold")?)?;
                let fallen = held + words.option("fall").map_or(Ok(rise), time)?;
                let points = [(Duration::ZERO, base), (rise, peak), (held, peak), (fallen, base)];
                Rate::Lines(points.map(|(at, rate)| (at.as_secs_f64(), rate)).into())
            }
            "trace" => self.trace(words.rest("FILE")?)?,
            "constant" => Rate::constant(rate(words.next("RATE")?)?),
            word if word.starts_with(char::is_alphabetic) => {
                return Err(format!("write a number, ramp, sine, flash or trace, not `{word}`"));
            }
            constant => Rate::constant(rate(constant)?),
        })
    }

    fn trace(&mut self, file: &str) -> Result<Rate, String> {
        let path = self.folder.join(file.trim_matches('"'));
        let rows = trace::parse(&read(&path)?)
            .map_err(|(line, why)| format!("{}:{line}: {why}", path.display()))?;
        self.trace_rows += rows.len();
        if self.trace_rows > TRACE_ROWS_MAX {
            return Err(format!("all traces together have at most {TRACE_ROWS_MAX} rows"));
        }
        Ok(Rate::Steps(rows))
    }

    fn sleep(&mut self, word: &str) -> Result<Duration, String> {
        let time = time(word)?;
        self.slept += time;
        match self.slept <= DURATION_MAX {
            true => Ok(time),
            false => {
                Err(format!("an experiment lasts at most {} h", DURATION_MAX.as_secs() / 3600))
            }
        }
    }
}

fn model(words: &mut Words<'_>) -> Result<Model, String> {
    let watts = |word: &str| number(word.strip_suffix('W').unwrap_or(word), "watts", WATTS_MAX);
    let (idle, busy) = (watts(words.needed("idle")?)?, watts(words.needed("busy")?)?);
    if busy < idle {
        return Err("a busy board takes at least the watts of an idle one".to_owned());
    }
    Ok(Model { idle, busy, asleep: words.option("asleep").map(watts).transpose()? })
}

fn policy(word: &str) -> Result<String, String> {
    let is_name = PolicyName::try_from(word).is_ok_and(|it| Scaling::check_name(&it).is_ok());
    match is_name || word == AUTO {
        true => Ok(word.to_owned()),
        false => Err(ScalingError::Name(word.to_owned()).to_string()),
    }
}

fn rate(word: &str) -> Result<f64, String> {
    number(word, "requests per second", RATE_MAX)
}

fn positive(word: &str) -> Result<Duration, String> {
    let zero = || format!("`{word}` is too short: write at least 1ms");
    Some(time(word)?).filter(|it| !it.is_zero()).ok_or_else(zero)
}

fn integer(word: &str, max: u16) -> Result<u16, String> {
    let count = word.parse().ok().filter(|it| (1..=max).contains(it));
    count.ok_or_else(|| format!("`{word}` is not a whole number from 1 to {max}"))
}

pub(super) const DURATION_MAX: Duration = Duration::from_secs(24 * 3600);
pub(super) const LINE_BYTES_MAX: usize = 4096;
const FILE_BYTES_MAX: usize = 1 << 20;
/// A board runs 24 remote commands of one operator at a time, and some slots must stay free.
const GROUPS_MAX: usize = 16;
const TRACE_ROWS_MAX: usize = 500_000;
const RATE_MAX: f64 = 100_000.0;
const WATTS_MAX: f64 = 10_000.0;
const INSTANCES_MAX: u16 = hedgerow_core::service::placement::COUNT_MAX;
const TIMEOUT: Duration = Duration::from_secs(10);
const TIMEOUT_MAX: Duration = Duration::from_secs(60);
const CONNECTIONS: u16 = 256;
/// Below the usual limit of open files.
const CONNECTIONS_MAX: u16 = 1000;
