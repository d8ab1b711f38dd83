//! The environment of a process.
//!
//! [`ServiceSpec::env`] holds 32 variables of 512 bytes, and every release reads it. All other variables are in a required
//! extension, so a service that does not need it keeps its digest, and runs beside older boards.

use std::collections::BTreeMap;

use super::{ServiceSpec, Word};
use crate::base::codec;
use crate::base::extensions::{PAYLOAD_BYTES_MAX, Tag};
use crate::trust::record::Name;
use crate::wire::WIRE_LARGE_ENV;

/// The variables that do not fit into [`ServiceSpec::env`]. In an encrypted specification it has no payload, and only says
/// that older boards would misread the encrypted part.
pub const LARGE_ENV: Tag = Tag::required(16, WIRE_LARGE_ENV);
/// The largest payload of [`LARGE_ENV`]. The rest is left for other extensions.
const LARGE_ENV_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - 1024;

/// The variables of a service do not fit into an order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the long variables and secrets of this service have more than {} KiB together: let the program read the largest one from a file",
    LARGE_ENV_BYTES_MAX >> 10
)]
#[non_exhaustive]
pub struct EnvTooLarge;

impl ServiceSpec {
    /// All variables that the specification gives to a process. An encrypted specification has none.
    pub fn variables(&self) -> BTreeMap<String, String> {
        let small = self.env.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        small.chain(self.large_variables()).collect()
    }

    /// Sets a variable of a process. Its value may be as long as a certificate chain.
    ///
    /// # Errors
    /// The variables do not fit into an order.
    #[doc(hidden)]
    pub fn set_variable(&mut self, name: &Name, value: &str) -> Result<(), EnvTooLarge> {
        let mut large = self.large_variables();
        large.remove(&**name);
        let is_small =
            Word::try_from(value).is_ok_and(|word| self.env.push((name.clone(), word)).is_ok());
        if !is_small {
            large.insert(name.to_string(), value.to_owned());
        }

        let payload = codec::encode(&large).map_err(|_| EnvTooLarge)?;
        if payload.len() > LARGE_ENV_BYTES_MAX {
            return Err(EnvTooLarge);
        }
        let payload = (!large.is_empty()).then_some(payload);
        self.later.extensions.set(LARGE_ENV, payload).map_err(|_| EnvTooLarge)
    }

    /// Removes all variables of a process, and returns them.
    #[doc(hidden)]
    pub fn take_variables(&mut self) -> BTreeMap<String, String> {
        let all = self.variables();
        self.env = Default::default();
        self.later.extensions.set(LARGE_ENV, None).expect("the list gets shorter");
        all
    }

    fn large_variables(&self) -> BTreeMap<String, String> {
        let payload = self.later.extensions.get(LARGE_ENV);
        payload.and_then(|bytes| codec::decode(bytes).ok()).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::order::samples::spec;
    use crate::service::spec::ENV_MAX;

    #[test]
    fn only_variables_beyond_the_list_need_new_boards() {
        let mut spec = spec();
        for number in 0..ENV_MAX {
            spec.set_variable(&Name::capped(&format!("V{number}")), &"x".repeat(512)).unwrap();
        }
        assert_eq!(spec.wire_version(), 1);
        spec.set_variable(&Name::capped("V0"), "last").unwrap();
        assert_eq!((spec.wire_version(), &*spec.variables()["V0"]), (WIRE_LARGE_ENV, "last"));
    }

    #[test]
    fn a_short_value_replaces_a_long_one() {
        let (mut spec, name) = (spec(), Name::capped("CHAIN"));
        assert_eq!(spec.set_variable(&name, &"x".repeat(LARGE_ENV_BYTES_MAX)), Err(EnvTooLarge));
        spec.set_variable(&name, &"x".repeat(12_000)).unwrap();
        assert_eq!(spec.variables()["CHAIN"].len(), 12_000);
        spec.set_variable(&name, "short").unwrap();
        assert_eq!((spec.wire_version(), &*spec.variables()["CHAIN"]), (1, "short"));
    }
}
