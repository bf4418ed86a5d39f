//! `POST /revocations` and `GET /status/revocations`.

use std::time::Duration;

use http::StatusCode;
use piko_auth::{Revocation, RevocationKind, RevocationList};
use piko_units::unix_time;
use piko_wire::TenantId;
use serde_json::Value;
use tokio::time::{Instant, sleep_until};
use tracing::info;

use crate::admin::message::response::{AdminResponse, error, json};
use crate::admin::state::State;
use crate::admin::status::clocks;
use crate::events::Event;
use crate::replicated::revocation::MAX_REVOCATIONS;
use crate::tenants::Tenants;

/// Revokes tokens, or lifts a block, on every node.
pub(crate) async fn revoke(query: Option<&str>, state: &State) -> AdminResponse {
    let now = unix_time();
    let next_second = Instant::now() + Duration::from_millis(u64::from(1000 - now.subsec_millis()));
    let list = state.revocations.local.current();
    let tenants = state.snapshot.load().guards.tenants.clone();
    let entry = parse(query.unwrap_or_default(), now.as_secs());
    let entry = match entry.and_then(|entry| order(entry, &list, &tenants)) {
        Ok(entry) => entry,
        Err(message) => return error(StatusCode::BAD_REQUEST, "bad_query", &message),
    };
    if list.count() >= MAX_REVOCATIONS && list.get(&entry).is_none() {
        let message = format!("{MAX_REVOCATIONS} revocations are in effect; rotate the signing key instead");
        return error(StatusCode::CONFLICT, "too_many_revocations", &message);
    }
    let tenant = entry.tenant.as_ref().map(TenantId::as_str);
    let is_lift = entry.lifted_at.is_some();
    let action = if is_lift { "block lifted" } else { "token revoked" };
    let kind = if entry.is_whole_tenant() { "Tenant".to_owned() } else { format!("{:?}", entry.kind) };
    info!(%kind, value = entry.value, tenant, blocked = entry.is_blocked(), "{action} by admin command");
    let nodes = state.revocations.revoke(&entry).await;
    let value_if = |matches: bool| matches.then(|| entry.value.clone());
    let subject = value_if(entry.kind == RevocationKind::Subject);
    let tenant = tenant.map(str::to_owned);
    state.events.publish(match is_lift {
        true => Event::BlockLifted { subject, tenant },
        false => Event::TokenRevoked {
            id: value_if(!entry.names_holder()),
            subject,
            tenant,
            blocked: entry.is_blocked(),
        },
    });
    state.reservations.local.refresh();
    let mut warnings = Vec::new();
    if entry.names_holder() {
        warnings = clocks::warnings(state).await;
        // `iat` has whole seconds. A token that the caller issues next must not count as revoked.
        sleep_until(next_second).await;
    }
    let list = state.revocations.local.current();
    let revocation = view(list.get(&entry).unwrap_or(&entry));
    json(&serde_json::json!({ "revocation": revocation, "nodes": nodes, "warnings": warnings }))
}

/// Lists this node's revocations, newest first.
pub(crate) fn list(state: &State) -> AdminResponse {
    let list = state.revocations.local.current();
    let mut entries: Vec<_> = list.entries().filter(|entry| !entry.is_void()).collect();
    entries.sort_unstable_by(|a, b| (b.revoked_at, &a.value).cmp(&(a.revoked_at, &b.value)));
    json(&entries.into_iter().map(view).collect::<Vec<_>>())
}

fn view(entry: &Revocation) -> Value {
    let mut view = serde_json::json!(Revocation { blocked_at: None, lifted_at: None, ..entry.clone() });
    if entry.is_whole_tenant() {
        view["kind"] = "tenant".into();
    }
    if let Some(id) = entry.deleted_tenant() {
        view["kind"] = "tenant".into();
        view["value"] = id.as_str().into();
        view["deleted"] = true.into();
    }
    if entry.is_blocked() {
        view["blocked"] = true.into();
    }
    view
}

/// Orders a block or a lift after the last one, whose node may have a faster clock. A lift revokes nothing more.
/// If a tenant's deletion was the last event, it undoes that.
fn order(entry: Revocation, list: &RevocationList, tenants: &Tenants) -> Result<Revocation, String> {
    let known = list.get(&entry);
    let Some(now) = entry.lifted_at else {
        let lifted_at = known.and_then(|known| known.lifted_at).unwrap_or_default();
        return Ok(Revocation { blocked_at: entry.blocked_at.map(|now| now.max(lifted_at)), ..entry });
    };
    if let Some(id) = entry.tenant.as_ref().filter(|id| entry.is_whole_tenant() && !list.blocks(id))
        && let Some(deletion) = list.last_deletion(id)
        // Never an earlier event, so that the command can be repeated.
        && known.is_none_or(|known| known.revoked_at.max(known.lifted_at.unwrap_or_default()) < deletion.revoked_at)
    {
        let is_replaced =
            |entry: &Revocation| entry.is_replacement() && entry.revoked_at >= deletion.revoked_at;
        return match tenants.contains(id) {
            true if list.former_owners(id).any(is_replaced) => Err(format!(
                "a restore has met two owners of tenant {id}, so a lift could admit the wrong one; repeat that \
                 restore if it failed, or issue new tokens"
            )),
            true => Ok(deletion.undone()),
            false => Err(format!(
                "tenant {id} is deleted, so its agents would return without its guards; put it back first"
            )),
        };
    }
    let known = known.filter(|known| known.blocked_at.is_some() || known.is_whole_tenant());
    let known = known.ok_or("no block has this subject and tenant; see `piko token revocations`")?;
    let last = known.revoked_at.max(known.blocked_at.unwrap_or_default());
    Ok(Revocation { lifted_at: Some(now.max(last.saturating_add(1))), ..known.clone() })
}

/// Rejects unknown and empty parameters: ignoring a mistyped `tenant` would revoke the wrong tokens.
fn parse(query: &str, revoked_at: u64) -> Result<Revocation, String> {
    let mut selectors = Vec::new();
    let mut tenant = None;
    let mut expires_at = None;
    let mut block = false;
    let mut lift = false;
    for (name, value) in url::form_urlencoded::parse(query.as_bytes()) {
        match &*name {
            "id" => selectors.push((RevocationKind::Id, value.into_owned())),
            "subject" => selectors.push((RevocationKind::Subject, value.into_owned())),
            "fingerprint" => selectors.push((RevocationKind::Fingerprint, value.into_owned())),
            "tenant" if tenant.is_some() => return Err("specify only one tenant".into()),
            "block" => block = value.parse::<bool>().map_err(|_| "block must be true or false")?,
            "lift" => lift = value.parse::<bool>().map_err(|_| "lift must be true or false")?,
            "tenant" => tenant = Some(value.parse::<TenantId>().map_err(|e| format!("tenant: {e}"))?),
            "expires_at" => {
                expires_at = Some(value.parse::<u64>().map_err(|_| "expires_at must be in Unix seconds")?);
            }
            "forward" => {}
            _ => return Err(format!("unknown parameter {name:?}")),
        }
    }
    let entry = match (selectors.pop(), tenant) {
        (None, Some(tenant)) => Revocation::of_tenant(tenant, revoked_at),
        (Some((RevocationKind::Fingerprint, value)), Some(tenant)) if value == tenant.as_str() => {
            return Err("fingerprint is the tenant's ID; to revoke the whole tenant, leave it out".into());
        }
        (Some((kind, value)), tenant) if selectors.is_empty() => {
            Revocation { tenant, ..Revocation::new(kind, value, revoked_at) }
        }
        _ => return Err("specify one of ?id=, ?subject= and ?fingerprint=, or only ?tenant=".into()),
    };
    if (block || lift) && (block == lift || expires_at.is_some() || !entry.names_holder()) {
        return Err(
            "block and lift need a subject or a whole tenant, and exclude each other and expires_at".into()
        );
    }
    let entry = Revocation {
        expires_at,
        blocked_at: block.then_some(revoked_at),
        lifted_at: lift.then_some(revoked_at),
        ..entry
    };
    if entry.deleted_tenant().is_some() {
        return Err("a fingerprint has no slash".into());
    }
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
        for query in [
            "",
            "id=",
            "id=%0A",
            "id=a&subject=b",
            "id=a&tenant=",
            "id=a&team=b",
            "id=a&expires_at=1h",
            "tenant=a&subject=",
            "tenant=a&tenant=b",
            "id=a&block=true",
            "tenant=a&block=true&lift=true",
        ] {
            assert!(parse(query, 1).is_err(), "{query}");
        }
    }
}
