//! The addresses that Traefik gives a service, as far as labels and its default rule show them.

use std::collections::BTreeSet;

use hedgerow::control::schema::InstanceView;
use hedgerow_core::service::containers::Container;

use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::operations::target::ordered;

const LINKS_MAX: usize = 8;
/// The most services whose commands are searched for a default rule.
const PROXIES_MAX: usize = 4;
const DEFAULT_RULE: &str = "--providers.docker.defaultrule=";
/// The name of the project in a default rule, without spaces.
const PROJECT: &str = r#"{{index.labels"com.docker.compose.project"}}"#;

/// Such as `https://blog.example.org/`. Empty if the orders cannot be read.
pub(crate) async fn behind_proxy(context: &Context, service: &str) -> Outcome<Vec<String>> {
    let all: Vec<InstanceView> = context.client().get("/v1/instances").await?;
    let has = |it: &InstanceView, port: &str| it.published.iter().any(|it| it.ends_with(port));
    let labels = containers(context, service).await.into_iter().flat_map(|it| it.options().labels);
    let (mut rules, mut is_enabled) = (Vec::new(), false);
    for (key, value) in labels {
        is_enabled |= key == "traefik.enable" && value == "true";
        if key.starts_with("traefik.http.routers.") && key.ends_with(".rule") {
            rules.push(value);
        }
    }
    if is_enabled && rules.is_empty() {
        for proxy in all.iter().filter(|it| has(it, "=443") || has(it, "=80")).take(PROXIES_MAX) {
            let commands = containers(context, proxy.service()).await.into_iter();
            let words = commands.flat_map(|it| it.command).flatten().map(|it| it.to_lowercase());
            rules.extend(words.filter(|it| it.starts_with(DEFAULT_RULE)));
        }
    }
    let scheme = if all.iter().any(|it| has(it, "=443")) { "https" } else { "http" };
    let hosts: BTreeSet<String> = rules.iter().flat_map(|it| hosts(it, service)).collect();
    Ok(hosts.iter().take(LINKS_MAX).map(|host| format!("{scheme}://{host}/")).collect())
}

async fn containers(context: &Context, service: &str) -> Vec<Container> {
    ordered(context, service).await.and_then(|it| it.containers()).unwrap_or_default().containers
}

/// The plain host names in a rule.
fn hosts(rule: &str, project: &str) -> Vec<String> {
    let rule = rule.to_lowercase().replace(' ', "").replace(PROJECT, project);
    let is_host = |it: &&str| {
        !it.is_empty() && it.chars().all(|it| it.is_ascii_alphanumeric() || "-.".contains(it))
    };
    let names = rule.split("host(`").skip(1).filter_map(|it| Some(it.split_once('`')?.0));
    names.filter(is_host).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::hosts;

    #[test]
    fn only_plain_names_of_a_rule_become_links() {
        let default = r#"Host(`{{ index .Labels "com.docker.compose.project" }}.example.org`)"#;
        assert_eq!(hosts(default, "blog"), ["blog.example.org"]);
        assert_eq!(
            hosts("Host(`a.test`) || Host(`b.test`) && Path(`/c`)", ""),
            ["a.test", "b.test"]
        );
        for other in ["Host(`{{ .Name }}.test`)", "Host(`a@b/c`)", "HostRegexp(`a`)", "Host(`a"] {
            assert_eq!(hosts(other, "blog"), [""; 0], "{other}");
        }
    }
}
