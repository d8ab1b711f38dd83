//! `hedgerow map`.

use hedgerow::control::schema::messaging::{MapEntry, MapWritten};
use hedgerow::orders::Millis;
use hedgerow_core::words::plain::clean;
use hyper::Request;
use hyper::http::request;

use super::{content, print_json, read_value, show};
use crate::base::client::segment;
use crate::base::context::{Context, print};
use crate::base::exit::Outcome;

/// The commands of `hedgerow map`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum MapCommand {
    /// Print the value of a key. With `-o json`, also its version.
    Get {
        #[command(flatten)]
        key: Key,
        /// If the mesh does not answer, print the last value that this board knows.
        #[arg(long)]
        stale: bool,
    },
    /// Set a key.
    Put {
        #[command(flatten)]
        key: Key,
        /// The value as JSON, or `-` for standard input.
        #[arg(allow_negative_numbers = true)]
        value: String,
        /// Only if the key has this version. 0: only if it is absent.
        #[arg(long, value_name = "VERSION")]
        if_version: Option<u64>,
        /// Remove the key after this time, such as 30s, unless it is set again.
        #[arg(long, value_name = "TIME", value_parser = lifetime)]
        ttl: Option<Millis>,
    },
    /// Remove a key.
    Rm {
        #[command(flatten)]
        key: Key,
        /// Only if the key has this version.
        #[arg(long, value_name = "VERSION")]
        if_version: Option<u64>,
    },
    /// List the keys of a map, with their values.
    Ls {
        /// The name of the map.
        map: String,
        /// Only the keys that begin with this text.
        prefix: Option<String>,
        /// Also show each change.
        #[arg(short, long)]
        follow: bool,
    },
}

/// One key of one map.
#[derive(clap::Args, Debug)]
pub(crate) struct Key {
    /// The name of the map.
    map: String,
    /// The key.
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key: String,
}

/// Runs one of the commands.
///
/// # Errors
/// No agent answers, the key is absent, or it has another version.
pub(crate) async fn run(context: &Context, command: MapCommand) -> Outcome {
    match command {
        MapCommand::Get { key, stale } => get(context, &key, stale).await,
        MapCommand::Put { key, value, if_version, ttl } => {
            let path = key.path(&[("version", if_version), ("ttl_ms", ttl.map(|it| it.0.into()))]);
            write(context, Request::put(path), read_value(value)?).await
        }
        MapCommand::Rm { key, if_version } => {
            write(context, Request::delete(key.path(&[("version", if_version)])), Vec::new()).await
        }
        MapCommand::Ls { map, prefix, follow } => {
            let (map, prefix) = (segment(&map), segment(&prefix.unwrap_or_default()));
            let head = Request::get(format!("/v1/maps/{map}?prefix={prefix}&follow={follow}"));
            if follow { watch(context, head).await } else { list(context, head).await }
        }
    }
}

fn lifetime(text: &str) -> Result<Millis, String> {
    match text.parse::<Millis>() {
        Ok(Millis(0)) => Err("leave `--ttl` out for a key that never expires".to_owned()),
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

async fn get(context: &Context, key: &Key, allows_stale: bool) -> Outcome {
    let head = Request::get(format!("{}stale={allows_stale}", key.path(&[])));
    let entry: MapEntry = context.client().call(head, Vec::new()).await?;
    if entry.stale {
        context.note("The mesh does not answer, so this is the last value that this board knows.");
    }
    show(context, &entry, |entry| content(entry.value.as_ref(), None))
}

async fn write(context: &Context, head: request::Builder, body: Vec<u8>) -> Outcome {
    let written: MapWritten = context.client().call(head, body).await?;
    if context.json { print_json(&written) } else { Ok(()) }
}

async fn list(context: &Context, head: request::Builder) -> Outcome {
    let entries: Vec<MapEntry> = context.client().call(head, Vec::new()).await?;
    if context.json {
        return print_json(&entries);
    }
    entries.iter().try_for_each(|entry| print(&line(entry)))
}

async fn watch(context: &Context, head: request::Builder) -> Outcome {
    let mut events = context.client().events(head).await?;
    loop {
        let event = events.next().await?;
        if matches!(&*event.name, "put" | "remove") {
            show(context, &event.parse()?, line)?;
        }
    }
}

fn line(entry: &MapEntry) -> String {
    let is_plain =
        !entry.key.is_empty() && !entry.key.contains([' ', '"']) && clean(&entry.key) == entry.key;
    let key = if is_plain { entry.key.clone() } else { format!("{:?}", entry.key) };
    match &entry.value {
        Some(value) => format!("{key} {}", content(Some(value), None)),
        None => format!("{key} removed"),
    }
}

impl Key {
    /// Its path, with those of the parameters that have a value.
    fn path(&self, parameters: &[(&str, Option<u64>)]) -> String {
        let given = parameters.iter().filter_map(|(name, it)| Some(format!("{name}={}", (*it)?)));
        let query = Vec::from_iter(given).join("&");
        format!("/v1/maps/{}/{}?{query}", segment(&self.map), segment(&self.key))
    }
}
