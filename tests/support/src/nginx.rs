//! NGINX, for example with `docs/demo/config/nginx.conf`, rewritten to use free ports.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::program::Node;
use crate::{eventually, free_addr, installed};

/// A running NGINX.
pub struct Nginx {
    _process: NginxProcess,
    /// Address for clients.
    pub proxy: SocketAddr,
    /// Address for agents.
    pub upstream: SocketAddr,
    /// Address of the admin API.
    pub admin: SocketAddr,
}

impl Nginx {
    /// Starts NGINX with `conf`, replacing `piko-N:800x` with the nodes' addresses and its own ports with free ones.
    pub async fn start(conf: &Path, nodes: &[Node]) -> Nginx {
        let [proxy, upstream, admin] = std::array::from_fn(|_| free_addr());
        let mut text = std::fs::read_to_string(conf).expect("read the example configuration");
        for (n, node) in nodes.iter().enumerate() {
            for (port, addr) in [(8000, node.proxy), (8001, node.upstream), (8002, node.admin)] {
                let server = format!("piko-{}:{port}", n + 1);
                assert!(text.contains(&server), "{server} is missing in {}", conf.display());
                text = text.replace(&server, &addr.to_string());
            }
        }
        assert!(!text.contains("piko-"), "more servers in {} than nodes", conf.display());
        for (shipped, addr) in [("8000", proxy), ("8001", upstream), ("127.0.0.1:8002", admin)] {
            text = text.replace(&format!("listen {shipped};"), &format!("listen {addr};"));
        }
        Nginx { _process: NginxProcess::start(text, admin).await, proxy, upstream, admin }
    }
}

/// NGINX with any configuration.
pub struct NginxProcess {
    child: Child,
    _dir: TempDir,
}

impl NginxProcess {
    /// Starts NGINX with the configuration `text`, and waits until it listens on `addr`.
    pub async fn start(mut text: String, addr: SocketAddr) -> NginxProcess {
        let dir = tempfile::tempdir().expect("create a temporary directory");
        let at = dir.path();
        let mut head = format!("daemon off; pid {0}/pid; error_log {0}/error.log;\n", at.display());
        // Under root, workers would run as another user, who cannot write to this directory.
        head.push_str("master_process off;\n");
        // As root, NGINX also gives its directories to that user, whom a container may lack or forbid.
        if at.metadata().expect("read the directory's owner").uid() == 0 {
            head.push_str("user root;\n");
        }
        let mut temp_paths = String::new();
        for name in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"] {
            temp_paths.push_str(&format!("{name}_temp_path {}/{name};\n", at.display()));
        }
        text = text.replacen("http {", &format!("http {{\naccess_log off;\n{temp_paths}"), 1);
        std::fs::write(at.join("nginx.conf"), head + &text).expect("write a temporary file");
        let child = Command::new(installed("nginx"))
            .arg("-c")
            .arg(at.join("nginx.conf"))
            .args(["-e", "stderr"])
            .stdin(Stdio::null())
            .spawn()
            .expect("nginx starts");
        let nginx = NginxProcess { child, _dir: dir };
        eventually("nginx listens", || async { TcpStream::connect(addr).await.ok() }).await;
        nginx
    }
}

impl Drop for NginxProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
