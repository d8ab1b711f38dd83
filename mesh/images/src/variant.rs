//! The variant of an image for the processor of this board.

use std::env::consts::ARCH;

use oci_spec::image::{Arch, Descriptor, MediaType, Os};

/// An index marks an attestation or a signature with one of these annotations.
const METADATA_KEYS: [&str; 2] = ["vnd.docker.reference.type", "io.containerd.manifest.subject"];
/// The type of the configuration of an image in the format of Docker.
pub(crate) const DOCKER_CONFIG: &str = "application/vnd.docker.container.image.v1+json";

/// The architectures and variants that a processor runs, best first. An empty variant means that the image names none. As with
/// containerd, a 64-bit processor takes a 32-bit image last.
fn runnable(processor: &str) -> Vec<(Arch, &'static str)> {
    let all = |architecture: Arch, variants: &[&'static str]| -> Vec<_> {
        variants.iter().map(|variant| (architecture.clone(), *variant)).collect()
    };
    match processor {
        "x86_64" => [all(Arch::Amd64, &["", "v1"]), all(Arch::i386, &[""])].concat(),
        "aarch64" => {
            [all(Arch::ARM64, &["v8", ""]), all(Arch::ARM, &["v8", "v7", "", "v6", "v5"])].concat()
        }
        "arm" if arm_v7() => all(Arch::ARM, &["v7", "", "v6", "v5"]),
        // An image that names no variant can need a v7. It is the last choice.
        "arm" => all(Arch::ARM, &["v6", "v5", ""]),
        "x86" => all(Arch::i386, &[""]),
        "riscv64" => all(Arch::RISCV64, &[""]),
        other => all(Arch::Other(other.to_owned()), &[""]),
    }
}

/// Whether this 32-bit program runs on an ARM v7 or later. A Raspberry Pi Zero has a v6.
fn arm_v7() -> bool {
    !rustix::system::uname().machine().to_bytes().starts_with(b"armv6")
}

/// The platform of this board, such as `linux/arm/v7`.
pub(crate) fn local_platform() -> String {
    let (architecture, variant) = &runnable(ARCH)[0];
    text(&Os::Linux, architecture, Some(variant))
}

/// Formats a platform as `os/architecture/variant`.
pub(crate) fn text(os: &Os, architecture: &Arch, variant: Option<&str>) -> String {
    match variant {
        None | Some("") => format!("{os}/{architecture}"),
        Some(variant) => format!("{os}/{architecture}/{variant}"),
    }
}

/// The preference of this board for a platform: less is better. None: the board cannot run the platform.
pub(crate) fn rank(os: &Os, architecture: &Arch, variant: Option<&str>) -> Option<usize> {
    rank_on(ARCH, os, architecture, variant)
}

fn rank_on(processor: &str, os: &Os, architecture: &Arch, variant: Option<&str>) -> Option<usize> {
    let wanted = (architecture.clone(), variant.unwrap_or(""));
    runnable(processor).iter().position(|known| *known == wanted).filter(|_| *os == Os::Linux)
}

/// Whether an entry of an index is an image or an index, and not metadata about one, such as an attestation or a signature.
pub(crate) fn is_image(entry: &Descriptor) -> bool {
    let is_marked =
        entry.annotations().iter().flatten().any(|(key, _)| METADATA_KEYS.contains(&&**key));
    let runs_nowhere = entry.platform().as_ref().is_some_and(|it| it.os().to_string() == "unknown");
    // Some programs repeat the type of the configuration here.
    let is_artifact = entry
        .artifact_type()
        .as_ref()
        .is_some_and(|kind| *kind != MediaType::ImageConfig && kind.to_string() != DOCKER_CONFIG);
    !(is_marked || runs_nowhere || is_artifact)
}

/// The best variant for this board. The error lists the available platforms.
pub(crate) fn choose(variants: &[Descriptor]) -> Result<&Descriptor, String> {
    choose_for(ARCH, variants)
}

/// The best variant for a board with this kind of processor.
pub(crate) fn choose_for<'a>(
    processor: &str,
    variants: &'a [Descriptor],
) -> Result<&'a Descriptor, String> {
    let variants: Vec<&Descriptor> = variants.iter().filter(|it| is_image(it)).collect();
    // The platform is optional in an index. The image's configuration then names the platform.
    if let [only] = variants[..]
        && only.platform().is_none()
    {
        return Ok(only);
    }
    let platforms = || {
        variants.iter().copied().filter_map(|variant| Some((variant, variant.platform().as_ref()?)))
    };
    let ranked = platforms().filter_map(|(variant, platform)| {
        let (os, architecture) = (platform.os(), platform.architecture());
        let rank = rank_on(processor, os, architecture, platform.variant().as_deref())?;
        Some((rank, variant))
    });
    if let Some((_, variant)) = ranked.min_by_key(|(rank, _)| *rank) {
        return Ok(variant);
    }
    let mut available: Vec<String> = platforms()
        .map(|(_, platform)| {
            text(platform.os(), platform.architecture(), platform.variant().as_deref())
        })
        .collect();
    available.dedup();
    Err(if available.is_empty() { "nothing".to_owned() } else { available.join(", ") })
}

#[cfg(test)]
mod tests {
    use super::{Arch, runnable};

    #[test]
    fn a_64_bit_raspberry_pi_takes_a_32_bit_image_last() {
        let all = runnable("aarch64");
        let rank = |wanted| all.iter().position(|it| *it == wanted).unwrap();
        assert!(rank((Arch::ARM64, "")) < rank((Arch::ARM, "v7")));
        assert!(rank((Arch::ARM, "v7")) < rank((Arch::ARM, "v6")));
    }
}
