//! Weighted traffic split between endpoints. Clients stick to one target, and a header or cookie can override
//! the choice.

use piko_plugin::{Plugin, Request, Verdict, clock, config, plugin, respond};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Canary {
    /// The endpoint that clients request.
    endpoint: String,
    /// The endpoints that share the traffic.
    to: Vec<Target>,
    /// A header that lets testers select a target: `x-canary: app-v2`.
    header: Option<String>,
    /// A cookie that selects a target.
    cookie: Option<String>,
    /// How clients are identified. The default is by address.
    #[serde(default)]
    sticky_by: Sticky,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Target {
    endpoint: String,
    /// The target's share of the total weight. With 0, only the header or cookie selects it.
    weight: u32,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "snake_case")]
enum Sticky {
    /// The client's address, resolved through trusted load balancers.
    #[default]
    Address,
    Header(String),
    Cookie(String),
    /// No identity, so that each request gets its own choice.
    Nothing,
}

impl Canary {
    fn check(self) -> Result<Self, String> {
        if self.to.iter().all(|target| target.weight == 0) {
            return Err("to: no target has a weight, so nothing could be chosen".into());
        }
        check_endpoint("endpoint", &self.endpoint)?;
        for (index, target) in self.to.iter().enumerate() {
            check_endpoint(&format!("to[{index}].endpoint"), &target.endpoint)?;
        }
        Ok(self)
    }

    /// Returns the target that the client selects by header, or by cookie if it sends no such header.
    fn requested(&self, request: &Request) -> Option<&str> {
        let header = self.header.as_ref().and_then(|name| request.header(name));
        let name = match header.and_then(|value| String::from_utf8(value).ok()) {
            Some(name) => name,
            None => cookie(request, self.cookie.as_ref()?)?,
        };
        self.to.iter().map(|target| target.endpoint.as_str()).find(|endpoint| *endpoint == name)
    }

    /// Picks a target deterministically from the key and the weights.
    fn choose(&self, key: &[u8]) -> Option<&str> {
        let sum: u64 = self.to.iter().map(|target| u64::from(target.weight)).sum();
        let mut position = hash(key).checked_rem(sum)?;
        for target in &self.to {
            let weight = u64::from(target.weight);
            if position < weight {
                return Some(&target.endpoint);
            }
            position -= weight;
        }
        None
    }

    /// Returns the bytes that identify the client, as `sticky_by` defines them.
    fn key(&self, request: &Request) -> Vec<u8> {
        match &self.sticky_by {
            Sticky::Header(name) => request.header(name).unwrap_or_default(),
            Sticky::Cookie(name) => cookie(request, name).unwrap_or_default().into_bytes(),
            Sticky::Nothing => clock::monotonic_ns().to_le_bytes().to_vec(),
            Sticky::Address => request.client_ip().into_bytes(),
        }
    }
}

/// Checks that the value of `key` is an endpoint's name. This is a copy of `config::check_endpoint` in the SDK for
/// contract 0.2, which this plugin does not use.
fn check_endpoint(key: &str, name: &str) -> Result<(), String> {
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.~".contains(&b))
    };
    let is_endpoint = |name: &str| name.len() <= 128 && is_name(name.strip_prefix("*.").unwrap_or(name));
    let is_valid = match name.split_once('/') {
        Some((tenant, endpoint)) => tenant.len() <= 64 && is_name(tenant) && is_endpoint(endpoint),
        None => is_endpoint(name),
    };
    if is_valid {
        return Ok(());
    }
    Err(format!("{key}: {name:?} is not an endpoint name of up to 128 letters, digits and . _ ~ -"))
}

fn cookie(request: &Request, name: &str) -> Option<String> {
    let all = request.header_all("cookie");
    let value = all.iter().find_map(|line| find_cookie(line, name))?;
    String::from_utf8(value.to_vec()).ok()
}

/// Finds a cookie's value in one `Cookie` header. It compares only names, because a client may send 100,000 pairs, and
/// the timeout is milliseconds.
fn find_cookie<'c>(line: &'c [u8], name: &str) -> Option<&'c [u8]> {
    let mut pairs = line.split(|byte| *byte == b';').map(<[u8]>::trim_ascii_start);
    pairs.find_map(|pair| pair.strip_prefix(name.as_bytes())?.strip_prefix(b"=")).map(<[u8]>::trim_ascii_end)
}

/// Hashes a key with 64-bit FNV-1a and MurmurHash3's finalizer, which spreads similar keys and needs no secret.
fn hash(key: &[u8]) -> u64 {
    let fnv =
        key.iter().fold(0xcbf2_9ce4_8422_2325_u64, |h, b| (h ^ u64::from(*b)).wrapping_mul(0x100_0000_01b3));
    let mixed = (fnv ^ (fnv >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    mixed ^ (mixed >> 33)
}

impl Plugin for Canary {
    fn new(text: &str) -> Result<Self, String> {
        config::<Canary>(text)?.check()
    }

    fn on_request(&self, request: &Request) -> Verdict {
        if request.endpoint().as_deref() != Some(&self.endpoint) {
            return Verdict::Next;
        }
        let target = self.requested(request).or_else(|| self.choose(&self.key(request)));
        let Some(endpoint) = target else { return Verdict::Next };
        match request.set_endpoint(endpoint) {
            Ok(()) => Verdict::Next,
            Err(_) => respond(500, format!("canary: {endpoint:?} is no endpoint\n")),
        }
    }
}

plugin!(Canary);

#[cfg(test)]
mod tests {
    use super::*;

    fn canary(weights: [u32; 2]) -> Result<Canary, String> {
        let [one, two] = weights;
        config::<Canary>(&format!(
            r#"{{"endpoint":"app","to":[{{"endpoint":"v1","weight":{one}}},{{"endpoint":"v2","weight":{two}}}]}}"#
        ))?
        .check()
    }

    #[test]
    fn split_follows_weights_and_is_sticky() {
        let canary = canary([90, 10]).expect("fine");
        let address = |n: u32| format!("10.0.{}.{}", n / 250, n % 250);
        let count = (0..10_000).filter(|n| canary.choose(address(*n).as_bytes()) == Some("v2")).count();
        assert!((800..1200).contains(&count), "{count} of 10000 for a tenth");
        assert_eq!(canary.choose(b"10.0.0.1"), canary.choose(b"10.0.0.1"));
    }

    #[test]
    fn all_zero_weights_are_rejected() {
        assert!(canary([0, 0]).is_err());
        assert_eq!(canary([0, 1]).expect("fine").choose(b"x"), Some("v2"));
    }

    #[test]
    fn invalid_endpoint_names_are_rejected() {
        let error = |endpoint: &str, target: &str| {
            let to = format!(r#"[{{"endpoint":"v1","weight":1}},{{"endpoint":"{target}","weight":0}}]"#);
            Canary::new(&format!(r#"{{"endpoint":"{endpoint}","to":{to}}}"#)).err().unwrap_or_default()
        };
        assert_eq!(error("acme/app", "acme/v2"), "");
        assert!(error("app", "no pe").starts_with("to[1].endpoint: \"no pe\" is not an endpoint name"));
        assert!(error("no pe", "v2").starts_with("endpoint: \"no pe\" is not an endpoint name"));
    }

    #[test]
    fn cookies_are_found_by_their_whole_name() {
        assert_eq!(find_cookie(b"xc=1; c=2; d", "c"), Some(&b"2"[..]));
        assert_eq!(find_cookie(b"cc=1; c; xc=1", "c"), None);
    }
}
