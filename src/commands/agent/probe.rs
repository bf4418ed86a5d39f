//! The warning for services that are not listening when the agent starts or reloads.

use std::collections::HashSet;
use std::io::{self, BufRead as _};
use std::time::Duration;

use piko_agent::config::{Address, ResolvedListener, ServiceAddr};
use piko_net::dial::is_loopback_host;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tracing::warn;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Probes each service once, until the result is dropped.
pub(super) fn start(listeners: &[ResolvedListener]) -> JoinSet<()> {
    let mut services = Vec::new();
    for listener in listeners.iter().filter(|listener| !listener.udp && listener.destinations().is_empty()) {
        let own = match &listener.service {
            ServiceAddr::Http(http) => &http.place,
            ServiceAddr::Tcp(address) => address,
        };
        // A health check logs its own result.
        let own = listener.health.is_none().then_some(own);
        let all = own.into_iter().chain(listener.routes.iter().map(|route| &route.service.place));
        services.extend(all.map(|address| (listener.endpoint.clone(), address.clone())));
    }
    let mut seen = HashSet::new();
    services.retain(|(_, address)| seen.insert(address.to_string()));
    let mut task = JoinSet::new();
    task.spawn(async move {
        let ports = listening_ports();
        for (endpoint, address) in services {
            if let Err(error) = probe(&address, &ports).await {
                warn!(%endpoint, %error, "nothing is listening on {address}; start the service, or correct the address");
            }
        }
    });
    task
}

/// Avoids connecting where it can, since a debugger or `nc -l` accepts only one connection.
async fn probe(address: &Address, listening: &[u16]) -> io::Result<()> {
    match address {
        Address::Unix(path) => path.metadata().map(drop),
        Address::Tcp { host, port } if is_loopback_host(host) && listening.contains(port) => Ok(()),
        Address::Tcp { host, port } => {
            tokio::time::timeout(TIMEOUT, TcpStream::connect((host.as_str(), *port))).await?.map(drop)
        }
    }
}

/// The TCP ports in state LISTEN (0A), which Linux lists before all connections. Empty on other systems.
fn listening_ports() -> Vec<u16> {
    fn port(line: io::Result<String>) -> Option<u16> {
        let line = line.ok()?;
        let fields: Vec<_> = line.split_whitespace().collect();
        let [_, local, _, "0A", ..] = fields[..] else { return None };
        u16::from_str_radix(local.rsplit(':').next()?, 16).ok()
    }
    let tables =
        ["/proc/net/tcp", "/proc/net/tcp6"].into_iter().filter_map(|path| std::fs::File::open(path).ok());
    tables.flat_map(|table| io::BufReader::new(table).lines().skip(1).map_while(port)).collect()
}
