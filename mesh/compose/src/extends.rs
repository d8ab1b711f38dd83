//! `extends`: a service inherits the keys of another service, from the same file or from another file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::error::ComposeError;
use crate::merge::{merge_services, without_tags};
use crate::project::Loader;
use crate::variables::Variables;
use crate::yaml::Node;

/// The longest chain of `extends`.
const CHAIN_MAX: usize = 64;

/// The `services` of each file that was loaded so far. The key `None` is the current file.
type LoadedFiles = BTreeMap<Option<PathBuf>, Node>;

/// Merges the inherited keys into each service of the file.
pub(crate) fn resolve(
    file: &mut Node,
    loader: &mut Loader<'_>,
    variables: &Variables<'_>,
) -> Result<(), ComposeError> {
    let Some(services) = file.get_mut("services") else { return Ok(()) };
    let mut loaded = LoadedFiles::from([(None, services.clone())]);
    for (_, service) in services.entries_mut() {
        let mut bases = bases(service, &mut loaded, loader, variables)?.into_iter().rev();
        let Some(mut merged) = bases.next() else { continue };
        for next in bases.chain([service.clone()]) {
            merged = merge_services(without_tags(merged), next, loader.budget)?;
        }
        merged.remove("extends");
        *service = merged;
    }
    Ok(())
}

/// The chain of services that this one extends, nearest first.
fn bases(
    service: &Node,
    loaded: &mut LoadedFiles,
    loader: &mut Loader<'_>,
    variables: &Variables<'_>,
) -> Result<Vec<Node>, ComposeError> {
    let (mut bases, mut seen, mut file) = (Vec::new(), Vec::new(), None);
    while let Some(extends) = bases.last().unwrap_or(service).get("extends") {
        if let Some(other) = extends.get("file") {
            let path = loader.file(other)?;
            file = Some(path.clone());
            if !loaded.contains_key(&file) {
                loaded.insert(file.clone(), loader.services_of(&path, variables)?);
            }
        }
        let name = extends.get("service").unwrap_or(extends).text()?;
        let Some(base) = loaded[&file].get(name) else {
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
