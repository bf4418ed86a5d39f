//! An allow list of destinations.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::LazyLock;

use ipnet::IpNet;

use super::addr::{DestinationAddr, DestinationHost, InvalidDestination, parse_name, parse_port, split_port};

/// The addresses that lead to the agent's own machine or to a cloud's metadata service, or that are not unicast. Only
/// an exact name, or a network within one of these ranges, permits them.
static RESTRICTED: LazyLock<[IpNet; 12]> = LazyLock::new(|| {
    [
        "0.0.0.0/8",
        "127.0.0.0/8",
        "169.254.0.0/16",
        "224.0.0.0/4",
        "255.255.255.255/32",
        // This range includes `::`, `::1` and the IPv4-compatible addresses (RFC 4291, section 2.5.5.1).
        "::/96",
        "fe80::/10",
        "ff00::/8",
        // NAT64 maps these two to the loopback and link-local ranges (RFC 6052).
        "64:ff9b::7f00:0/104",
        "64:ff9b::a9fe:0/112",
        // These are the metadata services of AWS and Alibaba Cloud.
        "fd00:ec2::254/128",
        "100.100.100.200/32",
    ]
    .map(|range| range.parse().expect("a constant network is valid"))
});

/// An allow list with items of the form `HOST:PORTS`. A destination is allowed if any item matches it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DestinationList(Vec<Rule>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    hosts: Hosts,
    ports: RangeInclusive<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Hosts {
    Name(Box<str>),
    /// The names that end with this suffix, which starts with a dot.
    Subdomains(Box<str>),
    Network(IpNet),
    Any,
}

impl DestinationList {
    /// Maximum number of items, each of which a connection may be compared with.
    pub const MAX_ITEMS: usize = 1024;

    /// Parses a list. The error has the position of the invalid item.
    pub fn parse(items: &[String]) -> Result<DestinationList, (usize, InvalidDestination)> {
        let mut rules = Vec::new();
        for (i, item) in items.iter().enumerate() {
            if i >= Self::MAX_ITEMS {
                return Err((
                    i,
                    InvalidDestination("exceeds the limit of 1024 items; use networks and port ranges"),
                ));
            }
            rules.push(Rule::parse(item).map_err(|error| (i, error))?);
        }
        Ok(DestinationList(rules))
    }

    /// Returns the host if all items name the same single one, as those of an HTTP listener must.
    pub fn only_host(&self) -> Option<DestinationHost> {
        let first = &self.0.first()?.hosts;
        if self.0.iter().any(|rule| rule.hosts != *first) {
            return None;
        }
        match first {
            Hosts::Name(name) => Some(DestinationHost::Name(name.clone())),
            Hosts::Network(net) if net.prefix_len() == net.max_prefix_len() => {
                Some(DestinationHost::Ip(net.addr()))
            }
            Hosts::Subdomains(_) | Hosts::Network(_) | Hosts::Any => None,
        }
    }

    /// Whether an item matches the destination as it is written. Without a host, only the port is compared.
    pub fn matches(&self, destination: &DestinationAddr) -> bool {
        self.hosts_on(destination.port).any(|hosts| match &destination.host {
            None => true,
            Some(DestinationHost::Ip(ip)) => hosts.permits(None, *ip),
            Some(DestinationHost::Name(name)) => hosts.matches_name(name),
        })
    }

    /// Whether a name with this port could be allowed because of the address that it resolves to.
    pub fn has_network_on(&self, port: u16) -> bool {
        self.hosts_on(port).any(|hosts| matches!(hosts, Hosts::Network(_)))
    }

    /// Whether `ip`, which the destination's host is or resolves to, may be dialed.
    pub fn permits(&self, destination: &DestinationAddr, ip: IpAddr) -> bool {
        let name = match &destination.host {
            Some(DestinationHost::Name(name)) => Some(&**name),
            Some(DestinationHost::Ip(_)) | None => None,
        };
        self.hosts_on(destination.port).any(|hosts| hosts.permits(name, ip.to_canonical()))
    }

    /// Whether each item of `other` is within one of this list.
    pub fn includes(&self, other: &DestinationList) -> bool {
        other.0.iter().all(|inner| {
            self.0.iter().any(|outer| {
                let has_ports =
                    outer.ports.contains(inner.ports.start()) && outer.ports.contains(inner.ports.end());
                has_ports && outer.hosts.includes(&inner.hosts)
            })
        })
    }

    fn hosts_on(&self, port: u16) -> impl Iterator<Item = &Hosts> {
        self.0.iter().filter(move |rule| rule.ports.contains(&port)).map(|rule| &rule.hosts)
    }
}

impl Rule {
    fn parse(text: &str) -> Result<Rule, InvalidDestination> {
        let (hosts, ports) = split_port(text)?;
        let ports = match ports.split_once('-') {
            None if ports == "*" => 1..=u16::MAX,
            None => parse_port(ports).map(|port| port..=port)?,
            Some((first, last)) => parse_port(first)?..=parse_port(last)?,
        };
        if ports.is_empty() {
            return Err(InvalidDestination("has an empty port range; write the lower port first"));
        }
        Ok(Rule { hosts: Hosts::parse(hosts)?, ports })
    }
}

impl Hosts {
    fn parse(text: &str) -> Result<Hosts, InvalidDestination> {
        if text == "*" {
            return Ok(Hosts::Any);
        }
        if let Some(domain) = text.strip_prefix("*.") {
            return Ok(Hosts::Subdomains(format!(".{}", parse_name(domain)?).into()));
        }
        if text.contains('*') {
            return Err(InvalidDestination("has a misplaced *; use *.example.com, or * alone for any host"));
        }
        // `[fd00::/8]` and `[fd00::]/8` are both in use.
        let text = match text.strip_suffix(']').and_then(|rest| rest.split_once('/')) {
            Some((address, length)) => format!("{address}]/{length}"),
            None => text.to_owned(),
        };
        let (host, length) =
            text.split_once('/').map_or((&*text, None), |(host, length)| (host, Some(length)));
        match (host.parse()?, length) {
            (DestinationHost::Name(name), None) => Ok(Hosts::Name(name)),
            (DestinationHost::Ip(ip), None) => Ok(Hosts::Network(ip.into())),
            (DestinationHost::Ip(ip), Some(length)) => {
                let net = length.parse().ok().and_then(|length| IpNet::new(ip, length).ok());
                // `10.1.2.3/16` may be a typo for one address, and would open 65,536.
                let net = net.filter(|net| net.network() == ip && ip.is_ipv6() == host.starts_with('['));
                net.map(Hosts::Network).ok_or(INVALID_NETWORK)
            }
            (DestinationHost::Name(_), Some(_)) => Err(INVALID_NETWORK),
        }
    }

    fn matches_name(&self, name: &str) -> bool {
        match self {
            Hosts::Name(exact) => name == &**exact,
            Hosts::Subdomains(suffix) => name.ends_with(&**suffix),
            Hosts::Network(_) => false,
            Hosts::Any => true,
        }
    }

    /// Whether `ip` may be dialed. `name` is the name that resolved to it, or `None` if the client named the address.
    fn permits(&self, name: Option<&str>, ip: IpAddr) -> bool {
        let mut restricted = RESTRICTED.iter().filter(|range| range.contains(&ip));
        let has_name = name.is_some_and(|name| self.matches_name(name));
        match self {
            Hosts::Name(_) => has_name,
            Hosts::Subdomains(_) => has_name && restricted.next().is_none(),
            Hosts::Network(net) => net.contains(&ip) && restricted.all(|range| range.contains(net)),
            Hosts::Any => restricted.next().is_none(),
        }
    }

    fn includes(&self, inner: &Hosts) -> bool {
        match inner {
            _ if self == inner => true,
            Hosts::Name(name) => self.matches_name(name),
            Hosts::Subdomains(suffix) => self.matches_name(suffix),
            Hosts::Network(net) => self.permits(None, net.network()) && self.permits(None, net.broadcast()),
            Hosts::Any => false,
        }
    }
}

const INVALID_NETWORK: InvalidDestination = InvalidDestination(
    "has an invalid network; use its first address and a prefix length, as in 10.1.0.0/16:443",
);
