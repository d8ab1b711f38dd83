//! The service of `demo --update`: it serves one file of its folder.

use std::net::Ipv4Addr;

use axum::Router;
use axum::http::StatusCode;
use tokio::net::TcpListener;

use crate::base::exit::{Exit, Failure, Outcome};

pub(super) const FILE: &str = "page.txt";

pub(crate) async fn serve_page(port: u16) -> Outcome {
    let listen_error =
        |error| Failure::new(Exit::Listen, "cannot-listen", format!("port {port}: {error}"));
    let page =
        async || std::fs::read_to_string(FILE).map_err(|_| StatusCode::INTERNAL_SERVER_ERROR);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(listen_error)?;
    axum::serve(listener, Router::new().fallback(page)).await.map_err(listen_error)
}
