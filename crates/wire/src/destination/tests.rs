//! Tests of the parsing of destinations, and of allow lists.

use std::net::{IpAddr, Ipv4Addr};

use http::HeaderMap;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::{EndpointId, EndpointKey, LISTENER, headers};

fn list(items: &[&str]) -> DestinationList {
    DestinationList::parse(&items.iter().map(|item| item.to_string()).collect::<Vec<_>>()).unwrap()
}

fn permits(list: &DestinationList, destination: &str, ip: &str) -> bool {
    list.permits(&destination.parse().unwrap(), ip.parse().unwrap())
}

#[test]
fn an_address_has_one_spelling() {
    for (text, canonical) in [
        ("DB.Corp.Example.:5432", "db.corp.example:5432"),
        ("[::ffff:10.0.0.1]:80", "10.0.0.1:80"),
        ("[FD00:0::1]:80", "[fd00::1]:80"),
        ("0x.example:1", "0x.example:1"),
    ] {
        assert_eq!(text.parse::<DestinationAddr>().unwrap().to_string(), canonical);
    }
    for text in [
        "db",
        "db:",
        "db:0",
        "db:080",
        "db:+80",
        "db:65536",
        ":80",
        "db..:80",
        ".db:80",
        "a b:80",
        "bücher.example:80",
        "user@db:80",
        "db/x:80",
        "::1:80",
        "[::1]",
        "[fe80::1%eth0]:80",
        "[10.0.0.1]:80",
        "10.0.0.1.:80",
        "db\0:80",
    ] {
        assert!(text.parse::<DestinationAddr>().is_err(), "{text}");
    }
}

#[test]
fn mistakes_in_a_list_are_named() {
    for (item, hint) in [
        ("db.example", "has no port"),
        ("db.example:90-80", "lower port first"),
        ("db*.example:80", "misplaced *"),
        ("*.10:80", "ambiguous"),
        ("10.1.2.3/16:80", "first address"),
        ("10.0.0.0/33:80", "prefix length"),
        ("[::ffff:10.0.0.0]/8:80", "invalid network"),
        ("fd00::/8:80", "brackets"),
        ("http://db.example:80", "brackets"),
    ] {
        let (at, error) = DestinationList::parse(&["a:1".into(), item.into()]).unwrap_err();
        assert!(at == 1 && error.to_string().contains(hint), "{item}: {error}");
    }
    assert_eq!(list(&["[fd00::/8]:*"]), list(&["[fd00::]/8:1-65535"]));
}

#[test]
fn only_explicit_items_permit_restricted_addresses() {
    let wide = list(&["*.corp.example:80", "*:81", "0.0.0.0/0:82", "[::/0]:82"]);
    for ip in [
        "127.0.0.1",
        "0.0.0.0",
        "169.254.169.254",
        "::1",
        "::",
        "fe80::1",
        "::ffff:127.0.0.1",
        "fd00:ec2::254",
    ] {
        assert!((80..=82).all(|port| !permits(&wide, &format!("a.corp.example:{port}"), ip)), "{ip}");
    }
    assert!((80..=82).all(|port| permits(&wide, &format!("a.b.corp.example:{port}"), "10.0.0.1")));
    assert!(
        !permits(&wide, "corp.example:80", "10.0.0.1") && !permits(&wide, "notcorp.example:80", "10.0.0.1")
    );

    let explicit = list(&["localhost:80", "127.0.0.0/24:81"]);
    assert!(permits(&explicit, "localhost:80", "::1") && permits(&explicit, "any:81", "127.0.0.9"));
    assert!(!permits(&explicit, "127.0.0.1:80", "127.0.0.1"));
}

#[test]
fn inclusion_compares_hosts_and_ports() {
    let outer = list(&["*.corp.example:400-500", "10.0.0.0/8:*"]);
    assert!(outer.includes(&list(&["db.corp.example:443", "*.eu.corp.example:443", "10.1.0.0/16:22"])));
    for wider in ["db.corp.example:400-501", "corp.example:443", "10.0.0.0/7:22", "*:443"] {
        assert!(!outer.includes(&list(&[wider])), "{wider}");
    }
}

#[test]
fn port_hosts_start_with_a_port() {
    let split =
        |host| DestinationAddr::split_port_host(host).map(|(to, name)| (to.ok().map(|to| to.port), name));
    assert_eq!(split("3000--box.example.com"), Some((Some(3000), "box.example.com")));
    assert_eq!(split("1--2--box"), Some((Some(1), "2--box")));
    assert_eq!((split("0--box"), split("65536--box")), (Some((None, "box")), Some((None, "box"))));
    assert_eq!((split("xn--bcher-kva"), split("--box"), split("3000-box")), (None, None, None));
}

#[test]
fn only_a_node_that_knows_destinations_can_read_a_relayed_one() {
    let destination: DestinationAddr = "[fd00::1]:22".parse().unwrap();
    let mut map = HeaderMap::from_iter([(LISTENER, "site".parse().unwrap())]);
    destination.write_relayed(&mut map);
    assert!(map[LISTENER].to_str().unwrap().parse::<EndpointId>().is_err());
    assert_eq!(EndpointKey::of_stream(&map), "site".parse().ok());
    assert_eq!(DestinationAddr::take_relayed(&mut map), Ok(Some(destination.clone())));
    assert_eq!(map[LISTENER], "site");

    destination.write(&mut map);
    assert_eq!(DestinationAddr::take_relayed(&mut map), Ok(None));
    assert!(!map.contains_key(headers::DESTINATION));
}

/// The ways in which inet_aton(3) and inet_pton(3) accept an IPv4 address.
fn spellings() -> impl Strategy<Value = (Ipv4Addr, String)> {
    let ip = prop_oneof![any::<u32>(), 0x0a00_0000_u32..0x0a03_0000, 0x7f00_0000_u32..0x7f00_0100];
    let affixes = prop::sample::select(vec![
        ("", ""),
        ("", "."),
        ("", "%1"),
        ("[::ffff:", "]"),
        ("[::FFFF:", "%1]"),
        ("[::", "]"),
        ("[", "]"),
    ]);
    (ip, 1..=4_usize, prop::array::uniform4(0..6_u8), affixes).prop_map(
        |(bits, count, radixes, (before, after))| {
            let part = |i: usize| {
                let value = if i + 1 == count {
                    bits & (u32::MAX >> (8 * i))
                } else {
                    u32::from(bits.to_be_bytes()[i])
                };
                match radixes[i] {
                    0 => format!("0{value:o}"),
                    1 => format!("0X{value:x}"),
                    _ => value.to_string(),
                }
            };
            (bits.into(), format!("{before}{}{after}", (0..count).map(part).collect::<Vec<_>>().join(".")))
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4096, rng_seed: RngSeed::Fixed(55), ..ProptestConfig::default() })]

    #[test]
    fn no_spelling_of_an_address_leaves_the_list((ip, host) in spellings(), port in 7998..8102_u16) {
        let Ok(destination) = format!("{host}:{port}").parse::<DestinationAddr>() else { return Ok(()) };
        // As a name, it would go to the resolver, which reads it as `ip`.
        let Some(DestinationHost::Ip(parsed)) = destination.host else {
            return Err(TestCaseError::fail(format!("{host} is taken for a name")));
        };
        let is_listed = parsed == ip && ip.octets()[..2] == [10, 1] && (8000..8100).contains(&port);
        let list = list(&["10.1.0.0/16:8000-8099", "*.corp.example:*"]);
        prop_assert_eq!(list.permits(&destination, parsed), is_listed);
        prop_assert_eq!(list.matches(&destination), is_listed);
    }

    #[test]
    fn no_dns_answer_leaves_the_list(name in "[a-cA-C]{1,2}(\\.?corp\\.example)?(\\.evil)?\\.?", (ip, _) in spellings(), mapped: bool) {
        let answer = if mapped { IpAddr::V6(ip.to_ipv6_mapped()) } else { ip.into() };
        let destination = format!("{name}:443").parse().unwrap();
        if list(&["*.corp.example:443", "10.1.0.0/16:443"]).permits(&destination, answer) {
            let is_subdomain = name.trim_end_matches('.').ends_with(".corp.example");
            prop_assert!(is_subdomain && !ip.is_loopback() && !ip.is_link_local() || ip.octets()[..2] == [10, 1]);
        }
    }

    #[test]
    fn the_wire_form_parses_to_the_same_address(text in "[\\[\\]0-9a-fA-Fx:.%_-]{0,14}:[0-9]{1,5}") {
        if let Ok(destination) = text.parse::<DestinationAddr>() {
            prop_assert_eq!(destination.to_string().parse(), Ok(destination));
        }
    }
}
