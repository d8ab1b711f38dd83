//! The event queue: a heap of (time, sequence number). Nothing else decides the order of events.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::time::Nanos;

/// The number of a board.
pub type BoardIndex = u16;
/// A connection. Connections are numbered from 0 in the order in which they are made.
pub type ConnIndex = u32;

/// One future event. It is small, because the heap moves it often.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Due {
    /// A node's timer may be due.
    Timer(BoardIndex),
    /// The first segment in one direction of a connection arrives.
    Arrive(ConnIndex, u8),
    /// The datagram with this number arrives.
    Datagram(u32),
    /// A disk finishes an action.
    Disk(BoardIndex, u32),
    /// A dial takes its next step.
    Dial(u32),
    /// The idle timeout of a connection end expires, unless the end's `quiet_count` has changed since.
    Idle(ConnIndex, u8, u32),
    /// An end of a connection learns that the connection is gone.
    Close(ConnIndex, u8),
    /// The time limit for the admission of a connection is over.
    Late(ConnIndex, u8),
    /// The process with this number learns the time of day.
    Wall(BoardIndex, u32),
    /// A board is switched on for the first time.
    Start(BoardIndex),
    /// The process with this number has read its journal and starts to run.
    Boot(BoardIndex, u32),
    /// The process with this number has left the mesh and ends.
    Exit(BoardIndex, u32),
    /// The pause with this number ends, unless a later one has begun.
    Resume(BoardIndex, u32),
    /// A fault of the schedule begins.
    Fault(u32),
    /// A fault of the schedule ends.
    Mend(u32),
    /// An expectation of the scenario is due.
    Expect(u32),
    /// A task of a host or an operator is due.
    Task(u32),
    /// All faults end.
    Heal,
    /// Checks whether the mesh has converged.
    Settle,
}

/// The heap.
#[derive(Debug, Default)]
pub struct Queue {
    heap: BinaryHeap<Reverse<(Nanos, u64, Due)>>,
    sequence: u64,
}

impl Queue {
    /// Adds an event. It happens after all events that were added earlier for the same time.
    pub fn push(&mut self, at: Nanos, due: Due) {
        self.sequence += 1;
        self.heap.push(Reverse((at, self.sequence, due)));
    }

    /// The time of the next event.
    pub fn next(&self) -> Option<Nanos> {
        self.heap.peek().map(|Reverse((at, ..))| *at)
    }

    /// Takes the next event that happens at `end` or earlier.
    pub fn pop(&mut self, end: Nanos) -> Option<(Nanos, Due)> {
        let Reverse((at, ..)) = self.heap.peek()?;
        if *at > end {
            return None;
        }
        self.heap.pop().map(|Reverse((at, _, due))| (at, due))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_at_the_same_time_happen_in_the_order_in_which_they_were_added() {
        let mut queue = Queue::default();
        queue.push(2, Due::Heal);
        queue.push(1, Due::Timer(9));
        queue.push(1, Due::Timer(3));
        queue.push(3, Due::Settle);
        let order: Vec<_> = std::iter::from_fn(|| queue.pop(2)).collect();
        assert_eq!(order, [(1, Due::Timer(9)), (1, Due::Timer(3)), (2, Due::Heal)]);
    }
}
