//! A server whose users log in with one-time links.

use std::net::SocketAddr;
use std::sync::Arc;

use hedgerow::control::schema::Version;

use super::Server;
use super::access::Access;
use super::tokens::Role;
use crate::base::context::Context;
use crate::base::exit::Outcome;
use crate::base::settings;

/// A dashboard that has bound its port, and does not answer yet.
pub(crate) struct Dashboard {
    pub(crate) server: Server,
    access: Arc<Access>,
    pub(crate) role: Role,
}

impl Dashboard {
    /// Binds the port.
    ///
    /// # Errors
    /// No board answers, or the address cannot be used.
    pub(crate) async fn open(
        context: &Context,
        listen: SocketAddr,
        read_only: bool,
    ) -> Outcome<Self> {
        context.client().get::<Version>("/v1/version").await?;
        let settings = settings::web(&context.home, None)?.1;
        let server = Server::bind(context, listen, &settings, "--listen")?;
        let role = if read_only { Role::Read } else { Role::Operate };
        Ok(Self { server, access: Arc::new(Access::new(&context.home, role)), role })
    }

    /// Each call of the result makes a link that logs in once.
    pub(crate) fn links(&self) -> impl Fn() -> String + Send + use<> {
        let (access, url) = (self.access.clone(), self.server.served.url.clone());
        move || format!("{url}/#login={}", access.new_code())
    }

    /// Answers forever.
    ///
    /// # Errors
    /// The system refuses to watch the socket.
    pub(crate) async fn serve(self, context: Context) -> Outcome {
        self.server.serve(context, self.access).await
    }
}
