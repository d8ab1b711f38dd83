//! Finds the board that an operator names.

use hedgerow::control::schema::{BoardState, NodeView};

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};

/// How many matching boards a message lists.
const LISTED_MAX: usize = 8;

/// The board with that name, or else the board whose id begins with it.
///
/// # Errors
/// No agent answers, or not exactly one board matches.
pub(crate) async fn board(context: &Context, query: &str) -> Outcome<NodeView> {
    one(context, query, best_matches(all(context).await?, query))
}

/// As [`board`], for an action that cannot be undone: boards that have left count, too.
///
/// # Errors
/// As for [`board`].
pub(crate) async fn board_including_left(context: &Context, query: &str) -> Outcome<NodeView> {
    one(context, query, matching(all(context).await?, query))
}

/// As [`board`], for a board that is gone. Its successor may have the same name, so boards that are up come last.
///
/// # Errors
/// As for [`board`].
pub(crate) async fn absent_board(context: &Context, query: &str) -> Outcome<NodeView> {
    one(context, query, absent_matches(all(context).await?, query))
}

fn absent_matches(nodes: Vec<NodeView>, query: &str) -> Vec<NodeView> {
    let is_present =
        |node: &NodeView| matches!(node.board_state(), BoardState::Up | BoardState::Suspect);
    let (present, gone): (Vec<NodeView>, Vec<NodeView>) =
        matching(nodes, query).into_iter().partition(is_present);
    // The beginning of an id must fit one board only.
    let is_name = gone.first().is_some_and(|node| node.name == query);
    if is_name { best_matches(gone, query) } else { [present, gone].concat() }
}

async fn all(context: &Context) -> Outcome<Vec<NodeView>> {
    context.client().get("/v1/nodes").await
}

fn one(context: &Context, query: &str, mut found: Vec<NodeView>) -> Outcome<NodeView> {
    match found.len() {
        0 => {
            let message = format!(
                "no board has the name `{query}` or an id that begins with it; `{}` lists the boards",
                context.command("nodes")
            );
            Err(Failure::new(Exit::NotFound, "not-found", message))
        }
        1 => Ok(found.remove(0)),
        _ => {
            let ids = found.iter().map(|it| format!("{} ({})", it.node, it.state)).take(LISTED_MAX);
            let message = format!(
                "several boards match `{query}`: give the id of one, {}",
                ids.collect::<Vec<_>>().join(" or ")
            );
            Err(Failure::new(Exit::NotFound, "ambiguous", message))
        }
    }
}

/// A name can look like the beginning of an id, so names come first.
fn matching(nodes: Vec<NodeView>, query: &str) -> Vec<NodeView> {
    let (named, others): (Vec<NodeView>, Vec<NodeView>) =
        nodes.into_iter().partition(|node| node.name == query);
    let begins = |node: &NodeView| node.node.to_string().starts_with(query);
    if named.is_empty() { others.into_iter().filter(begins).collect() } else { named }
}

/// Another board may have the name of a board that left, so boards that are present come first.
fn best_matches(nodes: Vec<NodeView>, query: &str) -> Vec<NodeView> {
    let (gone, present): (Vec<NodeView>, Vec<NodeView>) =
        matching(nodes, query).into_iter().partition(|node| node.board_state() == BoardState::Left);
    if present.is_empty() { gone } else { present }
}

#[cfg(test)]
mod tests {
    use hedgerow_core::base::id::Keypair;
    use hedgerow_core::trust::record::Class;

    use super::*;

    fn node(seed: u8, name: &str, state: &'static str) -> NodeView {
        NodeView {
            node: Keypair::from_seed(&[seed; 32]).public(),
            name: name.to_owned(),
            me: false,
            state,
            class: Class::Low,
            incarnation: 1,
            version: String::new(),
            path: "-",
            seen_ms: None,
            rtt_us: None,
            addresses: Vec::new(),
            why: String::new(),
            power: None,
        }
    }

    #[test]
    fn the_absent_board_of_a_name_is_the_one_that_is_down() {
        let nodes = vec![node(1, "barn", "left"), node(2, "barn", "down"), node(3, "barn", "up")];
        let found = absent_matches(nodes, "barn");
        assert_eq!(Vec::from_iter(found.iter().map(|it| it.state)), ["down"]);
    }

    #[test]
    fn a_name_comes_before_an_id_and_a_board_that_is_there_before_one_that_left() {
        let first = node(1, "barn", "up");
        let id = first.node.to_string();
        // This name is the beginning of the other board's id.
        let nodes = vec![first, node(2, &id[..1], "up"), node(3, "barn", "left")];
        let ids = |query: &str| -> Vec<String> {
            best_matches(nodes.clone(), query)
                .into_iter()
                .map(|node| node.name + "/" + node.state)
                .collect()
        };
        assert_eq!(ids(&id[..1]), [format!("{}/up", &id[..1])]);
        assert_eq!(ids("barn"), ["barn/up"]);
        assert_eq!(matching(nodes.clone(), "barn").len(), 2, "whoever is revoked stays so");
        assert_eq!(ids(&id[..12]), ["barn/up"]);
        assert!(ids("nobody").is_empty());
        let namesakes = [node(4, "shed", "left"), node(5, "shed", "left")];
        assert_eq!(
            best_matches(namesakes.to_vec(), "shed").len(),
            2,
            "no board is chosen by chance"
        );
    }
}
