//! The page: one file, without scripts, that loads nothing.

use hedgerow_core::words::plain::date;

use super::charts;
use super::plot::{Plot, Timeline};
use super::summary::{HEADINGS, Summary};
use crate::base::text::clean;
use crate::tools::experiment::record::{Kind, Note, Record};

pub(super) fn render(record: &Record, summary: &Summary) -> String {
    let timeline = Timeline {
        seconds: record.seconds.max(1.0),
        marks: record.notes.iter().filter(|it| is_numbered(it)).map(|it| it.second).collect(),
    };
    let section = |heading: &str, plots: &[Plot]| {
        let plots: String = plots.iter().map(|it| it.render(&timeline)).collect();
        format!("<h2>{}</h2>\n{plots}", escape(heading))
    };
    let services = record.services.iter().filter_map(|name| {
        Some(section(&format!("Requests to {name}"), &charts::of_clients(record, name)?))
    });
    let plots: String = services.chain([section("The mesh", &charts::of_mesh(record))]).collect();
    let flaw = |it: &String| format!("<p class=\"flaw\">Incomplete: {}</p>\n", escape(it));
    let flaws: String = record.flaws.iter().map(flaw).collect();
    let (title, energy) = (escape(&summary.title), escape(&summary.energy_sentence()));
    let (begun, version) = (date(summary.begun.unsigned_abs()), env!("CARGO_PKG_VERSION"));
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\n\
         <title>{title}</title>\n<style>\n{STYLE}</style>\n<main>\n<h1>{title}</h1>\n\
         <p class=\"muted\">{begun} UTC · {seconds:.0} s · boards: {boards} · Hedgerow {version}</p>\n\
         {flaws}{clients}<p>{energy}</p>\n{plots}<h2>What happened</h2>\n{notes}</main>\n</html>\n",
        seconds = summary.seconds,
        boards = record.boards.len(),
        clients = clients(summary),
        notes = notes(record),
    )
}

/// Makes any text safe between tags, and in an attribute with double quotes.
pub(super) fn escape(text: &str) -> String {
    let signs = [("&", "&amp;"), ("<", "&lt;"), (">", "&gt;"), ("\"", "&quot;")];
    signs.iter().fold(clean(text), |text, (sign, name)| text.replace(sign, name))
}

fn clients(summary: &Summary) -> String {
    let rows = summary.clients.iter().map(|it| row("", "td", it.cells()));
    if summary.clients.is_empty() { String::new() } else { table("figures", &HEADINGS, rows) }
}

/// Whether the plots mark this note with a numbered line. A `sleep` changes nothing, so it gets no line.
fn is_numbered(note: &Note) -> bool {
    matches!(note.kind, Kind::Mark | Kind::Step)
}

fn notes(record: &Record) -> String {
    let mut numbers = 1..;
    let rows = record.notes.iter().take(NOTES_MAX).map(|it| {
        let number = is_numbered(it).then(|| numbers.next()).flatten();
        let number = number.map(|it: u32| it.to_string()).unwrap_or_default();
        let kind = it.kind.name();
        row(kind, "td", [number, format!("{:.1} s", it.second), kind.to_owned(), it.text.clone()])
    });
    let more =
        if record.notes.len() > NOTES_MAX { "<p>The rest is in events.csv.</p>\n" } else { "" };
    table("notes", &["line", "time", "kind", "text"], rows) + more
}

fn table(class: &str, headings: &[&str], rows: impl Iterator<Item = String>) -> String {
    let head = row("", "th", headings.iter().map(|it| (*it).to_owned()));
    let rows: String = rows.collect();
    format!("<div class=\"{class}\" tabindex=\"0\"><table>\n{head}{rows}</table></div>\n")
}

fn row(class: &str, tag: &str, cells: impl IntoIterator<Item = String>) -> String {
    let cell = |it: String| format!("<{tag}>{}</{tag}>", escape(&it));
    format!("<tr class=\"{class}\">{}</tr>\n", cells.into_iter().map(cell).collect::<String>())
}

const STYLE: &str = include_str!("page.css");
const NOTES_MAX: usize = 1000;
