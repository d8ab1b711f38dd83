//! Variables, their files, and the keys that decide what runs.

use super::{Folder, container, env, names};

#[test]
fn files_of_variables_see_those_before_them() {
    let text = "name: My Shop
services:
  web:
    image: nginx
    env_file: [a.env, b.env, {path: raw.env, format: raw}]
    environment: {OWN: $COMPOSE_PROJECT_NAME}";
    let folder = Folder::new(
        "variables",
        &[
            ("compose.yaml", text),
            ("a.env", "A=#1\rB: 2 # two\r"),
            ("b.env", "C=$A$B-$OWN\nD= # text"),
            ("raw.env", "E=\"$A\" # all"),
        ],
    );
    let compose = folder.read("").unwrap();
    assert_eq!(
        env(container(&compose, "web")),
        ["A=#1", "B=2", "C=#12-myshop", "D=# text", "E=\"$A\" # all", "OWN=myshop"]
    );
    let [first, second] = &compose.warnings[..] else { panic!("{:?}", compose.warnings) };
    assert!(first.contains("a.env:1:1: `A` has the comment as its value"));
    assert!(second.contains("b.env:2:1: `D` has the comment as its value"));
}

#[test]
fn profiles_and_replicas_decide_what_runs() {
    let text = "services:
  a: {image: x, profiles: [q], healthcheck: {test: [CMD-SHELL, 'test $$0', one]}}
  b: {image: x, profiles: [r]}
  c: {image: x, deploy: {replicas: 0}}";
    let folder = Folder::new("runs", &[("compose.yaml", text), (".env", "COMPOSE_PROFILES=p, q")]);
    let compose = folder.read("").unwrap();
    assert_eq!(names(&compose), ["a"]);
    let health = container(&compose, "a").health.as_ref().unwrap();
    assert_eq!(health.command, ["/bin/sh", "-c", "test $0", "one"]);
    assert!(compose.warnings[1].contains("`c` is left out: it has 0 replicas"));
}
