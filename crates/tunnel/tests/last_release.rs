//! Control stream compatibility with the last release, in both directions.
//!
//! The lines are from 0.2.0. Update them only at a release; docs/guides/upgrades.md states the guarantee.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use piko_tunnel::control::Message;
use piko_wire::Protocol;

#[test]
fn messages_of_the_last_release_round_trip() {
    let listen = |id, name: &str, protocol| Message::Listen {
        id,
        endpoint: name.parse().unwrap(),
        protocol,
        policy: None,
        priority: 0,
        hosts: Vec::new(),
        port: None,
        previous_port: None,
        udp: false,
    };
    let listening = |url| Message::Listening {
        id: 1,
        url,
        proxy: None,
        policy_enforced: false,
        priority: 0,
        hosts: Vec::new(),
        port: None,
        address: None,
    };
    let cases = [
        (
            r#"{"type":"listen","id":1,"endpoint":"my-endpoint","protocol":"http"}"#,
            listen(1, "my-endpoint", Protocol::Http),
        ),
        (r#"{"type":"listen","id":2,"endpoint":"*.s3","protocol":"tcp"}"#, listen(2, "*.s3", Protocol::Tcp)),
        (
            r#"{"type":"listening","id":1,"url":"https://my-endpoint.example.com"}"#,
            listening(Some("https://my-endpoint.example.com".into())),
        ),
        (r#"{"type":"listening","id":1}"#, listening(None)),
        (
            r#"{"type":"refused","id":1,"code":"endpoint_not_permitted","message":"no"}"#,
            Message::Refused { id: 1, code: "endpoint_not_permitted".into(), message: "no".into() },
        ),
        (r#"{"type":"unlisten","id":1}"#, Message::Unlisten { id: 1 }),
        (
            r#"{"type":"health","inflight":0,"id":1,"healthy":false}"#,
            Message::Health { inflight: 0, id: Some(1), healthy: Some(false) },
        ),
        (r#"{"type":"drain","grace_ms":60000}"#, Message::Drain { grace_ms: 60_000 }),
    ];
    for (line, message) in cases {
        assert_eq!(serde_json::from_str::<Message>(line).unwrap(), message, "parses to the same message");
        assert_eq!(serde_json::to_string(&message).unwrap(), line, "serializes to the same line");
    }
}
