//! Targets that cover several parsers. The first byte of an input selects the parser.

use tempfile::TempDir;

use crate::Seed;

/// The name of a parser, its check, and its initial inputs. Add a new one at the end, so that the corpus keeps its meaning.
pub(crate) type Parser = (&'static str, fn(&[u8]), fn() -> Vec<Vec<u8>>);

pub(crate) fn run(parsers: &[Parser], data: &[u8]) {
    if let [index, input @ ..] = data
        && let Some((_, check, _)) = parsers.get(usize::from(*index))
    {
        check(input);
    }
}

pub(crate) fn seeds(parsers: &[Parser]) -> Vec<Seed> {
    let mut all = Vec::new();
    for ((name, _, seeds), index) in parsers.iter().zip(0..) {
        for (number, seed) in seeds().into_iter().enumerate() {
            all.push((format!("{name}-{number}"), [vec![index], seed].concat()));
        }
    }
    all
}

pub(crate) fn texts(all: &[&str]) -> Vec<Vec<u8>> {
    all.iter().map(|it| it.as_bytes().to_vec()).collect()
}

/// A folder for one input.
pub(crate) fn scratch() -> TempDir {
    TempDir::with_prefix("hedgerow-fuzz-").expect("the temporary folder is writable")
}
