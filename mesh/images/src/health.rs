//! The `HEALTHCHECK` of an image. Docker adds it to the configuration; the OCI specification lacks it.

use std::time::Duration;

use serde_json::Value;

/// The health check that an image defines. A missing value means docker's default.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HealthCheck {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// The time between two checks.
    pub interval: Option<Duration>,
    /// The timeout of one check.
    pub timeout: Option<Duration>,
    /// Failures do not count during this time after the start.
    pub start_period: Option<Duration>,
    /// This many failures in a row mean that the program does not work.
    pub retries: Option<u32>,
}

impl HealthCheck {
    /// The check in the configuration of an image, if it has one.
    pub(crate) fn of(configuration: &[u8]) -> Option<Self> {
        let configuration: Value = serde_json::from_slice(configuration).ok()?;
        let check = &configuration["config"]["Healthcheck"];
        let test: Vec<String> = serde_json::from_value(check["Test"].clone()).ok()?;
        let command = match test.split_first()? {
            (kind, words @ [_, ..]) if kind == "CMD" => words.to_vec(),
            (kind, [line]) if kind == "CMD-SHELL" => {
                vec!["/bin/sh".into(), "-c".into(), line.clone()]
            }
            _ => return None,
        };
        let number = |key: &str| check[key].as_u64().filter(|number| *number > 0);
        let time = |key| number(key).map(Duration::from_nanos);
        Some(Self {
            command,
            interval: time("Interval"),
            timeout: time("Timeout"),
            start_period: time("StartPeriod"),
            retries: number("Retries").and_then(|number| number.try_into().ok()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_is_read_as_docker_writes_it() {
        let of = |check| {
            HealthCheck::of(format!(r#"{{"config":{{"Healthcheck":{check}}}}}"#).as_bytes())
        };
        let check =
            of(r#"{"Test":["CMD-SHELL","ls /a"],"Interval":5000000000,"Retries":0}"#).unwrap();
        assert_eq!(check.command, ["/bin/sh", "-c", "ls /a"]);
        assert_eq!((check.interval, check.retries), (Some(Duration::from_secs(5)), None));
        assert_eq!(of(r#"{"Test":["CMD","ls","/a"]}"#).unwrap().command, ["ls", "/a"]);
        for none in [r#"{"Test":["NONE"]}"#, r#"{"Test":["CMD"]}"#, r#"{"Test":[]}"#, "null", "7"] {
            assert_eq!(of(none), None);
        }
    }
}
