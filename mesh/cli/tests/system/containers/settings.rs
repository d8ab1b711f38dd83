//! The settings of a compose file and of `run`, as the program in a container sees them.

use std::fs;

use hedgerow_testkit::{finish, until};

use crate::harness::containers::{Home, PHONE};

/// A container that writes its user, limits and other settings into the page `seen`.
const STRICT: &str = r#"
name: strict
services:
  web:
    image: 127.0.0.1:5000/mosquitto:2
    command:
      - sh
      - -c
      - |
        { id -u; ulimit -n; cat /proc/sys/net/core/somaxconn /etc/resolv.conf /run/secrets/password
          grep NoNewPrivs /proc/self/status
          busybox head -c 3 /dev/noise | busybox wc -c
          touch /tmp/file
          cd /sys/fs/cgroup; busybox find . -maxdepth 2 -type f | grep -E '(pids.max|memory.max|memory.limit_in_bytes|cpu.max|quota_us)$$' |
            busybox xargs cat
        } > /run/www/new 2>&1
        mv /run/www/new /run/www/seen; exec httpd -f -p 80 -h /run/www
    ports: ["8080:80"]
    user: "1234"
    read_only: true
    tmpfs: [/run/www]
    devices: ["/dev/urandom:/dev/noise:r"]
    ulimits: { nofile: 567 }
    sysctls: { net.core.somaxconn: 89 }
    dns: 192.0.2.53
    security_opt: ["no-new-privileges:true"]
    secrets: [password]
    mem_limit: 48m
    cpus: 0.75
    pids_limit: 43
    stop_grace_period: 0s
secrets: { password: { file: ./password.txt } }
"#;

#[test]
fn a_container_has_the_rights_and_limits_of_its_file_on_each_board() {
    let Some(home) = Home::new("sd", "") else { return };
    fs::write(home.dir.path().join("password.txt"), "open sesame\n").unwrap();
    home.run("compose.yaml", STRICT, &[]);
    let check = || {
        until("it answers", || !home.page(0, "seen").is_empty());
        let seen = home.page(0, "seen");
        let has = |start: &str| seen.lines().any(|line| line.starts_with(start));
        assert!(seen.starts_with("1234\n567\n89\nnameserver 127.0.0.11\n"), "{seen}");
        assert!(seen.contains("open sesame\nNoNewPrivs:\t1\n3\n"), "{seen}");
        assert!(has("touch: /tmp/file: Read-only file system"), "{seen}");
        // A board that cannot enforce a limit must say so.
        let log = home.boards[home.active()].text(&["logs", "strict"]).out;
        for (controller, limit) in [("memory", "50331648"), ("cpu", "75000"), ("pids", "43")] {
            let warned = log.contains(&format!("the {controller} limit of container web is not"));
            assert_ne!(has(limit), warned, "{controller}: {seen}\n{log}");
            if warned {
                // With cgroup v1, a limit can be enforced whatever group the test runs in. So this computer must lack
                // the v1 controller.
                assert!(!fs::exists(format!("/sys/fs/cgroup/{controller}")).unwrap(), "{log}");
                hedgerow_testkit::skip(&format!(
                    "the {controller} limit cannot be enforced on this computer"
                ));
            }
        }
    };
    check();
    home.boards[0].json(&["failover", "strict"]);
    check();
}

#[test]
fn run_publishes_the_port_of_an_image_and_keeps_its_volume() {
    let Some(home) = Home::new("sd", "") else { return };
    let mut run = home.command_run();
    run.args(["--image", "127.0.0.1:5000/mosquitto:2", "--volume", "pages:/www", "--port", "8080"]);
    run.args(["--", "httpd", "-f", "-p", "8080", "-h", "/www"]);
    finish(run, "").json();
    home.until(0, "it is protected", |it| it["ready"] == true);
    let volume = home.boards[home.active()].home.join("services/mosquitto/volumes/pages");
    until("it answers", || home.page(0, "") == "from the image\n");
    fs::write(volume.join("new"), "kept\n").unwrap();
    home.boards[0].sync_standby("mosquitto");
    let standby = home.kill_active();
    until("the next board has the file", || home.page(standby, "new") == "kept\n");
}

/// `db` starts slowly, and its health check is defined only in its image.
const WAITING: &str = r#"
name: waiting
services:
  db:
    image: ./checked.tar
    command: sh -c "sleep 3; touch /data/ready; sleep 1000 & wait"
    volumes: ["data:/data"]
  web:
    image: ./checked.tar
    command: sh -c "ls /data > /www/found; exec httpd -f -p 80 -h /www"
    depends_on: { db: { condition: service_healthy } }
    ports: ["8080:80"]
    volumes: ["data:/data"]
volumes: { data: }
"#;

/// Saves the image as docker does, and gives it a `HEALTHCHECK`.
const ADD_CHECK: &str = r#"
mkdir saved && cd saved
skopeo copy -q oci:../image/image:new docker-archive:../plain.tar && tar xf ../plain.tar
python3 - <<END
import json
name = json.load(open("manifest.json"))[0]["Config"]
image = json.load(open(name))
image["config"]["Healthcheck"] = {"Test": ["CMD", "ls", "/data/ready"], "Interval": 5 * 10**8, "Retries": 1}
json.dump(image, open(name, "w"))
END
tar cf ../checked.tar *
"#;

#[test]
fn a_container_waits_for_the_check_in_the_image_of_a_slow_one() {
    let Some(home) = Home::new("sd", "python3") else { return };
    home.lan.shell(PHONE, &format!("set -e; cd {}{ADD_CHECK}", home.dir.path().display()));
    home.run("compose.yaml", WAITING, &[]);
    until("it answers", || !home.page(0, "").is_empty());
    assert_eq!(home.page(0, "found"), "ready\n");
    let log = home.boards[home.active()].text(&["logs", "waiting"]).out;
    assert!(!log.contains("fails its health check"), "a first start may be slow: {log}");
}
