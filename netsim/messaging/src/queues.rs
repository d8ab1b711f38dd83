//! One schedule for a queue with one sender and one receiver.
//!
//! The sender loses power at random steps of its disk, and sometimes starts from an old image, with the time of that image.

use std::collections::BTreeSet;
use std::time::Duration;

use hedgerow_core::base::id::PublicKey;
use hedgerow_core::base::machine::Time;
use hedgerow_messaging::disk::MemoryDisk;
use hedgerow_messaging::queues::{Outbox, Step, reserve_ids};

use crate::world::{Network, Rng, Trace, ticks};
use crate::{Counts, Plant};

const FAULT_SECONDS: u64 = 20;
const CALM_SECONDS: u64 = 20;
/// A segment has a few messages.
const SEGMENT_BYTES: u64 = 300;
const RETRY_DELAY: Duration = Duration::from_millis(300);
const UNIX_START: u64 = 1_800_000_000;

#[derive(Clone, Debug)]
enum Message {
    /// With the number of the call.
    Request(u64, Step),
    /// With the first id, if that was the request.
    Response(u64, u64),
}

struct Sender {
    outbox: Outbox<MemoryDisk>,
    /// How many seconds its clock is behind.
    clock_lag: u64,
    /// The open call, and when it is repeated.
    call: Option<(u64, Step, Time)>,
}

/// A copy of the sender's card.
struct Image {
    disk: MemoryDisk,
    unix_seconds: u64,
    /// The messages up to this one were made before it.
    last_message: u64,
}

struct Simulation<'a> {
    now: Time,
    rng: Rng,
    network: Network<Message>,
    plant: Option<Plant>,
    trace: &'a mut Trace,
    sender: Sender,
    image: Option<Image>,
    /// Messages are numbered in the order of their `send`.
    last_message: u64,
    /// The messages whose `send` has returned, and that have not arrived.
    owed: BTreeSet<u64>,
    /// An old image may bring the messages up to this one again.
    repeatable: u64,
    receiver_disk: MemoryDisk,
    highest_id: u64,
    highest_message: u64,
    accepted: usize,
}

/// Returns the rule that is broken.
pub(crate) fn run(
    seed: u64,
    plant: Option<Plant>,
    trace: &mut Trace,
    counts: &mut Counts,
) -> Result<(), String> {
    let mut rng = Rng::new(!seed);
    let mut simulation = Simulation {
        now: Time(0),
        network: Network::new(&mut rng),
        rng,
        plant,
        trace,
        sender: Sender::start(MemoryDisk::default(), Time(0), 0),
        image: None,
        last_message: 0,
        owed: BTreeSet::new(),
        repeatable: 0,
        receiver_disk: MemoryDisk::default(),
        highest_id: 0,
        highest_message: 0,
        accepted: 0,
    };

    for now in ticks(0..FAULT_SECONDS) {
        simulation.now = now;
        counts.faults += usize::from(simulation.maybe_inject_fault());
        simulation.maybe_send();
        simulation.step()?;
    }
    simulation.network.fault_period = None;
    for now in ticks(FAULT_SECONDS..FAULT_SECONDS + CALM_SECONDS) {
        simulation.now = now;
        simulation.step()?;
    }

    counts.messages += simulation.accepted;
    let lost = simulation.owed.first();
    lost.map_or(Ok(()), |lost| Err(format!("sent-is-delivered: message {lost} has not arrived")))
}

impl Sender {
    fn start(disk: MemoryDisk, now: Time, clock_lag: u64) -> Self {
        let outbox = Outbox::open(disk, SEGMENT_BYTES, unix_seconds(now) - clock_lag);
        Self { outbox: outbox.expect("a disk in memory can be read"), clock_lag, call: None }
    }

    fn clock(&self, now: Time) -> u64 {
        unix_seconds(now) - self.clock_lag
    }
}

impl Simulation<'_> {
    fn maybe_inject_fault(&mut self) -> bool {
        if !self.rng.one_in(60) {
            return false;
        }

        match self.rng.below(4) {
            0 => {
                let (disk, unix_seconds) =
                    (self.disk_after_power_cut(), self.sender.clock(self.now));
                self.image = Some(Image { disk, unix_seconds, last_message: self.last_message });
            }
            1 => self.start_from_image(),
            2 => self.receiver_disk.cut_power(|| self.rng.one_in(2)),
            _ => self.sender.outbox.disk.steps_left = Some(self.rng.below(8)),
        }
        true
    }

    fn start_from_image(&mut self) {
        let Some(image) = &self.image else { return };
        self.trace.note(self.now, format_args!("the sender starts from an old image"));

        // The later messages had their only copy on the card that is replaced.
        self.owed.retain(|message| *message <= image.last_message);
        self.repeatable = self.last_message;
        self.sender = Sender::start(
            image.disk.clone(),
            self.now,
            unix_seconds(self.now) - image.unix_seconds,
        );
    }

    fn disk_after_power_cut(&mut self) -> MemoryDisk {
        let mut disk = self.sender.outbox.disk.clone();
        disk.cut_power(|| !self.rng.one_in(3));
        disk
    }

    fn maybe_send(&mut self) {
        if !self.rng.one_in(10) {
            return;
        }

        let numbers = self.last_message + 1..self.last_message + 2 + self.rng.below(3);
        self.last_message = numbers.end - 1;
        let messages = Vec::from_iter(numbers.clone().map(|number| number.to_string()));
        if self.sender.outbox.append(&messages).is_ok() {
            self.owed.extend(numbers);
        }
    }

    fn step(&mut self) -> Result<(), String> {
        while let Some(message) = self.network.receive(self.now) {
            match message {
                Message::Request(call, step) => {
                    let first_id = self.serve(step)?;
                    self.network.send(self.now, &mut self.rng, Message::Response(call, first_id));
                }
                Message::Response(call, first_id) => self.on_response(call, first_id),
            }
        }

        // A disk without steps stands for the power cut, so no later message leaves the sender.
        if self.sender.outbox.disk.steps_left == Some(0) {
            self.trace.note(self.now, format_args!("the sender loses power"));
            self.sender =
                Sender::start(self.disk_after_power_cut(), self.now, self.sender.clock_lag);
        }

        let (now, clock) = (self.now, self.sender.clock(self.now));
        let Sender { outbox, call, .. } = &mut self.sender;
        if call.is_none() {
            let step =
                outbox.next_step(now, clock).map_err(|why| format!("outbox-is-read: {why}"))?;
            *call = step.map(|step| (self.rng.below(u64::MAX), step, now));
        }
        if let Some((number, step, at)) = call.as_mut().filter(|(.., at)| *at <= now) {
            *at = now + RETRY_DELAY;
            self.network.send(now, &mut self.rng, Message::Request(*number, step.clone()));
        }
        Ok(())
    }

    fn on_response(&mut self, call: u64, first_id: u64) {
        let Sender { outbox, call: open, .. } = &mut self.sender;
        match open.take_if(|(number, ..)| *number == call) {
            Some((_, Step::ReserveIds { segment, .. }, _)) => {
                outbox.set_first_id(segment, first_id)
            }
            // It fails only with the power.
            Some((_, Step::Deliver { end, .. }, _)) => drop(outbox.acknowledge(end)),
            None => {}
        }
    }

    /// The receiver drops repeats by their id, as the manual says.
    fn serve(&mut self, step: Step) -> Result<u64, String> {
        let records = match step {
            Step::ReserveIds { lowest, .. } if self.plant == Some(Plant::ReusedIds) => {
                return Ok(lowest);
            }
            Step::ReserveIds { lowest, .. } => {
                // The receiver has never had the right time, so only its disk keeps the ids rising.
                return Ok(reserve_ids(&mut self.receiver_disk, PublicKey([1; 32]), lowest, 0));
            }
            Step::Deliver { records, .. } => records,
        };

        for (id, json) in records {
            if id <= self.highest_id {
                continue;
            }
            let message: u64 = json.parse().map_err(|_| format!("arrives-exactly: {json:?}"))?;
            self.trace.note(self.now, format_args!("message {message} arrives with the id {id}"));
            if message <= self.highest_message && message > self.repeatable {
                return Err(format!(
                    "once-and-in-order: {message} follows {}",
                    self.highest_message
                ));
            }

            (self.highest_id, self.highest_message) = (id, self.highest_message.max(message));
            self.owed.remove(&message);
            self.accepted += 1;
        }
        Ok(0)
    }
}

fn unix_seconds(now: Time) -> u64 {
    UNIX_START + now.since(Time(0)).as_secs()
}
