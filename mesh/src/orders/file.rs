//! Reads the service file (TOML) into a specification. Every error names its place in the file.
//!
//! An unknown key is an error, because a key with a typo would have no effect otherwise. Keys that are
//! planned but not supported are refused by name for the same reason.

mod access;
pub(super) mod compose;
mod health;
pub(super) mod image;
mod job;
mod placement;
pub(super) mod replicate;
mod routing;
mod scaling;

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::ops::Range;
use std::path::Path;

use hedgerow_copies::kept::undo_list;
use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::base::extensions::Extensions;
use hedgerow_core::service::address::{FLOATING_MAX, FloatingAddress};
use hedgerow_core::service::networks::{NETWORKS_MAX, USES_MAX};
use hedgerow_core::service::spec::{
    ABOUT_BYTES_MAX, COMMAND_WORDS_MAX, DISK, KeepStates, Later, Limits, OnIsolation, PORTS_MAX,
    Port, Publish, Restart, ServiceSpec, SpecError, THIRD_COPY, USER_BYTES_MAX, Word,
};
use hedgerow_core::trust::record::{Class, LABELS_MAX, Name};
use serde::{Deserialize, Deserializer, de};
use toml::Spanned;

use self::access::{Network, Used};
use self::health::HealthTable;
use self::image::Keep;
use self::placement::{Keys, ReserveTable};
use self::replicate::ReplicateTable;
use super::Error;
use super::amount::{Bytes, DrillEvery, Millis};
use super::secrets::Secrets;
use super::syntax::{Mistake, nearest, read_text};

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct File {
    name: Spanned<Name>,
    command: Option<Spanned<List<Word, COMMAND_WORDS_MAX>>>,
    image: Option<Spanned<String>>,
    #[serde(default)]
    volumes: Vec<String>,
    #[serde(default)]
    keep: Keep,
    messaging: Option<Spanned<image::Messaging>>,
    state: Option<Spanned<Text<255>>>,
    disk: Option<MountPoint>,
    everywhere: Option<Spanned<bool>>,
    #[serde(default)]
    on_isolation: Isolation,
    #[serde(default)]
    port: List<Spanned<PortEntry>, PORTS_MAX>,
    replicate: Option<Spanned<ReplicateTable>>,
    #[serde(default)]
    place: Place,
    #[serde(default)]
    restart: RestartTable,
    #[serde(default)]
    limits: LimitsTable,
    env: Option<Spanned<BTreeMap<Name, String>>>,
    drill: Option<DrillEvery>,
    update: Option<UpdateBy>,
    secrets: Option<Spanned<Secrets>>,
    #[serde(default)]
    about: Text<ABOUT_BYTES_MAX>,
    keep_states: Option<Spanned<KeepStatesTable>>,
    #[serde(default)]
    user: Account,
    #[serde(default)]
    group: Account,
    address: Option<Spanned<Addresses>>,
    health: Option<Spanned<HealthTable>>,
    replicas: Option<Spanned<u64>>,
    shards: Option<Spanned<u64>>,
    scale: Option<Spanned<scaling::ScaleTable>>,
    reserve: Option<ReserveTable>,
    #[serde(default)]
    heavy: bool,
    spare: Option<Spanned<u64>>,
    route: Option<Spanned<routing::RouteTable>>,
    networks: Option<Spanned<List<Network, NETWORKS_MAX>>>,
    uses: Option<Spanned<List<Used, USES_MAX>>>,
    schedule: Option<Spanned<String>>,
    time_zone: Option<Spanned<String>>,
    timeout: Option<Spanned<Millis>>,
    reads: Option<Spanned<BTreeMap<String, String>>>,
    reads_all: Option<Spanned<bool>>,
    #[serde(default, rename = "bundle", deserialize_with = "no_bundle")]
    _bundle: (),
}

/// A user or a group, by name or number.
#[derive(Debug, Default)]
struct Account(Text<USER_BYTES_MAX>);

impl<'de> Deserialize<'de> for Account {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum RawValue {
            Number(u32),
            Name(String),
        }
        let wrong = "a user or group is a name or a number, such as \"mosquitto\" or 1000";
        let name = match RawValue::deserialize(from).map_err(|_| de::Error::custom(wrong))? {
            RawValue::Number(number) => number.to_string(),
            RawValue::Name(name) => name,
        };
        if name.is_empty() || name.contains(|c: char| c.is_control() || ":/".contains(c)) {
            return Err(de::Error::custom(wrong));
        }
        Text::try_from(name.as_str()).map(Self).map_err(de::Error::custom)
    }
}

/// The path at which each board has a disk mounted, in one spelling.
#[derive(Debug)]
struct MountPoint(String);

impl<'de> Deserialize<'de> for MountPoint {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = Text::<255>::deserialize(from)?;
        let names = Vec::from_iter(text.split('/').filter(|name| !matches!(*name, "" | ".")));
        let is_plain = !names.contains(&"..") && !text.contains(char::is_control);
        if !text.starts_with('/') || names.is_empty() || !is_plain {
            let wrong = "`disk` is the path at which each board has that disk mounted, such as \"/mnt/usb\"";
            return Err(de::Error::custom(wrong));
        }
        Ok(Self(format!("/{}", names.join("/"))))
    }
}

/// One floating address, or a list of them.
#[derive(Debug, Default)]
struct Addresses(List<FloatingAddress, FLOATING_MAX>);

impl<'de> Deserialize<'de> for Addresses {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum RawValue {
            One(String),
            Several(Vec<String>),
        }
        let wrong = "an address is a text such as \"192.168.1.50/24\", and several are a list of such texts";
        let texts = match RawValue::deserialize(from).map_err(|_| de::Error::custom(wrong))? {
            RawValue::One(text) => vec![text],
            RawValue::Several(texts) => texts,
        };
        let addresses: Result<Vec<_>, _> = texts.iter().map(|text| text.parse()).collect();
        let addresses = List::try_from(addresses.map_err(de::Error::custom)?);
        let too_many = |_| format!("a service has at most {FLOATING_MAX} addresses");
        addresses.map(Self).map_err(|over| de::Error::custom(too_many(over)))
    }
}

#[derive(Deserialize, Debug, Default)]
#[serde(rename_all = "kebab-case")]
enum Isolation {
    #[default]
    Fence,
    KeepRunning,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct PortEntry {
    name: Name,
    #[serde(default)]
    port: u16,
    publish: Option<u16>,
    #[serde(default)]
    loopback: bool,
    #[serde(default)]
    proxy_protocol: bool,
    #[serde(default)]
    protocol: routing::Protocol,
    concurrency: Option<NonZeroU16>,
}

#[derive(Deserialize, Debug, Default)]
#[serde(deny_unknown_fields, expecting = "keys such as `class` and `labels`")]
struct Place {
    #[serde(default)]
    class: List<Class, 3>,
    #[serde(default)]
    labels: BTreeMap<Name, Name>,
    near: Option<Spanned<String>>,
    #[serde(default)]
    constraints: Vec<Spanned<String>>,
}

#[derive(Deserialize, Debug, Default)]
#[serde(deny_unknown_fields, expecting = "keys such as `max` and `within`")]
struct RestartTable {
    max: Option<u16>,
    within: Option<Millis>,
}

#[derive(Deserialize, Debug, Default)]
#[serde(deny_unknown_fields, expecting = "keys such as `memory` and `pids`")]
struct LimitsTable {
    memory: Option<Bytes>,
    pids: Option<u32>,
}

#[derive(Deserialize, Debug, Default, Clone, Copy)]
#[serde(deny_unknown_fields, default, expecting = "keys such as `hourly` and `daily`")]
struct KeepStatesTable {
    hourly: Option<u16>,
    daily: Option<u16>,
    update_days: Option<u16>,
}

impl KeepStatesTable {
    fn counts(self) -> KeepStates {
        KeepStates { hourly: self.hourly.unwrap_or(0), daily: self.daily.unwrap_or(0) }
    }

    /// The keys that `KeepStates` lacks.
    fn extensions(self) -> Extensions {
        let days = self.update_days.filter(|days| *days != undo_list::DAYS_DEFAULT);
        let mut all = Extensions::default();
        all.set(undo_list::DAYS_TAG, days.map(|days| days.to_le_bytes().into()))
            .expect("two bytes fit");
        let is_off = self.hourly.or(self.daily).is_some() && self.counts() == KeepStates::default();
        all.set(hedgerow_core::service::spec::NO_HISTORY, is_off.then(Vec::new))
            .expect("it is empty");
        all
    }
}

fn no_bundle<'de, D: Deserializer<'de>>(_: D) -> Result<(), D::Error> {
    Err(de::Error::custom("`bundle` is not supported yet: give a `command`"))
}

/// How a running service gets a changed file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum UpdateBy {
    /// Its board starts it again.
    Restart,
    /// Its standby tries the new version, or else its own board. If that fails, the old version continues from the same state.
    Move,
}

/// A service file without mistakes. Its images have no digests yet.
#[derive(Debug)]
#[non_exhaustive]
pub struct ServiceFile {
    /// The service.
    pub spec: ServiceSpec,
    /// Whether the service runs on every board that fits.
    pub is_everywhere: bool,
    pub(super) secrets: Secrets,
    pub(super) text: String,
}

impl ServiceFile {
    /// Reads a service file. The path `-` stands for standard input.
    ///
    /// # Errors
    /// The file is wrong. The message has the file, line and column, and says what to write instead.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let (file, text) = read_text(path)?;
        Self::of_text(file, &text)
    }

    pub(super) fn of_text(file: String, text: &str) -> Result<Self, Error> {
        parse(text).map_err(|mistake| Error::ServiceFile { file, mistake })
    }
}

fn parse(text: &str) -> Result<ServiceFile, Mistake> {
    let mut file: File = toml::from_str(text).map_err(|error| hinted(Mistake::of(text, error)))?;
    let at = |(span, message): (Range<usize>, String)| Mistake::at(text, span.start, message);

    let wrong = wrong_port(&file).or_else(|| wrong_env(&file)).or_else(|| replicate::wrong(&file));
    if let Some(wrong) = wrong.or_else(|| routing::wrong(&file, false)) {
        return Err(at(wrong));
    }
    let command = file.command.as_ref().map(Spanned::span).unwrap_or_default();
    if let Some(message) = unknown_port(&file) {
        return Err(at((command, message)));
    }
    let (image, keys) = (file.image.clone(), Keys::of(&file));
    if let Some(wrong) = wrong_kind(&file).or_else(|| wrong_everywhere(&file, &keys)) {
        return Err(at(wrong));
    }

    let (volumes, keep) = (file.volumes.clone(), file.keep);
    let rights = file.messaging.take().map(|it| it.into_inner().0).unwrap_or_default();
    let mut placement = keys.placement(Default::default()).map_err(at)?;
    let scaling = scaling::of(&file, &mut placement).map_err(at)?;
    let job = job::of(&file).map_err(at)?;
    let spans = Spans::new(&file, keys);

    let is_everywhere = file.everywhere.as_ref().is_some_and(|it| *it.get_ref());
    let secrets = file.secrets.take().map(Spanned::into_inner).unwrap_or_default();
    let env = file.env.take().unwrap_or(Spanned::new(0..0, BTreeMap::new()));
    let mut spec = specification(file).map_err(|error| at((0..0, error.to_string())))?;
    (spec.later.placement, spec.later.job, spec.later.scaling) = (placement, job, scaling);
    if let Some(image) = image {
        image::containerize(&mut spec, image.get_ref(), env.get_ref(), &volumes, keep, rights)
            .map_err(|error| at((image.span(), error.to_string())))?;
    } else {
        for (name, value) in env.get_ref() {
            spec.set_variable(name, value).map_err(|error| at((env.span(), error.to_string())))?;
        }
    }

    match spec.check() {
        Ok(()) => Ok(ServiceFile { spec, is_everywhere, secrets, text: text.to_owned() }),
        Err(error) => Err(at((spans.of(&error), error.to_string()))),
    }
}

/// Improves an error message: explains how ports are written, and hides keys that are only planned.
fn hinted(mut mistake: Mistake) -> Mistake {
    let message = &mut mistake.message;
    *message = message.replace(", `bundle`", "");
    if message.contains("invalid type") && message.contains("`port") {
        message.push_str(". Write it as in port = [{ name = \"http\", port = 8080 }]");
    }
    mistake
}

/// A table with more entries than a specification can have.
#[derive(Debug, thiserror::Error)]
enum TooMany {
    #[error("{0} labels in `place`; {LABELS_MAX} at most")]
    Labels(usize),
}

/// The source positions of keys that are checked only together with the whole specification.
struct Spans {
    name: Range<usize>,
    command: Range<usize>,
    state: Range<usize>,
    replicate: Range<usize>,
    keep_states: Range<usize>,
    /// The first port that is published.
    port: Range<usize>,
    address: Range<usize>,
    health: Range<usize>,
    scale: Range<usize>,
    placement: Keys,
    job: job::Spans,
}

impl Spans {
    fn new(file: &File, placement: Keys) -> Self {
        let published = file.port.iter().find(|entry| entry.get_ref().publish.is_some());
        Self {
            placement,
            job: job::Spans::of(file),
            name: file.name.span(),
            command: file.command.as_ref().map(Spanned::span).unwrap_or_default(),
            state: file.state.as_ref().map(Spanned::span).unwrap_or_default(),
            replicate: file.replicate.as_ref().map(Spanned::span).unwrap_or_default(),
            keep_states: file.keep_states.as_ref().map(Spanned::span).unwrap_or_default(),
            port: published.map(Spanned::span).unwrap_or_default(),
            address: file.address.as_ref().map(Spanned::span).unwrap_or_default(),
            health: file.health.as_ref().map(Spanned::span).unwrap_or_default(),
            scale: file.scale.as_ref().map(Spanned::span).unwrap_or_default(),
        }
    }

    fn of(&self, error: &SpecError) -> Range<usize> {
        match error {
            SpecError::Name(_) => self.name.clone(),
            SpecError::NoCommand => self.command.clone(),
            SpecError::State(_) => self.state.clone(),
            SpecError::KeepRunningCommit
            | SpecError::EngineOfNothing
            | SpecError::LogOfNothing
            | SpecError::CommitAndFsync => self.replicate.clone(),
            SpecError::History(_) | SpecError::HistoryOfNothing => self.keep_states.clone(),
            SpecError::PublishOwn(_) | SpecError::PublishTwice(_) => self.port.clone(),
            SpecError::Address(_) | SpecError::AddressTwice(_) => self.address.clone(),
            SpecError::Health(_) => self.health.clone(),
            SpecError::Scaling(_) => self.scale.clone(),
            SpecError::Placement(error) => {
                let own = Some(self.placement.span_of(error)).filter(|span| !span.is_empty());
                own.unwrap_or(self.scale.clone())
            }
            SpecError::Job(error) => self.job.of_error(error),
            _ => 0..0,
        }
    }
}

fn specification(file: File) -> Result<ServiceSpec, TooMany> {
    let has_third_copy = file.replicate.as_ref().is_some_and(|it| it.get_ref().has_third_copy());
    let (access, routing) = (access::of(&file), routing::of(&file));
    let log = replicate::log(&file);
    let replicate = file.replicate.map(Spanned::into_inner).unwrap_or_default();
    let labels: Vec<_> = file.place.labels.into_iter().collect();
    let millis = |time: Option<Millis>, default| time.map_or(default, |time| time.0);
    let published = file.port.iter().filter_map(|entry| {
        let PortEntry { name, publish, .. } = entry.get_ref();
        Some(Publish { name: name.clone(), port: (*publish)? })
    });
    let publish = List::capped(published);
    let kept = file.keep_states.map(Spanned::into_inner).unwrap_or_default();
    let mut extensions = kept.extensions();
    extensions.set(DISK, file.disk.map(|disk| disk.0.into_bytes())).expect("a short path fits");
    extensions.set(THIRD_COPY, has_third_copy.then(Vec::new)).expect("it has no bytes");
    Ok(ServiceSpec {
        name: file.name.into_inner(),
        command: file.command.map(Spanned::into_inner).unwrap_or_default(),
        state: file.state.map(Spanned::into_inner),
        on_isolation: match file.on_isolation {
            Isolation::Fence => OnIsolation::Fence,
            Isolation::KeepRunning => OnIsolation::KeepRunning,
        },
        ports: List::capped(file.port.into_iter().map(|entry| {
            let PortEntry { name, port, .. } = entry.into_inner();
            Port { name, port }
        })),
        replicate: replicate.copies(),
        classes: file.place.class,
        labels: List::try_from(labels).map_err(|over| TooMany::Labels(over.len))?,
        restart: Restart {
            max: file.restart.max.unwrap_or(3),
            within_ms: millis(file.restart.within, 60_000),
        },
        limits: Limits {
            memory_bytes: file.limits.memory.map_or(0, |memory| memory.0),
            pids: file.limits.pids.unwrap_or(0),
        },
        env: List::new(),
        later: Later {
            about: file.about,
            keep_states: kept.counts(),
            user: file.user.0,
            group: file.group.0,
            engine: replicate.engine(),
            publish,
            addresses: file.address.map(|it| it.into_inner().0).unwrap_or_default(),
            containers: Text::default(),
            health: file.health.map(|it| it.into_inner().0).unwrap_or_default(),
            secrets: None,
            update_by_move: file.update == Some(UpdateBy::Move),
            placement: Default::default(),
            access,
            job: None,
            routing,
            log,
            scaling: None,
            drill_ms: file.drill.map(|every| every.0),
            extensions,
        },
    })
}

/// Keys that do not fit a process, or a container.
fn wrong_kind(file: &File) -> Option<(Range<usize>, String)> {
    match (&file.image, &file.state) {
        (None, _) if file.command.is_none() => {
            Some((0..0, "missing field `command`, or `image` for a container".to_owned()))
        }
        (None, _) if !file.volumes.is_empty() || file.keep != Keep::default() => {
            Some((0..0, "`volumes` and `keep` belong to containers: name an `image`".to_owned()))
        }
        (None, _) if let Some(key) = &file.messaging => {
            let message = "`messaging` belongs to containers: a process may use all names, on the socket `api.sock`";
            Some((key.span(), message.to_owned()))
        }
        (None, None) if file.disk.is_some() => {
            Some((0..0, "`disk` is for the data of a service: name its `state` folder".to_owned()))
        }
        (Some(_), Some(state)) => {
            let message = "a container has no `state`: name what is copied in `volumes`";
            Some((state.span(), message.to_owned()))
        }
        _ => access::wrong(file),
    }
}

fn wrong_everywhere(file: &File, placement: &Keys) -> Option<(Range<usize>, String)> {
    let everywhere = file.everywhere.as_ref().filter(|it| *it.get_ref())?;
    let keys = [
        ("`state`", file.state.is_some()),
        ("`disk`", file.disk.is_some()),
        (
            "`volumes` but paths of the board",
            file.volumes.iter().any(|it| !it.starts_with('/') || !it.contains(':')),
        ),
        ("`keep`", file.keep != Keep::default()),
        ("`replicate`", file.replicate.is_some()),
        ("`schedule`", file.schedule.is_some()),
        ("`scale`", file.scale.is_some()),
        ("`drill`", file.drill.is_some()),
        ("`update`", file.update.is_some()),
        ("`address`", file.address.is_some()),
        ("`secrets`", file.secrets.is_some()),
    ];
    let key = keys.iter().find(|(_, is_given)| *is_given).map(|(key, _)| (*key).to_owned());
    let key = key.or_else(|| Some(format!("`{}`", placement.values.needs_master()?)))?;
    Some((
        everywhere.span(),
        format!("a service that runs everywhere has no {key}: remove one of the two keys"),
    ))
}

fn wrong_port(file: &File) -> Option<(Range<usize>, String)> {
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let fits = |name: &str| name.starts_with(plain) && name.chars().all(|c| plain(c) || c == '_');
    file.port.iter().enumerate().find_map(|(number, entry)| {
        let name = &entry.get_ref().name;
        let message = if !fits(name) {
            format!("`{name}` cannot be a port's name: use lower-case letters, digits and `_`")
        } else if file.port.iter().take(number).any(|other| other.get_ref().name == *name) {
            format!("two ports are called `{name}`")
        } else {
            return None;
        };
        Some((entry.span(), message))
    })
}

fn wrong_env(file: &File) -> Option<(Range<usize>, String)> {
    let reserved = |name: &str| name.starts_with("HEDGEROW_") || name.starts_with("PORT_");
    let wrong = |name: &&Name| name.is_empty() || name.contains('=') || reserved(name);
    let env =
        file.env.as_ref().and_then(|it| Some(("env", it.span(), it.get_ref().keys().find(wrong)?)));
    let secrets = file.secrets.as_ref();
    let secret =
        secrets.and_then(|it| Some(("secrets", it.span(), it.get_ref().names().find(wrong)?)));
    let (key, span, name) = env.or(secret)?;
    Some((
        span,
        format!("`{name}` cannot be set in `{key}`: HEDGEROW_… and PORT_… are Hedgerow's own"),
    ))
}

/// A `${PORT_…}` in the command for which the file has no port.
fn unknown_port(file: &File) -> Option<String> {
    let known: Vec<String> = file
        .port
        .iter()
        .map(|entry| format!("PORT_{}", entry.get_ref().name.to_ascii_uppercase()))
        .collect();
    let words = file.command.iter().flat_map(|command| command.get_ref());
    let named = words
        .flat_map(|word| word.split("${").skip(1))
        .filter_map(|rest| rest.split_once('}').map(|(name, _)| name));
    let unknown = named
        .filter(|name| name.starts_with("PORT_"))
        .find(|name| !known.iter().any(|port| port == name))?;
    let hint = nearest(unknown, known.iter().map(String::as_str))
        .map_or(String::new(), |near| format!("; did you mean ${{{near}}}?"));
    Some(format!("the command names ${{{unknown}}}, but no `port` has that name{hint}"))
}

#[cfg(test)]
mod tests;
