//! Two meshes whose boards know addresses of the other mesh.

use std::collections::BTreeSet;

use hedgerow::proto::bounded::{Blob, List, Text};
use hedgerow::proto::id::NodeId;
use hedgerow::proto::io::{Command, Event};
use hedgerow::proto::ticket::Bootstrap;
use hedgerow::proto::wire::hello::Refusal;

use crate::host::{Host, Mesh, until, until_all_up};

/// A bootstrap peer with the id of one board and the addresses of another.
async fn contact(node: &Host, at: &Host) -> Bootstrap {
    let addresses = at.me().await.addresses;
    Bootstrap {
        node: node.id(),
        addresses: List::capped(addresses.iter().map(|address| Text::capped(address))),
    }
}

/// Starts a board whose ticket names these bootstrap peers.
async fn join(mesh: &Mesh, name: &str, peers: Vec<Bootstrap>) -> Host {
    let mut host = Host::new(name);
    host.start(Some(mesh.ticket_with(0, peers))).await;
    host
}

/// Whether `host` has learned that it and `other` belong to different meshes. Either side may report that first.
fn knows_of_foreign_mesh(host: &Host, other: &Host) -> bool {
    host.past().iter().any(|event| match event {
        Event::Refused { node, reason } | Event::RefusedBy { node, reason, .. } => {
            (*node, *reason) == (other.id(), Refusal::ForeignMesh)
        }
        _ => false,
    })
}

async fn refused(pairs: &[(&Host, &Host)]) {
    for (a, b) in pairs {
        for (host, other) in [(a, b), (b, a)] {
            let what = format!("{} is told about {}", host.name, other.name);
            until(&what, || async { knows_of_foreign_mesh(host, other) }).await;
        }
    }
}

/// Every board that `host` lists, or that it has ever admitted or seen up.
async fn known(host: &Host) -> BTreeSet<NodeId> {
    let listed = host.status().await.nodes.into_iter().map(|node| node.node);
    let past = host.past().into_iter().filter_map(|event| match event {
        Event::MemberUp { node, .. } | Event::Admitted { node, .. } => Some(node),
        _ => None,
    });
    listed.chain(past).collect()
}

async fn assert_separate(meshes: &[[&Host; 3]]) {
    for mesh in meshes {
        let own: BTreeSet<NodeId> = mesh.iter().map(|host| host.id()).collect();
        for host in mesh {
            assert_eq!(known(host).await, own, "what {} knows", host.name);
        }
    }
}

/// Publishes a message on `from`. Only its own mesh may get it.
async fn publish_and_check(from: &Host, text: &str, own: &[&Host], foreign: &[&Host]) {
    let has_received = |host: &Host| {
        let is_message = |event: &Event| matches!(event, Event::Topic { body, .. } if **body == *text.as_bytes());
        host.past().iter().any(is_message)
    };
    let topic: Text<_> = "telemetry:board:temp".try_into().unwrap();
    let body: Blob<_> = text.as_bytes().to_vec().try_into().unwrap();
    for host in own {
        // Topics are best effort: a message is lost if the board does not have its links back.
        until("its own mesh has the message", || async {
            let (topic, body) = (topic.clone(), body.clone());
            from.client().ask(Command::Publish { topic, body }).await.unwrap();
            has_received(host)
        })
        .await;
    }
    for host in foreign {
        assert!(!has_received(host), "{} heard {text}", host.name);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn two_meshes_with_each_others_addresses_never_mix_and_report_it() {
    let (mesh_a, mesh_b) = (Mesh::new(), Mesh::new());
    let (a1, b1) = (mesh_a.found().await, mesh_b.found().await);
    // Boards of A get addresses of boards of B, one of them with the id of a board of A.
    let wrong_address = contact(&a1, &b1).await;
    let b2 = join(&mesh_b, "b2", vec![contact(&a1, &a1).await, contact(&b1, &b1).await]).await;
    let peers = vec![contact(&b1, &b1).await, contact(&b2, &b2).await, contact(&a1, &a1).await];
    let mut a2 = join(&mesh_a, "a2", peers).await;
    let a3 = join(&mesh_a, "a3", vec![wrong_address, contact(&a2, &a2).await]).await;
    // And a board of B gets addresses of boards of A.
    let peers = vec![contact(&a2, &a2).await, contact(&a3, &a3).await, contact(&b2, &b2).await];
    let b3 = join(&mesh_b, "b3", peers).await;

    until_all_up(&[&a1, &a2, &a3]).await;
    until_all_up(&[&b1, &b2, &b3]).await;
    refused(&[(&b2, &a1), (&a2, &b1), (&a2, &b2), (&b3, &a2), (&b3, &a3)]).await;
    assert_separate(&[[&a1, &a2, &a3], [&b1, &b2, &b3]]).await;

    // After a restart, the board dials all its bootstrap peers again.
    a2.shutdown().await;
    a2.start(None).await;
    until_all_up(&[&a1, &a2, &a3]).await;
    publish_and_check(&a2, "of a", &[&a1, &a3], &[&b1, &b2, &b3]).await;
    publish_and_check(&b3, "of b", &[&b1, &b2], &[&a1, &a2, &a3]).await;
    assert_separate(&[[&a1, &a2, &a3], [&b1, &b2, &b3]]).await;
}
