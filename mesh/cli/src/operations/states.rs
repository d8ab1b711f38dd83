//! Lists, restores and exports the states that boards keep of a service.

mod archive;
pub(crate) mod at;
pub(crate) mod export;
mod restore;
mod tail;

use hedgerow_core::interface::io::StatesView;

pub(crate) use self::at::{At, local};
pub(crate) use self::restore::restore;
use crate::base::client::segment;
use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::base::names::ShortName;

pub(crate) async fn ask(context: &Context, name: &ShortName) -> Outcome<StatesView> {
    context.client().get(&format!("/v1/states/{}", segment(&name.to_string()))).await
}
