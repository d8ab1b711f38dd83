//! The options of `run` for settings that a compose file has no keys for.

use hedgerow_core::base::bounded::Text;
use hedgerow_core::service::spec::ServiceSpec;

use super::amount::DrillEvery;
use super::file::image::Keep;
use super::file::replicate::LOG_COVERS_VOLUMES;
use super::{Error, Placing, Result, UpdateBy};

/// Settings that replace those of the file.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Choices {
    /// The parts of containers that are copied to the standby.
    pub keep: Option<Keep>,
    /// The same as [`Keep::Memory`].
    pub memory: bool,
    /// How often the standby tries to start its copy.
    pub drill: Option<DrillEvery>,
    /// How a running service gets the changed file.
    pub update: Option<UpdateBy>,
}

impl Choices {
    pub(super) fn keep_memory(&self) -> bool {
        self.memory || self.keep == Some(Keep::Memory)
    }

    /// Each of these options needs a state or a standby.
    pub(super) fn refuse_for_everywhere(
        &self,
        imports: &[String],
        placing: &Placing,
    ) -> Result<()> {
        if let Some(option) = placing.needs_master() {
            return Err(Error::Usage(format!(
                "a service that runs everywhere is on each board that fits: leave --{option} out"
            )));
        }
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
            "a service that runs everywhere has no data and no standby: leave {option} out"
        );
        Err(Error::Usage(message))
    }

    /// Lets the options replace the settings of the file.
    ///
    /// # Errors
    /// An option does not fit the service.
    pub(super) fn apply(&self, mut spec: ServiceSpec) -> Result<ServiceSpec> {
        spec.later.drill_ms = self.drill.map(|every| every.0).or(spec.later.drill_ms);
        if let Some(by) = self.update {
            spec.later.update_by_move = by == UpdateBy::Move;
        }
        if self.memory || self.keep.is_some() {
            let none = || Error::Usage("`--keep` and `--memory` belong to containers".to_owned());
            let mut all = spec.containers().ok_or_else(none)?;
            (all.memory, all.disk) = (self.keep_memory(), self.keep == Some(Keep::Disk));
            if spec.later.log.is_some() && (all.memory || all.disk) {
                return Err(Error::Usage(LOG_COVERS_VOLUMES.to_owned()));
            }
            let json = all.to_json().map_err(|error| Error::Usage(error.to_string()))?;
            spec.later.containers = Text::capped(&json);
        }
        Ok(spec)
    }
}
