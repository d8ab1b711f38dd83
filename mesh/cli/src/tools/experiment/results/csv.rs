//! The tables, as RFC 4180 describes them. A cell without a value is empty, never 0.

use std::io::{self, Write};

use crate::base::text::clean;
use crate::tools::experiment::energy::Watts;
use crate::tools::experiment::record::Record;
use crate::tools::experiment::tally::{Ending, Tally};

/// A row for each group and each second, also for those without requests.
pub(super) fn requests(record: &Record, to: &mut dyn Write) -> io::Result<()> {
    let heading = "second,clients,service,due,ok,bad_status,broken,timed_out,dropped,cut,\
                   p50_ms,p95_ms,p99_ms,max_ms,client_wait_ms";
    row(to, [heading.to_owned()])?;
    let lasts = record.groups.values().filter_map(|it| it.seconds.keys().next_back().copied());
    let none = Tally::default();
    for second in 0..=lasts.fold(record.seconds as u32, u32::max) {
        for (name, group) in &record.groups {
            let it = group.seconds.get(&second).unwrap_or(&none);
            let head = [second.to_string(), text(name), text(&group.service), it.due().to_string()];
            let counts = Ending::ALL.map(|ending| it.ended(ending).to_string());
            let times = [0.5, 0.95, 0.99, 1.0].map(|share| number(it.percentile_ms(share)));
            let cells = head.into_iter().chain(counts).chain(times);
            row(to, cells.chain([number(it.mean_wait_ms())]))?;
        }
    }
    Ok(())
}

pub(super) fn services(record: &Record, to: &mut dyn Write) -> io::Result<()> {
    row(to, ["second,service,instances,cpu_cores,requests,queue_ms,processing_ms".to_owned()])?;
    for sample in &record.samples {
        for it in &sample.services {
            let head = [number(Some(sample.second)), text(&it.name), it.instances.to_string()];
            let load = [number(it.cpu), it.balanced.requests.to_string()];
            let times = [it.balanced.mean_queue_ms(), it.balanced.mean_processing_ms()].map(number);
            row(to, head.into_iter().chain(load).chain(times))?;
        }
    }
    Ok(())
}

pub(super) fn boards(record: &Record, to: &mut dyn Write) -> io::Result<()> {
    row(to, ["second,board,state,cpu,watts,watts_source".to_owned()])?;
    for sample in &record.samples {
        for it in &sample.boards {
            let (watts, source) = match record.models.watts(it) {
                Watts::Measured(watts) => (Some(watts), "measured"),
                Watts::Modelled(watts) => (Some(watts), "modelled"),
                Watts::Unknown => (None, ""),
            };
            let name = record.boards.get(&it.node).map_or("", |it| it);
            let head = [number(Some(sample.second)), text(name), text(it.state.name())];
            row(to, head.into_iter().chain([number(it.cpu), number(watts), text(source)]))?;
        }
    }
    Ok(())
}

pub(super) fn events(record: &Record, to: &mut dyn Write) -> io::Result<()> {
    row(to, ["second,kind,text".to_owned()])?;
    let mut notes = record.notes.iter();
    notes
        .try_for_each(|it| row(to, [number(Some(it.second)), text(it.kind.name()), text(&it.text)]))
}

fn row(to: &mut dyn Write, cells: impl IntoIterator<Item = String>) -> io::Result<()> {
    writeln!(to, "{}", Vec::from_iter(cells).join(","))
}

fn number(value: Option<f64>) -> String {
    value.map(|it| format!("{it:.3}")).unwrap_or_default()
}

/// A spreadsheet would run a text that begins like a formula, unless an apostrophe comes first. Some split cells at semicolons.
fn text(text: &str) -> String {
    let is_formula = |it: &str| it.trim_start_matches([' ', '"']).starts_with(['=', '+', '-', '@']);
    let mark = |it: &str| if is_formula(it) { format!("'{it}") } else { it.to_owned() };
    let text = Vec::from_iter(clean(text).split(';').map(mark)).join(";");
    if text.contains([',', ';', '"']) { format!("\"{}\"", text.replace('"', "\"\"")) } else { text }
}
