//! The settings of a board. Flags come before the environment, `hedgerow.toml` and the defaults.
//!
//! clap merges flags and environment. The file and all its keys are optional. An unknown key is an error,
//! because a key with a typo would have no effect otherwise. Only wrong alerts and thresholds are [skipped](lenient).

pub(crate) mod alerts;
pub(crate) mod announce;
pub(crate) mod api;
pub(crate) mod flags;
mod lenient;
pub(crate) mod power;
pub(crate) mod preset;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::{NonZeroU16, NonZeroU64};
use std::path::{Path, PathBuf};
use std::{fs, io};

use hedgerow::net::remote::Access;
use hedgerow::net::{Hardware, Home, NatSettings, Settings, write_durably};
use hedgerow::orders::{Bytes, Mistake, Registries, decode};
use hedgerow_core::base::bounded::List;
use hedgerow_core::interface::config::MembershipTiming;
use hedgerow_core::trust::record::LABELS_MAX;
use hedgerow_core::trust::ticket::Ticket;
use serde::Deserialize;

use self::alerts::{AlertSettings, Limits, Targets};
use self::flags::UpArgs;
use self::power::Power;
use crate::base::exit::{self, Exit, Failure, Outcome};
use crate::base::names::{ClassName, PresetName, ShortName};

/// The file's name in the data folder.
pub(crate) const FILE: &str = "hedgerow.toml";
/// The default addresses to listen on.
pub(crate) const LISTEN: [&str; 4] = [
    "/ip4/0.0.0.0/udp/4711/quic-v1",
    "/ip4/0.0.0.0/tcp/4711",
    "/ip6/::/udp/4711/quic-v1",
    "/ip6/::/tcp/4711",
];

/// The file that `init` and `join` write if there is none.
pub(crate) const TEMPLATE: &str = r#"# The settings of this board. Every line is optional. The lines that are
# commented out show the defaults. Flags of `hedgerow up` and environment
# variables (HEDGEROW_NAME, HEDGEROW_LISTEN, ...) override this file.

# The name of this board. Default: the host name.
#name = "pi-1"

# The addresses to listen on. With port 0 the system chooses a free port.
#listen = ["/ip4/0.0.0.0/udp/4711/quic-v1", "/ip4/0.0.0.0/tcp/4711",
#"/ip6/::/udp/4711/quic-v1", "/ip6/::/tcp/4711"]

# Addresses that other boards use instead, for example behind a forwarded port: ["home.example.org"].
#announce = []

# Find other boards on the LAN.
#mdns = true

# Ask the router for a forwarded port, if boards in other networks cannot connect.
#upnp = true

# This board has a metered connection: the mesh prefers other boards for all work.
#metered = false

# The bandwidth limit per second for snapshots and images through relays. "0 B": no limit.
#relay_limit = "0 B"

# What operators may do here through the mesh: "all" (also `hedgerow exec`),
# "read" (status and logs) or "off".
#remote = "all"

# Serve the API and the dashboard on this address. Default: off. Callers need a
# token from `hedgerow token new`. Beyond loopback, the server uses TLS.
#api = "0.0.0.0:4712"
# Further host names by which it is reached, such as that of a reverse proxy.
#api_hosts = []
# Your own certificate and its key, as PEM. Default: a self-signed one.
#api_cert = "/etc/hedgerow/cert.pem"
#api_key = "/etc/hedgerow/key.pem"

# How long leases last. "auto" measures it. "lan" (fast wired networks), "sd"
# (boards on SD cards) and "wan" (everything else) have fixed times. In a mesh
# that release 0.3 or older has created, the default is "wan".
#preset = "auto"

# The size of this board, for the placement of services. Default: measured. The
# class ("Low", "Med" or "Hi") follows from memory and cores.
#memory = "2 GiB"
#cores = 4
#class = "Med"

# Labels for the placement of services.
#[labels]
#site = "barn"

# How this board gets container images. The keys mean what they mean to Docker.
# Remove the # before [registries], too. A change needs no restart.
#[registries]
# Registries without TLS or without a trusted certificate, such as "nas.lan:5000"
# or "192.168.1.0/24".
#insecure_registries = []
# Asked before Docker Hub, such as "http://nas.lan:5000".
#registry_mirrors = []
# Has a folder with certificates for each registry, such as nas.lan:5000/ca.crt.
#certs_dir = "/etc/docker/certs.d"
# Default: the variables HTTPS_PROXY, HTTP_PROXY and NO_PROXY.
#https_proxy = "http://proxy.lan:3128"
#http_proxy = "http://proxy.lan:3128"
#no_proxy = "nas.lan,192.168.1.0/24"

# The thresholds at which this board reports a problem, or "off". A change needs no
# restart. Without a setting, a disk with 2 GiB of free space is not full, and
# memory and temperature count only after five minutes.
#[thresholds]
#disk = "90%"
#memory = "95%"
#temperature = 80
#copy_age = "15m"

# Sleep, watchdog and shutdown. Nothing happens without these hooks and devices.
#[power]
# With this hook, the mesh suspends the board when it has been idle for this long.
#suspend = "systemctl suspend"
#sleep_after = "60s"
#idle_cpu = "25%"
# The network card that wakes this board.
#wake_on_lan = "eth0"
# Fed and run only while the board answers.
#watchdog = "/dev/watchdog"
#heartbeat = "gpioset -t 100ms,0 -c 0 17=1"
# When the first hook succeeds, the services move away. Then the second one runs.
#shutdown_notice = "gpiomon -n 1 -e falling -c 0 6"
#shutdown = "systemctl poweroff"
# This board switches pi-3 on, and power-cycles it after it is down for this long.
#cycle_after = "2m"
#[power.of.pi-3]
#on = "/usr/local/bin/poe on 3"
#cycle = "/usr/local/bin/poe cycle 3"

# Who is notified when something is wrong. Give two boards or more the same entry.
# `hedgerow alert add URL` writes one. A change needs no restart.
#[[alert]]
#url = "https://example.org/hook"
# "json", "ntfy", "slack" or "discord".
#format = "json"
#header = "Authorization: Bearer TOKEN"
# For how long a problem must last.
#after = "30s"
# Instead of url, format and header: command = ["/usr/local/bin/notify"]
"#;

/// `hedgerow.toml`.
#[derive(Deserialize, Default, Debug)]
#[serde(deny_unknown_fields)]
struct File {
    name: Option<ShortName>,
    listen: Option<Vec<String>>,
    announce: Option<Vec<String>>,
    mdns: Option<bool>,
    upnp: Option<bool>,
    metered: Option<bool>,
    relay_limit: Option<Bytes>,
    remote: Option<Access>,
    api: Option<SocketAddr>,
    api_hosts: Option<Vec<String>>,
    api_cert: Option<PathBuf>,
    api_key: Option<PathBuf>,
    labels: Option<BTreeMap<ShortName, ShortName>>,
    preset: Option<PresetName>,
    class: Option<ClassName>,
    memory: Option<Bytes>,
    cores: Option<NonZeroU16>,
    #[serde(default)]
    alert: Targets,
    #[serde(default)]
    thresholds: Limits,
    #[serde(default)]
    power: Power,
    /// The library reads this table at each download. It is parsed here so that a mistake is reported at the start.
    #[serde(rename = "registries")]
    _registries: Option<Registries>,
    /// See [`exclude_older_releases`].
    #[serde(rename = "needs_witness_support")]
    _needs_witness_support: Option<bool>,
    /// The mistakes in the alerts and thresholds that were left out.
    #[serde(skip)]
    skipped: Vec<Mistake>,
}

/// Merges the settings from all sources.
///
/// # Errors
/// The file cannot be read or is wrong. The message has the line, the column and the key.
pub(crate) fn resolve(home: &Home, flags: UpArgs, ticket: Option<Ticket>) -> Outcome<Settings> {
    let file = read(&home.path().join(FILE))?;
    let name = flags.name.or(file.name).unwrap_or_else(host_name);
    let listen = non_empty(flags.listen).or(file.listen);
    let labels = match flags.labels.is_empty() {
        true => file.labels.unwrap_or_default().into_iter().collect(),
        false => flags.labels.into_iter().map(|label| (label.key, label.value)).collect(),
    };
    let announce = non_empty(flags.announce).or(file.announce).unwrap_or_default();
    let entries = announce.iter().filter(|it| !it.is_empty());
    let announce: Result<Vec<_>, _> = entries.map(|it| announce::addresses(it)).collect();
    Ok(Settings {
        home: home.path().to_owned(),
        name: name.to_name(),
        listen: listen.unwrap_or_else(|| LISTEN.map(str::to_owned).to_vec()),
        announce: announce.map_err(|why| Failure::new(Exit::Config, "config", why))?.concat(),
        mdns: flags.no_mdns.map(|no| !no).or(file.mdns).unwrap_or(true),
        labels: bounded(labels)?,
        ticket,
        record: flags.record,
        membership: MembershipTiming::default(),
        // This exact binary, see `main`.
        shim: std::env::current_exe().unwrap_or_else(|_| "/proc/self/exe".into()),
        preset: flags.preset.or(file.preset).unwrap_or_else(|| preset::of_mesh(home)).preset(),
    })
}

/// A warning for each label that is a valid setting, too. A line below `[labels]` belongs to that table.
pub(crate) fn misplaced_labels(home: &Home) -> Vec<String> {
    let path = home.path().join(FILE);
    let labels = read(&path).ok().and_then(|file| file.labels).unwrap_or_default();
    let lines = labels.iter().map(|(key, value)| format!("{key} = \"{value}\""));
    let settings = lines.filter(|line| toml::from_str::<File>(line).is_ok());
    let warning = |line| {
        format!(
            "{}: `{line}` is below `[labels]`, so it is only a label. To use it as a setting, move it above the first table",
            path.display()
        )
    };
    settings.map(warning).collect()
}

/// The size of the board, as far as it is set.
///
/// # Errors
/// As [`resolve`].
pub(crate) fn hardware(home: &Home, flags: &UpArgs) -> Outcome<Hardware> {
    let (file, mut hardware) = (read(&home.path().join(FILE))?, Hardware::default());
    hardware.class = flags.class.or(file.class).map(Into::into);
    hardware.memory_bytes = flags.memory.or(file.memory).map(|bytes| bytes.0);
    hardware.cores = flags.cores.or(file.cores).map(NonZeroU16::get);
    if hardware.memory_bytes == Some(0) {
        let message = "`memory` cannot be 0: give the size of this board, or leave the setting out";
        return Err(Failure::new(Exit::Config, "config", message));
    }
    Ok(hardware)
}

/// The settings for a board behind a NAT. Only the file has them.
///
/// # Errors
/// As [`resolve`].
pub(crate) fn nat(home: &Home) -> Outcome<NatSettings> {
    let (file, mut nat) = (read(&home.path().join(FILE))?, NatSettings::default());
    nat.upnp = file.upnp.unwrap_or(true);
    nat.metered = file.metered.unwrap_or(false);
    nat.relay_limit = file.relay_limit.and_then(|bytes| NonZeroU64::new(bytes.0));
    Ok(nat)
}

/// The remote commands that this board accepts. Only the file has this setting.
///
/// # Errors
/// As for [`resolve`].
pub(crate) fn remote(home: &Home) -> Outcome<Access> {
    Ok(read(&home.path().join(FILE))?.remote.unwrap_or(Access::All))
}

/// The address of the API, if it is on, and its other settings.
///
/// # Errors
/// As for [`resolve`].
pub(crate) fn web(
    home: &Path,
    flags: Option<&UpArgs>,
) -> Outcome<(Option<SocketAddr>, api::Settings)> {
    let path = home.join(FILE);
    let config_error =
        |what: &str| Failure::new(Exit::Config, "config", format!("{}: {what}", path.display()));
    let file = read(&path)?;
    let certificate = match (file.api_cert, file.api_key) {
        (Some(certificate), Some(key)) => Some((home.join(certificate), home.join(key))),
        (None, None) => None,
        _ => return Err(config_error("give both `api_cert` and `api_key`, or neither")),
    };
    let name = |host: &String| {
        let what = format!(
            "{host:?} in `api_hosts` is not a valid host name, such as \"mesh.example.org\""
        );
        api::name_in(host).ok_or_else(|| config_error(&what))
    };
    let hosts = file.api_hosts.iter().flatten().map(name).collect::<Outcome<_>>()?;
    let board = flags.and_then(|it| it.name.clone()).or(file.name).unwrap_or_else(host_name);
    let settings = api::Settings {
        board: board.to_string(),
        hosts,
        certificate,
        awaits_address: flags.is_some(),
    };
    Ok((flags.and_then(|it| it.api).or(file.api), settings))
}

/// The valid targets of alerts, the valid thresholds, and the mistakes in the others. Only the file has them.
///
/// # Errors
/// As for [`resolve`].
pub(crate) fn alerts(home: &Home) -> Outcome<AlertSettings> {
    read(&home.path().join(FILE)).map(|file| AlertSettings {
        targets: file.alert,
        limits: file.thresholds,
        skipped: file.skipped,
    })
}

/// The hooks and devices for power. Only the file has them.
///
/// # Errors
/// As for [`resolve`].
pub(crate) fn power(home: &Home) -> Outcome<Power> {
    let path = home.path().join(FILE);
    let power = read(&path)?.power;
    let config_error =
        |what| Failure::new(Exit::Config, "config", format!("{}: {what}", path.display()));
    power.check().map_err(config_error).map(|()| power)
}

/// Writes the file with all settings as comments, unless it exists.
///
/// # Errors
/// It cannot be written.
pub(crate) fn write_template(home: &Home) -> Outcome {
    let path = home.path().join(FILE);
    if path.exists() {
        return Ok(());
    }
    write_durably(&path, TEMPLATE.as_bytes()).map_err(|e| exit::fault("write", &path, &e))
}

/// Sets `name` in the file, and keeps all other lines.
///
/// # Errors
/// The file is wrong, or cannot be written.
pub(crate) fn set_name(home: &Home, name: &ShortName) -> Outcome {
    #[derive(Deserialize)]
    struct Named {
        name: Option<toml::Spanned<String>>,
    }
    write_template(home)?;
    let path = home.path().join(FILE);
    let mut text = fs::read_to_string(&path).map_err(|e| exit::fault("read", &path, &e))?;
    let named: Named = toml::from_str(&text).map_err(|error| {
        Failure::new(Exit::Config, "config", format!("{}: {error}", path.display()))
    })?;
    match named.name {
        Some(old) => text.replace_range(old.span(), &format!("\"{name}\"")),
        None => text.insert_str(0, &format!("name = \"{name}\"\n\n")),
    }
    write_durably(&path, text.as_bytes()).map_err(|e| exit::fault("write", &path, &e))
}

/// Adds a key that older releases refuse. They would run a witness as a full board.
///
/// # Errors
/// The file cannot be read or written.
pub(crate) fn exclude_older_releases(home: &Home) -> Outcome {
    const KEY: &str = "needs_witness_support";
    write_template(home)?;
    let path = home.path().join(FILE);
    let text = fs::read_to_string(&path).map_err(|e| exit::fault("read", &path, &e))?;
    if text.contains(KEY) {
        return Ok(());
    }
    let text = format!("# Keep this: older releases must not start here.\n{KEY} = true\n\n{text}");
    write_durably(&path, text.as_bytes()).map_err(|e| exit::fault("write", &path, &e))
}

fn host_name() -> ShortName {
    ShortName::sanitize(&rustix::system::uname().nodename().to_string_lossy())
}

fn non_empty(list: Vec<String>) -> Option<Vec<String>> {
    (!list.is_empty()).then_some(list)
}

fn bounded(
    labels: Vec<(ShortName, ShortName)>,
) -> Outcome<
    List<(hedgerow_core::trust::record::Name, hedgerow_core::trust::record::Name), LABELS_MAX>,
> {
    let pairs: Vec<_> = labels.iter().map(|(k, v)| (k.to_name(), v.to_name())).collect();
    List::try_from(pairs).map_err(|over| {
        let message = format!("{} labels; a board has {LABELS_MAX} at most", over.len);
        Failure::new(Exit::Config, "labels", message)
    })
}

fn read(path: &Path) -> Outcome<File> {
    let text = match fs::read(path) {
        Ok(bytes) => decode(&path.display().to_string(), &bytes)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(File::default()),
        Err(error) => return Err(exit::fault("read", path, &error)),
    };
    lenient::parse(&text).map_err(|mistake| {
        let message = format!("{}:{mistake}", path.display());
        Failure::new(Exit::Config, "config", message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_of(text: &str) -> String {
        Mistake::of(text, toml::from_str::<File>(text).unwrap_err()).to_string()
    }

    #[test]
    fn the_template_is_valid_with_and_without_its_comments() {
        assert!(toml::from_str::<File>(TEMPLATE).is_ok());
        let bare: String = TEMPLATE
            .lines()
            .filter_map(|line| line.strip_prefix('#').filter(|rest| !rest.starts_with(' ')))
            .map(|line| format!("{line}\n"))
            .collect();
        let file: File = toml::from_str(&bare).unwrap();
        assert_eq!(file.listen.unwrap(), LISTEN);
        assert!(file.name.is_some() && file.mdns == Some(true) && file.labels.is_some());
    }

    #[test]
    fn an_error_names_line_column_and_key() {
        let unknown = error_of("mdns = true\n\nnmae = \"x\"\n");
        assert!(unknown.starts_with("3:1: unknown field `nmae`"), "{unknown}");
        assert!(unknown.ends_with("did you mean `name`?"), "{unknown}");
        let wrong_type = error_of("name = \"a\"\nlisten = [\"/ip4\", 7]\n");
        assert!(wrong_type.starts_with("2:19: "), "{wrong_type}");
        assert!(wrong_type.contains("in `listen"), "{wrong_type}");
        let bad_name = error_of("name = \"a b\"\n");
        assert!(bad_name.starts_with("1:8: ' ' cannot be part"), "{bad_name}");
        assert!(bad_name.contains("in `name`"), "{bad_name}");
        let label = error_of("[labels]\nsite = \"barn\"\n\"a b\" = \"c\"\n");
        assert!(label.starts_with("3:"), "{label}");
        for (text, cause) in [
            ("```toml\nmdns = true\n```", "Markdown"),
            ("mdns\u{a0}= true", "special space"),
            ("[alert]\nurl = 'https://example.org'", "`[[alert]]`"),
        ] {
            assert!(error_of(text).contains(cause), "{}", error_of(text));
        }
        let syntax = error_of("name = \n");
        assert!(syntax.starts_with("1:"), "{syntax}");
    }
}
