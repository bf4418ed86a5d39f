//! HAProxy with a file in the form of `config/examples/balancers/haproxy.cfg`, rewritten to use free ports.

use std::net::SocketAddr;
use std::path::Path;

use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::program::{Node, Program};
use crate::{eventually, free_addr, installed};

/// A running load balancer.
pub struct Balancer {
    _program: Program,
    _dir: TempDir,
    /// Address for clients.
    pub proxy: SocketAddr,
    /// Address for agents.
    pub upstream: SocketAddr,
}

impl Balancer {
    /// Starts HAProxy with `file`.
    pub async fn haproxy(file: &Path, nodes: &[Node]) -> Balancer {
        let dir = tempfile::tempdir().expect("create a temporary directory");
        let proxy = free_addr();
        let upstream = free_addr();
        let mut text = std::fs::read_to_string(file).expect("read the configuration");
        for (n, node) in nodes.iter().enumerate() {
            for (port, addr) in [(8000, node.proxy), (8001, node.upstream)] {
                let server = format!("piko-{}:{port}", n + 1);
                assert!(text.contains(&server), "{server} is missing in {}", file.display());
                text = text.replace(&server, &addr.to_string());
            }
        }
        for (from, addr) in [("bind :8000\n", proxy), ("bind :8001\n", upstream)] {
            assert!(text.contains(from), "{from:?} is missing in {}", file.display());
            text = text.replace(from, &format!("bind {addr}\n"));
        }
        let at = dir.path().join("file");
        std::fs::write(&at, text).expect("write a temporary file");
        let arguments = ["-db".to_owned(), "-f".to_owned(), at.display().to_string()];
        let running = Program::start_with(&installed("haproxy"), &arguments, &[]);
        for addr in [proxy, upstream] {
            eventually("the load balancer listens", || async { TcpStream::connect(addr).await.ok() }).await;
        }
        Balancer { _program: running, _dir: dir, proxy, upstream }
    }
}
