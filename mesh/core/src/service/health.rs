//! The health check of a service that is a process: the board periodically checks whether the service works.
//!
//! A check names a port and no host, so no specification can make a board connect to another computer.

use serde::{Deserialize, Serialize};

use super::spec::{COMMAND_WORDS_MAX, Port, Publish, Word};
use crate::base::bounded::{List, Text};
use crate::trust::record::Name;

/// The longest path of an HTTP request, bytes.
pub const PATH_BYTES_MAX: usize = 512;
/// The shortest time between two checks, and the shortest time for an answer, milliseconds.
pub const TIME_MS_MIN: u32 = 100;

/// How a board finds out whether a service works. Times are in milliseconds.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Health {
    /// The kind of check.
    pub check: Check,
    /// The time between two checks.
    pub every_ms: u32,
    /// The timeout of one check.
    pub timeout_ms: u32,
    /// The service is killed after this number of failed checks, one after the other.
    pub fail_after: u16,
    /// The grace period after the start, in which failures are ignored. It ends early with the first passed check.
    pub grace_ms: u32,
}

/// The kind of a health check.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Check {
    /// Nothing.
    #[default]
    None,
    /// The service accepts connections on this port.
    Tcp(LocalPort),
    /// The service answers a GET request with a status from 200 to 399.
    Http {
        /// The port.
        port: LocalPort,
        /// The path, with the query.
        path: Text<PATH_BYTES_MAX>,
    },
    /// This program ends with code 0. It runs as a part of the service.
    Command(List<Word, COMMAND_WORDS_MAX>),
}

/// A port of the loopback interface of the service's board.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LocalPort {
    /// The port of the service that has this name.
    Named(Name),
    /// This port.
    Number(u16),
}

/// Why a health check cannot be carried out.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HealthError {
    /// The service has no such port.
    #[error("the health check names ${{PORT_{}}}, but no `port` has that name", .0.to_ascii_uppercase())]
    NoPort(String),
    /// The port leads to the service only once it has passed its first check.
    #[error(
        "the health check asks port {0}, on which every board answers: name the service's own port, as in ${{PORT_HTTP}}"
    )]
    Published(u16),
    /// The path cannot be part of a request.
    #[error("the health check cannot ask for `{0}`: a path begins with `/` and has no spaces")]
    Path(String),
    /// The command has no program.
    #[error("the `command` of the health check is empty: name a program")]
    NoCommand,
    /// A number is too small.
    #[error(
        "a health check needs `every` and `timeout` of at least \"{TIME_MS_MIN}ms\", and `fail_after` of at least 1"
    )]
    TooSmall,
}

impl Health {
    /// Whether the service has a health check.
    pub fn is_given(&self) -> bool {
        self.check != Check::None
    }

    /// The longest time from a start until a service that does not work is killed, milliseconds.
    pub fn noticed_after_ms(&self) -> u32 {
        let round = self.every_ms.saturating_add(self.timeout_ms);
        self.grace_ms.saturating_add(round.saturating_mul(u32::from(self.fail_after)))
    }

    pub(super) fn check(&self, ports: &[Port], published: &[Publish]) -> Result<(), HealthError> {
        let port = match &self.check {
            Check::None => return Ok(()),
            Check::Command(words) if words.is_empty() => return Err(HealthError::NoCommand),
            Check::Command(_) => return self.check_times(),
            Check::Tcp(port) => port,
            Check::Http { port, path } => {
                // A line break would begin another request.
                if !path.starts_with('/') || !path.bytes().all(|byte| byte.is_ascii_graphic()) {
                    return Err(HealthError::Path(path.escape_debug().to_string()));
                }
                port
            }
        };
        match port {
            LocalPort::Named(name) if !ports.iter().any(|port| port.name == *name) => {
                return Err(HealthError::NoPort(name.to_string()));
            }
            LocalPort::Number(number) if published.iter().any(|it| it.port == *number) => {
                return Err(HealthError::Published(*number));
            }
            LocalPort::Named(_) | LocalPort::Number(_) => {}
        }
        self.check_times()
    }

    fn check_times(&self) -> Result<(), HealthError> {
        match self.every_ms.min(self.timeout_ms) < TIME_MS_MIN || self.fail_after == 0 {
            true => Err(HealthError::TooSmall),
            false => Ok(()),
        }
    }
}
