//! The options of `run` for settings that a compose file has no keys for.

use std::str::FromStr;

use hedgerow_core::base::bounded::Text;
use hedgerow_core::service::spec::ServiceSpec;
use serde::Deserialize;

use super::amount::Millis;
use super::file::image::Keep;
use crate::exit::{Exit, Failure, Outcome};

#[derive(clap::Args, Debug)]
pub(crate) struct Choices {
    /// The parts of containers that are copied to the standby.
    #[arg(long, value_enum)]
    keep: Option<Keep>,
    /// The same as `--keep memory`.
    #[arg(long, conflicts_with = "keep")]
    memory: bool,
    /// How often the standby tries to start its copy, such as 6h, or `off`.
    #[arg(long, value_name = "TIME")]
    drill: Option<DrillEvery>,
    /// How a running service gets the changed file.
    #[arg(long, value_enum)]
    update: Option<UpdateBy>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(super) enum UpdateBy {
    /// Its board starts it again.
    Restart,
    /// Its standby tries the new version. If that fails, the old version goes on from the same state.
    Move,
}

/// The time between two drills, milliseconds. 0: no drills.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct DrillEvery(pub(super) u32);

impl Choices {
    pub(super) fn keep_memory(&self) -> bool {
        self.memory || self.keep == Some(Keep::Memory)
    }

    /// Each of these options needs a state or a standby.
    pub(super) fn refuse_for_everywhere(&self, imports: &[String]) -> Outcome {
        let options = [
            ("--keep", self.keep.is_some()),
            ("--memory", self.memory),
            ("--drill", self.drill.is_some()),
            ("--update", self.update.is_some()),
            ("--import", !imports.is_empty()),
        ];
        let Some((option, _)) = options.iter().find(|(_, is_given)| *is_given) else {
            return Ok(());
        };
        let message = format!(
            "a service that runs everywhere has no state and no standby: leave {option} out"
        );
        Err(Failure::new(Exit::Usage, "usage", message))
    }

    /// Lets the options replace the settings of the file.
    ///
    /// # Errors
    /// An option does not fit the service.
    pub(super) fn apply(&self, mut spec: ServiceSpec) -> Outcome<ServiceSpec> {
        spec.later.drill_ms = self.drill.map(|every| every.0).or(spec.later.drill_ms);
        if let Some(by) = self.update {
            spec.later.update_by_move = by == UpdateBy::Move;
        }
        if self.memory || self.keep.is_some() {
            let wrong = |why: String| Failure::new(Exit::Usage, "usage", why);
            let none = || wrong("`--keep` and `--memory` belong to containers".to_owned());
            let mut all = spec.containers().ok_or_else(none)?;
            (all.memory, all.disk) = (self.keep_memory(), self.keep == Some(Keep::Disk));
            let json = all.to_json().map_err(|error| wrong(error.to_string()))?;
            spec.later.containers = Text::capped(&json);
        }
        Ok(spec)
    }
}

impl FromStr for DrillEvery {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "off" => Ok(Self(0)),
            time => time.parse().map(|Millis(ms)| Self(ms)).map_err(|why| why + ", or \"off\""),
        }
    }
}

impl TryFrom<String> for DrillEvery {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}
