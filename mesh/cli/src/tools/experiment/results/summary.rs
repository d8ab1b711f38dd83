//! The metrics of a whole experiment: the output of the command, and the top of the page.

use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use serde::Serialize;

use super::PAGE;
use super::plot::{format_number, time};
use crate::base::text::{Table, wrap};
use crate::tools::experiment::energy::{self, Energy};
use crate::tools::experiment::record::Record;
use crate::tools::experiment::tally::Tally;

/// `hedgerow experiment`. Programs read it, so fields may be added but never renamed.
#[derive(Serialize)]
pub(in crate::tools::experiment) struct Summary {
    pub(super) title: String,
    page: String,
    /// Unix seconds.
    pub(super) begun: i64,
    pub(super) seconds: f64,
    target_ms: Option<f64>,
    pub(super) clients: Vec<Row>,
    energy: Energy,
    /// How the experiment has deviated from its script. Empty: not at all.
    flaws: Vec<String>,
}

/// The requests of one group of clients.
#[derive(Serialize)]
pub(in crate::tools::experiment) struct Row {
    name: String,
    service: String,
    due: u64,
    failed: u64,
    /// None: there is no target.
    late: Option<u64>,
    p50_ms: Option<f64>,
    p95_ms: Option<f64>,
    p99_ms: Option<f64>,
}

pub(super) const HEADINGS: [&str; 8] =
    ["clients", "service", "requests", "failed", "late", "p50", "p95", "p99"];

impl Summary {
    pub(super) fn of(record: &Record, folder: &Path, begun: Timestamp) -> Self {
        let rows = record.groups.iter().map(|(name, it)| {
            Row::new(name, &it.service, &Tally::sum(it.seconds.values()), record.target)
        });
        Self {
            title: record.title.clone(),
            page: folder.join(PAGE).display().to_string(),
            begun: begun.as_second(),
            seconds: record.seconds,
            target_ms: record.target.map(|it| it.as_secs_f64() * 1e3),
            clients: rows.collect(),
            energy: energy::so_far(record).last().unwrap_or_default(),
            flaws: record.flaws.clone(),
        }
    }

    pub(super) fn energy_sentence(&self) -> String {
        let Energy { measured_wh, modelled_wh, unknown_board_seconds: unknown } = self.energy;
        let parts = [(measured_wh, "measured"), (modelled_wh, "modelled")].into_iter();
        let parts = parts.filter_map(|(wh, how)| Some(format!("{} Wh {how}", format_number(wh?))));
        match Vec::from_iter(parts).join(", and ") {
            none if none.is_empty() => {
                "Energy is unknown: no board has a sensor, or a model from `watts`.".to_owned()
            }
            known if unknown < 1.0 => format!("Energy: {known}."),
            known => {
                format!("Energy: {known}. It leaves out {unknown:.0} s of boards without a value.")
            }
        }
    }
}

impl Row {
    pub(in crate::tools::experiment) fn new(
        name: &str,
        service: &str,
        tally: &Tally,
        target: Option<Duration>,
    ) -> Self {
        Self {
            name: name.to_owned(),
            service: service.to_owned(),
            due: tally.due(),
            failed: tally.failed(),
            late: target.map(|it| tally.late(it)),
            p50_ms: tally.percentile_ms(0.5),
            p95_ms: tally.percentile_ms(0.95),
            p99_ms: tally.percentile_ms(0.99),
        }
    }

    /// One for each of the [`HEADINGS`].
    pub(super) fn cells(&self) -> Vec<String> {
        let none = || "-".to_owned();
        let counts = [Some(self.due), Some(self.failed), self.late];
        let counts = counts.map(|it| it.map_or_else(none, |it| it.to_string()));
        let times = [self.p50_ms, self.p95_ms, self.p99_ms].map(|it| it.map_or_else(none, time));
        [self.name.clone(), self.service.clone()].into_iter().chain(counts).chain(times).collect()
    }
}

pub(in crate::tools::experiment) fn to_text(summary: &Summary) -> String {
    let (rows, energy) = (table(&summary.clients), wrap(&summary.energy_sentence(), 2));
    format!("{rows}{energy}\nThe plots are in {}, beside the CSV files.", summary.page)
}

pub(in crate::tools::experiment) fn table(rows: &[Row]) -> String {
    if rows.is_empty() {
        return "There are no clients.\n".to_owned();
    }
    let headings = HEADINGS.map(str::to_uppercase);
    let mut table = Table::new(&headings.each_ref().map(String::as_str));
    rows.iter().for_each(|it| table.row(it.cells()));
    table.render()
}
