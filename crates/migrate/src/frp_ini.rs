//! `frpc.ini`, the format of frp before 0.52, converted to the keys of its newer files.

use std::collections::HashMap;

use ini::{Ini, ParseOption};
use serde_yaml::{Mapping, Value};

/// The section of the client itself. Every other section is a proxy.
const COMMON: &str = "common";

/// Old names of the keys that are translated. Other keys keep their names.
const NAMES: [(&str, &str); 10] = [
    ("server_addr", "serverAddr"),
    ("server_port", "serverPort"),
    ("local_ip", "localIP"),
    ("local_port", "localPort"),
    ("remote_port", "remotePort"),
    ("custom_domains", "customDomains"),
    ("host_header_rewrite", "hostHeaderRewrite"),
    ("proxy_protocol_version", "proxyProtocolVersion"),
    ("http_user", "httpUser"),
    ("http_pwd", "httpPassword"),
];

/// The same for what follows `plugin`.
const PLUGIN_NAMES: [(&str, &str); 10] = [
    ("", "type"),
    ("_local_addr", "localAddr"),
    ("_local_path", "localPath"),
    ("_unix_path", "unixPath"),
    ("_strip_prefix", "stripPrefix"),
    ("_host_header_rewrite", "hostHeaderRewrite"),
    ("_http_user", "httpUser"),
    ("_http_passwd", "httpPassword"),
    ("_crt_path", "crtPath"),
    ("_key_path", "keyPath"),
];

/// Keys whose values are separated by commas.
const LISTS: [&str; 3] = ["customDomains", "locations", "start"];

/// # Errors
/// The position and cause of a syntax error.
pub(crate) fn read(text: &str) -> Result<Value, String> {
    // Unlike frp's parser, this one would read an indented comment as a key, and let a quote span lines.
    let text: String = text.lines().flat_map(|line| [line.trim_start(), "\n"]).collect();
    let options = ParseOption { enabled_quote: false, enabled_escape: false, ..ParseOption::default() };
    let file = Ini::load_from_str_opt(&text, options).map_err(|e| e.to_string())?;
    let mut root = Mapping::new();
    let mut proxies: Vec<Mapping> = Vec::new();
    let mut indexes = HashMap::new();
    for (section, keys) in file.iter() {
        let fields = match section {
            // Keys before the first section mean nothing to frp.
            None => continue,
            Some(COMMON) => &mut root,
            // frp merges sections of the same name.
            Some(name) => {
                let index = *indexes.entry(name).or_insert(proxies.len());
                if index == proxies.len() {
                    proxies.push(Mapping::from_iter([
                        ("name".into(), name.into()),
                        ("type".into(), "tcp".into()),
                    ]));
                }
                &mut proxies[index]
            }
        };
        let keys = keys.iter().map(|(name, value)| (name, unquote(value)));
        for (name, value) in keys.filter(|(_, value)| !value.is_empty()) {
            if let Some([section, path @ ..]) = nested(name).as_deref() {
                let section = fields.entry((*section).into()).or_insert(Value::Null);
                // Another key may have put text there, which is then reported as unknown.
                if section.is_null() || section.is_mapping() {
                    *path.iter().fold(section, |at, key| &mut at[*key]) = value.into();
                }
                continue;
            }
            let name = NAMES.iter().find(|(old, _)| *old == name).map_or(name, |(_, current)| current);
            let value = match LISTS.contains(&name) {
                true => value.split(',').map(str::trim).collect(),
                false => Value::from(value),
            };
            fields.insert(name.into(), value);
        }
    }
    root.insert("proxies".into(), proxies.into());
    Ok(root.into())
}

/// The path in newer files of a header or of a plugin's key.
fn nested(name: &str) -> Option<Vec<&str>> {
    if let Some(header) = name.strip_prefix("header_") {
        return Some(vec!["requestHeaders", "set", header]);
    }
    let key = name.strip_prefix("plugin")?;
    Some(match key.strip_prefix("_header_") {
        Some(header) => vec!["plugin", "requestHeaders", "set", header],
        None => vec![
            "plugin",
            PLUGIN_NAMES.iter().find(|(old, _)| *old == key).map_or(name, |(_, current)| current),
        ],
    })
}

/// Removes a pair of quotes around the whole value. Any other quote is part of it.
fn unquote(value: &str) -> &str {
    let inside =
        |quote: char| value.strip_prefix(quote)?.strip_suffix(quote).filter(|text| !text.contains(quote));
    ['"', '\'', '`'].into_iter().find_map(inside).unwrap_or(value)
}

/// Each local port of a `range:` proxy with its remote port. `None` if a list is malformed, or their lengths differ.
pub(crate) fn port_pairs(local: &str, remote: Option<&str>) -> Option<Vec<(u16, Option<u16>)>> {
    let list = |text: &str| ports(text).map(|all| all.take(usize::from(u16::MAX)).collect::<Vec<_>>());
    let local = list(local)?;
    let remote: Vec<Option<u16>> = match remote {
        Some(remote) => list(remote)?.into_iter().map(Some).collect(),
        None => vec![None; local.len()],
    };
    (local.len() == remote.len()).then(|| local.into_iter().zip(remote).collect())
}

/// The ports of `6000-6002,6010`. `None` if a part is not a port or a range.
fn ports(text: &str) -> Option<impl Iterator<Item = u16>> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.trim().parse::<u16>().ok()?..=last.trim().parse::<u16>().ok()?)
    };
    Some(text.split(',').map(range).collect::<Option<Vec<_>>>()?.into_iter().flatten())
}
