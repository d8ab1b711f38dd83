//! Shows a record as one page of HTML, and as a short text.

use crate::clients::Client;
use crate::cluster::BOARDS;
use crate::plot::{Plot, Scale, Series, Timeline};
use crate::record::{OUTAGE_MIN, Record, Sample};
use crate::resources::RESOURCES;

const STYLE: &str = include_str!("../../cli/src/tools/experiment/results/page.css");
const COLOURS: [&str; BOARDS] = ["green", "blue", "amber"];

/// The first row has the headings.
type Table = Vec<Vec<String>>;

pub(crate) fn render(record: &Record, seed: u64) -> String {
    let failures = record.failures.iter().map(|it| format!("<p class=\"flaw\">{}</p>", escape(it)));
    let verdict = match record.failures.len() {
        0 => "<p>No synced write was lost, no service ran twice, and no operator was needed.</p>"
            .into(),
        _ => failures.collect::<String>(),
    };
    let marks = record.rounds.iter().map(|it| it.start).collect();
    let timeline = Timeline { seconds: record.end.max(1.0), marks };
    let plots: String = plots(record).iter().map(|it| it.render(&timeline)).collect();
    let notes = record.notes.iter().map(|(at, text)| vec![format!("{at:.0} s"), text.clone()]);
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n<title>Soak test</title>\n\
         <style>{STYLE} main {{ max-width: 72rem }} .notes :is(th, td):last-child {{ text-align: left }}</style>\n\
         <main><h1>Soak test, seed {seed}</h1>{verdict}<h2>Availability</h2>\
         <p>An outage is more than {OUTAGE_MIN} s without an acknowledgement. Prometheus calls no fsync for a sample.</p>{}\
         <h2>Faults</h2><p>All times are seconds. Each client's column has its longest outage; ! marks one that the fault \
         does not warrant.</p>{}<h2>Boards</h2>{plots}<h2>Timeline</h2>{}</main>\n",
        html("figures", &availability(record)),
        html("figures", &faults(record)),
        html("notes", &[headings("time,event")].into_iter().chain(notes).collect()),
    )
}

pub(crate) fn summary(record: &Record) -> String {
    let text = |table: Table| {
        let width = |column: usize| table.iter().map(|row| row[column].len()).max().unwrap_or(0);
        let cell = |(column, text): (usize, &String)| format!("{text:>0$}  ", width(column));
        let line = |row: &Vec<String>| row.iter().enumerate().map(cell).collect::<String>() + "\n";
        table.iter().map(line).collect::<String>()
    };
    [faults(record), availability(record)].map(text).join("\n")
}

pub(crate) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;")
}

fn availability(record: &Record) -> Table {
    let rows = record.writes.iter().map(|(client, writes)| {
        let outages = record.outages(*client).into_iter().map(|it| it.1);
        vec![
            format!("{client:?}"),
            writes.len().to_string(),
            record.lost.get(client).map_or("-".into(), |it| it.len().to_string()),
            format!("{:.1} %", 100.0 - 100.0 * outages.clone().sum::<f64>() / record.end),
            format!("{:.1} s", outages.fold(0.0, f64::max)),
        ]
    });
    [headings("client,acknowledged,lost,available,longest outage")]
        .into_iter()
        .chain(rows)
        .collect()
}

fn faults(record: &Record) -> Table {
    let mut table = vec![headings("at,fault,length,protected after")];
    table[0].extend(Client::ALL.map(|it| format!("{it:?}")));
    for (number, round) in (1..).zip(&record.rounds) {
        let period = round.start..record.rounds.get(number).map_or(f64::MAX, |next| next.start);
        let mut row = vec![
            format!("{:.0}", round.start),
            format!("{number} {:?} {}", round.fault, round.target),
        ];
        let since = |time: Option<f64>| {
            time.map_or("never".into(), |it| format!("{:.0}", it - round.start))
        };
        row.extend([round.healed, round.protected].map(since));
        row.extend(Client::ALL.map(|client| {
            let outages = record.outages(client).into_iter().filter(|it| period.contains(&it.0));
            match outages.map(|it| it.1).reduce(f64::max) {
                Some(it) if it > round.fault.warranted_seconds() => format!("! {it:.1}"),
                Some(it) => format!("{it:.1}"),
                None => String::new(),
            }
        }));
        table.push(row);
    }
    table
}

fn plots(record: &Record) -> Vec<Plot> {
    let series = |name: String, style, value: &dyn Fn(&Sample) -> Option<f64>| Series {
        name,
        style,
        points: record.samples.iter().map(|it| (it.at, value(it))).collect(),
    };
    let plot = |title: &str, scale, series| Plot {
        title: title.into(),
        about: String::new(),
        scale,
        series,
    };
    let protected = series("by status".into(), "green", &|it| Some(it.protected as f64));
    let resources = RESOURCES.into_iter().enumerate().map(|(index, (title, unit))| {
        let of = |board: usize| {
            series(format!("pi-{board}"), COLOURS[board], &|it| Some(it.boards[board]?[index]))
        };
        plot(title, Scale::Linear(unit), (0..BOARDS).map(of).collect())
    });
    [plot("Protected services", Scale::Count, vec![protected])]
        .into_iter()
        .chain(resources)
        .collect()
}

fn headings(names: &str) -> Vec<String> {
    names.split(',').map(str::to_owned).collect()
}

fn html(class: &str, table: &Table) -> String {
    let rows = table.iter().enumerate().map(|(index, row)| {
        let tag = if index == 0 { "th" } else { "td" };
        let cell = |text: &String| {
            let class = if text.starts_with('!') { " class=\"warning\"" } else { "" };
            format!("<{tag}{class}>{}</{tag}>", escape(text))
        };
        format!("<tr>{}</tr>\n", row.iter().map(cell).collect::<String>())
    });
    format!("<div class=\"{class}\"><table>{}</table></div>\n", rows.collect::<String>())
}
