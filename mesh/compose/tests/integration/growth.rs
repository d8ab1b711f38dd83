//! Small files that expand to gigabytes, or cause endless work.

use std::fs;

use hedgerow_compose::{Compose, ComposeError, Options};
use hedgerow_testkit::temp_dir;

const WEB: &str = "services:\n  web:\n    image: nginx\n";

fn read(compose: &str, env: &str, name: &str) -> Result<Compose, ComposeError> {
    let temp = temp_dir();
    let folder = temp.path().join(name);
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("compose.yaml"), compose).unwrap();
    fs::write(folder.join(".env"), env).unwrap();
    hedgerow_compose::read(&folder.join("compose.yaml"), &|_| None, &Options::default())
}

#[test]
fn a_file_that_grows_without_end_is_refused() {
    let long = "x".repeat(50_000);
    let (grows, deep) = ("grows to more than 16 MiB", "are nested");
    let a = format!("A={long}");
    let extending: String = (0..1000).map(|n| format!("  s{n}: {{extends: web}}\n")).collect();
    let nested = |n: usize| format!("x-{n}: &a{n} [[[[*a{}]]]]\n", n - 1);
    let nested: String = (1..40).map(nested).collect();
    for (compose, env, expected) in [
        (format!("x-a: &a {long}\nx-b: [{}]\n{WEB}", "*a,".repeat(1000)), "", grows),
        (
            format!("x-a: &a {{{}: 1}}\nx-b: [{}]\n{WEB}", &long[..1000], "*a,".repeat(20_000)),
            "",
            grows,
        ),
        (WEB.to_owned(), &format!("A=xxxxxxxx\n{}", "A=$A$A\n".repeat(23)), grows),
        (format!("x-a: {}\n{WEB}", "$A".repeat(1000)), &a, grows),
        (format!("x-a: {}\n{WEB}", "${A:+}".repeat(1000)), &a, grows),
        (format!("{WEB}    environment: [{}]", "A,".repeat(1000)), &a, grows),
        (format!("{WEB}    env_file: [{}]", ".env,".repeat(1000)), &a, grows),
        (format!("{WEB}    command: {long}\n{extending}"), "", grows),
        (format!("{WEB}    volumes: [{}]", "/a,".repeat(40_000)), "", "more than 256 mounts"),
        (WEB.to_owned(), &"# a comment\n".repeat(100_000), "more than 1 MiB"),
        (format!("x-a:\n  {}1\n{WEB}", "- ".repeat(200)), "", deep),
        (format!("x-0: &a0 1\n{nested}{WEB}"), "", deep),
        (format!("x-a: {}{}\n{WEB}", "${B:-".repeat(20_000), "}".repeat(20_000)), "", deep),
    ] {
        let problem = read(&compose, env, "grows").map(drop).unwrap_err().problem;
        assert!(problem.contains(expected), "{compose:.60}: {problem}");
    }
}

#[test]
fn the_number_of_warnings_is_limited() {
    let unset: String = (0..5000).map(|n| format!("${{V{n}}}")).collect();
    let warnings = read(&format!("x-a: {unset}\n{WEB}"), "", "warns").unwrap().warnings;
    assert!(warnings.len() < 1000 && warnings.last().unwrap().contains("are left out"));
}
