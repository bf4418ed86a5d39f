//! Detection of frp's, ngrok's and cloudflared's files. `piko-migrate` translates them.

use serde_yaml::Value;

/// Top-level keys that only frp's client has.
const FRP_KEYS: [&str; 4] = ["serverAddr", "serverPort", "visitors", "proxies"];

/// Top-level keys that only frp's server has.
const FRP_SERVER_KEYS: [&str; 8] = [
    "bindPort",
    "bind_port",
    "vhostHTTPPort",
    "vhost_http_port",
    "vhostHTTPSPort",
    "vhost_https_port",
    "subDomainHost",
    "subdomain_host",
];

/// A tool whose files can be translated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tool {
    /// `frpc.toml`, or the same as YAML or JSON, or `frpc.ini`; also the files of frps.
    Frp,
    /// `ngrok.yml`.
    Ngrok,
    /// `config.yml` of cloudflared.
    Cloudflared,
}

impl Tool {
    /// The tool that a parsed file belongs to. `None` for Piko's own files.
    pub fn of(root: &Value) -> Option<Tool> {
        let has = |key: &str| root.get(key).is_some();
        // Piko has `tunnel` and `endpoints` too, but as a mapping and a list of strings.
        let names_tunnel = root["tunnel"].is_string() || has("credentials-file");
        let has_endpoints = ["upstream", "url"].iter().any(|key| root["endpoints"][0].get(key).is_some());
        if ["connect", "listeners", "proxy"].iter().any(|key| has(key)) {
            None
        } else if keys(root).any(is_frp_key) {
            Some(Tool::Frp)
        } else if has("ingress") || names_tunnel || has("url") {
            Some(Tool::Cloudflared)
        } else if has("tunnels") || has("authtoken") || has("agent") && has("version") || has_endpoints {
            Some(Tool::Ngrok)
        } else {
            None
        }
    }

    /// The tool that a file belongs to, if the file is frp's INI or TOML.
    pub(crate) fn of_text(text: &str) -> Option<Tool> {
        (is_frp_ini(text) || has_frp_key(text, '=')).then_some(Tool::Frp)
    }

    /// The tool's name.
    pub fn name(self) -> &'static str {
        match self {
            Tool::Frp => "frp",
            Tool::Ngrok => "ngrok",
            Tool::Cloudflared => "cloudflared",
        }
    }
}

fn keys(root: &Value) -> impl Iterator<Item = &str> {
    root.as_mapping().into_iter().flatten().filter_map(|(key, _)| key.as_str())
}

/// frp reads keys in any letter case.
fn is_frp_key(key: &str) -> bool {
    FRP_KEYS.iter().chain(&FRP_SERVER_KEYS).any(|known| known.eq_ignore_ascii_case(key))
}

/// Whether a line sets a top-level key of frp. This works on templates, which no parser accepts.
pub fn has_frp_key(text: &str, separator: char) -> bool {
    let sets = |line: &str| line.split_once(separator).is_some_and(|(key, _)| is_frp_key(key.trim_end()));
    text.lines().any(|line| sets(line) || separator == '=' && line.trim() == "[[proxies]]")
}

/// Whether a file is frp's INI.
pub fn is_frp_ini(text: &str) -> bool {
    text.lines().any(|line| line.split(['#', ';']).next().is_some_and(|code| code.trim() == "[common]"))
}

/// Whether a parsed file belongs to frp's server.
pub fn is_frp_server(root: &Value) -> bool {
    FRP_SERVER_KEYS.iter().any(|key| root.get(key).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_other_tools_are_recognized() {
        let tool = |text: &str| Tool::of(&serde_yaml::from_str(text).expect(text));
        assert_eq!(tool("serverAddr: a\nproxies: []"), Some(Tool::Frp));
        assert_eq!(tool("version: '2'\nauthtoken: a\ntunnels: {}"), Some(Tool::Ngrok));
        assert_eq!(tool("version: '3'\nagent: {authtoken: a}"), Some(Tool::Ngrok));
        assert_eq!(tool("version: 3\nendpoints: [{upstream: {url: 80}}]"), Some(Tool::Ngrok));
        assert_eq!(tool("tunnel: a\nurl: b"), Some(Tool::Cloudflared));
        assert_eq!(tool("bindPort: 7000"), Some(Tool::Frp));
        for ours in ["connect: {}\nlisteners: []", "tunnel: {}", "endpoints: [a/localhost:1]"] {
            assert_eq!(tool(ours), None, "{ours}");
        }
        assert_eq!(Tool::of_text("serverAddr = \"127.0.0.1\"\n"), Some(Tool::Frp));
        assert_eq!(Tool::of_text("proxies: []"), None);
    }
}
