//! A trace: a table of seconds and rates, as spreadsheets and monitoring tools save it.

use super::{lines, rate, without_comment};

/// Seconds since the first row, and rates.
///
/// # Errors
/// The number of the first wrong line, and what is wrong with it.
pub(super) fn parse(text: &str) -> Result<Vec<(f64, f64)>, (usize, String)> {
    let (mut rows, mut first, mut may_be_heading) = (Vec::<(f64, f64)>::new(), None, true);
    for (number, line) in lines(text) {
        let cells = cells(without_comment(line));
        let is_words = cells.iter().all(|it| it.parse::<f64>().is_err());
        if cells.is_empty() || std::mem::take(&mut may_be_heading) && is_words {
            continue;
        }
        let invalid = |why: String| (number, why);
        let [second, value] = &cells[..] else {
            return Err(invalid("a row has a second and a rate, such as `30,12.5`".into()));
        };
        let time = second.parse().ok().filter(|it: &f64| it.abs() < SECOND_MAX);
        let time = time.ok_or_else(|| invalid(format!("`{second}` is not a number of seconds")))?;
        let time = time - *first.get_or_insert(time);
        if rows.last().is_some_and(|last| time <= last.0) {
            return Err(invalid(format!("second {second} is not later than the row above")));
        }
        if rows.len() == ROWS_MAX {
            return Err(invalid(format!("a trace has at most {ROWS_MAX} rows")));
        }
        rows.push((time, rate(value).map_err(invalid)?));
    }
    if rows.is_empty() { Err((1, "the trace has no row".into())) } else { Ok(rows) }
}

/// Where semicolons or tabs separate the cells, a comma is a decimal point.
fn cells(line: &str) -> Vec<String> {
    let separator = [';', '\t', ','].into_iter().find(|it| line.contains(*it)).unwrap_or(' ');
    let cells = line.split(separator).map(|it| it.trim().trim_matches('"').replace(',', "."));
    cells.filter(|it| !it.is_empty()).collect()
}

/// A trace must fit into one message to each board.
const ROWS_MAX: usize = 20_000;
/// Unix seconds fit.
const SECOND_MAX: f64 = 1e11;
