//! A trace: a table of seconds and rates, as spreadsheets and monitoring tools save it.

use super::{lines, rate, without_comment};

/// The line number, the separator and the cells of a row.
type Row = (usize, char, Vec<String>);

/// Where a row has its values.
struct Columns {
    time: usize,
    rate: usize,
    count: usize,
    is_in_ms: bool,
}

/// Seconds since the first row, and rates.
///
/// # Errors
/// The number of the first wrong line, and what is wrong with it.
pub(super) fn parse(text: &str) -> Result<Vec<(f64, f64)>, (usize, String)> {
    let mut all = split(text)?;
    let mut columns = Columns { time: 0, rate: 1, count: 2, is_in_ms: false };
    if all.first().is_some_and(|(_, _, cells)| !cells.iter().any(|it| is_number(it))) {
        let (number, _, names) = all.remove(0);
        // With spaces as separators, a heading may have more words than the rows have cells.
        let fits = |it: &Columns| all.first().is_some_and(|row| row.2.len() > it.time.max(it.rate));
        columns = Columns::named(&names).filter(fits).unwrap_or(columns);
        if all.first().is_some_and(|it| it.2.len() > columns.count && it.2.len() == names.len()) {
            return Err((number, "name one column `second`, and one `rate`".into()));
        }
    }
    let cells = all.iter().flat_map(|it| &it.2).filter(|it| is_number(it) && !may_be_grouped(it));
    let decimal_mark = cells.flat_map(|it| it.chars()).find(|it| matches!(it, '.' | ','));
    let (mut rows, mut first) = (Vec::<(f64, f64)>::new(), None);
    for (number, separator, mut cells) in all {
        let invalid = |why: String| (number, why);
        if columns.count == 2 {
            cells.retain(|it| !it.is_empty());
        }
        let pair = cells.get(columns.time).zip(cells.get(columns.rate));
        let Some((second, value)) = pair.filter(|_| cells.len() <= columns.count) else {
            return Err(invalid("a row has a second and a rate, such as `30,12.5`".into()));
        };
        let plain = |cell| with_decimal_point(cell, separator, decimal_mark).map_err(invalid);
        let time = plain(second)?.parse().ok().map(|it: f64| columns.seconds(it));
        let time = time.filter(|it| it.abs() < SECOND_MAX);
        let time = time.ok_or_else(|| invalid(format!("`{second}` is not a number of seconds")))?;
        let time = time - *first.get_or_insert(time);
        if rows.last().is_some_and(|last| time <= last.0) {
            return Err(invalid(format!("second {second} is not later than the row above")));
        }
        if rows.len() == ROWS_MAX {
            return Err(invalid(format!("a trace has at most {ROWS_MAX} rows")));
        }
        rows.push((time, rate(&plain(value)?).map_err(invalid)?));
    }
    if rows.is_empty() { Err((1, "the trace has no row".into())) } else { Ok(rows) }
}

impl Columns {
    /// None if the heading does not name both columns.
    fn named(names: &[String]) -> Option<Self> {
        let has_word = |at: usize, words: &[&str]| {
            let name = names[at].to_lowercase();
            name.split(|it: char| !it.is_alphabetic()).any(|it| words.contains(&it))
        };
        let rate = (0..names.len()).find(|at| has_word(*at, &RATE_WORDS))?;
        let mut others = (0..names.len()).filter(|at| *at != rate);
        let time = others.find(|at| names.len() == 2 || has_word(*at, &TIME_WORDS))?;
        Some(Self { time, rate, count: names.len(), is_in_ms: has_word(time, &TIME_WORDS[..3]) })
    }

    /// A time beyond [`SECOND_MAX`] is in Unix milliseconds.
    fn seconds(&self, time: f64) -> f64 {
        if self.is_in_ms || time >= SECOND_MAX { time / 1000.0 } else { time }
    }
}

/// The rows that are not empty. Excel may name the separator in a first line.
fn split(text: &str) -> Result<Vec<Row>, (usize, String)> {
    let (mut all, mut named) = (Vec::new(), None);
    for (number, line) in lines(text) {
        if let Some(rest) = line.trim_matches('"').strip_prefix("sep=").filter(|_| all.is_empty()) {
            named = rest.chars().next();
            continue;
        }
        if let [first, rest @ ..] = &cells(line, named).1[..]
            && is_formula_error(first)
            && rest.iter().any(|it| is_number(it))
        {
            return Err((number, format!("`{first}` is an error of the spreadsheet: correct it")));
        }
        let (separator, cells) = cells(without_comment(line), named);
        all.extend((!cells.is_empty()).then_some((number, separator, cells)));
    }
    Ok(all)
}

fn cells(line: &str, named: Option<char>) -> (char, Vec<String>) {
    let found = || [';', '\t', ','].into_iter().find(|it| line.contains(*it));
    let separator = named.or_else(found).unwrap_or(' ');
    let cells = line.split(separator).map(|it| it.trim().trim_matches('"').to_owned());
    let mut cells: Vec<_> = cells.filter(|it| separator != ' ' || !it.is_empty()).collect();
    while cells.pop_if(|it| it.is_empty()).is_some() {}
    (separator, cells)
}

/// Such as `#DIV/0!` and `#N/A`.
fn is_formula_error(cell: &str) -> bool {
    cell.strip_prefix('#').is_some_and(|name| {
        name.starts_with(char::is_uppercase) && !name.contains(char::is_lowercase)
    })
}

fn is_number(cell: &str) -> bool {
    cell.replace(',', ".").parse::<f64>().is_ok()
}

/// Whether the mark may separate thousands, as in `1.200`.
fn may_be_grouped(cell: &str) -> bool {
    cell.split_once(['.', ',']).is_some_and(|(high, low)| {
        (1..=3).contains(&high.len()) && !high.starts_with('0') && low.len() == 3
    })
}

/// `decimal_mark` is that of the other numbers. Without one, semicolons suggest a comma.
fn with_decimal_point(
    cell: &str,
    separator: char,
    decimal_mark: Option<char>,
) -> Result<String, String> {
    let mark = decimal_mark.unwrap_or(if separator == ';' { ',' } else { '.' });
    if is_number(cell) && may_be_grouped(cell) && !cell.contains(mark) {
        let whole = cell.replace(['.', ','], "");
        return Err(format!(
            "`{cell}` may mean {whole}: write numbers without thousands separators"
        ));
    }
    Ok(cell.replace(',', "."))
}

/// The first three mean milliseconds.
const TIME_WORDS: [&str; 10] =
    ["ms", "millis", "milliseconds", "s", "sec", "second", "seconds", "t", "time", "timestamp"];
const RATE_WORDS: [&str; 5] = ["rate", "rps", "req", "requests", "value"];
/// A trace must fit into one message to each board.
const ROWS_MAX: usize = 20_000;
/// Unix seconds fit.
const SECOND_MAX: f64 = 1e11;
