//! Listeners that are added and removed while a tunnel is open, with scripted responses of the node.

use piko_tunnel::control::{INVALID_POLICY, Message, NOT_PERMITTED};
use tokio::sync::watch;
use tokio::time::Instant;

use super::{factory, services};
use crate::config::{AgentConfig, ListenerConfig, Protocol};
use crate::reconcile::Reconciler;
use crate::registry::{Registry, Status};
use crate::tunnel::registrations::Registrations;

fn tunnel(registry: &Registry) -> Registrations {
    Registrations::new("node".parse().unwrap(), registry.follow())
}

/// Adds a listener with a policy.
fn add(registry: &Registry) -> (u64, watch::Receiver<Status>) {
    let listener = ListenerConfig::new("e", "8000", Protocol::Http);
    let listeners = vec![ListenerConfig { allow_ips: vec!["192.0.2.0/24".into()], ..listener }];
    registry.add(services(&AgentConfig { listeners, ..AgentConfig::default() }).remove(0)).unwrap()
}

fn listening(id: u64, policy_enforced: bool) -> Message {
    let message = serde_json::json!({"type": "listening", "id": id, "policy_enforced": policy_enforced});
    serde_json::from_value(message).unwrap()
}

fn refusal(status: &watch::Receiver<Status>) -> String {
    status.borrow().first_response.clone().unwrap().unwrap_err().0
}

#[tokio::test]
async fn each_node_must_confirm_the_policy_before_its_streams_are_served() {
    let registry = Registry::default();
    let mut new = tunnel(&registry);
    let mut old = tunnel(&registry);
    let (id, status) = add(&registry);
    for tunnel in [&mut new, &mut old] {
        assert!(matches!(tunnel.updates().await[..], [Message::Listen { .. }]));
        assert!(tunnel.services.get("e", || None, Instant::now).is_none());
    }
    assert!(old.on_message(listening(id, false)).unwrap().is_none());
    assert_eq!(old.updates().await, [Message::Unlisten { id }]);
    assert_eq!(refusal(&status), INVALID_POLICY);

    assert!(new.on_message(listening(id, true)).unwrap().is_some());
    assert!(
        new.services.get("e", || None, Instant::now).is_some()
            && old.services.get("e", || None, Instant::now).is_none()
    );
}

#[tokio::test]
async fn a_confirmation_does_not_carry_over_to_the_next_listener_on_the_endpoint() {
    let registry = Registry::default();
    let mut tunnel = tunnel(&registry);
    let (first, _) = add(&registry);
    tunnel.updates().await;
    assert!(registry.remove(first));
    let (second, status) = add(&registry);
    let updates = tunnel.updates().await;
    assert!(matches!(updates[..], [Message::Unlisten { id }, Message::Listen { .. }] if id == first));

    assert!(tunnel.on_message(listening(first, true)).unwrap().is_none());
    assert!(
        tunnel.services.get("e", || None, Instant::now).is_none() && status.borrow().first_response.is_none()
    );
    tunnel.on_message(listening(second, true)).unwrap();
    assert!(tunnel.services.get("e", || None, Instant::now).is_some());
    // Takes effect before the tunnel has seen the change.
    registry.remove(second);
    assert!(tunnel.services.get("e", || None, Instant::now).is_none());
}

#[tokio::test(start_paused = true)]
async fn a_refusal_after_a_reconnect_keeps_the_tunnel_and_is_retried() {
    let registry = Registry::default();
    let (id, status) = add(&registry);
    let mut listeners = registry.follow();
    listeners.update();
    let mut tunnel = Registrations::new("node".parse().unwrap(), listeners);
    let listen = tunnel.start();
    let refused = Message::Refused { id, code: NOT_PERMITTED.into(), message: "no".into() };
    assert!(tunnel.on_message(refused).unwrap().is_none());
    assert!(tunnel.all_refused().is_none());
    assert_eq!(status.borrow().public.refused.as_deref(), Some("no"));

    assert_eq!(tunnel.updates().await, listen);
    tunnel.on_message(listening(id, true)).unwrap();
    assert_eq!(status.borrow().public.refused, None);
}

/// Otherwise a client that only the old policy admits could reach the new service, or the other way round.
#[tokio::test(start_paused = true)]
async fn a_stream_reaches_the_listener_whose_policy_it_has_passed() {
    let registry = Registry::default();
    let reconciler = Reconciler::new(registry.clone(), factory(), &AgentConfig::default(), Vec::new());
    let mut tunnel = tunnel(&registry);
    let reload = |port: &str, allow_ips: &[&str]| {
        let allow_ips = allow_ips.iter().map(|ip| ip.to_string()).collect();
        let listeners = vec![ListenerConfig { allow_ips, ..ListenerConfig::new("e", port, Protocol::Tcp) }];
        reconciler.reload(&AgentConfig { listeners, ..AgentConfig::default() }).unwrap()
    };
    let services = tunnel.services.clone();
    let start = Instant::now();
    let reached =
        |tag| services.get("e", || tag, || start).map(|service| service.addr.replace("tcp://localhost:", ""));
    reload("1", &[]);
    tunnel.updates().await;
    tunnel.on_message(listening(0, false)).unwrap();

    assert_eq!(reload("2", &["192.0.2.0/24"]).changed.len(), 1);
    assert!(matches!(
        tunnel.updates().await[..],
        [Message::Listen { id: 1, .. }, Message::Unlisten { id: 0 }]
    ));
    assert_eq!([None, Some(1)].map(reached), [Some("1".into()), Some("2".into())]);
    let after_outage = || start + std::time::Duration::from_secs(2);
    assert!(services.get("e", || None, after_outage).is_none());
    reload("3", &["192.0.2.0/24"]);
    tunnel.updates().await;
    tunnel.on_message(listening(2, true)).unwrap();
    assert_eq!([Some(1), Some(2)].map(reached), [Some("3".into()), Some("3".into())]);

    // A node cannot keep a replaced listener alive, even if the tunnel no longer follows the registry.
    tokio::time::advance(2 * crate::service::MAX_OVERLAP).await;
    assert_eq!(reached(None), Some("3".into()));
    assert_eq!(reload("3", &["192.0.2.0/24"]), Default::default());
}
