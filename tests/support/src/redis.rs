//! A real `redis-server` on a free port, which can be stopped and started again.

use std::net::SocketAddr;
use std::path::Path;

use crate::program::Program;
use crate::{eventually, free_addr, installed};

/// A running Redis server. It keeps nothing on disk.
pub struct Redis {
    /// The server's process.
    pub program: Program,
    /// Listen address.
    pub addr: SocketAddr,
    dir: tempfile::TempDir,
}

impl Redis {
    /// The password that the server requires.
    pub const PASSWORD: &'static str = "the-password-of-the-store";

    /// Starts the server and waits until it accepts connections.
    pub async fn start() -> Redis {
        let addr = free_addr();
        let dir = tempfile::tempdir().expect("create a temporary directory");
        Redis { program: launch(addr, dir.path()).await, addr, dir }
    }

    /// Returns the value for `store.url`, including the password.
    pub fn url(&self) -> String {
        format!("redis://:{}@{}", Redis::PASSWORD, self.addr)
    }

    /// Kills the server.
    pub fn stop(&mut self) {
        self.program.kill();
    }

    /// Starts an empty server on the same port.
    pub async fn restart(&mut self) {
        self.stop();
        self.program = launch(self.addr, self.dir.path()).await;
    }
}

async fn launch(addr: SocketAddr, dir: &Path) -> Program {
    run(addr, dir, &format!("port {}\nrequirepass {}", addr.port(), Redis::PASSWORD), &[]).await
}

/// Starts a server with the lines of `config`, and waits until it accepts connections on `addr`.
pub async fn run(addr: SocketAddr, dir: &Path, config: &str, args: &[&str]) -> Program {
    let file = dir.join(format!("{}.conf", addr.port()));
    let config = format!(
        "bind {}\ndir {dir:?}\ndbfilename {}.rdb\nsave \"\"\nrepl-diskless-sync no\n{config}\n",
        addr.ip(),
        addr.port()
    );
    std::fs::write(&file, config).expect("write the configuration");
    let args: Vec<_> =
        [file.display().to_string()].into_iter().chain(args.iter().map(|arg| (*arg).to_owned())).collect();
    let program = Program::start(&installed("redis-server"), &args);
    eventually("redis-server listens", || async { tokio::net::TcpStream::connect(addr).await.ok() }).await;
    program
}
