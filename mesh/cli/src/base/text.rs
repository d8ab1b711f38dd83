//! Text for people: cleaned, wrapped to 80 columns, and in tables. Only `ps` uses a wider screen. Also times and dates.
//!
//! Names and reasons come from tickets, other boards and files, and may contain anything. [`for_terminal`] cleans
//! everything that this program prints.

use std::io::stdout;

pub(crate) use hedgerow_core::words::plain::{clean, date};

/// The width of the screen for all texts.
pub(crate) const WIDTH: usize = 80;
const GAP: &str = "  ";
/// The last column of a table needs this width, unless all its words are shorter. An endpoint fits.
const LAST_WIDTH_MIN: usize = 26;
/// The indentation of a last column that is printed below its row.
const BELOW_INDENT: usize = 4;

/// The width of the terminal, or `COLUMNS`. At least [`WIDTH`].
pub(crate) fn screen_width() -> usize {
    let given = std::env::var("COLUMNS").ok().and_then(|it| it.parse::<u16>().ok());
    let width = given.or_else(|| Some(rustix::termios::tcgetwinsize(stdout()).ok()?.ws_col));
    width.map_or(WIDTH, usize::from).max(WIDTH)
}

/// Joins the lines of `text` with semicolons, as far as they fit into `width` columns.
fn joined(text: &str, width: usize) -> String {
    let mut lines: Vec<String> = Vec::new();
    for part in text.lines() {
        match lines.last_mut() {
            Some(line) if length(line) + 2 + length(part) <= width => line.extend(["; ", part]),
            _ => lines.push(part.to_owned()),
        }
    }
    lines.join("\n")
}

/// Removes control characters other than line breaks. All output of this program passes through here, so no text can
/// control the terminal.
pub(crate) fn for_terminal(text: &str) -> String {
    text.split('\n').map(clean).collect::<Vec<_>>().join("\n")
}

/// Breaks `text` at spaces so that it fits the screen. Later lines begin with `indent` spaces. The first line
/// of a paragraph keeps its own indentation if that is larger.
pub(crate) fn wrap(text: &str, indent: usize) -> String {
    wrap_to(text, WIDTH, indent).join("\n")
}

fn wrap_to(text: &str, width: usize, indent: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for paragraph in text.lines() {
        let lead = if lines.is_empty() { 0 } else { indent };
        let own = paragraph.len() - paragraph.trim_start_matches(' ').len();
        let mut line = " ".repeat(lead.max(own));
        let mut empty = true;
        for word in words(paragraph, width.saturating_sub(indent)) {
            if !empty && length(&line) + 1 + length(word) > width {
                lines.push(std::mem::replace(&mut line, " ".repeat(indent)));
                empty = true;
            }
            if !empty {
                line.push(' ');
            }
            line.push_str(word);
            empty = false;
        }
        lines.push(line);
    }
    lines
}

/// The parts of `text` between which a line may break. A command in backquotes is one part if it fits into `width`
/// columns, so that it can be copied. A command with quoted words is never broken, because its spaces matter.
fn words(text: &str, width: usize) -> Vec<&str> {
    let mut words = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let space = rest.find(char::is_whitespace).unwrap_or(rest.len());
        let command = rest[..space].find('`').and_then(|from| {
            let to = from + 1 + rest[from + 1..].find('`')? + 1;
            let is_unbreakable = length(&rest[..to]) < width || rest[from..to].contains('\'');
            is_unbreakable
                .then(|| to + rest[to..].find(char::is_whitespace).unwrap_or(rest.len() - to))
        });
        let (word, more) = rest.split_at(command.map_or(space, |end| end.max(space)));
        words.push(word);
        rest = more.trim_start();
    }
    words
}

/// A table with headings. No cell is cut, because users copy names. The last column is wrapped in the rest of the line.
/// If long names leave too little width, that column is printed below its row.
pub(crate) struct Table {
    rows: Vec<Vec<String>>,
    /// Lines without columns, each with the number of the row above it.
    below: Vec<(usize, String)>,
}

impl Table {
    /// A table with these headings.
    pub(crate) fn new(headings: &[&str]) -> Self {
        Self {
            rows: vec![headings.iter().map(|heading| (*heading).to_owned()).collect()],
            below: Vec::new(),
        }
    }

    /// Adds a row with one cell for each heading.
    pub(crate) fn row(&mut self, cells: Vec<String>) {
        self.rows.push(cells);
    }

    /// Adds an indented line below the last row.
    pub(crate) fn below(&mut self, line: &str) {
        self.below.push((self.rows.len() - 1, format!("{GAP}{line}\n")));
    }

    /// The table, ending in a line break.
    pub(crate) fn render(&self) -> String {
        self.render_with(WIDTH, |cell, _| cell.to_owned())
    }

    /// Renders the table for a screen of this width. Short lines of the last column are joined.
    pub(crate) fn render_dense(&self, screen: usize) -> String {
        self.render_with(screen, joined)
    }

    fn render_with(&self, screen: usize, last_cell: fn(&str, usize) -> String) -> String {
        let last = self.rows[0].len() - 1;
        let widest = |i: usize| self.rows.iter().map(|row| length(&row[i])).max().unwrap_or(0);
        let widths: Vec<usize> = (0..last).map(widest).collect();
        let before = widths.iter().map(|width| width + GAP.len()).sum::<usize>();
        let words = self.rows.iter().flat_map(|row| row[last].split_whitespace());
        let is_beside = before + words.map(length).max().unwrap_or(0).min(LAST_WIDTH_MIN) <= screen;
        let indent = if is_beside { before } else { BELOW_INDENT };
        let mut text = String::new();
        for (number, row) in self.rows.iter().enumerate() {
            let cells = row.iter().zip(&widths).map(|(cell, width)| pad(cell, *width) + GAP);
            let mut rest =
                wrap_to(&last_cell(&row[last], screen - indent), screen - indent, 0).into_iter();
            let beside = if is_beside { rest.next() } else { None };
            text.push_str(cells.chain(beside).collect::<String>().trim_end());
            text.push('\n');
            text.extend(rest.map(|more| format!("{:indent$}{more}\n", "")));
            text.extend(self.below.iter().filter(|it| it.0 == number).map(|it| &*it.1));
        }
        text
    }
}

fn length(text: &str) -> usize {
    text.chars().count()
}

fn pad(text: &str, width: usize) -> String {
    let missing = width.saturating_sub(length(text));
    text.to_owned() + &" ".repeat(missing)
}

/// A short age: `now`, `14s`, `3m`, `2h`, `5d`.
pub(crate) fn ago(ms: u64) -> String {
    match ms / 1000 {
        0 => "now".to_owned(),
        s @ 1..=119 => format!("{s}s"),
        s @ 120..=7_199 => format!("{}m", s / 60),
        s @ 7_200..=172_799 => format!("{}h", s / 3_600),
        s => format!("{}d", s / 86_400),
    }
}

/// An age, with tenths of a second if it is short: `0.4 s`, `12.0 s`, `3m`.
pub(crate) fn age(ms: u64) -> String {
    match ms {
        0..=99_949 => format!("{}.{} s", (ms + 50) / 1000, (ms + 50) % 1000 / 100),
        _ => ago(ms),
    }
}

/// Prints to standard error.
pub(crate) fn print_stderr(text: &str) {
    eprintln!("{}", for_terminal(text));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_short() {
        assert_eq!([age(0), age(449), age(99_949)], ["0.0 s", "0.4 s", "99.9 s"]);
        assert_eq!(age(150_000), "2m");
    }

    #[test]
    fn control_characters_are_removed() {
        assert_eq!(for_terminal("a\u{1b}[1m\r\n  b\n"), "a[1m\n  b\n");
    }

    #[test]
    fn a_table_fits_the_screen_whatever_is_in_it() {
        let mut table = Table::new(&["NODE", "STATE", "WHY"]);
        table.row(vec!["a-name-that-never-ends".into(), "down".into(), "word ".repeat(40)]);
        let text = table.render();
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
        assert!(text.contains("a-name-that-never-ends  down"), "{text}");
        assert_eq!(text.matches("word").count(), 40);
    }

    #[test]
    fn long_texts_are_wrapped_and_indented() {
        let text = wrap(&"abc ".repeat(50), 2);
        assert!(text.lines().all(|line| line.len() <= WIDTH));
        assert!(text.lines().skip(1).all(|line| line.starts_with("  abc")));
    }

    #[test]
    fn a_command_stays_on_one_line_and_keeps_its_spaces() {
        let command = "`hedgerow --home '/mnt/My  Disk' up`";
        for before in 0..WIDTH {
            let text =
                wrap(&format!("{}start it: {command}; then `ps` it", "a ".repeat(before)), 2);
            assert!(text.contains(&format!("{command};")), "{text}");
            assert!(text.lines().all(|line| line.len() <= WIDTH), "{text}");
        }
        // An unpaired backquote is a normal character, and a long command without quoted words may be broken.
        let long =
            format!("an odd ` and {}", "`hedgerow recover --dead one --dead two` ".repeat(5));
        assert!(wrap(&long, 2).lines().all(|line| line.len() <= WIDTH));
        assert!(wrap_to("`hedgerow recover --dead one`", 12, 0).len() > 1);
    }
}
