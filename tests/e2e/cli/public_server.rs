//! A running server from `piko init`, with certificates from Pebble, and a shell that reaches it by its names.

use std::net::SocketAddr;

use piko_test_support::pebble::Pebble;
use piko_test_support::program::Node;
use piko_test_support::{free_addr, free_ports};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::printed::Shell;
use crate::piko;

/// The number of public ports that agents may request.
const PUBLIC_PORTS: u16 = 4;

pub(super) struct PublicServer {
    pub(super) shell: Shell,
    pub(super) node: Node,
    /// The output of `piko init`.
    pub(super) printed: String,
    pub(super) http: SocketAddr,
    pub(super) tls: SocketAddr,
    pub(super) first_public_port: u16,
    _pebble: Pebble,
}

impl PublicServer {
    /// Starts the server for `piko.test`. Only ports differ from the printed command.
    pub(super) async fn start() -> PublicServer {
        let mut shell = Shell::new();
        let mut pebble = Pebble::new(piko());
        let [http, tls] = [free_addr(), free_addr()];
        pebble.start(http.port(), tls.port()).await;
        let init = format!(
            "piko init --domain piko.test --email ops@piko.test --acme-directory {} --acme-ca {} --http-port {} --https-port {}",
            pebble.directory(),
            pebble.api_ca(),
            http.port(),
            tls.port()
        );
        let printed = shell.run(&init, 0).await;
        let first_public_port = free_ports(PUBLIC_PORTS);
        let server = format!(
            "{} --proxy.bind-addr={tls} --proxy.redirect-bind-addr={http} --proxy.ports.range={first_public_port}-{}",
            line_with(&printed, "piko server "),
            first_public_port + PUBLIC_PORTS - 1
        );
        let node = Node::start(piko(), &[], &Vec::from_iter(server.split(' ').skip(2)));
        node.ready().await;
        let proxy = proxy_to(tls).await;
        let root = pebble.root();
        shell.profile +=
            &format!("export HTTPS_PROXY=http://{proxy} CURL_CA_BUNDLE={root} SSL_CERT_FILE={root}\n");
        let agent_host = format!("https://agents.piko.test:{}", tls.port());
        shell.prints(&format!("curl -i --suppress-connect-headers {agent_host}"), "HTTP/").await;
        PublicServer { shell, node, printed, http, tls, first_public_port, _pebble: pebble }
    }

    /// The first line of the instructions that has `text`.
    pub(super) fn command(&self, text: &str) -> String {
        line_with(&self.printed, text)
    }

    /// Sets `proxy.endpoints` in the server's file, and reloads it.
    pub(super) async fn add_endpoints(&self, endpoints: &str) {
        let config = std::fs::read_to_string(self.shell.path().join("server.yaml")).unwrap();
        let section = format!("\nproxy:\n  endpoints: {endpoints}\n");
        self.shell.write("server.yaml", &config.replace("\nproxy:\n", &section));
        let reload = format!("piko reload --token-file admin.token --server.url http://{}", self.node.admin);
        self.shell.run(&reload, 0).await;
    }

    pub(super) fn url(&self, host: &str) -> String {
        format!("https://{host}:{}", self.tls.port())
    }
}

pub(super) fn line_with(output: &str, text: &str) -> String {
    output
        .lines()
        .find(|line| line.contains(text))
        .unwrap_or_else(|| panic!("{text}: {output}"))
        .trim()
        .to_owned()
}

/// A CONNECT proxy that leads every name to `target`, in place of the DNS records.
async fn proxy_to(target: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut client = BufReader::new(client);
                while client.read_line(&mut String::new()).await? > 2 {}
                client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
                tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(target).await?).await
            });
        }
    });
    addr
}
