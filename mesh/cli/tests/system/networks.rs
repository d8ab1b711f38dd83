//! Networks between services, and what a service sees of its clients.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use hedgerow_testkit::{board_number, until};

use crate::harness::loopback::{mesh_of, own_network};
use crate::harness::site::{PHONE, Site, address};

/// A web server whose page `/cgi-bin/sh` runs the command in the request, and whose page `/cgi-bin/who` names its client.
const SHELL: &str = r#"
x-shell: &shell
  image: 127.0.0.1:5000/tools
  stop_grace_period: 1s
  command:
    - sh
    - -c
    - |
      busybox mkdir -p /tmp/cgi-bin; cd /tmp/cgi-bin; busybox hostname > ../index.html
      printf '#!/bin/sh\necho; sh -c "$$(busybox head -c $$CONTENT_LENGTH)" 2>&1' > sh
      printf '#!/bin/sh\necho; echo $$REMOTE_ADDR' > who
      busybox chmod +x sh who; exec httpd -f -p 0.0.0.0:80 -h /tmp
x-names: &names
  image: 127.0.0.1:5000/tools
  stop_grace_period: 1s
  command: sh -c "echo root:x:0:root >/etc/group;
    exec dnsmasq -d -C /dev/null --no-resolv --log-queries --user=root --group=root --address=/nas.test/192.0.2.9"
"#;

fn site() -> Option<Site> {
    let mut site = Site::new("dnsmasq python3")?;
    site.push_tools("dnsmasq");
    // wg-quick enables this setting, and new namespaces inherit it.
    (0..3).for_each(|host| {
        drop(site.lan.shell(host, "echo 1 >/proc/sys/net/ipv4/conf/all/src_valid_mark"))
    });
    site.start("sd");
    Some(site)
}

fn run(site: &Site, name: &str, text: &str) {
    let head = if name.ends_with(".yaml") { SHELL } else { "" };
    fs::write(site.path(name), format!("{head}{text}")).unwrap();
    site.run(name).json();
}

fn output(site: &Site, host: usize, line: &str) -> String {
    String::from_utf8_lossy(&site.lan.output(host, line).stdout).trim().to_owned()
}

/// The command line that runs a command in the container behind this port of the first board.
fn inside(port: u16, command: &str) -> String {
    format!("curl -s -m 20 --data-binary '{command}' http://{}:{port}/cgi-bin/sh", address(0))
}

const PROXY: &str = r#"
name: proxy
services:
  proxy: {<<: *shell, ports: ["8080:80"], networks: [front], deploy: {placement: {constraints: [node.hostname == pi-0]}}}
  outsider: {<<: *shell, ports: ["8081:80"], networks: [other]}
networks: {front: {name: front}, other: }
"#;
const SHOP: &str = r#"
name: shop
services:
  app:
    <<: *shell
    networks: {front: {aliases: [store]}, back: }
    deploy: {placement: {constraints: [node.hostname != pi-0]}}
  db: {<<: *shell, networks: {back: {ipv4_address: 10.77.0.9}}}
  dns: {<<: *names, networks: [front]}
networks:
  front: {external: true}
  back: {internal: true, ipam: {config: [{subnet: 10.77.0.0/24}]}}
"#;

#[test]
fn services_in_one_network_reach_each_other_also_after_a_takeover_and_others_do_not() {
    let Some(mut site) = site() else { return };
    run(&site, "proxy.yaml", PROXY);
    run(&site, "shop.yaml", SHOP);
    let (proxy, outsider) =
        (|command: &str| inside(8080, command), |command: &str| inside(8081, command));
    let fails = |target: &str| format!("busybox timeout 1 wget -qO- {target} || echo refused");
    site.poll(PHONE, &proxy("wget -qO- store"), "app");
    site.poll(PHONE, &proxy("busybox nslookup -type=a nas.test dns"), "192.0.2.9");
    let at_app =
        |command: &str| proxy(&format!(r#"wget -qO- --post-data "{command}" app/cgi-bin/sh"#));
    until("db answers", || output(&site, PHONE, &at_app("wget -qO- db 10.77.0.9")) == "db\ndb");
    let caller = output(&site, PHONE, &proxy("wget -qO- app/cgi-bin/who"));
    site.poll(PHONE, &at_app(&format!("busybox nslookup {caller}")), "proxy-proxy-1.front");
    let virtual_ip = output(&site, PHONE, &at_app("wget -qO- proxy/cgi-bin/who"));

    // The same command succeeds where the route is open.
    site.poll(PHONE, &proxy(&fails("store")), "app");
    for line in [
        proxy(&fails("db")),
        proxy(&fails("10.77.0.9")),
        proxy(&fails("outsider")),
        outsider(&fails("app")),
        outsider(&fails(&virtual_ip)),
    ] {
        assert!(output(&site, PHONE, &line).ends_with("refused"), "{line}");
    }
    let routes = r#"wget -qO- --post-data \"busybox ip route\" db/cgi-bin/sh"#;
    let routes = output(&site, PHONE, &at_app(routes));
    assert!(routes.contains("10.77.0.0/24") && !routes.contains("default"), "{routes}");

    // The supervisor and its containers outlive their agent.
    site.boards[0].crash();
    site.lan.up(&mut site.boards[0], 0, "pi-0", "sd");
    site.poll(PHONE, &proxy("wget -qO- app"), "app");

    // A proxy such as nginx keeps the address that it has found at its start.
    until("the shop is protected", || site.boards[0].instance("shop")["ready"] == true);
    site.crash(board_number(&site.boards[0].instance("shop")["active"]));
    site.poll(PHONE, &proxy(&format!("wget -qO- {virtual_ip}")), "app");
}

const PORTS: &str = r#"
name: ports
services:
  web: {<<: *shell, ports: ["8080:80", "127.0.0.1:8081:80"], volumes: ["data:/data"]}
  private: {<<: *shell, ports: ["127.0.0.1:8082:80", "192.0.2.2:8083:80"]}
  dns: {<<: *names, ports: ["53:53/udp"]}
volumes: {data: }
"#;
/// A server that answers with the address of its client, or with the address in a PROXY header.
const WHO: &str = r#"
import os, select, socket
names = {socket.create_server(("", int(os.environ["PORT_" + it]))): it for it in ["PLAIN", "NEAR", "PROXIED"]}
while True:
    listener = select.select(names, [], [])[0][0]
    client, (host, _) = listener.accept()
    if names[listener] == "PROXIED":
        host = socket.inet_ntoa(client.recv(28, socket.MSG_WAITALL)[16:20].rjust(4))
    client.sendall(host.encode())
    client.close()
"#;

#[test]
fn a_port_answers_where_its_file_says_and_a_service_sees_who_calls() {
    let Some(site) = site() else { return };
    run(&site, "ports.yaml", PORTS);
    let ports = r#"port = [
        { name = "plain", publish = 7001 },
        { name = "near", publish = 7002, loopback = true },
        { name = "proxied", publish = 7003, proxy_protocol = true },
    ]"#;
    run(
        &site,
        "who.toml",
        &format!("name = 'who'\ncommand = ['/usr/bin/python3', '-c', '''{WHO}''']\n{ports}"),
    );
    until("it is protected", || site.boards[0].instance("ports")["ready"] == true);
    let (row, phone) = (site.boards[0].instance("ports"), address(PHONE));
    let own = [board_number(&row["active"]), board_number(&row["standby"])];
    let home_of_who = address(board_number(&site.boards[0].instance("who")["active"]));
    let get = |host, at: String| output(&site, host, &format!("curl -s -m 5 http://{at}"));
    for host in 0..3 {
        let board = address(host);
        site.poll(PHONE, &format!("curl -s -m 5 http://{board}:8080/cgi-bin/who"), &phone);
        site.poll(PHONE, &format!("busybox nslookup -type=a nas.test {board}"), "192.0.2.9");
        let open = output(&site, host, "ss -Hltn");
        assert!(
            !open.contains(":53 ") && !output(&site, host, "ss -Hlun").contains(":8080 "),
            "{open}"
        );
        let expect = |from: usize, at: &str, is_open: bool| match is_open {
            true => until(&format!("{at} answers"), || get(from, at.into()) == "private"),
            false => assert_eq!(get(from, at.into()), "", "{at}"),
        };
        expect(host, "127.0.0.1:8082", own.contains(&host));
        assert_eq!(get(PHONE, format!("{board}:8081")) + &get(PHONE, format!("{board}:8082")), "");
        expect(PHONE, &format!("{board}:8083"), host == 1);
        for (port, client) in [(7001, &*home_of_who), (7002, "127.0.0.1"), (7003, &phone)] {
            site.poll(PHONE, &format!("busybox nc {board} {port} </dev/null"), client);
        }
    }
    let log = site.boards[own[0]].text(&["logs", "ports"]).out;
    assert_eq!(
        log.matches(" from ").count(),
        log.matches(&format!(" from {phone}")).count(),
        "{log}"
    );
    assert!(log.contains(&format!("nas.test from {phone}")), "{log}");
}

/// The services run on the two boards that are not voters. Such a board must request the orders of the other services
/// in a network.
#[test]
fn a_process_uses_a_port_of_another_one_in_its_network() {
    let Some(_network) = own_network() else { return };
    let boards = mesh_of(5);
    let voters = boards[0].status().unwrap()["master"]["voters"].take();
    let names = (0..5).map(|number| format!("pi-{number}"));
    let others: Vec<String> =
        names.filter(|it| !voters.as_array().unwrap().contains(&it.as_str().into())).collect();
    assert_eq!(others.len(), 2, "{voters}");
    let run = |name: &str, board: &str, rest: &str| {
        let file = boards[0].home.with_file_name(format!("{name}.toml"));
        fs::write(&file, format!("name = '{name}'\n{rest}")).unwrap();
        boards[0].json(&[
            "run",
            file.to_str().unwrap(),
            "--constraint",
            &format!("node.hostname=={board}"),
        ]);
    };
    let client = "command = ['sh', '-c', 'echo at $ECHO_7; exec sleep 600']\nuses = ['echo:7']";
    run("user", &others[0], &format!("{client}\nnetworks = ['back']"));
    run("outsider", &others[0], &format!("{client}\nnetworks = ['front']"));
    let echo = "command = ['busybox', 'nc', '-ll', '-p', '7', '-e', 'cat']\nport = [{ name = 'echo', port = 7 }]";
    run("echo", &others[1], &format!("{echo}\nnetworks = ['back']"));
    let home: usize = others[0]["pi-".len()..].parse().unwrap();
    for name in ["user", "outsider"] {
        until("it logs the address", || boards[home].text(&["logs", name]).out.contains("at "));
    }
    let echoes = |name: &str| {
        let log = boards[home].text(&["logs", name]).out;
        let mut stream = TcpStream::connect(log.rsplit_once("at ").unwrap().1.trim())?;
        stream.write_all(b"x")?;
        stream.read_exact(&mut [0])
    };
    until("the process reaches its neighbour", || echoes("user").is_ok());
    assert!(echoes("outsider").is_err());
    assert!(
        boards[home].text(&["why", "outsider"]).prose().contains("no service in its `networks`")
    );
}
