//! Events and their JSON form.

use std::time::SystemTime;

use piko_cluster::Transition;
use piko_policy::share::Tenant;
use piko_wire::NodeId;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::agent::AgentEvent;
use crate::config::EventType;

/// Something that happened on this node.
#[derive(Debug, Clone)]
pub(crate) enum Event {
    AgentConnected(Box<AgentEvent>),
    AgentDisconnected(Box<AgentEvent>),
    TokenRevoked {
        id: Option<String>,
        subject: Option<String>,
        tenant: Option<String>,
        blocked: bool,
    },
    BlockLifted {
        subject: Option<String>,
        tenant: Option<String>,
    },
    CertificateIssued {
        name: String,
        expires_at: i64,
    },
    CertificateFailed {
        name: String,
        error: String,
        retry_at: i64,
    },
    /// `changes` are entries with their actions.
    ConfigChanged {
        revision: String,
        subject: Option<String>,
        changes: Vec<(String, &'static str)>,
        more_changes: usize,
    },
}

/// Not an [`EventType`], which is released and exhaustive.
pub(crate) const CONFIG_CHANGED: &str = "config.changed";
pub(crate) const BLOCK_LIFTED: &str = "block.lifted";

/// An event as webhooks and the admin API present it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) id: String,
    /// Text, because a node of a later version may report types that this one does not know.
    #[serde(rename = "type")]
    pub(crate) kind: String,
    /// RFC 3339 with a fixed width, so that it sorts as text.
    pub(crate) timestamp: String,
    node: NodeId,
    data: JsonText,
}

/// A JSON value, kept as text. As a tree, an agent's event takes 2 KiB, and the log retains thousands.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(from = "Value", into = "Value")]
struct JsonText(Box<str>);

impl From<Value> for JsonText {
    fn from(value: Value) -> JsonText {
        JsonText(value.to_string().into())
    }
}

impl From<JsonText> for Value {
    fn from(text: JsonText) -> Value {
        // The text was written from a value, so it parses.
        serde_json::from_str(&text.0).unwrap_or_default()
    }
}

impl Record {
    pub(super) fn of_event(event: Event, node: &NodeId) -> Record {
        let id = rand::random::<[u8; 16]>();
        let (kind, data) = match event {
            Event::AgentConnected(data) => (EventType::AgentConnected, json!(data)),
            Event::AgentDisconnected(data) => (EventType::AgentDisconnected, json!(data)),
            Event::BlockLifted { subject, tenant } => {
                return Record::new(&id, BLOCK_LIFTED, node, json!({ "subject": subject, "tenant": tenant }));
            }
            Event::TokenRevoked { id, subject, tenant, blocked } => (
                EventType::TokenRevoked,
                json!({ "token_id": id, "subject": subject, "tenant": tenant, "blocked": blocked }),
            ),
            Event::CertificateIssued { name, expires_at } => {
                (EventType::CertificateIssued, json!({ "name": name, "expires_at": expires_at }))
            }
            Event::CertificateFailed { name, error, retry_at } => {
                (EventType::CertificateFailed, json!({ "name": name, "error": error, "retry_at": retry_at }))
            }
            Event::ConfigChanged { revision, subject, changes, more_changes } => {
                let changes: Vec<_> = changes
                    .iter()
                    .map(|(entry, action)| json!({ "entry": entry, "action": action }))
                    .collect();
                let data = json!({ "revision": revision, "subject": subject, "changes": changes, "more_changes": more_changes });
                return Record::new(&id, CONFIG_CHANGED, node, data);
            }
        };
        Record::new(&id, kind.as_str(), node, data)
    }

    /// The ID derives from the table change that caused the transition, so every node computes the same one.
    pub(super) fn of_transition(transition: &Transition, node: &NodeId) -> Record {
        let Transition { endpoint, online, epoch, version } = transition;
        let kind = if *online { EventType::EndpointOnline } else { EventType::EndpointOffline };
        let digest = Sha256::digest(format!("{} {endpoint} {epoch} {version}", kind.as_str()));
        let data = json!({ "endpoint": endpoint.endpoint, "tenant": endpoint.tenant });
        Record::new(&digest[..16], kind.as_str(), node, data)
    }

    fn new(id: &[u8], kind: &str, node: &NodeId, data: Value) -> Record {
        Record {
            id: format!("evt_{}", hex::encode(id)),
            kind: kind.to_owned(),
            timestamp: humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
            node: node.clone(),
            data: data.into(),
        }
    }

    /// The tenant of the event, and the endpoint, agent or certificate that it is about. Events with the same key are
    /// delivered in order.
    pub(super) fn ordering_key(&self) -> (Tenant, String) {
        let data = Value::from(self.data.clone());
        let key = ["endpoint", "agent_id", "name"].into_iter().find_map(|field| data[field].as_str());
        (data["tenant"].as_str().and_then(|id| id.parse().ok()), key.unwrap_or_default().to_owned())
    }
}
