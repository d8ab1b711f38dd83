//! Randomness: independent streams with the key (seed, purpose, who, which).
//!
//! One seed decides a whole run. If all random numbers came from one generator, a removed fault would change
//! all later numbers, and a failure could not be reduced to its cause. So each purpose and each link or board
//! has its own stream. The n-th number of a stream depends only on the key and on n.
//!
//! A key is the BLAKE3 hash of its parts. The numbers come from a finalised Weyl sequence (the SplitMix64
//! construction, Steele, Lea and Flood, OOPSLA'14), which needs a few instructions and only a counter as its
//! state. This is not for secrets: a simulated board's key pair is as public as its seed.

/// The purposes of random numbers. The value is part of the key, so never reuse or renumber one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Purpose {
    /// Key pairs of boards and of the root key.
    Keys = 1,
    /// Secrets of tickets.
    Ticket = 2,
    /// The seed of a node, for one process.
    Life = 3,
    /// Rate, start and wall clock error of a board.
    Clock = 4,
    /// How far a board is from the middle of the network.
    Distance = 5,
    /// The random part of a message's delay.
    Delay = 6,
    /// Which segments are lost.
    Loss = 7,
    /// How long a connection takes to be established.
    Dial = 8,
    /// When an end notices that its connection is dead.
    Idle = 9,
    /// How long an fsync takes.
    Fsync = 10,
    /// How much unsynced data survives a power cut.
    Torn = 11,
    /// When boards are first switched on.
    Start = 12,
    /// The options of a swarm run.
    Options = 13,
    /// The faults of a swarm run.
    Faults = 14,
    /// How long shims and captures take.
    Shim = 15,
    /// How long it takes to make a state durable.
    Store = 16,
    /// Nonces of orders.
    Order = 17,
    /// The services of a swarm run, and the faults and orders about them.
    Services = 18,
    /// When the line of a board is good and when it is bad.
    Bursts = 19,
    /// The content of nonsense messages.
    Garbage = 20,
    /// Further faults of a swarm run: delays, defects of boards, and processes that send nonsense.
    Rough = 21,
    /// Which bit of a disk flips.
    Rot = 22,
    /// The disk under a store of states: which data a crash loses, and which bits flip.
    Platter = 30,
    /// Which mutants are in a sample.
    Sample = 32,
}

/// One stream of random numbers.
#[derive(Clone, Copy, Debug)]
pub struct Stream {
    key: u64,
    drawn: u64,
}

/// 32 random bytes for one purpose, such as the secret of a key pair.
pub fn bytes(seed: u64, purpose: Purpose, who: u64, which: u64) -> [u8; 32] {
    let mut material = [0; 25];
    material[..8].copy_from_slice(&seed.to_le_bytes());
    material[8] = purpose as u8;
    material[9..17].copy_from_slice(&who.to_le_bytes());
    material[17..].copy_from_slice(&which.to_le_bytes());
    *blake3::hash(&material).as_bytes()
}

impl Stream {
    /// The stream for one purpose and one board or link. `which` tells repeated uses apart.
    pub fn new(seed: u64, purpose: Purpose, who: u64, which: u64) -> Self {
        let bytes = bytes(seed, purpose, who, which);
        let key = u64::from_le_bytes(bytes[..8].try_into().expect("8 of 32"));
        Self { key, drawn: 0 }
    }

    /// The next 64 random bits.
    pub fn bits(&mut self) -> u64 {
        self.drawn += 1;
        self.at(self.drawn)
    }

    /// The n-th 64 bits. The stream does not advance.
    pub fn at(&self, n: u64) -> u64 {
        finalise(self.key.wrapping_add(n.wrapping_mul(WEYL)))
    }

    /// A number below `limit`, which must not be 0. The bias is below 2^-32 for the limits used here.
    pub fn below(&mut self, limit: u64) -> u64 {
        ((u128::from(self.bits()) * u128::from(limit)) >> 64) as u64
    }

    /// A number from `low` to `high`, both included.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// True with a probability of `percent` %.
    pub fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// One of `items`, which must not be empty.
    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize]
    }

    /// A number in (0, 1).
    pub fn unit(&mut self) -> f64 {
        ((self.bits() >> 12) as f64 + 0.5) / (1_u64 << 52) as f64
    }
}

fn finalise(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// 2^64 divided by the golden ratio, odd.
const WEYL: u64 = 0x9e37_79b9_7f4a_7c15;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_depends_on_every_part_of_its_key_and_on_nothing_else() {
        let draw = |seed, purpose, who, which| Stream::new(seed, purpose, who, which).bits();
        let first = draw(1, Purpose::Delay, 2, 3);
        assert_eq!(first, draw(1, Purpose::Delay, 2, 3));
        for other in [
            draw(2, Purpose::Delay, 2, 3),
            draw(1, Purpose::Loss, 2, 3),
            draw(1, Purpose::Delay, 3, 3),
            draw(1, Purpose::Delay, 2, 4),
        ] {
            assert_ne!(first, other);
        }
    }

    #[test]
    fn draws_stay_in_their_range_and_reach_its_ends() {
        let mut stream = Stream::new(7, Purpose::Options, 0, 0);
        let draws: Vec<u64> = (0..1000).map(|_| stream.between(3, 6)).collect();
        assert_eq!((draws.iter().min(), draws.iter().max()), (Some(&3), Some(&6)));
    }
}
