//! Fuzzes compose files. The projects are pasted, so they can open no file of this computer.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a finding")]

use hedgerow_compose::{Compose, ComposeError, Files, Known, Options, read_files};

use crate::group::{Parser, texts};

pub(crate) const PARSERS: &[Parser] = &[
    ("yaml", yaml, || texts(&PROJECTS)),
    ("env-file", env_file, || {
        texts(&["# c\nexport A=1 # d\r\nB=\"$A\\n\\0101\\$\"\nC: 'x\ny\\''\nD\n"])
    }),
    ("variables", variables, || texts(&["$A ${B:-${C-x}} ${A:+y} ${A?why} $$"])),
    ("words", words, || texts(&["sh -c \"a \\\" b\" '' $(c d) `e f` g\\ h 2>i"])),
    ("ports", ports, || {
        texts(&["80\n81:82/udp\n[::1]:90-92:90-92\n90:90", "1000-1099:2000-2099\n53"])
    }),
];

/// What `compose config` prints gives itself again.
fn yaml(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let _ = read(&text, "A=1");
    let resolve = |text| project(text, "A=1").resolve(&|_| None).map(|it| it.yaml);
    if let Ok(printed) = resolve(&text) {
        assert_eq!(resolve(&printed).as_ref(), Ok(&printed));
    }
}

/// The variables of a file come back after they are written in quotes.
fn env_file(data: &[u8]) {
    let env = |text: &str| {
        service("env_file: .env", text).map(|it| it.containers.containers[0].env.clone())
    };
    let text = String::from_utf8_lossy(data);
    let _ = service("env_file: [{path: raw.env, format: raw}]", &text);
    let Ok(found) = env(&text) else { return };
    let lines = found.iter().map(|(name, value)| {
        let escapes = [('\\', "\\\\"), ('"', "\\\""), ('$', "\\$"), ('\r', "\\r")];
        let value = escapes.iter().fold(value.clone(), |it, (from, to)| it.replace(*from, to));
        format!("{name}=\"{value}\"\n")
    });
    let written = String::from_iter(lines);
    if written.len() < 1 << 20 {
        assert_eq!(env(&written), Ok(found));
    }
}

/// `$$` protects any text.
fn variables(data: &[u8]) {
    let text = String::from_utf8_lossy(data).replace('\0', "");
    let expand = |text: &str| command(&format!("[{}]", quoted(text)));
    let _ = expand(&text);
    assert_eq!(expand(&text.replace('$', "$$")), Ok(vec![text]));
}

/// The words of a command come back after each is written in quotes.
fn words(data: &[u8]) {
    let split = |line: &str| command(&quoted(&line.replace('$', "$$")));
    let Ok(words) = split(&String::from_utf8_lossy(data)) else { return };
    let line =
        String::from_iter(words.iter().map(|it| format!("'{}' ", it.replace('\'', r"'\''"))));
    assert_eq!(split(&line), Ok(words));
}

/// No two bindings claim one port of a board.
fn ports(data: &[u8]) {
    let items = Vec::from_iter(String::from_utf8_lossy(data).lines().map(quoted));
    let Ok(compose) = service(&format!("ports: [{}]", items.join(",")), "") else { return };
    let bindings = compose.containers.containers[0].options().bindings;
    for (index, one) in bindings.iter().enumerate() {
        assert_ne!(one.port, 0);
        for other in bindings[..index].iter().filter(|it| it.protocol == one.protocol) {
            let is_apart = one.host.zip(other.host).is_some_and(|(a, b)| a != b);
            assert!(is_apart || one.published().all(|it| !other.published().contains(&it)));
        }
    }
}

fn command(value: &str) -> Result<Vec<String>, ComposeError> {
    let compose = service(&format!("command: {value}"), "A=1\nB=")?;
    Ok(compose.containers.containers[0].command.clone().unwrap_or_default())
}

fn service(line: &str, env: &str) -> Result<Compose, ComposeError> {
    read(&format!("services:\n a:\n  image: a\n  {line}\n"), env)
}

fn read(yaml: &str, env: &str) -> Result<Compose, ComposeError> {
    read_files(&project(yaml, env), &|_| None, &Options::default(), &Known::default())
}

fn project(yaml: &str, env: &str) -> Files {
    let texts = [("compose.yaml", yaml), (".env", env), ("raw.env", env)];
    let texts = texts.map(|(name, text)| (name.into(), text.to_owned()));
    Files::listed("compose.yaml".into(), []).pasted(("app", None), texts.into(), Vec::new())
}

/// A string of YAML.
fn quoted(text: &str) -> String {
    let escaped = text.chars().map(|it| match it {
        ' '..='~' if !matches!(it, '"' | '\\') => it.to_string(),
        _ => format!("\\U{:08x}", u32::from(it)),
    });
    format!("\"{}\"", String::from_iter(escaped))
}

const PROJECTS: [&str; 4] = [
    "x-a: &a {image: 'a:${A}', restart: always}\nservices:\n a: *a\n b:\n  <<: [*a]\n  depends_on: [a]\n  command: |\n   b c\n",
    "services:\n a: {image: a, ports: [{target: 80, published: 81}]}\n b: {extends: a, ports: !reset []}\n---\nname: \"\\u00e4\"\n",
    "services:\n a:\n  image: a\n  volumes: ['v:/a:ro', {type: tmpfs, target: /b}]\n  networks: {n: {aliases: [b]}}\n\
     volumes: {v: }\nnetworks: {n: {ipam: {config: [{subnet: 10.1.0.0/24}]}}}\n",
    "services:\n a:\n  image: a\n  mem_limit: 1.5g\n  cpus: 0.5\n  ulimits: {nofile: 9}\n  environment: [B=1]\n  \
     healthcheck: {test: a, interval: 1m30s}\n  deploy: {replicas: 2}\n",
];
