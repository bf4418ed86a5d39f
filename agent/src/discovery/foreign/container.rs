//! The labels that a container has for other programs. Names that the user chose, such as a router's, mean nothing.

use std::collections::BTreeMap;

use super::traefik::Traefik;
use super::{Scope, caddy, is_controller, is_guard};
use crate::discovery::labels::is_for_piko;

/// Returns the name of the first label that may restrict access.
pub(in crate::discovery) fn find_guard(labels: &BTreeMap<String, String>) -> Option<&str> {
    let traefik = Traefik::new(labels);
    let (name, _) = labels.iter().filter(|(name, _)| !is_for_piko(name)).find(|(name, value)| {
        let name = name.trim().to_ascii_lowercase();
        let value = value.trim();
        match &name.split('.').collect::<Vec<_>>()[..] {
            ["traefik", path @ ..] => traefik.restricts(path, value),
            ["pangolin", path @ ..] => pangolin_restricts(path, value),
            [prefix, path @ ..] if prefix.starts_with("caddy") => {
                is_guard(Scope::Unknown, prefix, value) || caddy::restricts(path, value, labels)
            }
            path => other_restricts(path, value),
        }
    })?;
    // After a separator other than `=`, the name includes the value, which may be a password.
    name.trim().split([':', ' ']).next()
}

fn pangolin_restricts(path: &[&str], value: &str) -> bool {
    let ["proxy-resources" | "public-resources", _, key @ ..] = path else {
        // Only Pangolin's own clients reach the other kinds of resource.
        return true;
    };
    match key {
        ["name" | "full-domain" | "proxy-port" | "host-header" | "enabled"] => false,
        [list, "path" | "rewritepath"] if list.starts_with("targets") => value != "/",
        [list, ..] if list.starts_with("targets") || list.starts_with("headers") => false,
        _ => is_guard(Scope::Route, &key.join("."), value),
    }
}

fn other_restricts(path: &[&str], value: &str) -> bool {
    let (prefix, key) = match path {
        ["com" | "io", "github", _, _, ..] => path.split_at(3),
        ["com" | "io" | "org" | "net" | "dev", _, _, ..] => path.split_at(2),
        [_, _, ..] => path.split_at(1),
        _ => (path, path),
    };
    let (scope, key) = match is_controller(&prefix.join(".")) {
        true => (Scope::Proxy, key),
        // Earlier parts tend to be the user's names.
        false => (Scope::Unknown, &key[key.len().saturating_sub(2)..]),
    };
    // A middleware is in effect without options too.
    let value = if value.is_empty() && matches!(key, [.., "middlewares", _]) { "on" } else { value };
    is_guard(scope, &key.join(".").replace('_', "-"), value)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `R.` stands for a router of Traefik, and `M.` for its middlewares.
    fn guard(labels: &str) -> Option<String> {
        let labels =
            labels.replace("R.", "traefik.http.routers.auth.").replace("M.", "traefik.http.middlewares.");
        let pairs = labels.split(" + ").map(|label| label.split_once('=').unwrap_or((label, "")));
        find_guard(&pairs.map(|(name, value)| (name.into(), value.into())).collect()).map(str::to_owned)
    }

    #[test]
    fn guards_and_unknown_route_settings_are_found() {
        for labels in [
            "R.rule=Host(`a`) && ClientIP(`10.0.0.0/8`)",
            "R.rule=Host(`a`) && !PathPrefix(`/admin`)",
            "R.rule=Host(`a`) && PathPrefix(`/hooks`)",
            "R.rule=Host(`a`) && Header(`X-Key`, `b`)",
            "R.tls.options=mtls@file",
            "R.entryPoints=vpn",
            "R.Middlewares=staff",
            "R.middlewares[0]=web",
            "R.middlewares=zip,staff + M.zip.compress=true",
            "R.middlewares=zip@file + M.zip.compress=true",
            "R.middlewares=Zip + M.zip.compress=true",
            "R.middlewares=zip + M.zip.compress=true + M.ZIP.basicauth.users=a",
            "R.middlewares=h + M.h.headers.allowedHosts=a",
            "R.middlewares=c + M.c.chain.middlewares=c",
            "R.middlewares=c + M.c.chain.middlewares=zip,staff + M.zip.compress=true",
            "traefik.tcp.routers.cors.middlewares=zip + M.zip.compress=true",
            "Traefik.frontend.auth.basic=a:b",
            "traefik.admin.frontend.whiteList.sourceRange=10.0.0.0/8",
            "traefik.frontend.rule=Host:a;Method:GET",
            "traefik.backend.frontend.auth.basic=a:b",
            "R.middlewares=h + M.h.headers.customRequestHeaders.Remote-User=",
            "caddy.request_header=-Remote-User",
            "caddy.reverse_proxy=@lan {{upstreams}}",
            "caddy.import=authelia",
            "caddy_1.2_import_0=web",
            "caddy.@outside.not=remote_ip private_ranges",
            "caddy.route.abort",
            "caddy.respond=/admin* 403",
            "caddy.basic_auth.corsair=hash",
            "caddy.tls.client_auth.mode=require_and_verify",
            "caddy.bind=10.0.0.1",
            "caddy.reverse_proxy=/hooks/* {{upstreams}}",
            "caddy.rewrite=* /public{uri}",
            "pangolin.proxy-resources.a.auth.sso-enabled=true",
            "pangolin.public-resources.a.rules[0].action=deny",
            "pangolin.private-resources.a.name=a",
            "com.github.nginx-proxy.nginx-proxy.ssl_verify_client=on",
            "swag_auth=authelia",
            "traefik.http.services.a.middlewares=staff@file",
            "proxy.#1.middlewares.oidc=",
            "pangolin.proxy-resources.a.targets[0].rewritePath=/public",
            "caddy.request_header=* -Remote-User",
            "caddy.reverse_proxy.method=GET",
        ] {
            assert!(guard(labels).is_some(), "{labels}");
        }
        assert_eq!(guard("caddy.basicauth.ada: hunter2").as_deref(), Some("caddy.basicauth.ada"));
    }

    #[test]
    fn routing_tuning_and_metadata_are_no_guards() {
        for labels in [
            "R.rule=(Host(`a`) || HostRegexp(`^(b|c)$`)) && PathPrefix(`/`) + R.entrypoints=web, websecure",
            "R.service=auth + R.tls=true + R.tls.certresolver=internal + R.tls.domains[0].main=a + R.priority=1",
            "traefik.enable=true + traefik.docker.network=internal + traefik.http.services.auth.loadbalancer.server.port=1",
            "R.middlewares=Zip@docker, h + M.Zip.compress=true + M.h.headers.frameDeny=true",
            "R.middlewares=c + M.c.chain.middlewares=s + M.s.redirectscheme.scheme=https",
            "R.middlewares[0]=z + M.z.compress=true + com.example.author-name=a",
            "M.for-others.forwardauth.address=http://a",
            "traefik.frontend.rule=Host:a,b + traefik.auth.port=80 + traefik.frontend.passHostHeader=true",
            "caddy=https://a + caddy.reverse_proxy={{upstreams 80}} + caddy.tls=internal + caddy.encode=gzip",
            "caddy.@a.host=a + caddy.1_handle=@a + caddy.1_handle.reverse_proxy=a + caddy.header.X-Auth=b + caddy.log",
            "pangolin.proxy-resources.auth.protocol=tcp + pangolin.proxy-resources.auth.targets[0].port=80",
            "pangolin.proxy-resources.a.auth.sso-enabled=false",
            "org.opencontainers.image.authors=a + authoritative-source-url=a + io.goauthentik.outpost-uuid=a",
        ] {
            assert_eq!(guard(labels), None, "{labels}");
        }
    }
}
