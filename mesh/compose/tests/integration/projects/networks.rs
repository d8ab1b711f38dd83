//! Networks, `network_mode` and ports.

use hedgerow_compose::Compose;

use super::{container, read};

#[test]
fn a_network_with_a_name_is_shared_and_the_others_belong_to_the_file() {
    let text = "services:
  plain: {image: x, container_name: simple}
  db: {image: x, networks: {back: {aliases: [sql], ipv4_address: 172.20.0.5}}}
  web: {image: x, networks: {back: , proxy: {aliases: [www]}, old: , named: }}
networks:
  back: {internal: true, ipam: {config: [{subnet: 'fd00::/64'}, {subnet: 172.20.0.0/24, gateway: 172.20.0.9}]}}
  proxy: {external: true}
  old: {external: {name: older}}
  named: {name: common}";
    let compose = read("networks", text).unwrap();
    let networks = |name| container(&compose, name).networks("shop");
    assert!(networks("plain").keys().eq(["shop_default"]));
    assert_eq!(container(&compose, "plain").aliases, ["simple"]);
    assert!(networks("web").keys().eq(["common", "older", "proxy", "shop_back"]));
    assert_eq!(networks("web")["proxy"].aliases, ["www"]);
    assert_eq!(container(&compose, "web").aliases, [""; 0], "the alias is for one network");
    assert_eq!(container(&compose, "db").aliases, ["sql"]);
    let back = &networks("db")["shop_back"];
    assert!(back.is_internal && !networks("web")["proxy"].is_internal);
    assert_eq!(back.subnet, Some(([172, 20, 0, 0].into(), 24)));
    assert_eq!(back.gateway, Some([172, 20, 0, 9].into()));
    assert_eq!(back.address, Some([172, 20, 0, 5].into()));
    assert_eq!(compose.warnings, [""; 0]);
}

#[test]
fn a_container_can_use_the_network_of_another_one() {
    let text = "services:
  decoy: {image: x, networks: {default: {aliases: [vpn]}}}
  last: {image: x, network_mode: 'service:app'}
  app: {image: x, network_mode: 'service:vpn'}
  tool: {image: x, network_mode: 'container:gluetun'}
  vpn: {image: x, container_name: gluetun}
  alone: {image: x, network_mode: none}
  host: {image: x, network_mode: host}
  guest: {image: x, network_mode: 'service:host'}";
    let compose = read("modes", text).unwrap();
    for (name, first) in [("last", "app"), ("app", "vpn"), ("tool", "vpn")] {
        let container = container(&compose, name);
        assert_eq!(container.options().network_of.as_deref(), Some("vpn"), "{name}");
        assert_eq!(container.after[0].container, first);
    }
    assert!(container(&compose, "alone").options().no_network);
    assert!(container(&compose, "guest").host_network);
}

fn bindings(compose: &Compose, name: &str) -> Vec<String> {
    let all = container(compose, name).options().bindings.into_iter();
    all.map(|it| format!("{} {} {:?} {:?}", it.name, it.port, it.protocol, it.host)).collect()
}

#[test]
fn a_port_answers_on_its_address_for_its_protocol() {
    let text = "services:
  a: {image: x, ports: ['53:53', '127.0.0.1:8080:80', '[::1]:8080:80', '0.0.0.0:53:53']}
  b: {image: x, ports: ['53:53/udp', {target: 80, published: 8080, host_ip: 192.0.2.1}]}
  c: {image: x, ports: ['127.0.0.1:90:90', '90:90', '0:91', {target: 92, published: ''}]}";
    let compose = read("ports", text).unwrap();
    assert_eq!(
        bindings(&compose, "a"),
        ["a_53 53 Tcp None", "a_80 8080 Tcp Some(127.0.0.1)", "a_80 8080 Tcp Some(::1)"]
    );
    assert_eq!(bindings(&compose, "b"), ["b_53 53 Udp None", "b_80 8080 Tcp Some(192.0.2.1)"]);
    assert_eq!(bindings(&compose, "c"), ["c_90 90 Tcp None"]);
    assert_eq!(container(&compose, "c").options().bound_ports, []);
    let open: Vec<_> = compose.ports.iter().map(|it| (&*it.name, &*it.published)).collect();
    assert_eq!(
        open,
        [("a_53", &[53][..]), ("b_53", &[]), ("c_90", &[90]), ("c_91", &[]), ("c_92", &[])],
        "a port for one address is open nowhere else"
    );
}

#[test]
fn networks_and_ports_that_cannot_work_are_refused() {
    let fixed = |ip| format!("networks: {{n: {{ipv4_address: {ip}}}}}");
    for (a, b, expected) in [
        (&*fixed("10.0.0.2"), &*fixed("10.0.0.2"), "the address 10.0.0.2 is there twice"),
        (&fixed("10.0.1.2"), "", "is not a host address in `10.0.0.0/24`"),
        (&fixed("10.0.0.255"), "", "is not a host address"),
        ("network_mode: 'service:b', ports: [80]", "", "write its ports there"),
        ("network_mode: 'service:b'", "network_mode: 'service:a'", "forms a cycle"),
        ("network_mode: proxy", "", "is not a valid `network_mode`"),
        ("ports: ['80:80']", "ports: ['127.0.0.1:80:80']", "already the port of `a_80`"),
        ("ports: ['80-82:80-81']", "", "both ranges must have the same length"),
        ("ports: ['pi:80:80']", "", "`pi` is not a valid IP address"),
    ] {
        let text = format!(
            "services: {{a: {{image: x, {a}}}, b: {{image: x, {b}}}}}
networks: {{n: {{ipam: {{config: [{{subnet: 10.0.0.0/24}}]}}}}}}"
        );
        let error = read("unfit", &text).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn addresses_that_mean_something_else_than_with_docker_cause_a_warning() {
    let text = "services:
  a: {image: x, networks: {house: {ipv4_address: 192.168.1.53}}}
  b: {image: x, extra_hosts: ['host.docker.internal:host-gateway']}
networks: {house: {external: true}}";
    let warnings = read("lan", text).unwrap().warnings.join("\n");
    assert!(
        warnings.contains("no address on the LAN") && warnings.contains("198.19."),
        "{warnings}"
    );
}
