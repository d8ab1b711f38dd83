//! `extends`: a service that begins with the keys of another one, of the same file or of another file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::error::ComposeError;
use crate::merge::{merge_services, without_tags};
use crate::project::Loader;
use crate::variables::Variables;
use crate::yaml::Node;

/// The longest chain of `extends`.
const CHAIN_MAX: usize = 64;

/// The `services` of each file that was needed so far. None: the file that is being read.
type Known = BTreeMap<Option<PathBuf>, Node>;

/// Gives each service of the file the keys of those that it extends.
pub(crate) fn resolve(
    file: &mut Node,
    loader: &mut Loader<'_>,
    variables: &Variables<'_>,
) -> Result<(), ComposeError> {
    let Some(services) = file.get_mut("services") else { return Ok(()) };
    let mut known = Known::from([(None, services.clone())]);
    for (_, service) in services.entries_mut() {
        let mut bases = bases(service, &mut known, loader, variables)?.into_iter().rev();
        let Some(mut whole) = bases.next() else { continue };
        for next in bases.chain([service.clone()]) {
            whole = merge_services(without_tags(whole), next, loader.budget)?;
        }
        whole.remove("extends");
        *service = whole;
    }
    Ok(())
}

/// The chain of services that this one extends, nearest first.
fn bases(
    service: &Node,
    known: &mut Known,
    loader: &mut Loader<'_>,
    variables: &Variables<'_>,
) -> Result<Vec<Node>, ComposeError> {
    let (mut bases, mut seen, mut file) = (Vec::new(), Vec::new(), None);
    while let Some(extends) = bases.last().unwrap_or(service).get("extends") {
        if let Some(other) = extends.get("file") {
            let path = loader.file(other)?;
            file = Some(path.clone());
            if !known.contains_key(&file) {
                known.insert(file.clone(), loader.services_of(&path, variables)?);
            }
        }
        let name = extends.get("service").unwrap_or(extends).text()?;
        let Some(base) = known[&file].get(name) else {
            let file = file.map_or("this file".to_owned(), |it| it.display().to_string());
            return Err(extends.error(format!("there is no service `{name}` in {file}")));
        };
        let link = (file.clone(), name.to_owned());
        if seen.contains(&link) {
            return Err(extends.error(format!("`{name}` extends itself in a cycle")));
        }
        if seen.len() == CHAIN_MAX {
            let problem = format!("more than {CHAIN_MAX} services extend each other in a row");
            return Err(extends.error(problem));
        }
        seen.push(link);
        loader.budget.spend_at(base.bytes(), &extends.at)?;
        bases.push(base.clone());
    }
    Ok(bases)
}
