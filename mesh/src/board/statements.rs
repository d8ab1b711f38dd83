//! Splits `hedgerow.toml` into statements, so that wrong syntax in one table does not hide the other tables.

/// The most lines of one value. A longer value counts as wrong syntax, line by line.
const VALUE_LINES_MAX: usize = 256;

/// A table header, a key with its value, a comment, an empty line, or a line with wrong syntax.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Statement<'a> {
    /// Its whole lines.
    pub text: &'a str,
    /// The first name in the header of its table. None before the first header.
    pub table: Option<&'a str>,
}

impl<'a> Statement<'a> {
    /// All statements of a text, in order.
    pub fn split(mut text: &'a str) -> Vec<Self> {
        let (mut all, mut table) = (Vec::new(), None);
        while !text.is_empty() {
            let ends = || text.match_indices('\n').map(|(at, _)| at + 1).chain([text.len()]);
            let is_complete = |end: &usize| text[..*end].parse::<toml::Table>().is_ok();
            let end = ends().take(VALUE_LINES_MAX).find(is_complete).or_else(|| ends().next());
            let (first, rest) = text.split_at(end.unwrap_or(text.len()));
            let statement = Self { text: first, table };
            if statement.is_header() {
                table = Some(statement.key());
            }
            all.push(Self { table, ..statement });
            text = rest;
        }
        all
    }

    /// The text of the statements that have a wanted index. The others become empty lines, so line numbers stay.
    pub fn join(all: &[Self], is_wanted: impl Fn(usize) -> bool) -> String {
        let text = |(index, it): (usize, &Self)| match is_wanted(index) {
            true => it.text.to_owned(),
            false => it.text.matches('\n').collect::<String>(),
        };
        all.iter().enumerate().map(text).collect()
    }

    /// Whether it begins a table.
    pub fn is_header(&self) -> bool {
        self.text.trim_start().starts_with('[')
    }

    /// The first name in its key or header. Empty for a comment.
    pub fn key(&self) -> &'a str {
        let text = self.text.trim_start().trim_start_matches(['[', '"', '\'', ' ', '\t']);
        text.split(|it: char| !it.is_ascii_alphanumeric() && it != '_').next().unwrap_or_default()
    }

    /// The top-level key to which it belongs.
    pub fn root(&self) -> &'a str {
        self.table.unwrap_or_else(|| self.key())
    }
}
