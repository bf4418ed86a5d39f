//! Recent events: `GET /status/events` for the cluster, built from each node's `/status/events/local`.

pub(crate) mod event_stream;

use std::collections::HashSet;
use std::sync::Arc;

use http::StatusCode;
use piko_wire::NodeId;
use serde_json::json;

use super::state::State;
use crate::admin::message::query::value;
use crate::admin::message::response::{AdminResponse, error, json};
use crate::admin::remote::peers;
use crate::config::EventType;
use crate::events::{BLOCK_LIFTED, CAPACITY, CONFIG_CHANGED, Cursor, LOCAL_PATH, Page, Record, Selection};

const DEFAULT_LIMIT: usize = 100;

/// The selected events of all nodes.
pub(super) struct Batch {
    /// Oldest first.
    pub(super) events: Vec<Arc<Record>>,
    /// The position after these events.
    pub(super) cursor: Cursor,
    /// Events that left a node's log before they were read.
    pub(super) missed: u64,
    unresponsive: Vec<NodeId>,
}

/// Parses the parameters `after`, `type` and `limit`.
pub(super) fn parse_selection(query: Option<&str>) -> Result<Selection, String> {
    let after = value(query, "after").map(|text| text.parse::<Cursor>()).transpose();
    let after = after.map_err(|e| e.to_string())?;
    let limit = value(query, "limit").map_or(Some(DEFAULT_LIMIT), |text| text.parse::<usize>().ok());
    let limit = limit.filter(|limit| *limit <= CAPACITY);
    let limit = limit.ok_or_else(|| format!("limit must be a number from 0 to {CAPACITY}"))?;
    let known = [&EventType::ALL.map(EventType::as_str)[..], &[CONFIG_CHANGED, BLOCK_LIFTED]].concat();
    let mut types = Vec::new();
    let pairs = url::form_urlencoded::parse(query.unwrap_or_default().as_bytes());
    for (_, name) in pairs.filter(|(key, _)| key == "type") {
        let Some(kind) = known.iter().copied().find(|kind| name == *kind) else {
            return Err(format!("type must be one of {}", known.join(", ")));
        };
        if !types.contains(&kind) {
            types.push(kind);
        }
    }
    Ok(Selection { after, types, limit })
}

pub(super) fn bad_query(message: &str) -> AdminResponse {
    error(StatusCode::BAD_REQUEST, "bad_query", message)
}

/// `GET /status/events/local`.
pub(super) fn local(query: Option<&str>, state: &State) -> AdminResponse {
    match parse_selection(query) {
        Ok(selection) => json(&state.events.read(&selection)),
        Err(message) => bad_query(&message),
    }
}

/// `GET /status/events`.
pub(super) async fn list(query: Option<&str>, state: &State) -> AdminResponse {
    let selection = match parse_selection(query) {
        Ok(selection) => selection,
        Err(message) => return bad_query(&message),
    };
    let Batch { events, cursor, unresponsive, .. } = collect(&selection, state).await;
    let latest = &events[events.len().saturating_sub(selection.limit)..];
    json(&json!({ "events": latest, "cursor": cursor.to_string(), "unresponsive": unresponsive }))
}

/// Reads the logs of all nodes. The cursor does not advance for a node that fails to respond.
pub(super) async fn collect(selection: &Selection, state: &State) -> Batch {
    let mut cursor = selection.after.clone().unwrap_or_else(Cursor::now);
    let (remote, unresponsive) =
        peers::fetch_all::<Page>(state, LOCAL_PATH, Some(&local_query(selection))).await;
    let mut events = Vec::new();
    let mut missed = 0_u64;
    for page in remote.into_iter().chain([state.events.read(selection)]) {
        cursor.advance(page.log, page.position);
        missed = missed.saturating_add(page.missed);
        events.extend(page.events);
    }
    events.sort_by(|a, b| a.timestamp.cmp(&b.timestamp));
    let mut seen = HashSet::new();
    events.retain(|event| seen.insert(event.id.clone()));
    Batch { events, cursor, missed, unresponsive }
}

fn local_query(selection: &Selection) -> String {
    let mut parameters = vec![format!("limit={}", selection.limit)];
    parameters.extend(selection.after.iter().map(|cursor| format!("after={cursor}")));
    parameters.extend(selection.types.iter().map(|kind| format!("type={kind}")));
    parameters.join("&")
}
