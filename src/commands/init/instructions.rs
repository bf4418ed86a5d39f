//! The steps that remain once the files are written.

use std::path::Path;

use super::files::{ADMIN_TOKEN, CONFIG, KEY, TOKEN, TOKEN_DAYS};
use super::package;
use super::site::{AGENT_LABEL, Site};
use crate::commands::support::shell_word::shell_word;

/// The agent's token is passed in its environment, because other users can read a process's arguments.
pub(super) fn render(site: &Site, token: &str) -> String {
    let Site { domain, endpoint, https_port, http_port, .. } = site;
    let config = shell_word(&site.path(CONFIG));
    let key = shell_word(&site.path(KEY));
    let agent_url = site.url(AGENT_LABEL);
    let url = site.url(endpoint.as_ref());
    let token_file = shell_word(&site.path(TOKEN));
    let admin = shell_word(&site.path(ADMIN_TOKEN));
    let ports = site.public_ports();
    let password = format!("{:016x}", rand::random::<u64>());
    let dir = site.dir.display();
    let start = start_step(site, &config);
    format!(
        "Wrote {CONFIG} and its keys to {dir}.

1. Create these DNS records, and open TCP ports {http_port} and {https_port}:

   *.{domain}.  A     <this server's public IPv4 address>
   *.{domain}.  AAAA  <its IPv6 address, if it has one>

2. {start}

3. On the machine that runs your service, save the connection. This is needed only once:

   PIKO_CONNECT_TOKEN={token} piko config save --connect.url {agent_url}

4. There, start an agent. Replace 3000 with the service's port:

   piko agent http {endpoint} 3000

Within seconds it has a certificate, and is public at {url}

The token is a secret, and is also in {TOKEN}. It permits `{endpoint}`, `{endpoint}-*` and public ports for {TOKEN_DAYS} days.

Another port, under a generated name:
   piko agent http 4000
With a user and password:
   PIKO_BASIC_AUTH=guest:{password} piko agent http {endpoint}-private 5000
SSH, on a public port (open TCP ports {ports} on this server):
   piko agent tcp {endpoint}-ssh 22 --remote-port auto

On this server, as the user who ran this command:

List the endpoints:
   piko status endpoints --token-file {admin}
See the cluster page, and sign in with {ADMIN_TOKEN} (from elsewhere, use ssh -L 8002:127.0.0.1:8002):
   http://127.0.0.1:8002/ui
Create another token:
   piko token new --key-file {key} --endpoints 'dev-*' --ports auto --expires {TOKEN_DAYS}d --out dev.token
Revoke a token, and disconnect its agents:
   piko token revoke {token_file} --token-file {admin}
Troubleshoot:
   PIKO_STATUS_TOKEN=$(cat {admin}) piko doctor server --config.path {config}
"
    )
}

fn start_step(site: &Site, config: &str) -> String {
    let terms = "Doing so accepts the certificate authority's terms of service.";
    if site.is_packaged {
        // Not `enable --now`, which would leave a running service on its empty configuration.
        return format!(
            "Start the service, now and at boot.\n   {terms}\n\n   \
             sudo systemctl enable piko-server && sudo systemctl restart piko-server"
        );
    }
    let privileges = match site.https_port.min(site.http_port) < 1024 {
        true => " (ports below 1024 need root or CAP_NET_BIND_SERVICE)",
        false => "",
    };
    let systemd = match site.dir == Path::new(package::DIR) {
        _ if !cfg!(target_os = "linux") => String::new(),
        true => "\n\n   Or with systemd: sudo piko service install server && sudo systemctl enable --now piko-server".into(),
        false => format!("\n\n   For a systemd service, run `sudo piko init --dir {}` instead.", package::DIR),
    };
    format!("Start the server{privileges}.\n   {terms}\n\n   piko server --config.path {config}{systemd}")
}
