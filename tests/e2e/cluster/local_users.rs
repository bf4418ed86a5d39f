//! Nodes without a secret, and the other users of their machine.

use std::net::SocketAddr;
use std::os::fd::AsFd;

use piko_test_support::program::{Node, cluster};
use piko_test_support::{skip, within};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, UdpSocket};

use super::security::{forged, heartbeat};
use crate::piko;

const OTHER_USER: u32 = 4321;
const REFUSAL: &str = "refused a process of user 4321";
const GOSSIP_MAGIC: &[u8] = b"PIKO-GOSSIP-TCP2";
const PEER_MAGIC: &[u8] = b"PIKO-PEER-LINK/2";

/// Makes a socket look as if another user had opened it. Reports a skip if that is not permitted.
fn give_away(socket: &impl AsFd) -> bool {
    let is_given = std::os::unix::fs::fchown(socket, Some(OTHER_USER), None).is_ok();
    if !is_given {
        skip("only root can give a socket to another user");
    }
    is_given
}

/// Whether the node responds to the first message of the handshake.
async fn is_greeted(socket: TcpSocket, port: SocketAddr, magic: &[u8]) -> bool {
    let mut stream = socket.connect(port).await.unwrap();
    // The node may have closed the connection already.
    let _ = stream.write_all(&[magic, &[0; 32]].concat()).await;
    within("a response or a close", stream.read_u8()).await.is_ok()
}

#[tokio::test]
async fn a_socket_of_another_user_connects_only_in_insecure_mode() {
    for (flags, is_open) in [(&[][..], false), (&["--cluster.insecure"], true)] {
        let node = cluster(piko(), 1, flags).await.remove(0);
        for (port, magic) in [(node.gossip, GOSSIP_MAGIC), (node.peer, PEER_MAGIC)] {
            let socket = TcpSocket::new_v4().unwrap();
            if !give_away(&socket) {
                return;
            }
            assert_eq!(is_greeted(socket, port, magic).await, is_open, "{port} with {flags:?}");
            assert!(is_greeted(TcpSocket::new_v4().unwrap(), port, magic).await);
        }
        if !is_open {
            assert!(node.program.line_with(REFUSAL).await.contains("cluster.secret_file"));
        }
    }
}

#[tokio::test]
async fn a_socket_of_another_user_cannot_gossip() {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    if !give_away(&socket) {
        return;
    }
    let node = cluster(piko(), 1, &[]).await.remove(0);
    let packet = forged(socket.local_addr().unwrap(), 1, &heartbeat("other", 1, 1));
    socket.send_to(&packet, node.gossip).await.unwrap();
    assert!(node.program.line_with(REFUSAL).await.contains("gossip packet"));
}

#[tokio::test]
async fn a_socket_of_another_user_is_not_joined() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    if !give_away(&listener) {
        return;
    }
    let node = Node::start(piko(), &[listener.local_addr().unwrap()], &[]);
    drop(within("the node dials", listener.accept()).await);
    assert!(node.program.line_with(REFUSAL).await.contains("cluster.secret_file"));
}
