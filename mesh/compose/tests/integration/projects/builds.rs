//! Tests the `build` key.

use hedgerow_compose::BuildWhen;

use super::{Folder, read};

#[test]
fn a_build_becomes_the_arguments_of_docker() {
    let text = "services:
  web: {build: app, depends_on: [base]}
  base:
    image: example/base
    build: {dockerfile_inline: FROM scratch, no_cache: true, secrets: [key]}
secrets: {key: {file: key.txt}}";
    let more = "services: {web: {build: {dockerfile: b/File, target: last, args: [A=1, B, C]}}}";
    let files = [("compose.yaml", text), ("compose.override.yml", more), (".env", "B=2")];
    let folder = Folder::new("built", &files);
    let builds = folder.read("").unwrap().builds;
    let [base, web] = &builds[..] else { panic!("{builds:?}") };
    assert_eq!(
        folder.short(&web.arguments.join(" ")),
        "--tag=built-web --build-arg=A=1 --build-arg=B=2 --target=last --file=app/b/File -- app"
    );
    assert_eq!(
        folder.short(&(base.arguments.join(" ") + "/")),
        "--tag=example/base --no-cache --secret=id=key,src=key.txt --file=- -- "
    );
    assert_eq!(base.input.as_deref(), Some("FROM scratch"));
}

#[test]
fn a_secret_of_an_included_file_reaches_its_build_in_a_variable() {
    let inner = "services: {a: {build: {secrets: [key]}}}\nsecrets: {key: {environment: KEY}}";
    let files = [("compose.yaml", "include: [a/b.yaml]"), ("a/b.yaml", inner), ("a/.env", "KEY=1")];
    let folder = Folder::new("secret", &files);
    let build = folder.read("").unwrap().builds.remove(0);
    let arguments = folder.short(&build.arguments.join(" "));
    assert_eq!(arguments, "--tag=secret-a --secret=id=key,env=BUILD_SECRET_0 -- a");
    assert_eq!(build.environment["BUILD_SECRET_0"], "1");
}

#[test]
fn no_registry_is_asked_for_a_name_that_the_file_does_not_give() {
    for (keys, expected) in [
        ("", BuildWhen::NotLocal),
        ("pull_policy: always", BuildWhen::NotLocal),
        ("pull_policy: build", BuildWhen::Always),
        ("image: x", BuildWhen::Nowhere),
        ("image: x, pull_policy: never", BuildWhen::NotLocal),
        ("image: x, pull_policy: always", BuildWhen::NotInRegistry),
    ] {
        let compose = read("policy", &format!("services: {{a: {{build: ., {keys}}}}}")).unwrap();
        assert_eq!(compose.builds[0].when, expected, "{keys}");
    }
}
