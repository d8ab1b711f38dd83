//! The settings that flags and environment variables can give.

use std::path::PathBuf;

use clap::{Args as _, FromArgMatches as _};

use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::names::{ClassName, Label, PresetName, ShortName};

/// The options to run a board.
#[derive(clap::Args, Clone, Default, Debug)]
#[command(
    after_help = "Precedence, highest first: flag, environment variable, hedgerow.toml in the data folder, \
                        default.\n"
)]
pub(crate) struct UpArgs {
    /// The name of this board [default: the host name].
    #[arg(long, env = "HEDGEROW_NAME")]
    pub(crate) name: Option<ShortName>,
    /// An address to listen on, as a multiaddr; may be repeated [default: port 4711 on IPv4 and IPv6,
    /// QUIC and TCP].
    #[arg(long, env = "HEDGEROW_LISTEN", value_delimiter = ',', value_name = "ADDRESS")]
    pub(crate) listen: Vec<String>,
    /// A DNS name or an address that other boards use instead, for example behind a forwarded port.
    #[arg(long, env = "HEDGEROW_ANNOUNCE", value_delimiter = ',', value_name = "ADDRESS")]
    pub(crate) announce: Vec<String>,
    /// Do not look for other boards on the LAN.
    #[arg(
        long,
        env = "HEDGEROW_NO_MDNS",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        hide_possible_values = true,
        value_name = "BOOL"
    )]
    pub(crate) no_mdns: Option<bool>,
    /// A label for the placement of services, KEY=VALUE; may be repeated.
    #[arg(
        long = "label",
        env = "HEDGEROW_LABELS",
        value_delimiter = ',',
        value_name = "KEY=VALUE"
    )]
    pub(crate) labels: Vec<Label>,
    /// How long leases last [default: auto; in a mesh of release 0.3 or older: wan].
    #[arg(long, env = "HEDGEROW_PRESET")]
    pub(crate) preset: Option<PresetName>,
    /// The class of this board: it runs 1, 2 or 4 heavy services [default: by memory and cores].
    #[arg(long, env = "HEDGEROW_CLASS", ignore_case = true)]
    pub(crate) class: Option<ClassName>,
    /// The memory of this board, such as "2 GiB" [default: measured].
    #[arg(long, env = "HEDGEROW_MEMORY", value_name = "SIZE")]
    pub(crate) memory: Option<hedgerow::orders::Bytes>,
    /// The cores of this board [default: measured].
    #[arg(long, env = "HEDGEROW_CORES", value_name = "COUNT")]
    pub(crate) cores: Option<std::num::NonZeroU16>,
    /// Serve the API and the dashboard on this address, such as 0.0.0.0:4712. Callers need a token. Beyond loopback, it
    /// uses TLS [default: off].
    #[arg(long, env = "HEDGEROW_API", value_name = "ADDRESS:PORT")]
    pub(crate) api: Option<std::net::SocketAddr>,
    /// Join with the ticket in this file; may be repeated. Without a mesh, the board waits for such a file, for
    /// `init` or for `join`. It removes the file once it is in the mesh.
    #[arg(long = "ticket-file", value_name = "FILE")]
    pub(crate) ticket_files: Vec<PathBuf>,
    /// Record every input of this board into this new file, for `netsim replay FILE`. The file will contain
    /// the private key of the board, so keep it secret.
    #[arg(long, value_name = "FILE")]
    pub(crate) record: Option<std::path::PathBuf>,
    /// End together with this process, which must have started this board.
    #[arg(long, hide = true, value_name = "PID")]
    pub(crate) parent: Option<u32>,
}

impl UpArgs {
    /// The values that `up` gets without any flag. If a variable is invalid, all values are the defaults.
    pub(crate) fn from_env() -> Self {
        let matches = Self::augment_args(clap::Command::new("up")).try_get_matches_from(["up"]);
        matches.and_then(|it| Self::from_arg_matches(&it)).unwrap_or_default()
    }

    /// Checks that the user typed no flag without effect: the flags for a board need `--up`.
    ///
    /// # Errors
    /// A flag was typed without `--up`.
    pub(crate) fn only_with(&self, up: bool) -> Outcome {
        if up { Ok(()) } else { self.none_typed("add --up, give it to `hedgerow up` later, or") }
    }

    /// Checks that no flag for a board was typed. Values from the environment are allowed, because they count
    /// at the next start.
    ///
    /// # Errors
    /// A flag was typed. The message begins its suggestions with `advice`.
    pub(crate) fn none_typed(&self, advice: &str) -> Outcome {
        let typed = |given: bool, variable: &str| given && std::env::var_os(variable).is_none();
        let flags = [
            ("--name", typed(self.name.is_some(), "HEDGEROW_NAME")),
            ("--listen", typed(!self.listen.is_empty(), "HEDGEROW_LISTEN")),
            ("--announce", typed(!self.announce.is_empty(), "HEDGEROW_ANNOUNCE")),
            ("--no-mdns", typed(self.no_mdns.is_some(), "HEDGEROW_NO_MDNS")),
            ("--label", typed(!self.labels.is_empty(), "HEDGEROW_LABELS")),
            ("--preset", typed(self.preset.is_some(), "HEDGEROW_PRESET")),
            ("--class", typed(self.class.is_some(), "HEDGEROW_CLASS")),
            ("--memory", typed(self.memory.is_some(), "HEDGEROW_MEMORY")),
            ("--cores", typed(self.cores.is_some(), "HEDGEROW_CORES")),
            ("--api", typed(self.api.is_some(), "HEDGEROW_API")),
            ("--ticket-file", !self.ticket_files.is_empty()),
            ("--record", self.record.is_some()),
        ];
        match flags.iter().find(|(_, typed)| *typed) {
            None => Ok(()),
            Some((flag, _)) => {
                let message = format!(
                    "{flag} has no effect here: {advice} write the setting into hedgerow.toml in the data folder"
                );
                Err(Failure::new(Exit::Usage, "without-up", message))
            }
        }
    }
}
