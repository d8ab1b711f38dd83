//! Finds the values of the environment by their place, whatever their names are.

use super::{HIDDEN, is_in_name};
use crate::orders::revisions::{FileKind, Written};

/// The variables of the shell and of files such as `.env`. A compose file can put them into any setting.
pub(super) fn variables(written: &Written) -> impl Iterator<Item = (&str, &str)> {
    let files = written.files.iter().filter(|file| file.kind == FileKind::Variables);
    let lines = files.flat_map(|it| it.text.lines()).filter(|it| !it.trim_start().starts_with('#'));
    // A line without a name continues a quoted value.
    let pairs = lines.map(|line| line.split_once('=').unwrap_or(("", line)));
    let of_files = pairs.flat_map(|(name, value)| {
        let forms = [value, value.split(" #").next().unwrap_or(value)];
        forms.map(|it| (name.trim(), it.trim().trim_matches(['"', '\''])))
    });
    of_files.chain(written.variables.iter().map(|(name, value)| (&**name, &**value)))
}

/// The name in a line such as `containers.web.env.LEVEL = "debug"`.
pub(super) fn setting(line: &str) -> Option<&str> {
    let (name, _) = line.split_once(" = ")?;
    (name.starts_with("env.") || name.contains(".env.")).then_some(name)
}

/// A compose file without the values below `environment`, the `args` of a build, and the extensions that aliases refer
/// to. That includes the values that no container gets: comments, and services of other profiles.
pub(crate) fn without_values(text: &str) -> String {
    // The indentation of the key, and that of its entries.
    let mut block: Option<(usize, Option<usize>)> = None;
    let lines = text.split_inclusive('\n').map(|raw| {
        let line = raw.trim_end();
        let (content, depth) = (line.trim_start(), line.len() - line.trim_start().len());
        let is_remark = content.is_empty() || content.starts_with('#');
        // The items of a list need no indentation.
        block = block
            .filter(|(key, _)| is_remark || depth + usize::from(content.starts_with("- ")) > *key);
        let kept = match &mut block {
            Some(_) if is_remark => depth + content.len().min(1),
            Some((_, entries)) => match *entries.get_or_insert(depth) == depth {
                true => depth + name_length(content),
                false => depth,
            },
            None => key_end(line).inspect(|_| block = Some((depth, None))).unwrap_or(line.len()),
        };
        let hidden = if kept < line.len() { HIDDEN } else { "" };
        [&line[..kept], hidden, &raw[line.len()..]].concat()
    });
    lines.collect()
}

/// Where the value of a key with variables begins.
fn key_end(line: &str) -> Option<usize> {
    let has_variables = |before: &str| {
        let name = before.trim_end_matches([' ', '"', '\'']).rsplit(|c| !is_in_name(c)).next();
        let is_extension = |name: &str| name.starts_with("x-") && name != "x-hedgerow";
        name.is_some_and(|name| matches!(name, "environment" | "args") || is_extension(name))
    };
    let (colon, _) = line.match_indices(':').find(|(at, _)| has_variables(&line[..*at]))?;
    Some(line.len() - line[colon + 1..].trim_start().len())
}

/// The length of `- NAME=` or `NAME: `. 0: the entry has another form.
fn name_length(entry: &str) -> usize {
    let rest = entry.trim_start_matches(['-', ' ', '"', '\'']).trim_start_matches(is_in_name);
    rest.strip_prefix(['=', ':']).map_or(0, |value| entry.len() - value.trim_start().len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_form_of_an_environment_shows_a_value() {
        for text in [
            "  environment:\r\n    DB: aster\r\n\r\n# OLD: aster\r\n    B: |\r\n      aster: aster\r\n",
            "  environment:\n  - DB=aster\n  - 'B=aster'\n",
            "  web: {\"environment\": {DB: aster,\n    B: aster}}\n",
            "x-common: &common\n  DB: aster\nservices:\n",
        ] {
            let shown = without_values(&format!("{text}  image: nginx\n"));
            assert!(!shown.contains("aster") && shown.ends_with("image: nginx\n"), "{shown}");
            assert_eq!(shown.lines().count(), text.lines().count() + 1);
        }
        assert_eq!(without_values("environment:\n  DB: 1"), "environment:\n  DB: <hidden>");
    }
}
