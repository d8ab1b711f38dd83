//! What `status` and `why` say about the followers of instances with three copies.

use std::collections::BTreeMap;
use std::time::Duration;

use hedgerow_core::base::machine::Time;
use hedgerow_core::interface::views::FollowerView;
use hedgerow_core::node::Node;
use hedgerow_core::state::table::Row;
use hedgerow_core::words::shell::quote;
use hedgerow_sys::clock::now_ns;

use crate::agent::problems::{LastCopy, Remark};
use crate::agent::{AskError, Client};

impl Client {
    /// The follower of each instance that has one.
    pub(in crate::agent) async fn followers(
        &self,
    ) -> Result<BTreeMap<String, FollowerView>, AskError> {
        let all = self.query(|_, node| node.followers(Time(now_ns()))).await?;
        Ok(all.into_iter().map(|(instance, view)| (instance.to_string(), view)).collect())
    }
}

/// The follower of an instance, for `why`.
pub(super) fn sentence(follower: &FollowerView) -> String {
    let condition = match follower.lag_ms {
        _ if !follower.up => ", but is not up".to_owned(),
        Some(ms) => format!(", and is {:.1} s behind", Duration::from_millis(ms).as_secs_f64()),
        None => String::new(),
    };
    format!("{} is its follower, the board for the third copy{condition}", follower.board)
}

/// The copies on the followers of the instances whose active is this board.
pub(super) fn last_copies(node: &Node) -> Vec<LastCopy> {
    let now = Time(now_ns());
    let copies = node.followers(now).into_iter().filter_map(|(instance, view)| {
        // A former active keeps its last progress, which says nothing about the present lag.
        let is_active = node.best_table().row(&instance).is_some_and(|row| row.active == node.id());
        let tried_for = node.followed_for(now, &instance).filter(|_| is_active)?;
        Some(LastCopy {
            service: instance.service.to_string(),
            instance: instance.to_string(),
            age: view.lag_ms.map_or(tried_for, Duration::from_millis),
            every: Duration::from_millis(node.ordered(&instance)?.0.replicate.every_ms.into()),
            follower: Some(view),
        })
    });
    copies.collect()
}

/// The remark about the follower of each instance that has one.
pub(super) fn remarks(node: &Node, program: &str) -> BTreeMap<String, Remark> {
    let rows = node.best_table().rows.iter();
    let remark = |row: &Row| {
        let remark = last_copy(node, row, program).or_else(|| fault(node, row))?;
        Some((row.instance().to_string(), remark))
    };
    rows.filter_map(remark).collect()
}

fn fault(node: &Node, row: &Row) -> Option<Remark> {
    if node.lacks_follower(row) {
        let text = "its file asks for three copies, but no third board fits: start or add one, update boards of older releases, or set `replicate.copies` to 2";
        return Some(Remark::problem("no-follower", text));
    }
    let why = node.why_follower_is_unable(row)?;
    let text = format!("its follower {} could not start it: {why}", node.name_of(&node.id()));
    Some(Remark::problem("follower-unable", text))
}

/// Names the command that continues on the follower, if no other board of the instance is up.
fn last_copy(node: &Node, row: &Row, program: &str) -> Option<Remark> {
    let (table, members) = (node.best_table(), node.members());
    let follower = node.reported_follower(row).filter(|follower| members.is_up(follower))?;
    let is_another_board_up = row.boards().any(|board| board != follower && members.is_up(&board));
    if row.removing || row.retiring || is_another_board_up {
        return None;
    }

    let mut dead = table.electorate();
    dead.extend(row.boards());
    dead.retain(|board| !members.is_up(board));

    let name = |board| quote(&node.name_of(board)).to_string();
    let arguments = if table.is_majority(|voter| members.is_up(voter)) {
        format!("{} --from {}", row.instance(), name(&follower))
    } else {
        dead.iter().map(|board| format!("--dead {}", name(board))).collect::<Vec<_>>().join(" ")
    };
    let text = format!(
        "only its follower {} is up. If the other boards are gone, `{program} recover {arguments}` names the age \
         of that copy, and continues with it when you add --force",
        node.name_of(&follower)
    );
    Some(Remark::problem("only-follower", text))
}
