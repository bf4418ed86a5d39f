//! `POST /revocations` and `GET /status/revocations`.

use std::time::Duration;

use http::StatusCode;
use piko_auth::{Revocation, RevocationKind};
use piko_wire::TenantId;
use tokio::time::{Instant, sleep_until};
use tracing::info;

use super::response::{AdminResponse, error, json};
use super::state::State;
use crate::events::Event;
use crate::replicated::revocation::{MAX_REVOCATIONS, unix_time};

/// Revokes tokens on every node.
pub(super) async fn revoke(query: Option<&str>, state: &State) -> AdminResponse {
    let now = unix_time();
    let next_second = Instant::now() + Duration::from_millis(u64::from(1000 - now.subsec_millis()));
    let entry = match parse(query.unwrap_or_default(), now.as_secs()) {
        Ok(entry) => entry,
        Err(message) => return error(StatusCode::BAD_REQUEST, "bad_query", &message),
    };
    let list = state.revocations.local.current();
    if list.count() >= MAX_REVOCATIONS && list.get(&entry).is_none() {
        let message = format!("{MAX_REVOCATIONS} revocations are in effect; rotate the signing key instead");
        return error(StatusCode::CONFLICT, "too_many_revocations", &message);
    }
    let tenant = entry.tenant.as_ref().map(TenantId::as_str);
    info!(kind = ?entry.kind, value = entry.value, tenant, "token revoked by admin command");
    let nodes = state.revocations.revoke(&entry).await;
    let value_if = |matches: bool| matches.then(|| entry.value.clone());
    let by_subject = entry.kind == RevocationKind::Subject;
    let (id, subject) = (value_if(!by_subject), value_if(by_subject));
    state.events.publish(Event::TokenRevoked { id, subject, tenant: tenant.map(str::to_owned) });
    if entry.kind == RevocationKind::Subject {
        // `iat` has whole seconds. A token that the caller issues next must not count as revoked.
        sleep_until(next_second).await;
    }
    let list = state.revocations.local.current();
    json(&serde_json::json!({ "revocation": list.get(&entry).unwrap_or(&entry), "nodes": nodes }))
}

/// Lists this node's revocations, newest first.
pub(super) fn list(state: &State) -> AdminResponse {
    let list = state.revocations.local.current();
    let mut entries: Vec<_> = list.entries().collect();
    entries.sort_unstable_by(|a, b| (b.revoked_at, &a.value).cmp(&(a.revoked_at, &b.value)));
    json(&entries)
}

/// Rejects unknown and empty parameters: ignoring a mistyped `tenant` would revoke the wrong tokens.
fn parse(query: &str, revoked_at: u64) -> Result<Revocation, String> {
    let (mut selectors, mut tenant, mut expires_at) = (Vec::new(), None, None);
    for (name, value) in url::form_urlencoded::parse(query.as_bytes()) {
        match &*name {
            "id" => selectors.push((RevocationKind::Id, value.into_owned())),
            "subject" => selectors.push((RevocationKind::Subject, value.into_owned())),
            "fingerprint" => selectors.push((RevocationKind::Fingerprint, value.into_owned())),
            "tenant" => tenant = Some(value.parse::<TenantId>().map_err(|e| format!("tenant: {e}"))?),
            "expires_at" => {
                expires_at = Some(value.parse::<u64>().map_err(|_| "expires_at must be in Unix seconds")?);
            }
            "forward" => {}
            _ => return Err(format!("unknown parameter {name:?}")),
        }
    }
    let Some((kind, value)) = selectors.pop().filter(|_| selectors.is_empty()) else {
        return Err("specify one of ?id=, ?subject= and ?fingerprint=".into());
    };
    let entry = Revocation { kind, value, tenant, revoked_at, expires_at };
    if !entry.is_valid() {
        let max = Revocation::MAX_VALUE_LEN;
        return Err(format!("an ID or subject must have 1 to {max} bytes and no control characters"));
    }
    Ok(entry)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_queries_are_rejected() {
        assert!(parse("subject=a%40b&tenant=acme&expires_at=9", 1).is_ok_and(|entry| entry.value == "a@b"));
        for query in
            ["", "id=", "id=%0A", "id=a&subject=b", "id=a&tenant=", "id=a&team=b", "id=a&expires_at=1h"]
        {
            assert!(parse(query, 1).is_err(), "{query}");
        }
    }
}
