//! Name resolution in a container: `/etc/hosts`, `/etc/resolv.conf`, and the name server at 127.0.0.11.

mod server;
mod upstream;

use std::fs;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use hedgerow_core::service::containers::Container;

pub(super) use self::server::start;
use super::container::Group;
use super::network::{BOARD, Layout, NAME_SERVER};
use super::plan::Plan;
use super::runc::Runc;

const RESOLV_CONF: &str = "/etc/resolv.conf";
const FOLLOW_INTERVAL: Duration = Duration::from_secs(3);
/// The first lines of `/etc/hosts`, as docker writes them.
const LOCAL_HOSTS: &str = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\nfe00::0\tip6-localnet\n\
    ff00::0\tip6-mcastprefix\nff02::1\tip6-allnodes\nff02::2\tip6-allrouters\n";

/// The container whose network namespace `container` uses. By default, that is `container` itself.
pub(super) fn owner<'a>(plan: &'a Plan, container: &'a Container) -> &'a Container {
    let (name, mut all) =
        (container.options().network_of, plan.containers.iter().map(|it| &it.container));
    all.find(|it| Some(&it.name) == name.as_ref()).unwrap_or(container)
}

/// `/etc/hosts`.
pub(super) fn hosts(plan: &Plan, container: &Container, layout: &Layout) -> String {
    let owner = owner(plan, container);
    let board_file =
        || fs::read_to_string("/etc/hosts").ok().map(|text| format!("{}\n", text.trim_end()));
    let mut text =
        owner.host_network.then(board_file).flatten().unwrap_or_else(|| LOCAL_HOSTS.to_owned());
    for (name, ip) in
        owner.hosts.iter().chain(container.hosts.iter().filter(|_| owner != container))
    {
        let ip = if ip == "host-gateway" { BOARD.to_string() } else { ip.clone() };
        text.push_str(&format!("{ip}\t{name}\n"));
    }
    if let Some(host) = layout.index_of(&container.name).map(|number| &layout.hosts[number]) {
        let hostname = container.hostname.as_ref().unwrap_or(&container.name);
        let fqdn = container.options().domainname.map(|domain| format!("{hostname}.{domain} "));
        for (_, ip) in &host.addresses {
            text.push_str(&format!("{ip}\t{}{hostname}\n", fqdn.as_deref().unwrap_or_default()));
        }
    } else {
        for other in plan.containers.iter().map(|it| &it.container).filter(|it| it.host_network) {
            text.push_str(&format!(
                "{}\t{}\n",
                Ipv4Addr::LOCALHOST,
                names_of(other).collect::<Vec<_>>().join(" ")
            ));
        }
    }
    text
}

/// The names of a container that has the network of the board.
fn names_of(container: &Container) -> impl Iterator<Item = &str> {
    [&container.name]
        .into_iter()
        .chain(&container.hostname)
        .chain(&container.aliases)
        .map(String::as_str)
}

/// `/etc/resolv.conf`.
pub(super) fn resolvers(plan: &Plan, container: &Container) -> String {
    resolv_conf(owner(plan, container), &fs::read_to_string(RESOLV_CONF).unwrap_or_default())
}

/// Keeps `/etc/resolv.conf` current in the containers that have the network of the board. After a boot, DHCP may answer
/// later than they start. As with docker, a file that the container has changed stays.
pub(super) async fn follow_board(group: Arc<Group>) {
    let plan = &group.plan();
    let all = plan.containers.iter().map(|it| &it.container);
    let mut files = Vec::new();
    for container in all.filter(|it| owner(plan, it).host_network) {
        let path = Runc::new(&group.service, &container.name).bundle.join("resolv.conf");
        files.push((container, fs::read(&path).unwrap_or_default(), path));
    }
    while !files.is_empty() {
        tokio::time::sleep(FOLLOW_INTERVAL).await;
        let _no_checkpoint = group.starts.read().await;
        for (container, written, path) in &mut files {
            let new = resolvers(plan, container).into_bytes();
            let is_ours = || {
                fs::metadata(&path).is_ok_and(|it| it.len() == written.len() as u64)
                    && fs::read(&path).is_ok_and(|it| it == *written)
            };
            // The file is mounted, so it must keep its inode.
            if new != *written && is_ours() {
                // After an error the file is empty.
                *written = fs::write(&path, &new).map(|()| new).unwrap_or_default();
            }
        }
    }
}

fn resolv_conf(container: &Container, board_file: &str) -> String {
    let words = |keys: &[&str]| -> Vec<String> {
        let lines = board_file.lines().map(|line| line.split_whitespace().map(str::to_owned));
        let values = lines.filter_map(|mut words| keys.contains(&&*words.next()?).then_some(words));
        values.flatten().collect()
    };
    let or_board = |own: Vec<String>, keys| if own.is_empty() { words(keys) } else { own };
    let own = container.options();
    let mut search = or_board(own.dns_search, &["search", "domain"]);
    search.retain(|domain| domain != ".");
    let mut options = or_board(own.dns_options, &["options"]);
    let mut servers =
        or_board(container.dns.iter().map(ToString::to_string).collect(), &["nameserver"]);
    if !container.host_network {
        servers = vec![NAME_SERVER.to_string()];
        // The resolver must try a container's name unchanged, before it appends a search domain.
        if !options.iter().any(|option| option.starts_with("ndots:")) {
            options.push("ndots:0".to_owned());
        }
    }
    let line = |key: &str, values: &[String]| {
        (!values.is_empty()).then(|| format!("{key} {}\n", values.join(" ")))
    };
    let servers = servers.iter().map(|server| format!("nameserver {server}\n"));
    line("search", &search).into_iter().chain(servers).chain(line("options", &options)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_asks_its_own_name_server_unless_it_has_the_network_of_the_board() {
        let board = "# stub\nnameserver 127.0.0.53\noptions edns0\nsearch lan .\n";
        let mut container = Container::default();
        assert_eq!(
            resolv_conf(&container, board),
            "search lan\nnameserver 127.0.0.11\noptions edns0 ndots:0\n"
        );
        container.host_network = true;
        assert_eq!(
            resolv_conf(&container, board),
            "search lan\nnameserver 127.0.0.53\noptions edns0\n"
        );
        container.dns = vec![Ipv4Addr::new(192, 0, 2, 9).into()];
        assert_eq!(resolv_conf(&container, ""), "nameserver 192.0.2.9\n");
    }
}
