//! The sources of an image: the mirrors of its registry, and then the registry itself.

use std::cell::{Cell, OnceCell};

use oci_spec::distribution::Reference;

use super::settings::Registries;
use super::{Logins, Registry, parse};
use crate::ImageError;

/// The sources of one image. Each is connected at its first use.
pub(crate) struct Sources {
    image: Reference,
    settings: Registries,
    logins: Logins,
    /// The number of mirrors that have failed. These mirrors are skipped, because each attempt can last until a
    /// timeout.
    failed: Cell<usize>,
    /// The error of the first failed mirror.
    first_failure: OnceCell<String>,
    mirrors: Vec<OnceCell<Registry>>,
    origin: OnceCell<Registry>,
}

impl Sources {
    pub(crate) fn of(name: &str, settings: Registries, logins: Logins) -> Result<Self, ImageError> {
        let image = parse(name)?;
        Ok(Self {
            mirrors: settings
                .mirrors_of(image.registry())
                .iter()
                .map(|_| OnceCell::new())
                .collect(),
            image,
            settings,
            logins,
            failed: Cell::new(0),
            first_failure: OnceCell::new(),
            origin: OnceCell::new(),
        })
    }

    /// Runs `request` on each source until one succeeds. If all fail, returns the error of the registry itself.
    pub(crate) fn ask<T>(
        &self,
        request: impl Fn(&Registry) -> Result<T, ImageError>,
    ) -> Result<T, ImageError> {
        let Self { image, settings, logins, .. } = self;
        let mirrors = settings.mirrors_of(image.registry()).iter().zip(&self.mirrors);
        for (mirror, connection) in mirrors.skip(self.failed.get()) {
            let connect = || Registry::connect_mirror(image, mirror, settings);
            match connected(connection, connect).and_then(&request) {
                Err(error @ (ImageError::NoRoom { .. } | ImageError::Disk { .. })) => {
                    return Err(error);
                }
                Err(error) => {
                    tracing::warn!(%error, "a mirror fails, so the next source is asked");
                    self.first_failure.get_or_init(|| error.to_string());
                    self.failed.set(self.failed.get() + 1);
                }
                answer => return answer,
            }
        }
        let mut answer = connected(&self.origin, || Registry::connect(image, logins, settings))
            .and_then(&request);
        // The message includes the mirror's error. Without internet access, or over the rate limit of Docker Hub, the
        // user can fix only the mirror.
        if let Err(ImageError::Unreachable { cause, .. } | ImageError::Registry { cause, .. }) =
            &mut answer
            && let Some(failure) = self.first_failure.get()
        {
            *cause = format!("{cause} (`registry_mirrors` did not help: {failure})");
        }
        answer
    }
}

fn connected(
    connection: &OnceCell<Registry>,
    connect: impl FnOnce() -> Result<Registry, ImageError>,
) -> Result<&Registry, ImageError> {
    match connection.get() {
        Some(registry) => Ok(registry),
        None => connect().map(|registry| connection.get_or_init(|| registry)),
    }
}
