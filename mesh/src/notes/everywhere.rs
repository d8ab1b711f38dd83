//! The order about a service that runs everywhere.
//!
//! The order is sent as an [`EverywhereOrder`] in a note: a signed control message of the updater. The crate of updates
//! knows no services, and a board must store and forward an order of a newer release that it cannot read. So the note
//! has the specification as plain JSON. Only this module writes and reads that JSON.

use hedgerow_core::service::spec::{ServiceSpec, SpecError};
use hedgerow_updates::EverywhereOrder;
use serde::Deserialize as _;

/// What all matching boards must do with a service.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum EverywhereAction {
    Run(Box<ServiceSpec>),
    Stop,
}

/// Why this board cannot execute the order.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EverywhereOrderError {
    #[error("cannot read its deployment, which may come from a newer release: {0}")]
    Unreadable(#[from] serde_json::Error),
    #[error("cannot carry out its deployment: {0}")]
    Invalid(#[from] SpecError),
}

impl EverywhereAction {
    /// The action in an order. Its specification is checked.
    pub(crate) fn of(order: &EverywhereOrder) -> Result<Self, EverywhereOrderError> {
        let Some(json) = &order.service else { return Ok(Self::Stop) };
        let spec = ServiceSpec::deserialize(json)?;
        spec.check()?;
        Ok(Self::Run(Box::new(spec)))
    }

    /// The content of the note. The order takes the place of the releases of `service` up to the version `over`.
    #[cfg(any(feature = "orders", test))]
    pub(crate) fn statement(self, service: &str, over: u64) -> hedgerow_updates::Statement {
        let json = match self {
            Self::Run(spec) => Some(serde_json::json!(spec)),
            Self::Stop => None,
        };
        hedgerow_updates::Statement::Decree(
            service.to_owned(),
            EverywhereOrder { over, service: json },
        )
    }
}

#[cfg(test)]
mod tests {
    use hedgerow_updates::{Note, Statement};

    use super::*;

    /// The body of a note that release 0.3.0 has stored.
    const RUN: &str = r#"{"number":1798262533,"says":{"decree":["lamp",{"over":0,"service":{"classes":[],"command":["/bin/sleep","100000"],"env":[],"labels":[],"limits":{"memory_bytes":0,"pids":0},"name":"lamp","on_isolation":"Fence","ports":[],"replicate":{"commit":"Async","commit_timeout_ms":0,"every_ms":1000},"restart":{"max":3,"within_ms":60000},"state":null}}]}}"#;
    const STOP: &str =
        r#"{"number":1798262534,"says":{"decree":["lamp",{"over":2,"service":null}]}}"#;

    fn read(body: &str) -> Result<EverywhereAction, EverywhereOrderError> {
        let Note { says: Statement::Decree(_, order), .. } = serde_json::from_str(body).unwrap()
        else {
            panic!("{body} is no decree");
        };
        EverywhereAction::of(&order)
    }

    fn written(number: u64, action: EverywhereAction, over: u64) -> String {
        serde_json::to_string(&Note { number, says: action.statement("lamp", over) }).unwrap()
    }

    #[test]
    fn orders_have_the_bytes_of_release_0_3_0() {
        let run = read(RUN).unwrap();
        assert!(matches!(&run, EverywhereAction::Run(spec) if &*spec.command[1] == "100000"));
        assert_eq!(written(1_798_262_533, run, 0), RUN);
        assert_eq!(read(STOP).unwrap(), EverywhereAction::Stop);
        assert_eq!(written(1_798_262_534, EverywhereAction::Stop, 2), STOP);
    }

    #[test]
    fn an_order_that_this_board_cannot_carry_out_is_still_a_note() {
        let newer = read(&RUN.replace("Fence", "Hibernate"));
        assert!(matches!(newer, Err(EverywhereOrderError::Unreadable(_))), "{newer:?}");
        let no_command = read(&RUN.replace(r#""/bin/sleep","100000""#, ""));
        assert!(matches!(no_command, Err(EverywhereOrderError::Invalid(_))), "{no_command:?}");
    }
}
