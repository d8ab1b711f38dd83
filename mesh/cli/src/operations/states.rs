//! Lists, restores and exports the states that boards keep of a service.

mod archive;
pub(crate) mod at;
mod by_time;
pub(crate) mod changes;
pub(crate) mod export;
pub(crate) mod output;
mod restore;
pub(crate) mod selection;

use hedgerow::control::schema::ExtendedStatesView;

pub(crate) use self::at::{At, local};
pub(crate) use self::restore::{Restore, restore, way_back};
use crate::base::client::segment;
use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::base::names::ShortName;

pub(crate) async fn ask(context: &Context, name: &ShortName) -> Outcome<ExtendedStatesView> {
    context.client().get(&format!("/v1/states/{}", segment(&name.to_string()))).await
}
