//! Entries whose names contain dots, which also separate the parts of a key.

use std::os::unix::fs::PermissionsExt as _;

use super::config_input::{Outcome, WorkDir};

const KEY: &str = "0123456789abcdef0123456789abcdef";
const IDS: [&str; 2] = ["acme", "acme.eu"];

/// Checks a world-readable file outside the working directory. Line 6 has the tenant's key.
fn check(id: &str, key: &str) -> Outcome {
    let text = format!(
        "proxy:\n  tenants:\n    {id}:\n      domains: [acme.test]\n      auth:\n        hmac_secret_key: {key}\n"
    );
    let dir = WorkDir::with(&[("etc/server.yaml", &text), ("etc/the-file-with-the-key-of-the-tenant", KEY)]);
    let readable = std::fs::Permissions::from_mode(0o644);
    std::fs::set_permissions(dir.path().join("etc/server.yaml"), readable).unwrap();
    dir.run("config check etc/server.yaml", &[])
}

#[test]
fn a_path_is_refused_as_the_key_of_any_tenant() {
    for id in IDS {
        let outcome = check(id, "the-file-with-the-key-of-the-tenant");
        let error = format!("etc/server.yaml:6:9: proxy.tenants.{id}.auth.hmac_secret_key: is a path");
        assert_ne!(outcome.code, Some(0), "{id}: {outcome:?}");
        assert!(outcome.stderr.contains(&error), "{id}: {outcome:?}");
    }
}

#[test]
fn the_readable_key_of_any_tenant_is_reported() {
    for id in IDS {
        let outcome = check(id, KEY);
        let warning = format!("proxy.tenants.{id}.auth.hmac_secret_key: every user of this machine can read");
        assert_eq!(outcome.code, Some(0), "{id}: {outcome:?}");
        assert!(outcome.stderr.contains(&warning), "{id}: {outcome:?}");
    }
}

#[test]
fn every_error_in_any_endpoint_is_reported() {
    for id in IDS {
        let text = format!("proxy:\n  endpoints:\n    {id}:\n      first_typo: 1\n      second_typo: 2\n");
        let outcome = WorkDir::with(&[("server.yaml", &text)]).run("config check server.yaml", &[]);
        for place in ["server.yaml:4:7: ", "server.yaml:5:7: "] {
            assert!(outcome.stderr.contains(place), "{id}: {outcome:?}");
        }
    }
}

#[test]
fn an_error_in_any_endpoint_names_the_included_file() {
    for id in IDS {
        let entry = format!("proxy:\n  endpoints:\n    {id}:\n      rate_limit:\n        per: 1s\n");
        for (first, place) in [
            ("proxy: {endpoints: {other: {}}}", "second.yaml:4:7: "),
            (entry.as_str(), "is already set in first.yaml:5:9"),
        ] {
            let main = "include: [first.yaml, second.yaml]";
            let dir = WorkDir::with(&[("server.yaml", main), ("first.yaml", first), ("second.yaml", &entry)]);
            let outcome = dir.run("config check server.yaml", &[]);
            assert!(outcome.stderr.contains(place), "{id}: {outcome:?}");
        }
    }
}
