//! Pebble, the ACME test server, with `pebble-challtestsrv` as its DNS server. Every name resolves to 127.0.0.1.

use std::net::SocketAddr;
use std::path::Path;

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::program::{Program, run};
use crate::{eventually, free_addr, installed};

/// A certificate authority. Its address is known before it starts, so that nodes can be configured first.
pub struct Pebble {
    /// Pebble and its DNS server, once started.
    programs: Vec<Program>,
    api: SocketAddr,
    dns_api: SocketAddr,
    dir: TempDir,
    /// Further keys of Pebble's configuration.
    pub settings: Value,
}

impl Pebble {
    /// Picks the ports, and creates the API's certificate with the `piko` binary.
    pub fn new(piko: &Path) -> Pebble {
        let dir = tempfile::tempdir().expect("create a temporary directory");
        let path = dir.path().display().to_string();
        let output = run(piko, &["cert", "new", "api", "--host", "127.0.0.1", "--dir", &path]);
        assert!(output.status.success(), "{output:?}");
        Pebble { programs: Vec::new(), api: free_addr(), dns_api: free_addr(), dir, settings: json!({}) }
    }

    /// Starts both servers. Pebble validates HTTP-01 on `http_port` and TLS-ALPN-01 on `tls_port`.
    pub async fn start(&mut self, http_port: u16, tls_port: u16) {
        let dns = free_addr();
        let management = free_addr();
        let mut config = json!({"pebble": {
            "listenAddress": self.api.to_string(),
            "managementListenAddress": management.to_string(),
            "certificate": self.path("api.pem"),
            "privateKey": self.path("api-key.pem"),
            "httpPort": http_port,
            "tlsPort": tls_port,
        }});
        for (key, value) in self.settings.as_object().into_iter().flatten() {
            config["pebble"][key] = value.clone();
        }
        std::fs::write(self.path("pebble.json"), config.to_string()).expect("write a temporary file");
        let mut args = ["-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="].map(str::to_owned).to_vec();
        args.extend([format!("-dns01={dns}"), format!("-management={}", self.dns_api)]);
        let dns_server = Program::start(&installed("pebble").with_file_name("pebble-challtestsrv"), &args);
        let args = [format!("-config={}", self.path("pebble.json")), format!("-dnsserver={dns}")];
        let variables =
            [("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0"), ("PEBBLE_AUTHZREUSE", "0")];
        let variables = variables.map(|(name, value)| (name, value.to_owned()));
        self.programs = vec![Program::start_with(&installed("pebble"), &args, &variables), dns_server];
        for addr in [dns, self.dns_api, self.api, management] {
            eventually("pebble listens", || async { TcpStream::connect(addr).await.ok() }).await;
        }
        // Pebble generates a new root at every start.
        let ca = self.api_ca();
        let root = self.root();
        let url = format!("https://{management}/roots/0");
        let output = run(&installed("curl"), &["-fsS", "--noproxy", "*", "--cacert", &ca, "-o", &root, &url]);
        assert!(output.status.success(), "{output:?}");
    }

    /// The value for `proxy.acme.directory`.
    pub fn directory(&self) -> String {
        format!("https://{}/dir", self.api)
    }

    /// The file for `proxy.acme.tls.root_cas`.
    pub fn api_ca(&self) -> String {
        self.path("ca.pem")
    }

    /// The file with the root of the issued certificates.
    pub fn root(&self) -> String {
        self.path("root.pem")
    }

    /// The value for `proxy.acme.dns_command`.
    pub fn dns_command(&self) -> Vec<String> {
        let script = format!(
            r#"case $1 in present) action=set ;; cleanup) action=clear ;; *) exit 2 ;; esac
            curl -fsS --noproxy '*' -d "{{\"host\": \"$2\", \"value\": \"$3\"}}" "http://{}/$action-txt""#,
            self.dns_api
        );
        vec!["sh".into(), "-c".into(), script, "dns-command".into()]
    }

    /// The number of orders received so far.
    pub fn orders(&self) -> usize {
        self.programs.first().map_or(0, |pebble| pebble.log().matches("POST /order-plz").count())
    }

    /// A file of Pebble. `api.pem` and `api-key.pem` are the certificate of its API.
    pub fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }
}
