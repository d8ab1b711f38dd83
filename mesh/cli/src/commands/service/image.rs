//! The options of `run` that define a service by an image, without a file.

use hedgerow::orders::ImageService;

use super::job::JobArgs;

/// A service that is one container.
#[derive(clap::Args, Debug)]
pub(crate) struct ImageArgs {
    /// Run one container of this image, such as redis:7, or an archive or folder with an image, such as ./redis.tar.
    #[arg(long, conflicts_with = "FileArgs")]
    pub(crate) image: Option<String>,
    /// The name of the service. The default is the name of the image.
    #[arg(long, requires = "image", conflicts_with = "FileArgs")]
    pub(crate) name: Option<String>,
    /// A volume and its place in the container, such as data:/data. It is copied to the standby.
    #[arg(
        long = "volume",
        value_name = "NAME:PATH",
        requires = "image",
        conflicts_with = "FileArgs"
    )]
    pub(crate) volumes: Vec<String>,
    /// A port on which every board answers, such as 8080, or 8080:80 if the program listens on 80.
    #[arg(
        short,
        long = "port",
        value_name = "PORT",
        requires = "image",
        conflicts_with = "FileArgs"
    )]
    pub(crate) ports: Vec<String>,
    /// An environment variable of the container.
    #[arg(short, long, value_name = "NAME=VALUE", requires = "image", conflicts_with = "FileArgs")]
    pub(crate) env: Vec<String>,
    /// Has no effect: a service always runs in the background.
    #[arg(short, long, hide = true)]
    pub(crate) detach: bool,
    #[command(flatten)]
    pub(crate) job: JobArgs,
    /// The command of the container, in place of that of the image.
    #[arg(last = true, requires = "image", conflicts_with = "FileArgs")]
    pub(crate) command: Vec<String>,
}

impl ImageArgs {
    /// None: the command names no image.
    pub(super) fn into_service(self) -> Option<ImageService> {
        let Self { image, name, volumes, ports, env, command, job, detach: _detach } = self;
        let mut service = ImageService::default();
        (service.image, service.name) = (image?, name);
        (service.volumes, service.ports) = (volumes, ports);
        (service.env, service.command) = (env, command);
        job.apply(&mut service);
        Some(service)
    }
}
