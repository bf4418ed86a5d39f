//! What a proxy of frp forwards to: a local port, or one of its client plugins.

use serde_yaml::Mapping;

use crate::agent::{Agent, host_port};
use crate::headers::{Headers, Side};
use crate::section::{Harmless, Section};
use crate::service::Service;

const PLUGIN: [Harmless; 1] = [("enableHTTP2", "the nodes negotiate HTTP/2")];

pub(crate) enum Backend {
    /// An address that takes whatever the proxy receives.
    Stream(String),
    /// A service behind frp's own HTTP server.
    Http(Service),
    /// An address that takes the decrypted bytes of a TLS connection.
    Decrypted(String),
}

/// The backend of a proxy, or the reason why it has no equivalent.
pub(crate) fn backend(proxy: &Section, headers: &mut Headers, agent: &mut Agent) -> Result<Backend, String> {
    let ip = proxy.text("localIP");
    let port = proxy.text("localPort");
    // frp ignores the port of a proxy that has a plugin.
    if !proxy.has("plugin") {
        let port = port.ok_or("it has no localPort")?;
        return Ok(Backend::Stream(host_port(ip.as_deref().unwrap_or("127.0.0.1"), &port)));
    }
    let plugin = proxy.section("plugin");
    let kind = plugin.text("type").unwrap_or_default();
    let required = |key| plugin.text(key).ok_or_else(|| format!("its plugin has no {key}"));
    let backend = match kind.as_str() {
        "unix_domain_socket" => Backend::Stream(format!("unix:{}", required("unixPath")?)),
        "tls2raw" => Backend::Decrypted(required("localAddr")?),
        "static_file" => {
            let service = Service::http(format!("file://{}", required("localPath")?));
            let prefix = if plugin.text("stripPrefix").is_some() { " at /, without stripPrefix" } else { "" };
            agent.note(format!(
                "{}: files are served{prefix}; there are no listings or hidden files",
                plugin.name()
            ));
            Backend::Http(service.with("basic_auth", basic_auth(&plugin)))
        }
        "http2http" | "https2http" | "http2https" | "https2https" => {
            let addr = required("localAddr")?;
            let is_https = kind.ends_with('s');
            let service = Service::http(format!("http{}://{addr}", if is_https { "s" } else { "" }));
            let tls = is_https.then(|| agent.unverified_tls(plugin.name(), "frp", &addr)).flatten();
            header_rules(&plugin, headers);
            Backend::Http(service.with("tls", tls).with("host_header", plugin.text("hostHeaderRewrite")))
        }
        "socks5" | "http_proxy" => {
            return Err(format!(
                "the plugin {kind:?} reaches any address; list the allowed ones in a TCP listener's `destinations`, and \
                 run `piko forward proxy` beside the clients (docs/guides/customer-networks.md)"
            ));
        }
        other => return Err(format!("the plugin {other:?} has no equivalent")),
    };
    if kind.starts_with("https") || kind == "tls2raw" {
        match plugin.text("crtPath").zip(plugin.text("keyPath")) {
            Some((cert, key)) => agent.node.add_certificate(cert, key),
            None => agent.note(format!("{}: the nodes need a certificate; see `proxy.acme`", plugin.name())),
        }
        agent.note(format!(
            "{}: the nodes terminate TLS, so they see the traffic and need the private key",
            plugin.name()
        ));
    }
    plugin.finish(agent, &PLUGIN);
    Ok(backend)
}

/// frp asks for a login if either half is set. Here half a login is an error, which keeps the service closed.
pub(crate) fn basic_auth(section: &Section) -> Option<String> {
    let login = ["httpUser", "httpPassword"].map(|key| section.text(key).unwrap_or_default()).join(":");
    (login != ":").then_some(login)
}

/// Adds `requestHeaders` and `responseHeaders`. What cannot be translated is left over in `section`.
pub(crate) fn header_rules(section: &Section, headers: &mut Headers) {
    for (key, side) in [("requestHeaders", Side::Request), ("responseHeaders", Side::Response)] {
        section.take(key, |rules| {
            let set: &Mapping =
                rules.as_mapping().filter(|rules| rules.len() == 1)?.get("set")?.as_mapping()?;
            headers.write(&section.key(key), side, "set", set).then_some(())
        });
    }
}
