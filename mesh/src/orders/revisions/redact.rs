//! Hides the secrets in the texts of a revision. Each line stays one line, so a diff can show that a secret has changed.
//!
//! Declared secrets and the values in files of variables are always hidden. Elsewhere, a secret is recognised by its name or by
//! its form. For those who are not operators, nothing about the environment is guessed: see [`environment`].

pub(crate) mod environment;

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use toml::Spanned;

use super::{FileKind, Revision, WrittenFile};
use crate::orders::listing::{is_caddyfile, is_configuration};

pub(in crate::orders) const HIDDEN: &str = "<hidden>";
/// A name with one of these words in it names a secret.
const WORDS: [&str; 10] =
    ["auth", "content", "creds", "dsn", "key", "pass", "pin", "psk", "pw", "salt"];
/// A name that contains one of these, also inside a longer word, names a secret.
const STEMS: [&str; 10] = [
    "apikey",
    "authkey",
    "credential",
    "passphrase",
    "passw",
    "privatekey",
    "pwd",
    "requirepass",
    "secret",
    "token",
];
/// In a mounted text, also the ends of names such as `accessKey` and `bindpw`.
const ENDS: [&str; 3] = ["key", "pass", "pw"];
/// Directives of web servers that pass a request on. With another syntax, `proxy_pass` may be a password.
const FORWARDS: [&str; 6] = [
    "proxy_pass http://",
    "proxy_pass https://",
    "ProxyPass /",
    "fastcgi_pass ",
    "grpc_pass grpc",
    "uwsgi_pass ",
];
/// In a Caddyfile, a token or a password follows these words without a name of its own.
const BEFORE_CADDY_SECRETS: [&str; 6] =
    ["acme_dns", "authorization", "basicauth", "bearer", "dns", "dynamic_dns"];
/// A name with one of these suffixes gives the location of a secret, and not its value.
const LOCATIONS: [&str; 3] = ["file", "path", "dir"];
/// A shorter value is hidden only beside its name. Elsewhere it is mostly something else.
const VALUE_CHARS_MIN: usize = 4;
/// In output, a value of this length is hidden also inside a word or a path, such as a token in a URL.
const DISTINCT_CHARS_MIN: usize = 8;
/// A word of this many letters and digits counts as a key.
const RANDOM_CHARS_MIN: usize = 20;

/// Hides the secrets of one revision. The default one knows no secret, and goes by names and forms alone.
#[derive(Default)]
pub struct Hider {
    /// The names of the declared secrets.
    names: BTreeSet<String>,
    /// The lines of all secrets, longest first.
    values: Vec<String>,
    /// Whether each value of the environment is a secret.
    is_strict: bool,
}

#[derive(Deserialize, Default)]
struct Declared {
    #[serde(default)]
    secrets: BTreeMap<String, Spanned<toml::Value>>,
    #[serde(default)]
    env: BTreeMap<String, Spanned<toml::Value>>,
}

impl Hider {
    /// Finds the secrets of a revision.
    pub fn of(revision: &Revision) -> Self {
        Self::new(revision, false)
    }

    /// For readers who are not operators: each value of the environment is a secret, too.
    pub fn strict(revision: &Revision) -> Self {
        Self::new(revision, true)
    }

    fn new(revision: &Revision, is_strict: bool) -> Self {
        let (files, spec) = (&revision.written.files, &revision.spec);
        let services = files.iter().filter(|file| file.kind == FileKind::Service);
        let names = services.flat_map(|file| declared(&file.text).secrets.into_keys()).collect();
        let mut hider = Self { names, values: Vec::new(), is_strict };
        let all = spec.containers().unwrap_or_default();
        let of_containers = all.containers.iter().flat_map(|it| &it.env).map(|(k, v)| (&**k, &**v));
        let of_process = spec.variables();
        let env = of_process.iter().map(|(name, value)| (&**name, &**value)).chain(of_containers);
        let mut env: Vec<(&str, &str)> = env.collect();
        if is_strict {
            env.extend(environment::variables(&revision.written));
            hider.names.extend(env.iter().map(|(name, _)| (*name).to_owned()));
        }
        let is_secret = |name: &str| is_secret_name(name) || hider.names.contains(name);
        let secret = env.iter().filter(|(name, _)| is_secret(name)).map(|(_, value)| *value);
        let logins = all.logins.values().map(|(_, password)| &**password);
        // A flag and its value are two words, which may be on two lines.
        let commands = all.containers.iter().flat_map(|it| {
            let check = it.health.as_ref().map(|health| &health.command);
            [it.command.as_ref(), it.entrypoint.as_ref(), check].into_iter().flatten().flatten()
        });
        let words: Vec<&str> =
            spec.command.iter().map(|it| &**it).chain(commands.map(|it| &**it)).collect();
        let is_flag = |word: &str| {
            word.starts_with('-') && word.chars().all(is_in_name) && is_secret_name(word)
        };
        let flagged = words.windows(2).filter(|pair| is_flag(pair[0]) && !pair[1].starts_with('-'));
        let lines = secret
            .chain(logins)
            .chain(flagged.map(|pair| pair[1]))
            .flat_map(str::lines)
            .map(str::trim);
        let lines = lines.filter(|line| line.len() >= VALUE_CHARS_MIN && !is_harmless(line));
        let mut values: Vec<String> = lines.map(str::to_owned).collect();
        values.sort_by_key(|value| usize::MAX - value.len());
        Self { values, ..hider }
    }

    /// The secrets that were found, line by line.
    pub fn secrets(&self) -> &[String] {
        &self.values
    }

    /// The text of a file.
    pub fn file(&self, file: &WrittenFile) -> String {
        let text = match file.kind {
            FileKind::Service => without_declared(&file.text, self.is_strict),
            FileKind::Compose if self.is_strict => environment::without_values(&file.text),
            _ => file.text.clone(),
        };
        // The indentation of the key whose value may continue in the next lines.
        let mut open: Option<usize> = None;
        let lines = text.split_inclusive('\n').map(|raw| {
            let line = raw.trim_end_matches(['\r', '\n']);
            let depth = line.len() - line.trim_start().len();
            let shown = match file.kind {
                _ if line.trim().is_empty() => line.to_owned(),
                FileKind::Secret => HIDDEN.to_owned(),
                FileKind::Variables => self.variable(line),
                FileKind::Service => self.line(line),
                _ if open.is_some_and(|key| depth > key) => format!("{}{HIDDEN}", &line[..depth]),
                _ => {
                    open = self.opens_block(line).then_some(depth);
                    self.line(line)
                }
            };
            shown + &raw[line.len()..]
        });
        lines.collect()
    }

    /// The lines of a mounted text, as they are and hidden. Its syntax is unknown, so a secret name hides its whole line and the
    /// indented lines below. Any file but a configuration file may be a secret as a whole.
    pub(in crate::orders) fn mounted(&self, name: &str, text: &str) -> Vec<(String, String)> {
        let has_suffix =
            |word: &str| ENDS.iter().any(|end| word.to_ascii_lowercase().ends_with(end));
        let is_caddy_secret = |word: &str| {
            is_caddyfile(name)
                && BEFORE_CADDY_SECRETS.iter().any(|it| word.eq_ignore_ascii_case(it))
        };
        let has_secret = |text: &str| {
            let text = FORWARDS.iter().fold(text.to_owned(), |text, it| text.replace(it, " "));
            text.split(|c| !is_in_name(c))
                .any(|word| is_secret_name(word) || has_suffix(word) || is_caddy_secret(word))
        };
        let is_secret = !is_configuration(name) || has_secret(name);
        let (mut open, mut is_secret_section) = (None, false);
        let lines = text.lines().map(|line| {
            let depth = line.len() - line.trim_start().len();
            if line.trim().is_empty() {
                return (line.to_owned(), line.to_owned());
            }
            // The items of a list in YAML need no indentation.
            let is_item = line[depth..].starts_with("- ");
            open = open.filter(|key| depth + usize::from(is_item) > *key);
            open = open.or(has_secret(line).then_some(depth));
            if line[depth..].starts_with('[') {
                is_secret_section = has_secret(line);
            }
            let shown = match is_secret || is_secret_section || open.is_some() {
                true => format!("{}{HIDDEN}", &line[..depth]),
                false => self.line(line),
            };
            (line.to_owned(), shown)
        });
        lines.collect()
    }

    /// One line of a compose file, an option, or a setting.
    pub fn line(&self, line: &str) -> String {
        if self.is_strict
            && let Some(name) = environment::setting(line)
        {
            return format!("{name} = {HIDDEN}");
        }
        let line = self.without_values(line);
        // A password such as `postgres` must not hide the name of an image.
        let is_image = line.trim_start().starts_with("image");
        let values = self.values.iter().filter(|_| !is_image);
        let line = values.fold(without_logins(&line), |line, value| without_word(&line, value));
        without_keys(&line)
    }

    /// One line of the output of the service. Only known secrets are hidden, because ids in a log look like keys.
    pub fn output(&self, line: &str) -> String {
        self.values.iter().fold(line.to_owned(), |line, value| match value.len() {
            DISTINCT_CHARS_MIN.. => line.replace(value, HIDDEN),
            _ => without_word(&line, value),
        })
    }

    /// Hides what follows a secret name. In a table such as `{ A = "…", B = "…" }`, the other entries stay.
    fn without_values(&self, line: &str) -> String {
        let (mut shown, mut rest) = (String::new(), line);
        while let Some(at) = self.value_start(rest).filter(|at| !is_harmless(&rest[*at..])) {
            shown.extend([&rest[..at], HIDDEN]);
            rest = after_entry(&rest[at..]).filter(|_| line.contains('{')).unwrap_or_default();
        }
        shown + rest
    }

    /// A line of a file of variables. A line that has no name may continue a quoted value.
    fn variable(&self, line: &str) -> String {
        let is_name = |text: &str| {
            let name = text.trim_start_matches(['#', ' ']).trim_start_matches("export ").trim();
            !name.is_empty() && name.chars().all(is_in_name) && !is_random(name)
        };
        match line.split_once('=') {
            Some((name, _)) if is_name(name) => format!("{name}={HIDDEN}"),
            _ if line.trim_start().starts_with('#') => self.line(line),
            _ => HIDDEN.to_owned(),
        }
    }

    /// Whether the value of a secret name continues in the lines below.
    fn opens_block(&self, line: &str) -> bool {
        let is_list = line.trim_start().starts_with("secrets:");
        self.value_start(line).is_some_and(|at| {
            // Without a value, a name in lower case is mostly that of a container or a volume.
            let is_variable = !line[..at].contains(|c: char| c.is_ascii_lowercase());
            !is_list && (is_variable || !line[at..].trim().is_empty())
        })
    }

    /// Where the value of the first secret name begins.
    fn value_start(&self, line: &str) -> Option<usize> {
        let mut end = 0;
        while let Some(skipped) = line[end..].find(is_in_name) {
            let start = end + skipped;
            end =
                line[start..].find(|c| !is_in_name(c)).map_or(line.len(), |length| start + length);
            let (name, rest) = (&line[start..end], line[end..].trim_start_matches(['"', '\'']));
            let is_list = name == "secrets" || name.ends_with(".secrets");
            if is_list || !(is_secret_name(name) || self.names.contains(name)) {
                continue;
            }
            let value = match rest.trim_start().split_at_checked(1) {
                Some(("=", value)) => value,
                // Not `./keys:/keys`, but `${KEY:-default}`.
                Some((":", value)) if value.is_empty() || value.starts_with([' ', '"', '-']) => {
                    value
                }
                _ if name.starts_with("--") => rest.trim_start_matches(','),
                _ => continue,
            };
            return Some(line.len() - value.trim_start().len());
        }
        None
    }
}

impl std::fmt::Debug for Hider {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Hider")
    }
}

fn declared(text: &str) -> Declared {
    toml::from_str(text).unwrap_or_default()
}

/// A service file without the texts of its `secrets`, and perhaps without the values of its `env`.
fn without_declared(text: &str, hides_env: bool) -> String {
    let Declared { secrets, env } = declared(text);
    let secrets = secrets.into_values().filter(|it| it.get_ref().is_str());
    let mut spans: Vec<_> =
        secrets.chain(env.into_values().filter(|_| hides_env)).map(|it| it.span()).collect();
    spans.sort_by_key(|span| usize::MAX - span.start);
    spans.into_iter().fold(text.to_owned(), |mut text, span| {
        let lines = text[span.clone()].split('\n').count();
        text.replace_range(span, &vec![HIDDEN; lines].join("\n"));
        text
    })
}

/// What follows a quoted value without escapes, if that value ends an entry of a table.
fn after_entry(value: &str) -> Option<&str> {
    let quote = value.chars().next().filter(|it| matches!(it, '"' | '\''))?;
    let (text, rest) = value[1..].split_once(quote)?;
    (!text.contains('\\') && rest.trim_start().starts_with([',', '}'])).then_some(rest)
}

fn is_in_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.')
}

fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let words: Vec<&str> = name.split(['_', '-', '.']).collect();
    let is_secret =
        |word: &&str| WORDS.contains(word) || STEMS.iter().any(|stem| word.contains(stem));
    words.iter().any(is_secret) && words.last().is_none_or(|last| !LOCATIONS.contains(last))
}

/// Whether a value only says where a secret is, or is a switch.
fn is_harmless(value: &str) -> bool {
    let value = value.trim().trim_matches(['"', '\'']);
    let name = value.strip_prefix('$').map(|it| it.trim_start_matches('{').trim_end_matches('}'));
    let is_variable = name.is_some_and(|it| {
        it.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_')
    });
    let is_location = ["{ file", "{file", "{ env", "{env"].iter().any(|it| value.starts_with(it));
    is_variable || is_location || ["", "true", "false", "|", "|-", ">", ">-"].contains(&value)
}

/// Hides the password in `scheme://user:password@host`.
fn without_logins(line: &str) -> String {
    let hide = |(index, part): (usize, &str)| {
        let address = part.split([' ', '"']).next().unwrap_or(part);
        let login = address.rfind('@').and_then(|at| Some((address[..at].find(':')?, at)));
        match login.filter(|(colon, at)| index > 0 && !is_harmless(&part[colon + 1..*at])) {
            Some((colon, at)) => format!("{}{HIDDEN}{}", &part[..=colon], &part[at..]),
            None => part.to_owned(),
        }
    };
    line.split("://").enumerate().map(hide).collect::<Vec<_>>().join("://")
}

/// Hides a value where it is not a part of a longer name or path. `-pVALUE` is how MySQL takes a password.
fn without_word(line: &str, value: &str) -> String {
    let (mut shown, mut done) = (String::new(), 0);
    for (at, _) in line.match_indices(value) {
        let (before, after) = (&line[..at], &line[at + value.len()..]);
        let joins = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '/');
        let is_key = after.trim_end() == ":";
        if before.ends_with("-p")
            || !(before.ends_with(joins) || after.starts_with(joins) || is_key)
        {
            shown.extend([&line[done..at], HIDDEN]);
            done = at + value.len();
        }
    }
    shown + &line[done..]
}

/// Hides words that look like keys, and hashes of passwords.
fn without_keys(line: &str) -> String {
    let is_gap = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '=' | ':' | ',' | '/');
    let (mut shown, mut is_hash) = (String::new(), false);
    for piece in line.split_inclusive(is_gap) {
        let word = piece.trim_end_matches(is_gap);
        let gap = &piece[word.len()..];
        let name = word.trim_start_matches('$');
        let begins_hash = word != name
            && ["2a$", "2b$", "2y$", "apr1$", "argon2"].iter().any(|it| name.starts_with(it));
        match is_hash || begins_hash || is_random(word) && !shown.ends_with("sha256:") {
            true if is_hash && shown.ends_with(HIDDEN) => {}
            true => shown.push_str(HIDDEN),
            false => shown.push_str(word),
        }
        is_hash = (is_hash || begins_hash) && matches!(gap, "/" | "=" | ",");
        shown.push_str(if is_hash { "" } else { gap });
    }
    shown
}

fn is_random(word: &str) -> bool {
    let runs = word.split(|c: char| !c.is_ascii_alphanumeric() && c != '+');
    runs.filter(|run| run.len() >= RANDOM_CHARS_MIN).any(|run| {
        run.contains(|c: char| c.is_ascii_digit())
            && run.contains(|c: char| c.is_ascii_alphabetic())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(kind: FileKind, text: &str) -> String {
        let names = declared(text).secrets.into_keys().collect();
        let hider = Hider { names, values: vec!["tulip".to_owned()], is_strict: false };
        let shown = hider.file(&WrittenFile { path: "f".into(), kind, text: text.to_owned() });
        assert_eq!(shown.lines().count(), text.lines().count(), "{shown}");
        shown
    }

    #[test]
    fn output_hides_a_long_value_inside_a_url() {
        let values = vec!["12:aster".to_owned(), "info".to_owned()];
        let shown =
            Hider { values, ..Hider::default() }.output("info GET /bot12:aster/information");
        assert_eq!(shown, "<hidden> GET /bot<hidden>/information");
    }

    #[test]
    fn passwords_are_hidden_wherever_people_write_them() {
        for text in [
            "      POSTGRES_PASSWORD: aster",
            "      - 'DB_PASS=aster'",
            "      # old: API_KEY=aster",
            "      - TOKEN=${TOKEN:-aster}",
            "      URL: ${PASSWORD:-aster}",
            "      DATABASE_URL: postgres://shop:aster@db/shop",
            "    command: redis-server --requirepass aster",
            r#"    command: ["serve", "--password", "aster"]"#,
            "    test: mysqladmin ping -ptulip",
            "    command: serve tulip",
            "      - traefik.http.middlewares.a.basicauth.users=me:$$apr1$$x/aster",
            "      LICENCE: aster0123456789abcdef01",
            "secrets:\n  one:\n    content: |\n      aster\n      aster\n",
            "      SECRET:\n        aster\n",
            "      SECRET: \"one\n        aster\"\n",
        ] {
            let shown = shown(FileKind::Compose, text);
            assert!(!shown.contains("aster") && !shown.contains("tulip"), "{shown}");
        }
        let file = "[secrets]\nA = \"\"\"\naster\n\"\"\"\nB = 'aster'\nC = { file = \"c\" }\n";
        assert!(!shown(FileKind::Service, file).contains("aster"));
        let table =
            r#"env = { A_KEY = "aster", B = "b", C_PASS = 'a,aster', D_KEY = "\", aster" }"#;
        let hidden = r#"env = { A_KEY = <hidden>, B = "b", C_PASS = <hidden>, D_KEY = <hidden>"#;
        assert_eq!(shown(FileKind::Service, table), hidden);
        let variables = "A=aster\nexport B='one\naster'\n# C=aster\n";
        let hidden = "A=<hidden>\nexport B=<hidden>\n<hidden>\n# C=<hidden>\n";
        assert_eq!(shown(FileKind::Variables, variables), hidden);
    }

    #[test]
    fn a_mounted_text_shows_only_lines_without_secrets() {
        let shown = |name, text| {
            let lines = Hider::default().mounted(name, text).into_iter();
            lines.map(|(_, shown)| shown).collect::<Vec<_>>().join("\n")
        };
        for (name, text) in [
            ("redis.conf", "requirepass aster"),
            ("config.xml", "<ApiKey>aster</ApiKey>"),
            ("a.yaml", "network_key:\n  - aster\n\n  - aster\ntokens:\n- aster"),
            ("secrets.yaml", "wifi: aster"),
            ("db.txt", "aster"),
            ("env/caddy", "aster"),
            ("a.conf", "proxy_pass aster\nproxy_pass http://me:aster@app;"),
            ("a.json", "\"accessKey\": \"aster\",\n\"dbPass\": \"aster\""),
            ("a.ini", "[passwords]\nadmin = aster"),
            ("Caddyfile", "tls {\n  dns duckdns aster\n}\nbasicauth {\n  me aster\n}"),
        ] {
            assert!(!shown(name, text).contains("aster"), "{name}");
        }
        assert_eq!(shown("a.yaml", "password: aster\nport: 80"), "<hidden>\nport: 80");
        let nginx = "location / { proxy_pass http://notes:80; }";
        assert_eq!(shown("a.conf", nginx), nginx);
    }

    #[test]
    fn the_rest_of_a_file_is_shown_as_it_was_written() {
        let text = "services:\r\n  auth:\r\n    image: tulip@sha256:0123456789abcdef0123456789abcdef\r\n    secrets:\r\n      - db\r\n    \
                    environment:\r\n      PASSWORD: ${DB_PASSWORD}\r\n      PASSWORD_FILE: /run/secrets/db\r\n      LEVEL: débug\r\n    \
                    volumes:\r\n      - ./key:/srv/tulip\r\n";
        assert_eq!(shown(FileKind::Compose, text), text);
    }
}
