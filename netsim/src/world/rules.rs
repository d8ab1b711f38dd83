//! The rules that `World` itself checks, in addition to the invariants.

/// Each rule with its description, for readers who do not know the design.
pub const RULES: [(&str, &str); 37] = [
    ("no-panic", "The node never panics, whatever happens to it."),
    ("deterministic", "The same seed gives the same run every time."),
    ("expectation", "The scenario expects that something is true at this time."),
    ("cue-comes", "The event that a fault of the scenario waits for comes before the faults end."),
    (
        "timers-move-on",
        "A timer that has fired is set to a later time, so that the node does not spin.",
    ),
    (
        "later-kinds-are-skipped",
        "A message of a kind that only a later version knows is skipped, and does not count as misbehaviour.",
    ),
    ("sleepers-are-not-cycled", "No board cycles the power of one that the mesh has suspended."),
    ("frames-fit", "Every message fits into a frame."),
    ("nobody-halts", "No node stops for ever because of a fault that it must survive."),
    ("journal-is-readable", "Every record that a node writes into its journal can be read back."),
    ("journal-frames-fit", "Every record fits into a frame of the journal."),
    ("journal-survives", "After a crash the journal can still be opened and read."),
    ("nodes-recover", "A node can start from its journal."),
    (
        "converges-after-faults",
        "Once all faults are over, all boards that run see each other up, and say the same of \
         everyone, within a known time.",
    ),
    (
        "who-decides-can-elect",
        "Once all faults are over, and most voters of the newest table run, a master can be elected.",
    ),
    (
        "who-is-needed-stays",
        "The mesh lets a board leave only if the other boards can elect a master without it.",
    ),
    ("a-master-reigns-again", "Once all faults are over, there is one master within a known time."),
    (
        "all-name-the-master",
        "Once all faults are over, every board names the same master within a known time.",
    ),
    (
        "three-living-voters-again",
        "Once all faults are over, three living boards are voters within a known time.",
    ),
    ("services-run-again", "Once all faults are over, every service runs within a known time."),
    (
        "services-have-standbys-again",
        "Once all faults are over, every service has a standby that could carry on within a \
         known time.",
    ),
    (
        "updates-finish",
        "Once all faults are over, a version that works reaches all instances of its service within a known time.",
    ),
    (
        "survival-is-true",
        "Once all faults are over, `status` says that the mesh survives the next death only if it does.",
    ),
    (
        "writes-continue",
        "If a service has a healthy ready standby, and most voters are healthy, its writes continue within a known time.",
    ),
    (
        "protection-returns",
        "If a healthy board has capacity, a service gets a working standby within a known time.",
    ),
    (
        "status-is-true",
        "If the writes of a service have stopped, `status` does not say that all is well.",
    ),
    (
        "no-moves-in-circles",
        "While no fault begins or ends, a service returns to a board at most once.",
    ),
    ("starts-what-does-not-run", "A node does not start a service that already runs on its board."),
    (
        "nothing-torn-is-gone-on-from",
        "After a power cut no service continues from files that were not synced.",
    ),
    ("one-capture-at-a-time", "Only one state of a service is captured at a time."),
    ("names-of-states-are-unique", "No two states of a service have the same name."),
    (
        "deltas-give-their-state",
        "A delta whose frames and old state are undamaged gives exactly the state that it names.",
    ),
    (
        "copies-recover-from-damage",
        "After bits have flipped in the store of a receiver, at most two deltas fail before a \
         state arrives.",
    ),
    ("roles-are-filled", "When a fault begins, a suitable board has each role that it names."),
    (
        "messages-keep-their-order",
        "A subscriber gets the messages of one publisher on one topic in their order.",
    ),
    (
        "gaps-are-told",
        "A subscriber learns of each gap in the messages of a running publisher, and of no false one.",
    ),
    (
        "gaps-are-repaired",
        "If boards only crash or lose power, a subscriber misses no message while it and the publisher are spared.",
    ),
];
