//! Steps for topics. They give any bytes a valid signature or hash, so that the node reads them.
//!
//! The fields of these messages are private. A tuple of the fields has the same encoding.

use hedgerow_core::base::bounded::{List, Text};
use hedgerow_core::base::codec;
use hedgerow_core::base::id::{Digest16, Domain, Incarnation};
use hedgerow_core::base::signed::Signed;
use hedgerow_core::interface::io::Input;
use hedgerow_core::interface::topics::TopicInput;
use hedgerow_core::wire::gossip::{Fact, Facts};
use hedgerow_core::wire::topics::{Body, Profile};
use hedgerow_core::wire::{Message, WIRE_VERSION, WIRE_VERSION_MIN};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Driver, RARE, TIME, TOPICS};
use crate::bytes::{Bytes, put_piece};
use crate::scene::{PEERS, SCENE};

/// The extension of a record that has the hash of a profile.
const PROFILE_EXTENSION: u16 = 7;

impl Driver {
    pub(super) fn topics(&mut self, steps: &mut Bytes<'_>) {
        let peer = steps.below(PEERS);
        let message = match steps.below(5) {
            0 => {
                let (incarnation, bytes) = (steps.byte(), steps.piece());
                self.receive(SCENE.peer(peer), announcement(peer, incarnation, bytes));
                convert(&(SCENE.peer(peer), bytes)).map(Message::ProfileData)
            }
            1 => data(peer, steps.byte(), steps.long(), steps.piece()),
            2 => convert(&u64::from(steps.byte())).map(Message::TopicAck),
            3 => return self.input(Input::Topics(TopicInput::Profile(profile()))),
            _ => {
                let body = Body::try_from(vec![7; usize::from(steps.byte()) * 64]).expect("short");
                return self
                    .input(Input::Topics(TopicInput::Publish(Text::capped("t"), vec![body])));
            }
        };
        message.into_iter().for_each(|it| self.receive(SCENE.peer(peer), it));
    }
}

/// One message of each kind.
pub(crate) fn messages() -> [Message; 4] {
    let (peer, profile) = (SCENE.peer(0), encode(&profile()));
    [
        data(0, 2, 9, &batch(1, 0)),
        convert(&1u64).map(Message::TopicAck),
        convert(&vec![(peer, Digest16::of(&profile))]).map(Message::WantProfiles),
        convert(&(peer, profile)).map(Message::ProfileData),
    ]
    .map(|it| it.expect("the tuple has the fields of the message"))
}

/// Two peers subscribe. The node forwards batches with a repeat and a gap to the second one, and publishes.
pub(super) fn seed() -> Vec<u8> {
    let mut steps = vec![RARE, TOPICS, 0, 3];
    for peer in [0, 1] {
        steps.extend([RARE, TOPICS, peer, 0, 2]);
        put_piece(&mut steps, &encode(&profile()));
    }
    for (serial, offset) in [(1, 0), (1, 0), (3, 5)] {
        steps.extend([RARE, TOPICS, 0, 1, 2, 9, 0, 0, 0, 0, 0, 0, 0]);
        put_piece(&mut steps, &batch(serial, offset));
    }
    steps.extend([RARE, TOPICS, 0, 4, 255, RARE, TOPICS, 1, 2, 2, TIME, 0, 200]);
    steps
}

/// The low bits of `flags` choose the boards behind the node. The high bit marks a detour.
fn data(signer: usize, flags: u8, age_us: u64, batch: &[u8]) -> Option<Message> {
    let signature = SCENE.peers[signer].sign(Domain::Topic, batch);
    let targets = (0..=PEERS).filter(|it| flags >> it & 1 == 1).map(|it| SCENE.peer(it));
    let envelope = (batch, Some(signature), age_us, Vec::from_iter(targets), flags >= 128);
    convert(&(1u64, vec![envelope])).map(Message::TopicData)
}

fn batch(serial: u64, offset: u64) -> Vec<u8> {
    let [serial, stream] = [serial, 1].map(|it| (Incarnation(2), it));
    encode(&(SCENE.peer(0), serial, "t", stream, offset, 9u64, 1u64, false, vec!["21"]))
}

fn announcement(peer: usize, incarnation: u8, profile: &[u8]) -> Message {
    let mut record = SCENE.record(peer, incarnation.into()).peek().expect("a record");
    let digest = Digest16::of(profile).0.to_vec().try_into().expect("short");
    record.extensions = List::capped([(PROFILE_EXTENSION, digest)]);
    record.board.wire = (WIRE_VERSION_MIN, WIRE_VERSION);
    let signed = Signed::seal(&record, &SCENE.peers[peer]).expect("a small record");
    Facts { facts: List::capped([Fact::Alive(Box::new(signed))]) }.into()
}

fn profile() -> Profile {
    let mut profile = Profile::default();
    profile.patterns = List::capped([Text::capped("*")]);
    profile.meta.insert("site".to_owned(), "barn".to_owned());
    profile
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    codec::encode(value).expect("a small value")
}

fn convert<T: DeserializeOwned>(fields: &impl Serialize) -> Option<T> {
    codec::decode(&codec::encode(fields).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_reaches_profiles_and_forwarding() {
        let (seed, mut driver) = (seed(), Driver::new());
        let mut steps = Bytes(&seed);
        while !steps.is_empty() {
            driver.step(&mut steps);
        }
        let frames = |peer| {
            let to_peer = driver.sent.iter().filter(|it| it.0 == SCENE.peer(peer));
            to_peer.filter(|it| matches!(it.1, Message::TopicData(_))).count()
        };
        assert_eq!([0, 1, 2].map(frames), [1, 4, 0]);
    }
}
