//! The spelling of frp's keys, which it reads in any letter case.

use serde_yaml::Value;

/// The keys of frp 0.70 that the translators name.
const KEYS: &str = "addr allowPorts annotations assetsDir auth bandwidthLimit bandwidthLimitMode bindAddr bindPort \
    certFile clientID crtPath custom404Page customDomains detailedErrorsToClient dnsServer enable enableHTTP2 \
    enablePrometheus enabled end featureGates force healthCheck heartbeatTimeout hostHeaderRewrite httpPassword httpUser \
    includes kcpBindPort keyFile keyPath loadBalancer localAddr localIP localPath localPort locations log loginFailExit \
    maxPoolCount maxPortsPerClient metadatas name natHoleStunServer natholeAnalysisDataReserveHours password plugin port \
    pprofEnable protocol proxies proxyBindAddr proxyProtocolVersion quicBindPort remotePort requestHeaders \
    responseHeaders serverAddr serverPort set single sshTunnelGateway start store stripPrefix subDomainHost subdomain \
    tcpKeepalive tcpMux tls transport trustedCaFile type udpPacketSize unixPath useCompression useEncryption user userConnTimeout \
    vhostHTTPPort vhostHTTPSPort vhostHTTPTimeout virtualNet visitors webServer";

/// Renames keys to their documented spelling. Of two spellings in one mapping, the other is left over as unknown.
pub(crate) fn normalize(value: &mut Value) {
    match value {
        Value::Sequence(items) => {
            for item in items {
                normalize(item);
            }
        }
        Value::Mapping(fields) => {
            let spelling = |key: &Value| {
                let key = key.as_str()?;
                KEYS.split_whitespace().find(|known| known.eq_ignore_ascii_case(key))
            };
            let written: Vec<&str> =
                fields.keys().filter_map(|key| spelling(key).filter(|known| key == known)).collect();
            for (key, mut value) in std::mem::take(fields) {
                let known =
                    spelling(&key).filter(|known| !written.contains(known) && !fields.contains_key(known));
                let key = known.map_or(key, Value::from);
                // Its keys are header names.
                if key != "set" {
                    normalize(&mut value);
                }
                fields.insert(key, value);
            }
        }
        _ => {}
    }
}
