//! The rule for a node without a secret: only processes of its own user may be its peers.
//!
//! Such a node listens on loopback, so the other end of each connection and packet is a socket on this machine. The
//! kernel reports who owns it, which needs nothing of the peer and so covers nodes of earlier releases too.

use std::io;
use std::net::SocketAddr;
use std::sync::Once;

use piko_net::fd_limit;
use tracing::warn;

use super::socket_owner::{Query, SocketOwners, Uid};

const HINT: &str = "without a cluster secret, only nodes of the same local user may join; set cluster.secret_file on \
                    all nodes (generate it with `piko cluster secret new`), or run them as one user";

/// The user that runs this node.
pub(crate) struct LocalUser {
    /// `None` on a system that does not report the owners of sockets, where all local users are accepted.
    lookup: Option<Lookup>,
    /// Some Linux kernels report them only for TCP.
    covers_udp: bool,
    warned: Once,
}

struct Lookup {
    owners: SocketOwners,
    user: Uid,
}

/// The reason why the other end does not count as this node's user.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Stranger {
    #[error("refused a process of user {owner}, since this node runs as user {user}: {HINT}")]
    OtherUser { owner: Uid, user: Uid },
    #[error("the other end has closed its socket, or is not on this machine")]
    NoSocket,
    #[error("cannot find the user of the other end ({0}): {HINT}")]
    Lookup(io::Error),
}

impl LocalUser {
    /// Finds the user from this node's own TCP and UDP sockets at `bound`, which also shows what the system supports.
    ///
    /// # Errors
    /// If the process has no free descriptor, which says nothing about the system.
    pub(crate) fn of(bound: SocketAddr) -> io::Result<LocalUser> {
        let mut local = LocalUser { lookup: None, covers_udp: false, warned: Once::new() };
        let owners = match SocketOwners::open() {
            Ok(owners) => owners,
            Err(e) if fd_limit::is_exhausted(&e) => return Err(e),
            Err(_) => return Ok(local),
        };
        if let Ok(Some(user)) = owners.find(Query::Listener { addr: bound }) {
            local.covers_udp = matches!(owners.find(Query::Udp { addr: bound, peer: bound }), Ok(Some(_)));
            local.lookup = Some(Lookup { owners, user });
        }
        Ok(local)
    }

    /// Checks the other end of a TCP connection. If this node has dialed, that end must have accepted already.
    pub(super) fn check_connection(&self, own: SocketAddr, other: SocketAddr) -> Result<(), Stranger> {
        self.check(Query::Connection { addr: other, peer: own })
    }

    /// Checks the process that listens at a TCP address.
    pub(super) fn check_listener(&self, addr: SocketAddr) -> Result<(), Stranger> {
        self.check(Query::Listener { addr })
    }

    /// Checks the UDP socket at `other`, with which the one at `own` exchanges a packet.
    pub(crate) fn check_packet(&self, own: SocketAddr, other: SocketAddr) -> Result<(), Stranger> {
        if !self.covers_udp {
            return Ok(());
        }
        self.check(Query::Udp { addr: other, peer: own })
    }

    fn check(&self, query: Query) -> Result<(), Stranger> {
        let Some(Lookup { owners, user }) = &self.lookup else {
            self.warned.call_once(|| {
                warn!(
                    "this system does not report which user a connection is from, so any local user can join this \
                     node; set cluster.secret_file on all nodes"
                );
            });
            return Ok(());
        };
        match owners.find(query).map_err(Stranger::Lookup)? {
            Some(owner) if owner == *user => Ok(()),
            Some(owner) => Err(Stranger::OtherUser { owner, user: *user }),
            None => Err(Stranger::NoSocket),
        }
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use std::sync::Arc;

    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::cluster::trust::{HandshakeError, LinkAuth, Purpose};
    use crate::runtime::tls::LinkTls;

    /// The user of the test.
    fn this_user() -> LocalUser {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        LocalUser::of(listener.local_addr().unwrap()).unwrap()
    }

    /// A user to whom all sockets of the test are foreign.
    fn other_user() -> LocalUser {
        let mut local = this_user();
        local.lookup.as_mut().unwrap().user += 1;
        local
    }

    /// The errors of the dialer and of the acceptor. `None` stands for a node of an earlier release.
    async fn link(dialer: Option<LocalUser>, acceptor: Option<LocalUser>) -> [Option<HandshakeError>; 2] {
        let link_auth = |user: Option<LocalUser>| {
            LinkAuth::new(Purpose::Peer, None, LinkTls::default()).unwrap().only_for(user.map(Arc::new))
        };
        let dialer = link_auth(dialer);
        let acceptor = link_auth(acceptor);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let near = TcpStream::connect(&addr).await.unwrap();
        let (far, _) = listener.accept().await.unwrap();
        let (dialed, accepted) = tokio::join!(dialer.dial(&addr, near), acceptor.accept(far));
        [dialed.err(), accepted.err()]
    }

    fn names_the_fix(error: Option<&HandshakeError>) -> bool {
        error.is_some_and(|error| error.to_string().ends_with(HINT))
    }

    #[tokio::test]
    async fn nodes_of_one_user_connect() {
        assert!(matches!(link(Some(this_user()), Some(this_user())).await, [None, None]));
        assert!(matches!(link(None, Some(this_user())).await, [None, None]));
        assert!(matches!(link(Some(this_user()), None).await, [None, None]));
    }

    #[tokio::test]
    async fn each_end_refuses_another_user() {
        let [_, accepted] = link(None, Some(other_user())).await;
        assert!(names_the_fix(accepted.as_ref()), "{accepted:?}");
        let [dialed, _] = link(Some(other_user()), None).await;
        assert!(names_the_fix(dialed.as_ref()), "{dialed:?}");
        let both = link(Some(other_user()), Some(other_user())).await;
        assert!(both.iter().all(|error| names_the_fix(error.as_ref())), "{both:?}");
    }

    #[tokio::test]
    async fn nodes_connect_where_owners_are_unknown() {
        let unknown = || Some(LocalUser { lookup: None, covers_udp: false, warned: Once::new() });
        assert!(matches!(link(unknown(), unknown()).await, [None, None]));
    }
}
