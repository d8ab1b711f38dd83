//! Lists the clusters of the federation, and finds one by its name.

use hedgerow::federation::{Cluster, full_id};

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::folder;

const PATH: &str = "/v1/clusters";
/// The characters of an id that tell two clusters with one name apart.
const ID_CHARS: usize = 10;

/// The context for commands to the federation itself.
///
/// # Errors
/// This computer is in no federation.
pub(crate) fn required(context: &Context) -> Outcome<Context> {
    context.federation().ok_or_else(|| {
        let message = "this computer is in no federation. Join one with `hedgerow federation join TICKET`, and add \
                       --client on a computer without a board. `hedgerow federation init NAME` creates one";
        Failure::new(Exit::NotFound, "no-federation", message)
    })
}

/// Every cluster. A computer outside of the federation asks its board, which may be a gateway.
///
/// # Errors
/// There is no federation, or it does not answer.
pub(crate) async fn all(context: &Context) -> Outcome<Vec<Cluster>> {
    let source = context.federation().unwrap_or_else(|| context.clone());
    source.client().get(PATH).await.map_err(|failure| match &*failure.code {
        "no-federation" | "no-such-path" => required(context).err().unwrap_or(failure),
        _ if context.federation().is_none()
            && (context.is_client() || folder::not_ready(&context.home).is_some()) =>
        {
            required(context).err().unwrap_or(failure)
        }
        "no-daemon" if context.federation().is_some() && !source.is_client() => {
            let why = std::fs::read_to_string(source.home.join(hedgerow::federation::FAULT));
            let start = |_| format!("start the board with `{}`", context.command("up"));
            Failure {
                message: format!("the gateway does not run: {}", why.unwrap_or_else(start)),
                ..failure
            }
        }
        _ => failure,
    })
}

/// The cluster with this name, or with this beginning of its id.
///
/// # Errors
/// There is none, or there are several. Anybody with a ticket of the federation can give a cluster any name.
pub(crate) fn named<'a>(all: &'a [Cluster], name: &str) -> Outcome<&'a Cluster> {
    let has_id = |it: &Cluster| name.len() >= ID_CHARS && full_id(it.mesh).starts_with(name);
    // A cluster may have the id of another one as its name.
    let by_id = all.iter().any(has_id);
    let found: Vec<_> =
        all.iter().filter(|it| if by_id { has_id(it) } else { it.name == name }).collect();
    let (code, message) = match found[..] {
        [cluster] => return Ok(cluster),
        [] => ("no-such-cluster", format!("the federation has no cluster `{name}`")),
        _ => {
            ("ambiguous", format!("several clusters are called `{name}`: give the id in its place"))
        }
    };
    Err(Failure::new(Exit::NotFound, code, format!("{message}; `hedgerow clusters` lists them")))
}

/// The name of a cluster, with its id if another cluster has that name, too.
pub(crate) fn label(all: &[Cluster], cluster: &Cluster) -> String {
    match all.iter().filter(|it| it.name == cluster.name).count() {
        1 => cluster.name.clone(),
        _ => format!("{} ({})", cluster.name, cluster.mesh),
    }
}
