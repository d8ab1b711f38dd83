//! `hedgerow bundle`: one archive for support.
//!
//! The archive has only the parts that are named here; no folder is copied. All parts are collected first, because one
//! part may reveal a secret that must be removed from another. A part that fails is named in `README.txt` and skipped.

mod secrets;

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use hedgerow::control::schema::{ExtendedVersion, InstanceView};
use hedgerow::orders::Hider;
use hedgerow_sys::clock::unix_now;
use serde::Serialize;
use serde_json::Value;

use self::secrets::Secrets;
use crate::base::context::Context;
use crate::base::exit::{self, Exit, Failure, Outcome};
use crate::base::names::ShortName;
use crate::base::{settings, text};
use crate::commands::doctor;
use crate::operations::revisions;
use crate::operations::service::logs::last_lines;

/// The parts that are the answer of `/v1/NAME`.
const ROUTES: [&str; 9] = [
    "version",
    "status",
    "nodes",
    "instances",
    "details",
    "telemetry",
    "routes",
    "updates",
    "alerts",
];
/// The maximum number of lines of each log.
const LOG_LINES_MAX: usize = 1000;
/// The size limit for all logs together, because the archive is built in memory.
const LOGS_BYTES_MAX: usize = 32 << 20;
const EVENTS_MAX: usize = 10_000;
/// The most that is read of a file in the data folder.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The events of earlier runs in the data folder.
const EVENTS_FILE: &str = ".hedgerow-events";

#[derive(clap::Args, Debug)]
pub(crate) struct BundleArgs {
    /// The new archive [default: hedgerow-bundle-TIME.tar.gz].
    file: Option<PathBuf>,
    /// Add the last 1000 lines of each service. They may have personal data, and secrets that Hedgerow does not know.
    #[arg(long)]
    logs: bool,
}

#[derive(Default)]
struct Bundle {
    parts: Vec<(String, Content)>,
    missing: Vec<Missing>,
    secrets: Secrets,
}

enum Content {
    Json(Value),
    Text(String),
}

#[derive(Serialize)]
struct Missing {
    part: String,
    why: String,
}

/// The answer of the command.
#[derive(Serialize)]
struct Written {
    file: PathBuf,
    parts: Vec<String>,
    missing: Vec<Missing>,
}

/// Writes the archive.
///
/// # Errors
/// The file exists, or cannot be written.
pub(crate) async fn bundle(context: &Context, args: BundleArgs) -> Outcome {
    let time = jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S");
    let path = args.file.unwrap_or_else(|| format!("hedgerow-bundle-{time}.tar.gz").into());
    let mut bundle = Bundle::default();
    bundle.add("program.json", json(&program(context)));
    let services = bundle.ask_board(context).await;
    bundle.add("doctor.json", doctor::run_checks(context).await.and_then(|lines| json(&lines)));
    if !context.is_client() {
        let settings = read(&context.home.join(settings::FILE));
        let shown = settings.and_then(|text| bundle.secrets.of_settings(&text));
        bundle.add(settings::FILE, shown.map(Content::Text));
    }
    for service in services {
        bundle.add_service(context, &service, args.logs).await;
    }
    let write_error =
        |error: io::Error| Failure::failed(format!("cannot write {}: {error}", path.display()));
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
    if let Err(error) = bundle.write(file.map_err(write_error)?) {
        let _ = fs::remove_file(&path);
        return Err(write_error(error));
    }
    let parts = bundle.parts.into_iter().map(|(name, _)| name).collect();
    context.show(&Written { file: path, parts, missing: bundle.missing }, |it| {
        let lacks = match it.missing.len() {
            0 => String::new(),
            count => format!(" It lacks {count} more; its README.txt says why."),
        };
        let (file, count) = (it.file.display(), it.parts.len());
        text::wrap(&format!("{file} has {count} parts.{lacks} Read it before you pass it on."), 2)
    })
}

impl Bundle {
    fn add(&mut self, part: &str, content: Outcome<Content>) {
        match content {
            Ok(content) => self.parts.push((part.to_owned(), content)),
            Err(failure) => {
                self.missing.push(Missing { part: part.to_owned(), why: failure.message })
            }
        }
    }

    /// Adds the answers of the board, and returns the names of the services.
    async fn ask_board(&mut self, context: &Context) -> BTreeSet<String> {
        let (client, mut services, mut connect_error) = (context.client(), None, None::<String>);
        for route in ROUTES {
            // Each request to a board that hangs would take long.
            let answer: Outcome<Value> = match &connect_error {
                Some(why) => Err(Failure::failed(why)),
                None => client.get(&format!("/v1/{route}")).await,
            };
            match &answer {
                Err(failure) if failure.exit == Exit::NoDaemon => {
                    connect_error = Some(failure.message.clone())
                }
                Ok(all) if route == "instances" => {
                    let all: Vec<InstanceView> =
                        serde_json::from_value(all.clone()).unwrap_or_default();
                    services = Some(all.iter().map(|it| it.service().to_owned()).collect());
                }
                _ => {}
            }
            self.add(&format!("{route}.json"), answer.map(Content::Json));
        }
        let lines = match connect_error {
            None => live_events(context).await,
            Some(why) if context.is_client() => Err(Failure::failed(why)),
            Some(_) => {
                read(&context.home.join(EVENTS_FILE)).map(|it| it.lines().map(Into::into).collect())
            }
        };
        self.add("events.json", lines.map(|lines| events(&lines)));
        services.unwrap_or_else(|| services_in_folder(context))
    }

    async fn add_service(&mut self, context: &Context, service: &str, with_logs: bool) {
        // The name comes from a board, and becomes part of a path.
        let Some(name) = service.parse::<ShortName>().ok().filter(|_| !service.starts_with('.'))
        else {
            return;
        };
        let all = context.orders().revisions_for_logs(&name.to_name()).await.map_err(Failure::from);
        for hider in all.iter().flatten().map(Hider::of) {
            self.secrets.add(hider.secrets().iter().map(String::as_str));
        }
        // Values such as `postgres` are hidden only in revisions and logs. The other parts never quote an environment.
        let mut hiders: Vec<Hider> = all.iter().flatten().map(Hider::strict).collect();
        let mut variables = Secrets::default();
        variables.add(hiders.iter().flat_map(Hider::secrets).map(String::as_str));
        let shown =
            all.map(|all| all.iter().rev().map(revisions::without_secrets).collect::<Vec<_>>());
        self.add(
            &format!("services/{name}/revisions.txt"),
            shown.map(|it| Content::Text(it.join("\n"))),
        );
        if !with_logs {
            return;
        }
        let texts = self.parts.iter().filter_map(|(_, it)| match it {
            Content::Text(text) => Some(text.len()),
            Content::Json(_) => None,
        });
        let lines = match (texts.sum::<usize>() < LOGS_BYTES_MAX, service.parse()) {
            (true, Ok(target)) => last_lines(context, &target, LOG_LINES_MAX).await,
            (true, Err(why)) => Err(Failure::failed(why)),
            (false, _) => Err(Failure::failed("the archive has reached its size limit for logs")),
        };
        if hiders.is_empty() {
            hiders.push(Hider::default());
            if lines.is_ok() {
                context.note(&format!(
                    "The secrets of {name} are unknown here, so its log may have them. Read it first."
                ));
            }
        }
        let hide = |line: String| {
            variables.hide(&hiders.iter().fold(line, |line, hider| hider.line(&line))) + "\n"
        };
        let log = lines.map(|lines| Content::Text(lines.into_iter().map(hide).collect()));
        self.add(&format!("services/{name}/log.txt"), log);
    }

    fn write(&self, file: File) -> io::Result<()> {
        let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
        let readme = ("README.txt".to_owned(), Content::Text(self.readme()));
        for (name, content) in [&readme].into_iter().chain(&self.parts) {
            let text = match content {
                Content::Text(text) => self.secrets.hide(text),
                Content::Json(value) => format!("{:#}\n", self.secrets.hide_in(value)),
            };
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_mode(0o600);
            header.set_mtime(unix_now());
            archive.append_data(&mut header, format!("hedgerow-bundle/{name}"), text.as_bytes())?;
        }
        archive.into_inner()?.finish()?.sync_all()
    }

    fn readme(&self) -> String {
        let head = "Made by `hedgerow bundle`. Keys and tickets are left out. Known secrets and addresses\n\
                    of webhooks are replaced by <hidden>. Names and IP addresses of boards are not.\n\
                    Comments and logs of services may have other secrets: read them first.\n\n";
        let parts = self.parts.iter().map(|(name, _)| format!("{name}\n"));
        let missing = self.missing.iter().map(|it| format!("MISSING {}: {}\n", it.part, it.why));
        [head.to_owned()].into_iter().chain(parts).chain(missing).collect()
    }
}

/// This program, and the computer that it runs on.
fn program(context: &Context) -> Value {
    let system = rustix::system::uname();
    let release = read(Path::new("/etc/os-release")).unwrap_or_default();
    let name = release.lines().find_map(|line| line.strip_prefix("PRETTY_NAME="));
    serde_json::json!({
        "program": ExtendedVersion::of_this(),
        "client": context.is_client(),
        "kernel": system.release().to_string_lossy(),
        "system": name.map(|it| it.trim_matches('"')),
        "at": unix_now(),
    })
}

async fn live_events(context: &Context) -> Outcome<Vec<String>> {
    let (mut stream, mut lines) =
        (context.client().stream("/v1/events?topics=false").await?, Vec::new());
    while let Some(line) = stream.next().await?.filter(|_| lines.len() < EVENTS_MAX) {
        lines.push(line);
    }
    Ok(lines)
}

/// The messages on topics belong to the applications, and are left out.
fn events(lines: &[String]) -> Content {
    let all = lines.iter().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    Content::Json(all.filter(|it| it["event"] != "topic").collect())
}

/// The services that have run on this board: each has a folder `run/NAME.ORDINAL`.
fn services_in_folder(context: &Context) -> BTreeSet<String> {
    let entries = fs::read_dir(context.home.join("run")).into_iter().flatten().flatten();
    let service = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let (service, ordinal) = name.rsplit_once('.')?;
        ordinal.parse::<u16>().ok().map(|_| service.to_owned())
    };
    entries.filter_map(service).collect()
}

fn read(path: &Path) -> Outcome<String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map_err(|error| exit::fault("read", path, &error))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn json(value: &impl Serialize) -> Outcome<Content> {
    serde_json::to_value(value)
        .map(Content::Json)
        .map_err(|error| Failure::failed(error.to_string()))
}
