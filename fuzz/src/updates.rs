//! Fuzzes the update messages that a member sends to a board that trusts a repository.

use std::sync::{Arc, LazyLock};

use hedgerow_netsim_updates::{Publisher, START_UNIX, Seal};
use hedgerow_replication::vfs::MemVfs;
use hedgerow_updates::message::{self, Head, Versions};
use hedgerow_updates::{
    Abilities, Cost, Effect, Files, Fleet, Id, Kind, Member, Notary as _, Now, Release, Statement,
    Updater, encode_files, read_content,
};

use crate::Seed;

const ME: Id = Id([1; 32]);
const PEER: Id = Id([2; 32]);
const CONTENT: &[u8] = b"the signed bytes";
const MESSAGES_MAX: usize = 64;
/// Separates two messages. With length prefixes, most mutations would corrupt all later messages.
const SEPARATOR: u8 = 0xfe;

static SIGNED: LazyLock<(Files, Release)> = LazyLock::new(|| {
    let mut publisher = Publisher::new(1);
    publisher.add(1, CONTENT.into(), Default::default());
    (publisher.sign(START_UNIX), publisher.releases[&1].0.clone())
});

/// Sends messages to a board. The board may install only the signed release, and must be able to restart afterwards.
pub fn updates(input: &[u8]) {
    installs(input);
}

fn installs(input: &[u8]) -> bool {
    let ((files, release), disk) = (&*SIGNED, MemVfs::new(0));
    let mut now = Now { ms: 0, unix: START_UNIX };
    let open = |now| {
        Updater::open(ME, Arc::new(disk.clone()), Box::new(Seal(ME)), now).expect("it starts")
    };
    let (mut updater, mut installs) = (open(now), false);
    let members = [ME, PEER].map(|id| (id, Member { is_up: true, ..Member::default() })).into();
    let fleet =
        Fleet { members, links: [(PEER, Cost::Lan)].into(), is_known: true, ..Fleet::default() };
    updater.see(fleet, Abilities { kinds: vec![Kind::File], free_bytes: u64::MAX });
    let anchor = Statement::Anchor(String::from_utf8_lossy(&files["1.root.json"]).into());
    updater.order(&Seal::order(anchor)).expect("the operator signed it");
    for bytes in input.split(|byte| *byte == SEPARATOR).take(MESSAGES_MAX) {
        now.ms += 700;
        for bytes in with_valid_body(bytes).as_deref().into_iter().chain([bytes]) {
            updater.receive(now, PEER, bytes);
        }
        updater.tick(now);
        for effect in updater.effects() {
            let Effect::Run(task) = effect else { continue };
            let mut content = Vec::new();
            read_content(&disk, task.new.release.content, &mut content).expect("it is whole");
            assert_eq!((&task.new.release, &content[..]), (release, CONTENT));
            updater.done(now, &release.name, Ok(()));
            installs = true;
        }
    }
    assert_eq!(open(now).status().metadata, updater.status().metadata);
    installs
}

/// Supplies the bodies that a fuzzer cannot guess: signs the member's note, and replaces an empty body with the valid
/// one.
fn with_valid_body(bytes: &[u8]) -> Option<Vec<u8>> {
    let length = |bytes: &[u8]| (bytes.len() as u32).to_le_bytes().to_vec();
    let (head, body) = message::decode(bytes)?;
    let body = match (head, body) {
        (Head::Notes, _) => {
            let note = Seal(PEER).seal(body);
            [length(&note), note].concat()
        }
        (Head::Index { .. }, []) => [length(CONTENT), Id::of(CONTENT).0.into()].concat(),
        (Head::Metadata, []) => encode_files(&SIGNED.0),
        _ => return None,
    };
    Some(message::encode(head, &body))
}

pub(crate) fn seeds() -> Vec<Seed> {
    let (content, versions) = (SIGNED.1.content, Versions { root: 2, ..Versions::default() });
    let note = br#"{"number":1,"says":{"results":{"app":{"version":1,"phase":"waiting"}}}}"#;
    let session = |metadata: &[u8]| {
        let messages: [(_, &[u8]); 11] = [
            (Head::Summary { versions, notes: 1, asks: true }, b""),
            (Head::Metadata, metadata),
            (Head::Notes, note),
            (Head::Have { content, asks: true, starves: true }, &[1]),
            (Head::Index { content }, b""),
            (Head::Given { content, chunk: 0 }, &[1]),
            (Head::Chunk { content, chunk: 0 }, CONTENT),
            (Head::WantMetadata { versions: Versions::default() }, b""),
            (Head::WantNotes, &[0; 8]),
            (Head::WantIndex { content }, b""),
            (Head::Want { content, chunk: 0, starves: false }, b""),
        ];
        messages.map(|(head, body)| message::encode(head, body)).join(&SEPARATOR)
    };
    assert!(installs(&session(b"")), "the seed must reach an installation");
    vec![("install".into(), session(b"")), ("documents".into(), session(&encode_files(&SIGNED.0)))]
}
