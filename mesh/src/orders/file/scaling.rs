//! The key `scale` of the service file.

use std::ops::Range;

use hedgerow_core::base::bounded::List;
use hedgerow_core::service::placement::{Placement, PlacementError};
use hedgerow_core::service::scaling::{PolicyName, Scaling};
use hedgerow_core::service::spec::{COMMAND_WORDS_MAX, Word};
use serde::{Deserialize, Deserializer, de};

use super::File;
use crate::orders::amount::Millis;
use crate::orders::placing::count;

/// The valid range of `cores`.
const CORES: std::ops::RangeInclusive<f64> = 0.01..=256.0;

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields, expecting = "a table such as { max = 4 }")]
pub(super) struct ScaleTable {
    policy: Option<PolicyName>,
    min: Option<u64>,
    max: u64,
    cores: Option<Cores>,
    above: Option<Percent>,
    below: Option<Percent>,
    grow_after: Option<Millis>,
    shrink_after: Option<Millis>,
    retire: Option<List<Word, COMMAND_WORDS_MAX>>,
    retire_below: Option<Percent>,
    retire_within: Option<Millis>,
}

#[derive(Debug, thiserror::Error)]
enum ScaleError {
    #[error(transparent)]
    Count(#[from] PlacementError),
    #[error("the service begins with {0} instances: raise `max`")]
    MaxTooLow(u64),
    #[error("name a program in `retire`, as in retire = [\"./hand-over\"]")]
    NoRetireProgram,
}

/// Thousandths of a core. A compose file gives a fraction as a string.
#[derive(Clone, Copy, Debug)]
struct Cores(u32);

impl<'de> Deserialize<'de> for Cores {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let cores = match toml::Value::deserialize(from)? {
            toml::Value::Integer(number) => Some(number as f64),
            toml::Value::Float(number) => Some(number),
            toml::Value::String(text) => text.parse().ok(),
            _ => None,
        };
        let cores = cores.filter(|it| CORES.contains(it)).map(|it| Self((it * 1e3).round() as u32));
        let advice =
            "`cores` is the CPU of one instance, from 0.01 to 256: write for instance 1 or 0.5";
        cores.ok_or_else(|| de::Error::custom(advice))
    }
}

/// `85` or `"85%"`.
#[derive(Clone, Copy, Debug)]
struct Percent(u8);

impl<'de> Deserialize<'de> for Percent {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let percent = match toml::Value::deserialize(from)? {
            toml::Value::Integer(number) => number.try_into().ok(),
            toml::Value::String(text) => {
                text.strip_suffix('%').and_then(|it| it.trim().parse().ok())
            }
            _ => None,
        };
        percent.map(Self).ok_or_else(|| de::Error::custom("write a percentage such as \"85%\""))
    }
}

/// How the service scales. It begins with `min` instances, unless `placement` has more.
pub(super) fn of(
    file: &File,
    placement: &mut Placement,
) -> Result<Option<Scaling>, (Range<usize>, String)> {
    let read = |it: &toml::Spanned<ScaleTable>| {
        it.get_ref().scaling(placement).map_err(|error| (it.span(), error.to_string()))
    };
    file.scale.as_ref().map(read).transpose()
}

impl ScaleTable {
    fn scaling(&self, placement: &mut Placement) -> Result<Scaling, ScaleError> {
        let mut it = Scaling::default();
        it.min = self.min.map_or(Ok(placement.instances()), count)?;
        it.max = count(self.max)?;
        if placement.instances() > it.max {
            return Err(ScaleError::MaxTooLow(placement.count.into()));
        }
        if it.min > placement.instances() {
            placement.count = it.min;
        }
        if self.retire.as_ref().map_or(self.retire_within.is_some(), |words| words.is_empty()) {
            return Err(ScaleError::NoRetireProgram);
        }
        let millis = |time: Option<Millis>, default| time.map_or(default, |time| time.0);
        it.policy = self.policy.clone().unwrap_or(it.policy);
        it.millicores = self.cores.map_or(0, |cores| cores.0);
        it.above_percent = self.above.map_or(it.above_percent, |value| value.0);
        it.below_percent = self.below.map_or(it.below_percent, |value| value.0);
        it.grow_after_ms = millis(self.grow_after, it.grow_after_ms);
        it.shrink_after_ms = millis(self.shrink_after, it.shrink_after_ms);
        it.retire = self.retire.clone().unwrap_or_default();
        it.retire_below_percent = self.retire_below.map_or(it.below_percent, |value| value.0);
        it.retire_within_ms = millis(self.retire_within, it.retire_within_ms);
        Ok(it)
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::service::spec::Later;

    use super::super::parse;

    fn later(keys: &str) -> Result<Later, String> {
        let file = parse(&format!("name = \"web\"\ncommand = [\"./web\"]\n{keys}"));
        file.map(|it| it.spec.later).map_err(|it| format!("{}: {}", it.line, it.message))
    }

    #[test]
    fn the_count_of_the_file_is_the_least_one_unless_min_is_given() {
        let limits = |keys| {
            let Later { placement, scaling, .. } = later(keys).unwrap();
            scaling
                .map(|it| (it.min, placement.instances(), it.max, it.millicores, it.above_percent))
        };
        assert_eq!(limits("replicas = 2\nscale = { max = 6 }"), Some((2, 2, 6, 0, 85)));
        assert_eq!(
            limits("scale = { min = 3, max = 6, cores = 1, above = 70 }"),
            Some((3, 3, 6, 1000, 70))
        );
        let keys = "replicas = 4\nscale = { min = 1, max = 6, cores = \"0.1\", above = \"90 %\" }";
        assert_eq!(limits(keys), Some((1, 4, 6, 100, 90)));
    }

    #[test]
    fn each_mistake_has_its_line_and_says_what_to_do() {
        for (keys, expected) in [
            ("scale = {}", "3: missing field `max`"),
            ("scale = { max = 65 }", "3: a service has 1 to 64 instances"),
            ("scale = { min = 3, max = 2 }", "3: `scale` needs 1 <= min <= max"),
            ("scale = { max = 2 }\nreplicas = 3", "3: the service begins with 3 instances"),
            ("scale = { max = 2, above = 0.8 }", "3: write a percentage"),
            ("scale = { max = 2, below = 90 }", "3: `scale` needs below < above"),
            ("scale = { max = 2, cores = nan }", "3: `cores` is the CPU of one instance"),
            ("scale = { max = 2, policy = \"auto\" }", "3: `auto` cannot be a policy's name"),
            (
                "scale = { max = 2, retire = [\"x\"] }",
                "3: `scale.retire` transfers the data of a shard",
            ),
            ("scale = { max = 2, retire_below = 90 }", "3: `scale.retire_below` must be"),
            ("scale = { max = 2, retire = [] }", "3: name a program"),
            ("scale = { max = 2 }\nstate = \"state\"", "3: the service has data"),
            ("everywhere = true\nscale = { max = 2 }", "3: a service that runs everywhere has no"),
        ] {
            let error = later(keys).unwrap_err();
            assert!(error.starts_with(expected), "{keys}\n{error}");
        }
    }
}
