//! What an image is made of: its manifest lists the layers, and its configuration says how the program starts.

use oci_spec::image::{Descriptor, ImageConfiguration, ImageIndex, ImageManifest, MediaType};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::digest::Digest;
use crate::unpack::UNPACKED_BYTES_MAX;
use crate::{HealthCheck, ImageError, variant};

/// The largest manifest, and the largest configuration, bytes.
pub const MANIFEST_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The maximum number of layers of an image.
pub const LAYERS_MAX: usize = 4096;
/// The maximum number of values in a manifest or configuration. Three bytes of JSON can take hundreds in memory.
const VALUES_MAX: usize = 100_000;
/// The deepest nesting of indexes.
pub(crate) const INDEXES_MAX: usize = 3;

/// A blob of an image.
#[derive(Clone, Debug)]
pub(crate) struct Blob {
    pub(crate) digest: Digest,
    /// The size in bytes. For the first manifest, the size is unknown, and this is an upper limit.
    pub(crate) size: u64,
    /// Registries keep manifests apart from the other blobs.
    pub(crate) manifest: bool,
}

impl Blob {
    /// The top-level manifest, which references all other blobs.
    pub(crate) fn first(digest: Digest) -> Blob {
        Blob { digest, size: MANIFEST_BYTES_MAX, manifest: true }
    }

    pub(crate) fn new(descriptor: &Descriptor, manifest: bool) -> Result<Blob, ImageError> {
        let digest = Digest::parse(descriptor.digest().as_ref())?;
        if descriptor.size() > UNPACKED_BYTES_MAX {
            let (what, limit) = (digest.to_string(), format!("{UNPACKED_BYTES_MAX} bytes"));
            return Err(ImageError::TooLarge { what, limit });
        }
        Ok(Blob { digest, size: descriptor.size(), manifest })
    }
}

/// The parts of an image, in the variant for this board.
pub(crate) struct Recipe {
    /// The manifest of the variant for this processor.
    pub(crate) manifest: Digest,
    pub(crate) configuration: ImageConfiguration,
    pub(crate) health: Option<HealthCheck>,
    /// The layers, lowest first, each with the digest of its uncompressed content.
    pub(crate) layers: Vec<(Blob, Digest)>,
    /// The manifests and the configuration. The unpacked image is unusable without these small blobs.
    pub(crate) metadata: Vec<Digest>,
}

/// The two kinds of manifest.
pub(crate) enum Manifest {
    /// A manifest for each processor.
    Index(Box<ImageIndex>),
    Image(Box<ImageManifest>),
}

impl Recipe {
    /// Reads the image `digest`. `name` is for errors. `read` returns the content of a manifest or configuration.
    pub(crate) fn read(
        name: &str,
        digest: &Digest,
        read: &mut dyn FnMut(&Blob) -> Result<Vec<u8>, ImageError>,
    ) -> Result<Recipe, ImageError> {
        let mut blob = Blob::first(digest.clone());
        let mut metadata = Vec::new();
        let what = format!("the image {name}");
        // A cross-build often writes the builder's processor into the configuration, so docker trusts the index
        // instead.
        let mut index_has_chosen = false;
        for _ in 0..=INDEXES_MAX {
            metadata.push(blob.digest.clone());
            match Manifest::parse(&what, &read(&blob)?)? {
                Manifest::Index(index) => {
                    let variant = variant::choose(index.manifests()).map_err(|there| {
                        ImageError::NoVariant {
                            image: what.clone(),
                            here: variant::local_platform(),
                            there,
                        }
                    })?;
                    index_has_chosen = variant.platform().is_some();
                    blob = Blob::new(variant, true)?;
                }
                Manifest::Image(manifest) => {
                    let configuration = Blob::new(manifest.config(), false)?;
                    metadata.push(configuration.digest.clone());
                    let json = read(&configuration)?;
                    let (configuration, health) = (parse(&what, &json)?, HealthCheck::of(&json));
                    if !index_has_chosen {
                        check_processor(&what, &configuration)?;
                    }
                    let layers = layers(&what, &manifest, &configuration)?;
                    return Ok(Recipe {
                        manifest: blob.digest,
                        configuration,
                        health,
                        layers,
                        metadata,
                    });
                }
            }
        }
        Err(ImageError::NotAnImage { what, cause: "it has too many indexes".into() })
    }
}

impl Manifest {
    /// Reads a manifest of either kind. `what` names it in messages.
    pub(crate) fn parse(what: &str, json: &[u8]) -> Result<Manifest, ImageError> {
        /// Media types are optional, so the fields tell the kind.
        #[derive(Deserialize)]
        struct Kind {
            manifests: Option<IgnoredAny>,
            layers: Option<IgnoredAny>,
        }
        let not_an_image = |cause: String| Err(ImageError::NotAnImage { what: what.into(), cause });
        let kind: Kind = parse(what, json)?;
        match (kind.manifests, kind.layers) {
            (Some(_), None) => Ok(Manifest::Index(parse(what, json)?)),
            (None, Some(_)) => {
                let manifest: Box<ImageManifest> = parse(what, json)?;
                if manifest.layers().len() > LAYERS_MAX {
                    return Err(ImageError::TooLarge {
                        what: what.into(),
                        limit: format!("{LAYERS_MAX} layers"),
                    });
                }
                match manifest.config().media_type() {
                    MediaType::ImageConfig => Ok(Manifest::Image(manifest)),
                    MediaType::Other(kind) if kind == variant::DOCKER_CONFIG => {
                        Ok(Manifest::Image(manifest))
                    }
                    kind => not_an_image(format!("it has the type {kind}")),
                }
            }
            (None, None) => not_an_image(
                "its manifest has no layers. Very old images must be built again".into(),
            ),
            (Some(_), Some(_)) => not_an_image("its manifest is ambiguous".into()),
        }
    }
}

/// Reads JSON of an image. `what` names it in messages.
pub(crate) fn parse<T: DeserializeOwned>(what: &str, json: &[u8]) -> Result<T, ImageError> {
    // One of these characters precedes each value. Inside strings they are too rare to matter.
    if json.iter().filter(|byte| matches!(byte, b',' | b'[' | b'{')).count() > VALUES_MAX {
        let limit = format!("{VALUES_MAX} values in a manifest or configuration");
        return Err(ImageError::TooLarge { what: what.into(), limit });
    }
    serde_json::from_slice(json)
        .map_err(|error| ImageError::NotAnImage { what: what.into(), cause: error.to_string() })
}

fn check_processor(what: &str, configuration: &ImageConfiguration) -> Result<(), ImageError> {
    let (os, architecture) = (configuration.os(), configuration.architecture());
    let variant = configuration.variant().as_deref();
    if variant::rank(os, architecture, variant).is_none() {
        let there = variant::text(os, architecture, variant);
        return Err(ImageError::NoVariant {
            image: what.into(),
            here: variant::local_platform(),
            there,
        });
    }
    Ok(())
}

fn layers(
    what: &str,
    manifest: &ImageManifest,
    configuration: &ImageConfiguration,
) -> Result<Vec<(Blob, Digest)>, ImageError> {
    let plain = configuration.rootfs().diff_ids();
    if plain.len() != manifest.layers().len() {
        let cause = "its manifest and its configuration have different numbers of layers".into();
        return Err(ImageError::NotAnImage { what: what.into(), cause });
    }
    let layers = manifest.layers().iter().zip(plain);
    layers.map(|(layer, plain)| Ok((Blob::new(layer, false)?, Digest::parse(plain)?))).collect()
}
