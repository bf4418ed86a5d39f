//! The filters and the page of `GET /status/cluster/agents`.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::admin::message::query::{Search, value};
use crate::events::AgentIdentity;

const DEFAULT_LIMIT: usize = 100;
/// Keeps a node's page below 2 MiB with the largest labels.
const MAX_LIMIT: usize = 1000;
const FILTERS: [&str; 5] = ["name", "tenant", "subject", "version", "label"];
const PARAMETERS: [&str; 9] =
    ["name", "tenant", "subject", "version", "label", "find", "limit", "after", "forward"];

/// What identifies a row and orders it: name, tenant, subject and agent ID. An agent cannot join another's row by
/// reporting its name and ID.
pub(super) type Key = [Option<String>; 4];

pub(super) struct AgentQuery {
    /// The name, tenant, subject and version that an agent must have.
    exact: [Option<String>; 4],
    /// Each as `KEY` or `KEY=VALUE`.
    labels: Vec<String>,
    search: Option<Search>,
    pub(super) after: Option<Key>,
    pub(super) limit: usize,
}

impl AgentQuery {
    pub(super) fn parse(query: Option<&str>) -> Result<AgentQuery, String> {
        let pairs = || url::form_urlencoded::parse(query.unwrap_or_default().as_bytes());
        // A misspelled filter would list every tenant's agents.
        if let Some((name, _)) = pairs().find(|(name, _)| !PARAMETERS.contains(&&**name)) {
            return Err(format!("unknown parameter {name:.64?}; use {}", PARAMETERS.join(", ")));
        }
        // So would an unset variable in a script.
        if let Some((name, _)) = pairs().find(|(name, value)| value.is_empty() && FILTERS.contains(&&**name))
        {
            return Err(format!("{name} is empty; give it a value, or omit it to match every agent"));
        }
        let limit = value(query, "limit").map_or(Ok(DEFAULT_LIMIT), |limit| limit.parse());
        let limit = limit.ok().filter(|limit| (1..=MAX_LIMIT).contains(limit));
        let after = value(query, "after").map(|cursor| {
            let key = URL_SAFE_NO_PAD.decode(cursor).ok().and_then(|json| serde_json::from_slice(&json).ok());
            key.ok_or("after must be the `next` of the previous page")
        });
        Ok(AgentQuery {
            exact: ["name", "tenant", "subject", "version"].map(|name| value(query, name)),
            labels: pairs()
                .filter(|(name, _)| name == "label")
                .map(|(_, label)| label.into_owned())
                .collect(),
            search: value(query, "find").map(|_| Search::of(query)),
            after: after.transpose()?,
            limit: limit.ok_or_else(|| format!("limit must be a number from 1 to {MAX_LIMIT}"))?,
        })
    }

    pub(super) fn matches(&self, agent: &AgentIdentity, endpoints: &BTreeSet<String>) -> bool {
        let fields = [&agent.info.name, &agent.tenant, &agent.subject, &agent.version];
        let labels = &agent.info.labels;
        let has_label = |label: &String| match label.split_once('=') {
            Some((key, value)) => labels.get(key).is_some_and(|own| own == value),
            None => labels.contains_key(label),
        };
        let is_found = |search: &Search| {
            let mut texts = fields
                .into_iter()
                .chain([&agent.info.platform])
                .flatten()
                .chain([&agent.agent_id])
                .chain(endpoints);
            texts.any(|text| search.is_in(text))
                || labels.iter().any(|(key, value)| search.is_in(&format!("{key}={value}")))
        };
        self.exact.iter().zip(fields).all(|(wanted, own)| wanted.is_none() || wanted == own)
            && self.labels.iter().all(has_label)
            && self.search.as_ref().is_none_or(is_found)
    }
}

pub(super) fn key(agent: &AgentIdentity) -> Key {
    [agent.info.name.clone(), agent.tenant.clone(), agent.subject.clone(), Some(agent.agent_id.clone())]
}

pub(super) fn cursor(key: &Key) -> String {
    URL_SAFE_NO_PAD.encode(serde_json::to_vec(key).unwrap_or_default())
}
