//! The read-only Docker API that a container gets in place of Docker's socket.

use std::fs;
use std::process::Command;

use hedgerow_testkit::{finish, skip, until};
use serde_json::{Value, json};

use super::shells::Shells;

const CURL: &str = "curl -s --unix-socket /var/run/docker.sock";
/// Hides `/run`, so that the boards have no Docker socket even if this computer has one.
const BOOT: &str = "mount -t tmpfs run /run";
const EACH: &str = "image: HERE/image/image, command: sh /talk/shell, stop_grace_period: 1s";

const FRONT: &str = "
networks: { proxy: { name: proxy } }
services:
  viewer:
    { EACH, user: '1000', networks: [proxy], volumes: ['HERE/talk:/talk', '/var/run/docker.sock:/var/run/docker.sock:ro'] }
";

const SHOP: &str = "
networks: { proxy: { external: true }, back: }
services:
  web:
    { EACH, networks: [proxy, back], volumes: ['HERE/talk:/talk'], container_name: shopfront, labels: { a: b },
      expose: [81], environment: { PASSWORD: sesame, VIRTUAL_HOST: shop.test }, healthcheck: { test: ls, interval: 1s } }
  db: { EACH, networks: [back], volumes: ['HERE/talk:/talk'] }
";

fn run(shells: &Shells, service: &str, text: &str, options: &[&str]) {
    let here = shells.path("").display().to_string();
    let text = text.replace("EACH", EACH).replace("HERE/", &here);
    fs::write(shells.folder(service).join("compose.yaml"), text).unwrap();
    finish(shells.command_run(service, options), "").json();
}

fn get(shells: &Shells, path: &str) -> Value {
    let text = shells.inside("viewer", &format!("{CURL} -g 'http://docker{path}'"));
    serde_json::from_str(&text).expect(&text)
}

fn names(shells: &Shells, path: &str) -> Vec<Value> {
    get(shells, path).as_array().unwrap().iter().map(|it| it["Names"][0].clone()).collect()
}

#[test]
fn a_container_sees_only_its_networks_and_no_secret_and_changes_nothing() {
    let Some(shells) = Shells::with_programs(1, BOOT, "curl") else { return };
    let mut config = Command::new("umoci");
    config.args(["config", "--config.label=of=image", "--config.exposedports=53/udp", "--image"]);
    assert!(config.arg(shells.path("image/image:new")).status().unwrap().success());
    let stranger = "  stranger: { EACH, volumes: ['HERE/talk:/talk'] }\n";
    run(&shells, "front", &format!("{FRONT}{stranger}"), &[]);
    let follow = format!(
        "{CURL} -v -N -g 'http://docker/v1.24/events?filters={{%22scope%22:[%22local%22]}}' > /talk/events 2> /talk/head &"
    );
    shells.inside("viewer", &follow);
    until("the viewer has subscribed", || {
        fs::read_to_string(shells.path("talk/head")).is_ok_and(|it| it.contains("< HTTP/"))
    });
    let actions = || -> Vec<Value> {
        let text = fs::read_to_string(shells.path("talk/events")).unwrap_or_default();
        let events = text.lines().flat_map(serde_json::from_str::<Value>);
        events.map(|it| it["Action"].clone()).collect()
    };
    run(&shells, "shop", SHOP, &[]);
    until("web is healthy", || actions() == ["start", "health_status: healthy"]);

    assert_eq!(names(&shells, "/containers/json?all=1"), ["/front-viewer-1", "/shopfront"]);
    assert_eq!(
        names(&shells, "/v1.44/containers/json?filters={%22label%22:[%22a=b%22]}"),
        ["/shopfront"]
    );
    let web = get(&shells, "/containers/shopfront/json");
    let (labels, settings) = (&web["Config"]["Labels"], &web["NetworkSettings"]);
    assert_eq!(
        [&labels["a"], &labels["of"], &labels["com.docker.compose.service"]],
        ["b", "image", "web"]
    );
    assert_eq!(settings["Ports"], json!({ "53/udp": null, "81/tcp": null }));
    assert_eq!(settings["Networks"].as_object().unwrap().keys().collect::<Vec<_>>(), ["proxy"]);
    assert_eq!(web["Config"]["Env"], json!(["VIRTUAL_HOST=shop.test"]));
    let network = settings["Networks"]["proxy"]["NetworkID"].as_str().unwrap();
    assert_eq!(get(&shells, &format!("/networks/{network}"))["Name"], "proxy");
    assert_eq!(get(&shells, "/containers/viewer/json")["Name"], "/front-viewer-1");
    let address = settings["Networks"]["proxy"]["IPAddress"].as_str().unwrap();
    shells.inside("web", "httpd -p 81 -h /www");
    assert_eq!(shells.inside("viewer", &format!("curl -s {address}:81")), "from the image\n");
    let all = format!("{web} {}", get(&shells, "/containers/json"));
    assert!(!all.contains("sesame") && !all.contains("/talk"), "{all}");

    let status = |request: &str| {
        shells.inside("viewer", &format!("{CURL} -o /dev/null -w '%{{http_code}}' {request}"))
    };
    assert_eq!(status("-I http://docker/_ping"), "200");
    assert_eq!(status("http://docker/containers/shop-db-1/json"), "404");
    assert_eq!(status("http://docker/containers/json?filters=x"), "400");
    assert_eq!(status("http://docker/containers/shopfront/logs"), "403");
    for _ in 0..2 {
        assert_eq!(status("-X POST http://docker/v1.44/containers/shopfront/stop"), "403");
    }
    let logs = || finish(shells.boards[0].command(&["logs", "front"]), "").out;
    until("the log names the request", || logs().contains("shopfront/stop` is refused"));
    assert_eq!(logs().matches("shopfront/stop").count(), 1);

    shells.stop("shop");
    until("web is gone", || actions() == ["start", "health_status: healthy", "die"]);
    assert_eq!(names(&shells, "/containers/json?all=1"), ["/front-viewer-1"]);
}

/// The CPU percentage and the memory, as Homepage computes them, and the whole answer.
fn stats(shells: &Shells, name: &str) -> (f64, f64, Value) {
    let all = get(shells, &format!("/containers/{name}/stats?stream=false"));
    let number = |path: &str| {
        all.pointer(path).and_then(Value::as_f64).unwrap_or_else(|| panic!("no {path} in {all}"))
    };
    let delta =
        |key| number(&format!("/cpu_stats/{key}")) - number(&format!("/precpu_stats/{key}"));
    let share = delta("cpu_usage/total_usage") / delta("system_cpu_usage");
    let memory = number("/memory_stats/usage") - number("/memory_stats/stats/inactive_file");
    (share * number("/cpu_stats/online_cpus") * 100.0, memory, all)
}

#[test]
fn statistics_show_the_load_of_a_neighbour_on_each_board() {
    let Some(shells) = Shells::with_programs(2, BOOT, "curl") else { return };
    let done = "  done: { image: HERE/image/image, command: ls, networks: [proxy] }\n";
    run(&shells, "front", &format!("{FRONT}{done}"), &[]);
    run(&shells, "shop", SHOP, &[]);
    for has_moved in [false, true] {
        if has_moved {
            shells.fail_over("shop");
        }
        until("web is measured", || {
            get(&shells, "/containers/shopfront/stats?stream=0&one-shot=1")["name"] == "/shopfront"
        });
        let (_, before, _) = stats(&shells, "shopfront");
        shells.inside(
            "web",
            "busybox head -c 20000000 /dev/zero > /dev/shm/big; httpd -p 81 -h /dev/shm",
        );
        shells.inside("viewer", "curl -s -o /dev/null shopfront:81/big");
        shells.inside("web", "(while :; do :; done) > /dev/null 2>&1 &");
        until("the load shows", || (20.0..150.0).contains(&stats(&shells, "shopfront").0));
        shells.inside("web", "kill $!");
        until("the load is gone", || stats(&shells, "shopfront").0 < 20.0);
        let (_, after, all) = stats(&shells, "shopfront");
        assert!((15e6..30e6).contains(&(after - before)), "{before} {all}");
        let interfaces = all["networks"].as_object().unwrap();
        let sum = |key| interfaces.values().map(|it| it[key].as_u64().unwrap()).sum::<u64>();
        assert!(sum("tx_bytes") > 20_000_000 && sum("rx_bytes") < 2_000_000, "{all}");
    }
    let (.., own) = stats(&shells, "front-viewer-1");
    assert!(own["networks"]["eth0"]["rx_bytes"].as_u64() > Some(40_000_000), "{own}");
    let follow = format!("{CURL} -N http://docker/containers/shopfront/stats | busybox head -n 3");
    assert_eq!(shells.inside("viewer", &follow).matches("preread").count(), 2);
    assert_eq!(get(&shells, "/containers/front-done-1/stats")["memory_stats"], json!({}));
    let hidden = get(&shells, "/containers/shop-db-1/stats");
    assert_eq!(hidden["message"], "No such container: shop-db-1");
}

#[test]
fn a_container_that_waits_for_events_moves_with_its_memory() {
    if Command::new("criu").arg("--version").output().is_err() {
        return skip("criu is not installed");
    }
    let Some(shells) = Shells::with_programs(2, BOOT, "curl") else { return };
    // CRIU needs `CAP_SYS_RESOURCE` for the processes of another user, and a test may lack it.
    run(&shells, "front", &FRONT.replace("'1000'", "root"), &["--keep", "memory"]);
    let listens = format!("while true; do {CURL} -N http://docker/events; sleep 0.5; done");
    shells.inside("viewer", &format!("word=kept; ({listens}) > /dev/null 2>&1 &"));
    shells.fail_over("front");
    assert_eq!(shells.inside("viewer", "echo $word"), "kept\n");
    assert_eq!(names(&shells, "/containers/json"), ["/front-viewer-1"]);
}
