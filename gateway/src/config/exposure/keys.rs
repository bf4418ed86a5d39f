//! Keys whose tokens can be forged, or used on a port that they were not issued for.

use std::collections::HashMap;

use piko_auth::AuthConfig;

use super::sections::Sections;
use crate::config::{ProxyConfig, UpstreamConfig};

/// An `auth` section, and the path of its key.
type NamedAuth<'a> = (String, &'a AuthConfig);

pub(super) fn findings(config: &Sections<'_>) -> Vec<String> {
    let agents = agent_auths(config.upstream);
    let clients = client_auths(config.proxy);
    let admin = ("admin.auth".to_owned(), &config.admin.auth);
    let mut findings = Vec::new();
    if let Some((agent, client)) = shared_by_agents_and_clients(config) {
        findings.push(format!(
            "{client}: has the same key as {agent}, so a client's token can also listen on its endpoints and receive \
             their traffic; issue new tokens, and then give it a key of its own, or set {client}.audience and \
             {agent}.audience to different values"
        ));
    }
    if let Some((first, second)) = shared_by_tenants(config) {
        findings.push(format!(
            "{second}: has the same key as {first}, so a token without piko.tenant works for both tenants; give each \
             tenant a key of its own, or put piko.tenant in every token"
        ));
    }
    let mut others = agents.iter().chain(&clients);
    if let Some((other, _)) = others.find(|(_, auth)| accepts_tokens_of(admin.1, auth)) {
        findings.push(format!(
            "admin.auth: has the same key as {other}, so a token for that port may also run commands if it lists no \
             endpoints; issue new admin tokens, and then give it a key of its own, or set admin.auth.audience"
        ));
    }
    for (key, auth) in clients.iter().chain(&agents).chain([&admin]) {
        if auth.allow_weak_keys {
            findings.push(format!(
                "{key}.allow_weak_keys: tokens for a short HMAC secret or a small RSA key can be forged; replace the \
                 key and its tokens, then remove this setting"
            ));
        }
    }
    findings
}

fn agent_auths(upstream: &UpstreamConfig) -> Vec<NamedAuth<'_>> {
    let mut sections = vec![("upstream.auth".to_owned(), &upstream.auth)];
    for (i, tenant) in upstream.tenants.iter().enumerate() {
        sections.push((format!("upstream.tenants[{i}].auth"), &tenant.auth));
    }
    sections
}

fn client_auths(proxy: &ProxyConfig) -> Vec<NamedAuth<'_>> {
    let mut sections = vec![("proxy.auth".to_owned(), &proxy.auth)];
    for (id, tenant) in &proxy.tenants {
        sections.push((format!("proxy.tenants.{id}.auth"), &tenant.auth));
    }
    sections
}

/// Returns the first section for agents that accepts the tokens of the same endpoints' clients, and the clients' section.
fn shared_by_agents_and_clients(config: &Sections<'_>) -> Option<(String, String)> {
    let Sections { proxy, upstream, .. } = config;
    if upstream.tenants.is_empty() {
        let is_shared = accepts_tokens_of(&upstream.auth, &proxy.auth);
        return is_shared.then(|| ("upstream.auth".to_owned(), "proxy.auth".to_owned()));
    }
    upstream.tenants.iter().enumerate().find_map(|(i, tenant)| {
        let (key, clients) = match proxy.tenants.get(&tenant.id) {
            Some(own) if own.auth.is_enabled() => (format!("proxy.tenants.{}.auth", tenant.id), &own.auth),
            _ => ("proxy.auth".to_owned(), &proxy.auth),
        };
        accepts_tokens_of(&tenant.auth, clients).then(|| (format!("upstream.tenants[{i}].auth"), key))
    })
}

/// Returns the first two sections of different tenants of which one accepts the other's tokens. There may be thousands, so
/// only keys that are written alike are compared.
fn shared_by_tenants(Sections { proxy, upstream, .. }: &Sections<'_>) -> Option<(String, String)> {
    let agents =
        upstream.tenants.iter().map(|tenant| &tenant.id).zip(agent_auths(upstream).into_iter().skip(1));
    let clients = proxy.tenants.keys().zip(client_auths(proxy).into_iter().skip(1));
    let mut first_users: HashMap<&str, (&String, NamedAuth<'_>)> = HashMap::new();
    for (id, (key, auth)) in agents.chain(clients) {
        let texts = [
            auth.hmac_secret_key.expose(),
            &auth.rsa_public_key,
            &auth.ecdsa_public_key,
            &auth.jwks.endpoint,
        ];
        for text in texts.map(str::trim) {
            if text.is_empty() {
                continue;
            }
            let (first_id, (first_key, first)) =
                first_users.entry(text).or_insert_with(|| (id, (key.clone(), auth)));
            if *first_id != id && (accepts_tokens_of(auth, first) || accepts_tokens_of(first, auth)) {
                return Some((first_key.clone(), key));
            }
        }
    }
    None
}

/// Whether a token that was issued for `other` can pass `auth`. An audience or an issuer of its own prevents that.
fn accepts_tokens_of(auth: &AuthConfig, other: &AuthConfig) -> bool {
    let has_own_audience = !auth.audience.is_empty() && auth.audience != other.audience;
    let has_own_issuer = !auth.issuer.is_empty() && !other.issuer.is_empty() && auth.issuer != other.issuer;
    auth.is_enabled() && !has_own_audience && !has_own_issuer && auth.shares_key_with(other)
}
