//! Names from the source text, for errors and outputs that a short test cannot cause.
//!
//! These lists only show that a name still exists somewhere. They notice a renamed field or code.

use std::fs;
use std::path::Path;

use super::list::List;

/// The text before the string literal of an error code or a problem code, apart from an enum's variant.
const BEFORE_CODE: &str = "Exit:: StatusCode:: bad_request( refused( refuse( usage( busy( problem( notice( \
    Problem( Notice( MeshProblem::new( code:";

#[test]
fn released_error_codes_remain() {
    let mut list = List::open("error-codes.txt");
    let text = [
        "src",
        "../src",
        "../core/src",
        "../../replication/backup/src",
        "../../replication/copies/src",
    ]
    .map(source)
    .concat();
    let mut codes: Vec<&str> = Vec::new();
    for (before, code, _) in literals(&text) {
        let before = before.trim_end().trim_end_matches(',').trim_end_matches(is_in_name);
        if BEFORE_CODE.split(' ').any(|it| before.ends_with(it)) {
            codes.push(code);
        }
    }
    codes.extend(blocks(&text, "fn code(").flat_map(literals).map(|(_, code, _)| code));
    // A released code may move to a place that the patterns above miss.
    let released = list.released();
    let known = released.iter().map(|(_, code)| code.as_str());
    codes.extend(known.filter(|code| text.contains(&format!("\"{code}\""))));
    codes.iter().for_each(|code| list.add(&code[..1], code));
    list.check();
}

#[test]
fn released_field_names_of_the_program_remain() {
    let mut list = List::open("field-names.txt");
    let text = source("src");
    let keys = literals(&text).filter(|(_, _, after)| after.starts_with(": "));
    let mut names: Vec<&str> = keys.map(|(_, key, _)| key).collect();
    for body in blocks(&text, "Serialize,").chain(blocks(&text, "Serialize)")) {
        let mut attribute = "";
        for line in body.lines().map(str::trim) {
            if line.starts_with("#[") {
                attribute = if line.starts_with("#[serde") { line } else { attribute };
                continue;
            }
            if let Some((_, rest)) = attribute.split_once("rename = \"") {
                names.extend(rest.split('"').next());
            }
            // The attribute of a variant does not apply to the fields in its line.
            let is_variant = line.starts_with(char::is_uppercase);
            let hides_name = |word: &&str| attribute.contains(word);
            if is_variant || !["rename = ", "flatten", "skip)"].iter().any(hides_name) {
                let heads = line.match_indices(": ").map(|(at, _)| &line[..at]);
                names.extend(heads.filter_map(|head| head.rsplit(|it| !is_in_name(it)).next()));
            }
            attribute = "";
        }
    }
    names.iter().filter(|it| !it.is_empty()).for_each(|name| list.add(&name[..1], name));
    list.check();
}

/// The paths that the library's modules for the socket name.
pub(super) fn socket_paths() -> Vec<String> {
    let text = ["../src/api", "../src/mesh/http.rs"].map(source).concat();
    let paths = text.split('"').filter(|it| it.starts_with("/v1/") && !it.ends_with('/'));
    paths.map(str::to_owned).collect()
}

/// All Rust code in a folder, without comments, imports of serde and unit tests.
fn source(path: impl AsRef<Path>) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    if path.file_stem() == Some("tests".as_ref()) {
        String::new()
    } else if path.extension() == Some("rs".as_ref()) {
        let text = fs::read_to_string(path).unwrap();
        let code = text.split_inclusive('\n').take_while(|line| !line.ends_with("mod tests {\n"));
        code.filter(|line| !line.trim().starts_with("//") && !line.starts_with("use serde"))
            .collect()
    } else {
        fs::read_dir(path)
            .into_iter()
            .flatten()
            .map(|entry| source(entry.unwrap().path()))
            .collect()
    }
}

/// Each string literal that is one lower-case word, between the texts before and after it.
fn literals(text: &str) -> impl Iterator<Item = (&str, &str, &str)> {
    text.match_indices('"').filter_map(|(at, _)| {
        let (word, after) = text[at + 1..].split_once('"')?;
        let is_word = word.starts_with(char::is_lowercase)
            && word.chars().all(|it| is_in_name(it) || it == '-');
        is_word.then_some((&text[..at], word, after))
    })
}

/// The content of the braces after each `marker`, unless a semicolon ends the item first.
fn blocks<'a>(text: &'a str, marker: &'a str) -> impl Iterator<Item = &'a str> {
    text.match_indices(marker).filter_map(|(at, _)| {
        let (head, rest) = text[at..].split_once('{')?;
        let is_item = ["fn ", "struct ", "enum "].iter().any(|it| head.contains(it));
        let mut depth = 1;
        let end = rest.find(|it| {
            depth += i32::from(it == '{') - i32::from(it == '}');
            depth == 0
        })?;
        (is_item && !head.contains(';')).then_some(&rest[..end])
    })
}

fn is_in_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}
