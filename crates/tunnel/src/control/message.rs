//! The messages of the control stream, and the codes that they carry.

use piko_wire::EndpointId;
use piko_wire::Protocol;
use serde::{Deserialize, Serialize};

/// The code of [`Message::Refused`] for an endpoint that the agent's token does not permit.
pub const NOT_PERMITTED: &str = "endpoint_not_permitted";
/// The code of [`Message::Refused`] for a [`ListenerPolicy`] that the node cannot enforce.
pub const INVALID_POLICY: &str = "invalid_policy";
/// The code of [`Message::Refused`] for a custom domain that the listener cannot have.
pub const HOST_UNAVAILABLE: &str = "host_unavailable";
/// The code of [`Message::Refused`] for a public port that the listener cannot have.
pub const PORT_UNAVAILABLE: &str = "port_unavailable";
/// The code of [`Message::Refused`] for a listener that a plugin could not check. See [`Message::Features`].
pub const PLUGIN_FAILED: &str = "plugin_failed";
/// The code of [`Message::Warning`] for a host of the listener that has no certificate.
pub const NO_CERTIFICATE: &str = "no_certificate";
/// The code of [`Message::Warning`] for an endpoint that another agent serves too, which is usually intended.
pub const ENDPOINT_SHARED: &str = "endpoint_shared";
/// The code of [`Message::Warning`] for an endpoint that another agent serves with other guards.
pub const GUARDS_DIFFER: &str = "guards_differ";
/// The code of [`Message::Warning`] for an IP list on a node that lets too many peers report a client's address.
pub const UNTRUSTED_ADDRESS: &str = "untrusted_address";

/// The access rules that a listener asks its node to enforce, in addition to the node's own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListenerPolicy {
    /// The allowed client addresses and CIDR ranges. An empty list allows all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow_ips: Vec<String>,
    /// The logins, of which any one is enough. An empty list requires none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub logins: Vec<ListenerLogin>,
    /// Clients name an address behind the listener, so the node must authenticate those of a TCP listener. The list
    /// itself stays with the agent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub destinations: bool,
    /// The rules from a later version. A node must refuse the listener if there are any.
    #[serde(flatten)]
    pub unknown: serde_json::Map<String, serde_json::Value>,
}

/// One login of a [`ListenerPolicy`]. Unknown fields are an error, since ignoring one could widen access.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListenerLogin {
    /// A key of the node's `proxy.logins`.
    pub name: String,
    /// The allowed email addresses or glob patterns. An empty list allows every user.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow_emails: Vec<String>,
}

/// How a node treats the clients of a listener. The agent only displays this.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ListenerDetails {
    /// Why the listener has no URL, and how to get one.
    #[serde(skip_serializing_if = "is_default")]
    pub no_url: Option<String>,
    /// The node authenticates the clients.
    pub needs_credentials: bool,
    /// The node's timeout for response headers, in milliseconds, if it has one.
    #[serde(skip_serializing_if = "is_default")]
    pub timeout_ms: Option<u64>,
    /// A requested host under the node's domains, and the only endpoint that can serve it. This is set only before a
    /// refusal.
    #[serde(skip_serializing_if = "is_default")]
    pub needs_endpoint: Option<(String, String)>,
}

/// Fields with their default are omitted, so that messages without them stay as in earlier versions.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// One line of the control stream. Each variant's comment starts with its sender.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Message {
    /// Agent: listen on an endpoint.
    Listen {
        /// The listener ID, chosen by the agent and unique within the tunnel.
        id: u64,
        /// The endpoint, within the tenant of the agent's token.
        endpoint: EndpointId,
        /// Whether the service accepts HTTP requests or raw bytes. The default is HTTP.
        #[serde(default)]
        protocol: Protocol,
        /// The access rules. Earlier nodes ignore them, so the agent must wait for `policy_enforced`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        policy: Option<Box<ListenerPolicy>>,
        /// The listener's priority. 0 is preferred, and higher numbers are standbys.
        #[serde(default, skip_serializing_if = "is_default")]
        priority: u8,
        /// The custom domains to claim for the endpoint.
        #[serde(default, skip_serializing_if = "is_default")]
        hosts: Vec<String>,
        /// The public port to claim. 0 lets the node choose.
        #[serde(default, skip_serializing_if = "is_default")]
        port: Option<u16>,
        /// The port that a node last chose, which the agent would like to keep.
        #[serde(default, skip_serializing_if = "is_default")]
        previous_port: Option<u16>,
        /// The service receives datagrams. `protocol` is then TCP.
        #[serde(default, skip_serializing_if = "is_default")]
        udp: bool,
    },
    /// Node: the listener is registered and routable on this node.
    Listening {
        /// The listener ID from [`Message::Listen`].
        id: u64,
        /// The endpoint's public URL (`proxy.public_url`), which the agent only displays.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        url: Option<String>,
        /// The proxy address shared by all endpoints, where clients must name the endpoint.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        proxy: Option<String>,
        /// The node enforces the listener's whole policy.
        #[serde(default, skip_serializing_if = "is_default")]
        policy_enforced: bool,
        /// The priority that the node registered. Earlier nodes omit it, and treat every listener as 0.
        #[serde(default, skip_serializing_if = "is_default")]
        priority: u8,
        /// The granted custom domains, in lowercase ASCII. Earlier nodes grant none.
        #[serde(default, skip_serializing_if = "is_default")]
        hosts: Vec<String>,
        /// The granted public port. Earlier nodes grant none.
        #[serde(default, skip_serializing_if = "is_default")]
        port: Option<u16>,
        /// The public `HOST:PORT` of that port, if the node knows its own name. The agent only displays it.
        #[serde(default, skip_serializing_if = "is_default")]
        address: Option<String>,
    },
    /// Node: the listener is refused.
    Refused {
        /// The listener ID from [`Message::Listen`].
        id: u64,
        /// A stable code, which agents may act on ([`NOT_PERMITTED`]).
        code: String,
        /// A human-readable reason, for the agent's log.
        message: String,
    },
    /// Agent: it checks a password for the listener that it has just requested.
    BasicAuth {
        /// The listener ID from [`Message::Listen`].
        id: u64,
    },
    /// Agent: stop routing to a listener. Streams in flight continue.
    Unlisten {
        /// The listener ID from [`Message::Listen`].
        id: u64,
    },
    /// Agent: the health check result of a listener's service. Without `id`, it only reports the sender's load and is
    /// informational.
    Health {
        /// The requests in flight. Earlier versions require this field.
        #[serde(default)]
        inflight: u64,
        /// The listener ID from [`Message::Listen`]. Earlier agents omit it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<u64>,
        /// The health check result, which is absent if `id` is.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        healthy: Option<bool>,
    },
    /// Node: this node is shutting down; connect elsewhere, then close this tunnel.
    Drain {
        /// How long the node will wait, in milliseconds.
        grace_ms: u64,
    },
    /// Agent: it is shutting down. Its listeners become the last resort of their endpoints.
    Leaving,
    /// Node: after [`Message::Leaving`], every listener's endpoint has another agent.
    Replaced,
    /// Agent: replace the tunnel's token.
    Renew {
        /// The new token, which must permit every open listener.
        token: BearerToken,
    },
    /// Node: the tunnel now lasts as long as the token from [`Message::Renew`].
    Renewed,
    /// Node: the token from [`Message::Renew`] is refused, and the previous one still applies.
    RenewalRefused {
        /// A stable code, such as `revoked_token` or [`NOT_PERMITTED`].
        code: String,
        /// A human-readable reason, for the agent's log.
        message: String,
    },
    /// Node: a node has joined or left the cluster.
    Cluster {
        /// The number of active nodes.
        nodes: usize,
    },
    /// Node: open bulk lanes until there are this many.
    BulkLanes {
        /// The number of lanes, which is at most [`MAX_BULK_LANES`](crate::limits::MAX_BULK_LANES).
        count: usize,
    },
    /// Agent: what it supports beyond the first version. It precedes any [`Message::Listen`].
    Features {
        /// Whether the agent retries a listener that is refused with [`PLUGIN_FAILED`]. An earlier agent would exit.
        #[serde(default)]
        retry_admission: bool,
        /// Whether the agent reads [`Message::Details`].
        #[serde(default, skip_serializing_if = "is_default")]
        details: bool,
        /// The host that it dialed without TLS. A node without a public URL derives one from it, for display.
        #[serde(default, skip_serializing_if = "is_default")]
        host: Option<String>,
    },
    /// Agent: decide each [`Message::Listen`] of this tunnel, but register nothing. The node confirms with the same
    /// message. The agent must wait for that, since earlier nodes ignore it.
    DryRun,
    /// Node: in a dry run, the listener would be registered.
    Acceptable {
        /// The listener ID from [`Message::Listen`].
        id: u64,
    },
    /// Node: more about the listener of the next [`Message::Listening`] or [`Message::Refused`].
    Details(Box<ListenerDetails>),
    /// Node: a listener may not work as its user expects. In a dry run, this precedes [`Message::Acceptable`].
    Warning {
        /// The listener ID from [`Message::Listen`].
        id: u64,
        /// A stable code, such as [`GUARDS_DIFFER`].
        code: String,
        /// A human-readable reason, for the agent's log.
        message: String,
    },
    /// A message type from a later version, which the receiver ignores.
    #[serde(other)]
    Unknown,
}

/// A token in a message. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct BearerToken(pub String);

impl std::fmt::Debug for BearerToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("BearerToken(..)")
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn messages_have_the_documented_shape() {
        let listen = Message::Listen {
            id: 1,
            endpoint: "my-endpoint".parse().unwrap(),
            protocol: Protocol::Http,
            policy: None,
            priority: 0,
            hosts: Vec::new(),
            port: None,
            previous_port: None,
            udp: false,
        };
        let json = r#"{"type":"listen","id":1,"endpoint":"my-endpoint","protocol":"http"}"#;
        assert_eq!(serde_json::to_string(&listen).unwrap(), json);
        assert_eq!(serde_json::from_str::<Message>(json).unwrap(), listen);
    }

    #[test]
    fn listening_omits_unknown_urls() {
        let bare = Message::Listening {
            id: 1,
            url: None,
            proxy: None,
            policy_enforced: false,
            priority: 0,
            hosts: Vec::new(),
            port: None,
            address: None,
        };
        let json = r#"{"type":"listening","id":1}"#;
        assert_eq!(serde_json::to_string(&bare).unwrap(), json, "same as in earlier versions");
        assert_eq!(serde_json::from_str::<Message>(json).unwrap(), bare);
    }

    #[test]
    fn policy_keeps_rules_from_later_versions() {
        let json = r#"{"type":"listen","id":1,"endpoint":"e","protocol":"http","policy":{"allow_ips":["::1"],"logins":[{"name":"staff"}],"countries":["NL"]},"priority":2}"#;
        let message = serde_json::from_str::<Message>(json).unwrap();
        assert_eq!(serde_json::to_string(&message).unwrap(), json);
        let Message::Listen { policy: Some(policy), priority: 2, .. } = message else { panic!("{json}") };
        assert_eq!(policy.unknown.keys().collect::<Vec<_>>(), ["countries"]);
        serde_json::from_str::<ListenerLogin>(r#"{"name":"staff","groups":["a"]}"#).unwrap_err();
    }

    #[test]
    fn health_is_compatible_with_earlier_versions() {
        let update = Message::Health { inflight: 0, id: Some(1), healthy: Some(false) };
        let json = r#"{"type":"health","inflight":0,"id":1,"healthy":false}"#;
        assert_eq!(serde_json::to_string(&update).unwrap(), json);
        let old = Message::Health { inflight: 3, id: None, healthy: None };
        assert_eq!(serde_json::from_str::<Message>(r#"{"type":"health","inflight":3}"#).unwrap(), old);
    }

    #[test]
    fn renewal_round_trips_and_hides_its_token() {
        let renew = Message::Renew { token: BearerToken("a.b.c".into()) };
        assert!(!format!("{renew:?}").contains("a.b.c"));
        let cases =
            [(renew, r#"{"type":"renew","token":"a.b.c"}"#), (Message::Renewed, r#"{"type":"renewed"}"#)];
        for (message, json) in cases {
            assert_eq!(serde_json::to_string(&message).unwrap(), json);
            assert_eq!(serde_json::from_str::<Message>(json).unwrap(), message);
        }
    }

    #[test]
    fn shutdown_messages_round_trip() {
        for (message, json) in
            [(Message::Leaving, r#"{"type":"leaving"}"#), (Message::Replaced, r#"{"type":"replaced"}"#)]
        {
            assert_eq!(serde_json::to_string(&message).unwrap(), json);
            assert_eq!(serde_json::from_str::<Message>(json).unwrap(), message);
        }
    }

    #[test]
    fn unknown_message_type_is_not_an_error() {
        let json = r#"{"type":"resize","by":[1,2],"more":{"x":1}}"#;
        assert_eq!(serde_json::from_str::<Message>(json).unwrap(), Message::Unknown);
    }
}
