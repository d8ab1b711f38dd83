//! Reads nftables: all rules, in the form of libnftables-json(5), and the number that counts their changes.

use std::os::fd::OwnedFd;

use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};
use serde::Deserialize;
use serde_json::Value;

use super::{FirewallError, program};

/// The family and the name of a table.
pub(super) type Table<'a> = (&'a str, &'a str);

/// All tables of this network, without the elements of named sets.
#[derive(Debug, Default)]
pub(super) struct Ruleset {
    pub(super) chains: Vec<Chain>,
    pub(super) rules: Vec<Rule>,
}

#[derive(Clone, PartialEq, Debug, Deserialize)]
pub(super) struct Chain {
    family: String,
    table: String,
    pub(super) name: String,
    /// Only a base chain has these three.
    #[serde(rename = "type")]
    pub(super) kind: Option<String>,
    pub(super) hook: Option<String>,
    pub(super) policy: Option<String>,
}

#[derive(Clone, PartialEq, Debug, Deserialize)]
pub(super) struct Rule {
    family: String,
    table: String,
    pub(super) chain: String,
    #[serde(default)]
    pub(super) expr: Vec<Value>,
}

impl Ruleset {
    pub(super) fn read() -> Result<Self, FirewallError> {
        Ok(Self::parse(&program::run("nft", &["--json", "--terse", "list", "ruleset"])?)?)
    }

    pub(super) fn parse(text: &str) -> Result<Self, serde_json::Error> {
        #[derive(Deserialize)]
        struct List {
            nftables: Vec<Entry>,
        }
        #[derive(Deserialize)]
        struct Entry {
            chain: Option<Chain>,
            rule: Option<Rule>,
        }
        let mut all = Self::default();
        for Entry { chain, rule } in serde_json::from_str::<List>(text)?.nftables {
            all.chains.extend(chain);
            all.rules.extend(rule);
        }
        Ok(all)
    }

    pub(super) fn chains_of(&self, table: Table<'_>) -> impl Iterator<Item = &Chain> {
        self.chains.iter().filter(move |chain| chain.table() == table)
    }

    pub(super) fn rules_of(&self, table: Table<'_>) -> impl Iterator<Item = &Rule> {
        self.rules.iter().filter(move |rule| (&*rule.family, &*rule.table) == table)
    }

    pub(super) fn has(&self, table: Table<'_>) -> bool {
        self.chains_of(table).next().is_some()
    }
}

impl Chain {
    pub(super) fn table(&self) -> Table<'_> {
        (&self.family, &self.table)
    }

    /// Whether it sees each IPv4 packet that the board forwards.
    pub(super) fn filters_forwarding(&self) -> bool {
        self.hook.as_deref() == Some("forward") && matches!(&*self.family, "ip" | "inet")
    }
}

impl Rule {
    /// Whether a name or an address in it contains this text.
    pub(super) fn mentions(&self, text: &str) -> bool {
        self.expr.iter().any(|part| part.to_string().contains(text))
    }
}

/// Asks the kernel for the generation number, which each change of any table raises.
#[derive(Debug, Default)]
pub(super) struct Generation(Option<OwnedFd>);

impl Generation {
    /// None if the kernel does not answer.
    pub(super) fn read(&mut self) -> Option<u32> {
        const REQUEST: u16 = 1;
        const GET_GENERATION: u16 = (10 << 8) | 16;
        const NEW_GENERATION: u16 = (10 << 8) | 15;
        /// The headers of netlink and of netfilter.
        const HEADER_BYTES: usize = 16 + 4;

        // The socket stays open, because closing one can make the kernel wait.
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let open = || {
            socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, Some(netlink::NETFILTER))
        };
        let socket = self.0.take().or_else(|| open().ok())?;
        let mut request = [0; HEADER_BYTES];
        request[..4].copy_from_slice(&(HEADER_BYTES as u32).to_ne_bytes());
        request[4..6].copy_from_slice(&GET_GENERATION.to_ne_bytes());
        request[6..8].copy_from_slice(&REQUEST.to_ne_bytes());
        // The kernel answers before `write` returns.
        rustix::io::write(&socket, &request).ok()?;
        let mut answer = [0; 128];
        let length = rustix::io::read(&socket, &mut answer).ok()?;
        self.0 = Some(socket);
        // The number is the first attribute, behind its length and its type.
        let number = answer[..length].get(HEADER_BYTES + 4..)?.first_chunk()?;
        (answer[4..6] == NEW_GENERATION.to_ne_bytes()).then(|| u32::from_be_bytes(*number))
    }
}
