//! An HTTP server on loopback, for the services and backends behind a local node.

use std::net::{Ipv4Addr, SocketAddr};

use hyper::body::{Body, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::commands::support::process;

/// Serves until `tasks` is dropped. An error of `respond` closes the connection.
pub(crate) async fn start<F, B>(
    tasks: &mut JoinSet<()>,
    respond: impl Fn(Request<Incoming>) -> F + Clone + Send + 'static,
) -> std::io::Result<SocketAddr>
where
    F: Future<Output = anyhow::Result<Response<B>>> + Send + 'static,
    B: Body<Data: Send, Error: std::error::Error + Send + Sync> + Send + 'static,
{
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let addr = listener.local_addr()?;
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                stream = process::accept(|| listener.accept()) => {
                    let http = hyper::server::conn::http1::Builder::new();
                    connections.spawn(http.serve_connection(TokioIo::new(stream), service_fn(respond.clone())));
                }
                Some(_) = connections.join_next() => {}
            }
        }
    });
    Ok(addr)
}
