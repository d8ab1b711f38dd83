//! `init: true`: a PID 1 that forwards signals and reaps zombie processes.
//!
//! The init is a static program of a few kilobytes, `init/init.c`, which is embedded in this binary. So a board needs
//! no package. The init is written into the container's root instead of being mounted: saved memory can only be
//! restored with exactly the same file, and the root is replicated with the memory, even to a board of another release.

use super::plan::Planned;

/// The path of the init in the container, as with docker.
pub(super) const PATH: &str = "/sbin/docker-init";
/// Empty if the init cannot be built for this processor.
pub(super) const PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/init"));

/// The init binary, if this container uses one.
pub(super) fn program(planned: &Planned) -> Option<&'static [u8]> {
    Some(PROGRAM).filter(|it| planned.container.options().init && !it.is_empty())
}

/// The command of the container's first process, which runs `argv`.
pub(super) fn wrap_argv(planned: &Planned, argv: Vec<String>) -> Vec<String> {
    if program(planned).is_some() {
        return [PATH, "--"].into_iter().map(str::to_owned).chain(argv).collect();
    }
    if planned.container.options().init {
        let name = &planned.container.name;
        eprintln!(
            "hedgerow: container {name} runs without `init`: this build of hedgerow has none"
        );
    }
    argv
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;

    #[test]
    fn it_finds_the_program_and_ends_as_that_does() {
        let folder = hedgerow_testkit::temp_dir();
        fs::write(folder.path().join("bytes"), PROGRAM).unwrap();
        // A file that this process has written may still be open in the child of another test.
        let make = "install bytes init && echo 'exit $1' >only-text && install only-text bare";
        let made = Command::new("sh").args(["-c", make]).current_dir(&folder).status();
        assert!(made.unwrap().success());
        let path = format!("/nowhere:/{}:{}:/bin", "x".repeat(5000), folder.path().display());
        let code = |words: &[&str]| {
            let mut init = Command::new(folder.path().join("init"));
            init.arg("--").args(words).env("PATH", &path).output().unwrap().status.code()
        };
        assert_eq!(code(&["sh", "-c", "exit 3"]), Some(3));
        assert_eq!(code(&["/bin/sh", "-c", "kill -USR1 $PPID; exec /bin/sleep 60"]), Some(138));
        assert_eq!(code(&["bare", "4"]), Some(4));
        assert_eq!(code(&["only-text"]), Some(126));
        assert_eq!(code(&["missing"]), Some(127));
    }
}
