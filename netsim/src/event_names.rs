//! The events that boards report, by their names.
//!
//! A campaign fails if its boards never report one of these events, because it has not tested that part of
//! the protocol. A new event does not compile until it is named here.

use hedgerow_core::interface::io::Event;

macro_rules! events {
    ($($event:ident),* $(,)?) => {
        /// The names of all events.
        pub const EVENTS: &[&str] = &[$(stringify!($event)),*];

        /// The name of an event.
        pub fn name(event: &Event) -> &'static str {
            match event {
                $(Event::$event { .. } => stringify!($event)),*
            }
        }
    };
}

events![
    Started,
    Admitted,
    Refused,
    RefusedBy,
    MemberUp,
    Suspected,
    Refuted,
    MemberDown,
    MemberLeft,
    Isolated,
    SteppedDown,
    TableChosen,
    VotersChanged,
    MasterIs,
    Revoked,
    Runs,
    Adopted,
    Copied,
    Fetched,
    CopyFailed,
    Takes,
    Unable,
    Appointed,
    Protected,
    Ended,
    JobEnded,
    Topic,
    Misbehaved,
    Stalled,
    SplitRan,
    Orphaned,
    RecoveredTwice,
    Left,
    Stays,
    Halted,
    Power,
];

/// Events that only scenario files cause. No random schedule recovers a mesh by force, and only the schedule `power` has hooks.
pub const IN_SCENARIOS: [&str; 3] = ["Orphaned", "Power", "RecoveredTwice"];
