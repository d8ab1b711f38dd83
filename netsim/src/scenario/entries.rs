//! The `[[service]]` and `[[board]]` entries of a scenario file.

use std::collections::BTreeMap;

use hedgerow_core::service::spec::{Commit, Fsync, KeepStates, OnIsolation};
use hedgerow_core::state::table::ROWS_MAX;
use hedgerow_core::trust::record::{Class, LABELS_MAX};
use serde::Deserialize;
use toml::Spanned;

use super::{ParseError, check_boards, duration, limited, validate};
use crate::hardware::{Hardware, WITNESS_LABEL};
use crate::load::ScalePlan;
use crate::plan::Plan;
use crate::queue::BoardIndex;
use crate::service::{JobPlan, Placing, Service};
use crate::time::SECOND;

/// A service that the operator orders.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct ServiceEntry {
    name: String,
    /// Creates this number of equal services, each with its index appended to the name.
    many: Option<Spanned<usize>>,
    at: Spanned<String>,
    /// The board that receives the order.
    #[serde(default)]
    on: BoardIndex,
    every: Option<Spanned<String>>,
    commit: Option<CommitName>,
    fsync: Option<FsyncName>,
    state: Option<bool>,
    #[serde(default)]
    on_isolation: IsolationName,
    #[serde(default = "small")]
    kilobytes: u64,
    #[serde(default)]
    keep_states: KeepStatesEntry,
    replicas: Option<u16>,
    shards: Option<u16>,
    /// The reserved memory, MiB.
    #[serde(default)]
    reserve: u32,
    /// The measured memory, MiB.
    #[serde(default)]
    uses: u32,
    #[serde(default)]
    heavy: bool,
    spare: Option<u8>,
    #[serde(default)]
    near: String,
    #[serde(default)]
    constraints: Vec<String>,
    job: Option<JobEntry>,
    scale: Option<ScalePlan>,
}

/// The due times of a job, and the length of its runs.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct JobEntry {
    /// If absent, the job runs once.
    period: Option<Spanned<String>>,
    takes: Spanned<String>,
}

impl JobEntry {
    fn plan(&self) -> Result<JobPlan, ParseError> {
        let period = self.period.as_ref().map(duration).transpose()?;
        Ok(JobPlan { period: period.unwrap_or(0).div_ceil(SECOND), takes: duration(&self.takes)? })
    }
}

/// The older states that are kept.
#[derive(Clone, Copy, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct KeepStatesEntry {
    hourly: u16,
    daily: u16,
}

fn small() -> u64 {
    100
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum IsolationName {
    #[default]
    Fence,
    KeepRunning,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum CommitName {
    Standby,
    Async,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum FsyncName {
    Standby,
    Strict,
    Local,
}

/// The hardware of some boards.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct BoardEntry {
    /// If absent: all boards.
    nodes: Option<Vec<BoardIndex>>,
    /// MiB.
    memory: Option<Spanned<u32>>,
    class: Option<ClassName>,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    power: Option<crate::hardware::Power>,
    #[serde(default)]
    witness: bool,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ClassName {
    Low,
    Med,
    Hi,
}

/// Puts the hardware of an entry into the plan. A later entry overrides an earlier one.
pub(super) fn add_boards(entry: Spanned<BoardEntry>, plan: &mut Plan) -> Result<(), ParseError> {
    let span = entry.span();
    let BoardEntry { nodes, memory, class, labels, power, witness } = entry.into_inner();
    let nodes = nodes.unwrap_or_else(|| (0..plan.boards).collect());
    check_boards(&span, &nodes, plan.boards)?;
    let memory = memory.map(|mib| limited(&mib, 1, u32::MAX, "`memory`, in MiB,")).transpose()?;
    for node in nodes {
        let mut board = plan.hardware_of(node);
        if let Some(mib) = memory {
            board = Hardware {
                labels: board.labels,
                power: board.power,
                ..Hardware::measured(mib.into(), board.cores)
            };
        }
        board.class = match class {
            None => board.class,
            Some(ClassName::Low) => Class::Low,
            Some(ClassName::Med) => Class::Med,
            Some(ClassName::Hi) => Class::Hi,
        };
        board.power = power.unwrap_or(board.power);
        board.labels.extend(labels.clone());
        board.labels.extend(witness.then(|| (WITNESS_LABEL.to_owned(), "true".to_owned())));
        if board.labels.len() > LABELS_MAX {
            return Err(ParseError {
                at: span,
                what: format!("a board has {LABELS_MAX} labels at most"),
            });
        }
        plan.hardware.insert(node, board);
    }
    Ok(())
}

/// Puts the services of an entry into the plan.
pub(super) fn add_services(
    entry: Spanned<ServiceEntry>,
    plan: &mut Plan,
) -> Result<(), ParseError> {
    let span = entry.span();
    let entry = entry.into_inner();
    check_boards(&span, &[entry.on], plan.boards)?;
    let invalid = |what: String| ParseError { at: span.clone(), what };
    let names = match &entry.many {
        None => vec![entry.name.clone()],
        Some(many) => {
            let numbers = 0..limited(many, 1, ROWS_MAX, "`many`")?;
            numbers.map(|number| format!("{}{number}", entry.name)).collect()
        }
    };
    let placing = placing(&entry).map_err(invalid)?;
    let every = entry.every.as_ref().map(duration).transpose()?;
    let stateful = entry.state.unwrap_or(entry.replicas.is_none());
    for name in names {
        let service = Service {
            name,
            at: duration(&entry.at)?,
            board: entry.on,
            every: every.unwrap_or(SECOND),
            commit: match (entry.commit, entry.fsync) {
                (Some(CommitName::Standby), _) | (None, None) => Commit::Standby,
                (Some(CommitName::Async), _) | (None, Some(_)) => Commit::Async,
            },
            fsync: entry.fsync.map(|name| match name {
                FsyncName::Standby => Fsync::Standby,
                FsyncName::Strict => Fsync::Strict,
                FsyncName::Local => Fsync::Local,
            }),
            stateful,
            on_isolation: match entry.on_isolation {
                IsolationName::Fence => OnIsolation::Fence,
                IsolationName::KeepRunning => OnIsolation::KeepRunning,
            },
            bytes: entry.kilobytes.saturating_mul(1024),
            keep_states: KeepStates {
                hourly: entry.keep_states.hourly,
                daily: entry.keep_states.daily,
            },
            placing: placing.clone(),
            job: entry.job.as_ref().map(JobEntry::plan).transpose()?,
        };
        validate::of_service(&service, plan, entry.kilobytes).map_err(invalid)?;
        plan.services.push(service);
    }
    Ok(())
}

fn placing(entry: &ServiceEntry) -> Result<Placing, String> {
    let count = match (entry.replicas, entry.shards) {
        (Some(_), Some(_)) => return Err("give `replicas` or `shards`, not both".to_owned()),
        (Some(0), _) | (_, Some(0)) => return Err("a service has at least 1 instance".to_owned()),
        (replicas, shards) => replicas.or(shards).unwrap_or_default(),
    };
    let constraints = entry.constraints.iter().map(|text| text.parse());
    Ok(Placing {
        count,
        is_sharded: entry.shards.is_some(),
        reserve_mib: entry.reserve,
        uses_mib: entry.uses,
        is_heavy: entry.heavy,
        spare: entry.spare,
        near: entry.near.clone(),
        scale: entry.scale.clone(),
        constraints: constraints.collect::<Result<_, _>>().map_err(|error| format!("{error}"))?,
    })
}
