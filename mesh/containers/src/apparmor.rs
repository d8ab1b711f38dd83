//! The AppArmor profile of a container. Without one, the board's profiles attach to the container's programs by path.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use hedgerow_core::service::containers::Container;

use super::bundle;
use super::error::SetupError;

/// The name in [`PROFILE`].
const DEFAULT: &str = "hedgerow-default";
const PROFILE: &str = include_str!("apparmor.profile");

/// Why the default profile was not loaded.
#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error("`apparmor_parser` does not run ({0}): install the package apparmor")]
    Parser(#[from] io::Error),
    #[error("this board cannot load one ({0})")]
    Refused(String),
}

/// The profile that the container gets on this board. The default one is loaded if necessary.
///
/// # Errors
/// The container names a profile that is not loaded.
pub(super) fn prepare(
    container: &Container,
    keeps_memory: bool,
) -> Result<Option<String>, SetupError> {
    let Some(profile) = wanted(container, keeps_memory).filter(|_| is_enabled()) else {
        return Ok(None);
    };
    let loaded = match is_loaded(&profile) {
        Ok(true) => Ok(()),
        Ok(false) if profile == DEFAULT => load(),
        Ok(false) => return Err(SetupError::NoProfile(profile)),
        // An LXC container may have no access to the policy.
        Err(error) => Err(LoadError::Refused(error.to_string())),
    };
    if let Err(why) = &loaded {
        eprintln!("hedgerow: container {} gets no AppArmor profile: {why}", container.name);
    }
    Ok(loaded.ok().map(|()| profile))
}

/// Loads the default profile again if the container in this bundle needs it. `aa-remove-unknown` unloads it.
pub(super) fn refresh(bundle: &Path) {
    if is_loaded(DEFAULT).unwrap_or(true) {
        return;
    }
    let process = bundle::read(bundle).ok().and_then(|mut it| it.process_mut().take());
    if process.is_some_and(|it| it.apparmor_profile().as_deref() == Some(DEFAULT)) {
        // runc reports a profile that is still missing.
        let _ = load();
    }
}

fn wanted(container: &Container, keeps_memory: bool) -> Option<String> {
    match container.options().apparmor.as_deref() {
        Some("unconfined") => None,
        // A checkpoint names its profile, and CRIU cannot restore it on a board that lacks the profile.
        None | Some("") if container.privileged || keeps_memory => None,
        None if container.may_conflict_with_apparmor() => None,
        None | Some("" | "docker-default") => Some(DEFAULT.to_owned()),
        Some(name) => Some(name.to_owned()),
    }
}

fn is_enabled() -> bool {
    fs::read("/sys/module/apparmor/parameters/enabled").is_ok_and(|it| it.starts_with(b"Y"))
}

fn is_loaded(profile: &str) -> io::Result<bool> {
    let all = fs::read_to_string("/sys/kernel/security/apparmor/profiles")?;
    Ok(all.lines().filter_map(|line| line.rsplit_once(" (")).any(|(name, _mode)| name == profile))
}

fn load() -> Result<(), LoadError> {
    // A later ABI denies more than the rules say. AppArmor 2 has no ABI files.
    let abi = if Path::new("/etc/apparmor.d/abi/3.0").exists() { "abi <abi/3.0>,\n" } else { "" };
    // The text fits into the buffer of a pipe.
    let (input, mut text) = io::pipe()?;
    write!(text, "{abi}{PROFILE}")?;
    drop(text);
    let mut parser = Command::new("apparmor_parser");
    parser.args(["--replace", "--skip-cache", "--quiet"]).stdin(input).stdout(Stdio::null());
    let output = parser.output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(LoadError::Refused(String::from_utf8_lossy(&output.stderr).trim().replace('\n', " ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_option_comes_first_and_an_old_order_keeps_its_mounts() {
        let plain = Container::default();
        let privileged = Container { privileged: true, ..plain.clone() };
        let admin = Container { cap_add: ["SYS_ADMIN".to_owned()].into(), ..plain.clone() };
        for (container, option, keeps_memory, expected) in [
            (&plain, None, false, Some(DEFAULT)),
            (&plain, Some("unconfined"), false, None),
            (&plain, None, true, None),
            (&plain, Some("docker-default"), true, Some(DEFAULT)),
            (&privileged, None, false, None),
            (&privileged, Some("own"), false, Some("own")),
            (&admin, None, false, None),
            (&admin, Some(""), false, Some(DEFAULT)),
            (&admin, Some(""), true, None),
        ] {
            let mut container = container.clone();
            container.change_options(|it| it.apparmor = option.map(str::to_owned));
            assert_eq!(wanted(&container, keeps_memory).as_deref(), expected, "{container:?}");
        }
    }
}
