//! The trust in the node at the other end of an open link, which ends when the CA that verified it is removed.

use std::any::Any;
use std::io;
use std::sync::Arc;

use piko_net::tls::{Batched, RootCas, ServerTls, VerifiedClient, VerifiedServer};
use piko_tunnel::io::Io;
use tokio::net::TcpStream;
use tokio_rustls::{client, server};

use crate::runtime::recheck::Rechecks;
use crate::runtime::tls::{Connector, NodeTls};

/// The CAs that verify other nodes.
#[derive(Clone)]
pub(crate) struct PeerCas {
    /// The TLS settings of the peer port, which has `client_cas`.
    port: Option<ServerTls>,
    /// The client for other peer ports, and its `root_cas`.
    client: Option<(Connector, Arc<RootCas>)>,
    rechecks: Arc<Rechecks>,
}

/// The trust in the node at the other end of one link.
pub(super) struct LinkTrust {
    /// The other node's certificate, or `None` unless a CA file has verified it.
    certificate: Option<Certificate>,
    rechecks: Arc<Rechecks>,
}

enum Certificate {
    Client(VerifiedClient),
    Server(VerifiedServer),
}

impl PeerCas {
    pub(crate) fn new(tls: &NodeTls, rechecks: Arc<Rechecks>) -> PeerCas {
        PeerCas { port: tls.peer.clone(), client: tls.to_peer.clone().zip(tls.peer_roots.clone()), rechecks }
    }

    /// Returns the trust in a link that was just accepted.
    pub(super) fn inbound(&self, io: &dyn Io) -> LinkTrust {
        let stream = (io as &dyn Any).downcast_ref::<Batched<server::TlsStream<TcpStream>>>();
        let client =
            self.port.as_ref().zip(stream).and_then(|(port, stream)| port.client(stream.get_ref().1));
        self.trust(client.map(Certificate::Client))
    }

    /// Returns the trust in a link that was just dialed to `addr`.
    pub(super) fn outbound(&self, addr: &str, io: &dyn Io) -> io::Result<LinkTrust> {
        let stream = (io as &dyn Any).downcast_ref::<Batched<client::TlsStream<TcpStream>>>();
        let Some(((connector, roots), stream)) = self.client.as_ref().zip(stream) else {
            return Ok(self.trust(None));
        };
        // The handshake has read the CA file itself, and may have used a CA that was only just added.
        let has_changed = roots.reload();
        if has_changed {
            self.rechecks.start();
        }
        let server = roots.server(stream.get_ref().1, connector.server_name(addr)?);
        Ok(self.trust(Some(Certificate::Server(server))))
    }

    fn trust(&self, certificate: Option<Certificate>) -> LinkTrust {
        LinkTrust { certificate, rechecks: self.rechecks.clone() }
    }
}

impl LinkTrust {
    /// Waits until the CA is removed. The caller must then close the link.
    pub(super) async fn withdrawn(&self) {
        let Some(certificate) = &self.certificate else { return std::future::pending().await };
        loop {
            // Subscribe before checking, so that no recheck in between is missed.
            let mut next = self.rechecks.subscribe();
            if !certificate.is_trusted() {
                return;
            }
            next.started().await;
        }
    }
}

impl Certificate {
    fn is_trusted(&self) -> bool {
        match self {
            Certificate::Client(client) => client.is_trusted(),
            Certificate::Server(server) => server.is_trusted(),
        }
    }
}
