//! Ports that other machines can use without a credential of their own.

use piko_units::BindAddr;

use super::sections::Sections;

pub(super) fn findings(config: &Sections<'_>) -> Vec<String> {
    let findings = [open_ports(config), insecure_cluster(config), anonymous_forward(config)];
    findings.into_iter().flatten().map(str::to_owned).collect()
}

/// A node without any configuration has both ports open, and gets a single notice.
fn open_ports(config: &Sections<'_>) -> Option<&'static str> {
    match (is_open_to_agents(config), is_admin_open(config)) {
        (true, true) => Some(
            "upstream.auth: agents need no token, so anyone who reaches this node can register any endpoint and read \
             its status; set upstream.auth.hmac_secret_key and admin.auth.hmac_secret_key, or see `piko init -h`",
        ),
        (true, false) => Some(
            "upstream.auth: agents need no token, so anyone who reaches this node can register any endpoint; set \
             upstream.auth.hmac_secret_key, or see `piko init -h`",
        ),
        (false, true) => Some(
            "admin.auth: anyone who reaches the admin port can list the endpoints, agents and access rules; set \
             `admin.bind_addr: 127.0.0.1:8002`, or admin.auth.hmac_secret_key",
        ),
        (false, false) => None,
    }
}

fn is_open_to_agents(config: &Sections<'_>) -> bool {
    let is_reachable = is_reachable(&config.upstream.bind_addr) || !config.proxy.agent_host.is_empty();
    is_reachable && !has_agent_keys(config) && config.upstream.tls.client_cas.is_none()
}

fn is_admin_open(Sections { admin, .. }: &Sections<'_>) -> bool {
    is_reachable(&admin.bind_addr) && !admin.auth.is_enabled() && admin.tls.client_cas.is_none()
}

fn insecure_cluster(Sections { cluster, .. }: &Sections<'_>) -> Option<&'static str> {
    (cluster.insecure && !cluster.has_secret()).then_some(
        "cluster.insecure: anyone who can reach the gossip or peer port can join the cluster, receive traffic and \
         bypass proxy.auth; set cluster.secret_file to a file from `piko cluster secret new`",
    )
}

/// It is for a node with a public name and tokens for agents, as `piko init` sets up.
fn anonymous_forward(config: &Sections<'_>) -> Option<&'static str> {
    let proxy = config.proxy;
    let is_public = proxy.acme.is_enabled() || !proxy.agent_host.is_empty();
    (is_public && has_agent_keys(config) && proxy.anonymous_forward && !proxy.auth.is_enabled()).then_some(
        "proxy.anonymous_forward: anyone can reach TCP and UDP endpoints by name with `piko forward`; set it to \
         false, or require tokens with proxy.auth",
    )
}

fn has_agent_keys(Sections { upstream, .. }: &Sections<'_>) -> bool {
    upstream.auth.is_enabled() || !upstream.tenants.is_empty()
}

fn is_reachable(addr: &BindAddr) -> bool {
    !addr.socket().ip().to_canonical().is_loopback()
}
