//! Fuzzes signed values: a value counts as genuine only if its signer made exactly these bytes.

use hedgerow_core::base::codec;
use hedgerow_core::base::id::{CellId, Incarnation, Keypair, PublicKey};
use hedgerow_core::base::signed::{Signable, Signed};
use hedgerow_core::interface::config::Enrollment;
use hedgerow_core::service::order::{Action, Instance, Order, Serving, SignedOrder};
use hedgerow_core::state::members::Members;
use hedgerow_core::trust::admission;
use hedgerow_core::trust::myself::OwnIdentity;
use hedgerow_core::trust::record::{Admission, Leave};
use hedgerow_core::trust::ticket::{Credential, Revocation, Revoked};
use hedgerow_core::wire::hello::Hello;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Seed;
use crate::scene::{PEERS, SCENE, UNIX, service};

/// Number of kinds of signed values. The first byte of an input chooses one.
const KINDS: u8 = 9;

/// Decodes and verifies a signed value of a peer or an operator.
pub fn records(data: &[u8]) {
    let Some((kind, data)) = data.split_first() else { return };
    let (root, cell) = (SCENE.root.public(), CellId::default());
    let peer = &SCENE.peers[0];
    match kind % KINDS {
        0 => {
            let Some(order) = read::<SignedOrder>(data) else { return };
            let _name = order.hash();
            if order.verify_fresh(&root, cell, UNIX).is_ok() {
                assert!(SCENE.orders.iter().any(|genuine| genuine.order == order.order));
                assert_eq!(order.credential, SCENE.credential);
            }
        }
        1 => assert_not_forged(data, &SCENE.record(0, 1), peer),
        2 => assert_not_forged(data, &leave(), peer),
        3 => assert_not_forged(data, &admission(), peer),
        4 => assert_not_forged(data, &serving(), peer),
        5 => {
            if let Some(revocation) = read::<Signed<Revocation>>(data)
                && revocation.by_root(&root).is_some()
            {
                assert_eq!(revocation, self::revocation());
            }
        }
        6 => {
            let Some(credential) = read::<Credential>(data) else { return };
            let genuine = &SCENE.hellos[0].credential;
            if credential.verify_node(&root, &peer.public()).is_ok() {
                assert_eq!(credential, *genuine);
            }
            if credential.verify_operator(&root, &SCENE.operator.public()).is_ok() {
                assert_eq!(credential, SCENE.credential);
            }
        }
        7 => hello(data),
        _ => {
            // Validating an order must not panic, whatever the operator has signed.
            let Some(order) = read::<Order>(data) else { return };
            let key = &SCENE.operator;
            let Ok(signed) = SignedOrder::seal(&order, key, SCENE.credential.clone()) else {
                return;
            };
            if let Ok(verified) = signed.verify_fresh(&root, cell, UNIX) {
                assert_eq!((verified.operator, verified.mesh), (key.public(), SCENE.mesh()));
                if let Action::Run(spec) = &verified.action {
                    let state = spec.state.as_ref().map_or("x", |state| state);
                    assert!(!state.starts_with('/') && state.split('/').all(|part| part != ".."));
                    assert!(!spec.name.contains('/') && !spec.name.starts_with('.'));
                }
            }
        }
    }
}

fn read<T: DeserializeOwned>(data: &[u8]) -> Option<T> {
    codec::decode(data).ok()
}

/// Asserts that only the bytes of `genuine` verify with the signer's key.
fn assert_not_forged<T: Signable>(data: &[u8], genuine: &Signed<T>, signer: &Keypair) {
    let Some(signed) = read::<Signed<T>>(data) else { return };
    let _unverified = signed.peek();
    if signed.open(&signer.public()).is_ok() {
        assert_eq!(signed.digest(), genuine.digest(), "forged");
    }
    assert!(signed.open(&SCENE.me.public()).is_err(), "it opens with another key");
}

/// An accepted `Hello` must be the sender's own, with a credential from the root key.
fn hello(data: &[u8]) {
    let Some(hello) = read::<Hello>(data) else { return };
    let id = SCENE.me.public();
    let enrollment = Enrollment::by_ticket(&SCENE.founding, &id);
    let me = OwnIdentity::new(SCENE.config(), enrollment, None, Incarnation(0));
    let peer = SCENE.peer(0);
    if let Ok(accepted) = admission::judge(hello, &peer, &me, &Members::default(), UNIX) {
        assert_eq!(accepted.record.node, peer);
        assert_eq!(accepted.joined.record, SCENE.hellos[0].record, "a forged record");
        assert_eq!(accepted.joined.credential, SCENE.hellos[0].credential, "a forged credential");
    }
    let non_member: PublicKey = SCENE.peer(PEERS);
    let Some(hello) = read::<Hello>(data) else { return };
    assert!(admission::judge(hello, &non_member, &me, &Members::default(), UNIX).is_err());
}

fn sealed<T: Signable>(value: &T, key: &Keypair) -> Signed<T> {
    Signed::seal(value, key).expect("a small value")
}

fn leave() -> Signed<Leave> {
    sealed(&Leave { node: SCENE.peer(0), incarnation: Incarnation(1) }, &SCENE.peers[0])
}

fn admission() -> Signed<Admission> {
    let ticket = SCENE.member.id();
    let value = Admission { node: SCENE.peer(1), ticket, by: SCENE.peer(0), at: UNIX };
    sealed(&value, &SCENE.peers[0])
}

fn serving() -> Signed<Serving> {
    let value = Serving {
        instance: Instance { service: service(0), ordinal: 0 },
        epoch: Default::default(),
        life: Incarnation(1),
        stamp: 5,
        node: SCENE.peer(0),
        runs: true,
        spec: [7; 32],
        why: Default::default(),
        endpoints: Default::default(),
        later: Default::default(),
    };
    sealed(&value, &SCENE.peers[0])
}

/// The root key's revocation of the second peer.
pub(crate) fn revocation() -> Signed<Revocation> {
    let target = Revoked::Node(SCENE.peer(1));
    sealed(&Revocation { mesh: SCENE.mesh(), target, at: UNIX }, &SCENE.root)
}

pub(crate) fn seeds() -> Vec<Seed> {
    let mut seeds = Vec::new();
    let mut add = |name: &str, kind: u8, body: Vec<u8>| {
        seeds.push((name.to_owned(), [vec![kind], body].concat()));
    };
    add("order-run", 0, write(&SCENE.orders[0]));
    add("order-drain", 0, write(SCENE.orders.last().expect("there are orders")));
    add("record", 1, write(&SCENE.record(0, 1)));
    add("leave", 2, write(&leave()));
    add("admission", 3, write(&admission()));
    add("serving", 4, write(&serving()));
    add("revocation", 5, write(&revocation()));
    add("credential-node", 6, write(&SCENE.hellos[0].credential));
    add("credential-operator", 6, write(&SCENE.credential));
    add("hello", 7, write(&SCENE.hellos[0]));
    add("hello-stranger", 7, write(&SCENE.hellos[PEERS]));
    for (number, order) in SCENE.orders.iter().enumerate() {
        let body: Order = order.order.peek().expect("made here");
        add(&format!("action-{number}"), 8, write(&body));
    }
    seeds
}

fn write<T: Serialize>(value: &T) -> Vec<u8> {
    codec::encode(value).expect("a small value")
}
