//! The tables of `hedgerow stats`. A value that is missing is a dash, and its reason is printed below the table.

use std::collections::BTreeMap;

use hedgerow::control::schema::{BoardTelemetry, InstanceTelemetry, Readings, Telemetry};

use crate::base::text::{self, Table, wrap};

/// The maximum number of names in one reason below a table.
const NAMED_MAX: usize = 4;

/// For each reason: the metrics that are missing, and their boards or instances.
#[derive(Default)]
struct Reasons(BTreeMap<String, [Vec<String>; 2]>);

/// A row for each instance and container, and one for the sum of a service with several instances.
pub(super) fn services(all: &Telemetry) -> String {
    let mut by_service = BTreeMap::<&str, Vec<(&str, &BoardTelemetry, &InstanceTelemetry)>>::new();
    for board in &all.boards {
        for (name, it) in &board.instances {
            by_service.entry(&it.service).or_default().push((name, board, it));
        }
    }
    let mut table = Table::new(&["NAME", "BOARD", "CPU", "MEMORY", "RESTARTS", "COPY", "CLIENTS"]);
    let mut reasons = Reasons::default();
    for (service, instances) in &mut by_service {
        instances.sort_by_key(|(name, board, _)| (name.len(), *name, &board.name));
        let sum = all.services.get(*service);
        let mut clients = sum.map(clients).unwrap_or_default();
        if let Some(sum) = sum.filter(|_| instances.len() > 1) {
            table.row(row(service, "(all)", sum, std::mem::take(&mut clients)));
        }
        for (name, board, it) in instances {
            let last =
                if board.stale.is_some() { stale(board) } else { std::mem::take(&mut clients) };
            table.row(row(name, &board.name, &it.readings, last));
            reasons.record(name, &it.readings, &["cpu", "memory", "restarts", "copy_age"]);
            for (container, readings) in &it.containers {
                let name = format!("{name}/{container}");
                table.row(row(&format!("  {name}"), "", readings, String::new()));
                reasons.record(&name, readings, &["cpu", "memory", "restarts"]);
            }
        }
    }
    let table = match by_service.is_empty() {
        true => "No service runs; `--boards` shows the boards.\n".to_owned(),
        false => table.render(),
    };
    table + &reasons.render(all)
}

/// A row for each board.
pub(super) fn boards(all: &Telemetry) -> String {
    let mut table =
        Table::new(&["BOARD", "CPU", "MEMORY", "DISK", "TEMP", "NETWORK, WRITES, POWER"]);
    let mut reasons = Reasons::default();
    for board in &all.boards {
        let value = |metric: &str| board.readings.values.get(metric).copied();
        let of = |used, total| {
            let both = value(used).zip(value(total));
            cell(both.map(|(used, total)| format!("{}/{}", bytes(used), bytes(total))))
        };
        let network = value("network_in").zip(value("network_out"));
        let last = [
            board.stale.as_ref().map(|_| stale(board)),
            value("throttled").filter(|it| *it > 0.0).map(|_| "THROTTLED".to_owned()),
            network.map(|(inward, out)| format!("in {}/s, out {}/s", bytes(inward), bytes(out))),
            value("disk_write").map(|it| format!("writes {}/s", bytes(it))),
            value("frequency").map(|it| format!("{:.1} GHz", it / 1e9)),
            value("power").map(|it| format!("{it:.1} W")),
        ];
        table.row(vec![
            board.name.clone(),
            cell(value("cpu").map(percent)),
            of("memory", "memory_total"),
            of("disk", "disk_total"),
            cell(value("temperature").map(|it| format!("{it:.0} °C"))),
            last.into_iter().flatten().collect::<Vec<_>>().join(", "),
        ]);
        let shown = ["cpu", "memory", "disk", "temperature", "network_in", "disk_write", "power"];
        reasons.record(&board.name, &board.readings, &shown);
    }
    table.render() + &reasons.render(all)
}

fn row(name: &str, board: &str, readings: &Readings, last: String) -> Vec<String> {
    let shown = |metric: &str, text: fn(f64) -> String| match readings.values.get(metric) {
        Some(value) => text(*value),
        None if readings.missing.contains_key(metric) => cell(None),
        None => String::new(),
    };
    vec![
        name.to_owned(),
        board.to_owned(),
        shown("cpu", percent),
        shown("memory", bytes),
        shown("restarts", |it| format!("{it:.0}")),
        shown("copy_age", |it| text::age((it * 1e3) as u64)),
        last,
    ]
}

/// `12 req/s, 0.5 errors/s, p95 48 ms`.
fn clients(service: &Readings) -> String {
    let value = |metric: &str| service.values.get(metric).copied();
    let connections = || value("connections").map(|it| format!("{} conn/s", short(it)));
    let all = [
        value("requests").map(|it| format!("{} req/s", short(it))).or_else(connections),
        value("errors").filter(|it| *it > 0.0).map(|it| format!("{} errors/s", short(it))),
        value("latency_p95").map(|it| format!("p95 {} ms", short(it * 1e3))),
    ];
    all.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn stale(board: &BoardTelemetry) -> String {
    board
        .age_ms
        .map_or_else(|| "no values".to_owned(), |ms| format!("STALE: {}", text::ago(ms.max(1_000))))
}

fn cell(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".to_owned())
}

fn percent(share: f64) -> String {
    format!("{:.1}%", share * 100.0)
}

/// Powers of 1024, as `free -h` and `df -h` write them: `512B`, `1.5G`, `204M`.
fn bytes(count: f64) -> String {
    let (mut count, mut unit) = (count, 'B');
    for larger in ['K', 'M', 'G', 'T'] {
        if count >= 999.5 {
            (count, unit) = (count / 1024.0, larger);
        }
    }
    if unit == 'B' { format!("{count:.0}B") } else { format!("{}{unit}", short(count)) }
}

fn short(value: f64) -> String {
    if value < 9.95 { format!("{value:.1}") } else { format!("{value:.0}") }
}

impl Reasons {
    fn record(&mut self, name: &str, readings: &Readings, shown: &[&str]) {
        for (metric, why) in readings.missing.iter().filter(|(it, _)| shown.contains(&&***it)) {
            let lists = self.0.entry(why.clone()).or_default();
            for (list, word) in lists.iter_mut().zip([metric, name]) {
                if !list.iter().any(|it| it == word) {
                    list.push(word.to_owned());
                }
            }
        }
    }

    /// The boards without fresh values come first.
    fn render(self, all: &Telemetry) -> String {
        let stale =
            all.boards.iter().filter_map(|it| Some(format!("{}: {}", it.name, it.stale.as_ref()?)));
        let missing = self.0.into_iter().map(|(why, [metrics, mut names])| {
            if names.len() > NAMED_MAX {
                let more = names.split_off(NAMED_MAX - 1).len();
                names.push(format!("{more} more"));
            }
            format!("No {} of {}: {why}", metrics.join(", "), names.join(", "))
        });
        stale.chain(missing).map(|line| wrap(&line, 2) + "\n").collect()
    }
}
