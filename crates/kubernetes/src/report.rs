//! The state of listeners as `status.loadBalancer` and as Events.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use http::StatusCode;
use k8s_openapi::api::core::v1::{Event, Service};
use k8s_openapi::api::networking::v1::Ingress;
use kube::Resource as _;
use kube::core::Request;
use kube::core::params::{Patch, PatchParams, PostParams};
use piko_agent::discovery::{Outcome, Problem};
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::api::{Api, Built, MAX_OBJECT};
use crate::plan::{Object, ObjectKind, Plan, Planned, digest};
use crate::watch::Watch;

/// The time between comparisons of the wanted state with the cluster's.
const INTERVAL: Duration = Duration::from_millis(250);
/// Maximum requests in flight.
const CONCURRENCY: usize = 16;
/// Maximum Events for one object at a time.
const MAX_EVENTS: usize = 5;
/// The delay before a failed write is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The delay before a status is written again. It slows two replicas that get different responses from their nodes.
const STATUS_DELAY: Duration = Duration::from_secs(30);
/// The delay before an Event is created again. Events expire, by default after an hour.
const EVENT_DELAY: Duration = Duration::from_secs(600);
/// The same for `Published`, which the status shows too.
const PUBLISHED_DELAY: Duration = Duration::from_secs(24 * 3600);
/// How long the nodes may take before an object gets the Event `Pending`.
const PENDING_AFTER: Duration = Duration::from_secs(5);

pub(crate) struct Reporter<'a> {
    api: &'a Api,
    address: &'a str,
    services: &'a [Watch<Service>],
    ingresses: &'a [Watch<Ingress>],
    /// The status that each object should have, by UID.
    statuses: HashMap<String, (Object, Value)>,
    /// When each recent write may be repeated, by the UID of a status or the name of an Event.
    recent: HashMap<String, Instant>,
    /// By UID.
    states: HashMap<String, State>,
}

/// The reasons and messages of an object's Events.
struct State {
    events: Vec<(&'static str, String)>,
    pending_since: Option<Instant>,
    /// Makes new Events for a state that returns. Empty for the first, so that a restart repeats none.
    changed_at: String,
}

/// What to report about one object.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Report {
    /// The value of `status.loadBalancer.ingress`, or `None` until the nodes have responded.
    pub(crate) status: Option<Value>,
    pub(crate) warnings: BTreeSet<String>,
}

struct Write {
    key: String,
    request: Built,
    repeat_after: Duration,
}

/// The report for each object of a plan. `outcomes` are those of its listeners.
pub(crate) fn reports(plan: &Plan, outcomes: &[Outcome], address: &str) -> Vec<Report> {
    let mut listeners = vec![Vec::new(); plan.objects.len()];
    for (listener, outcome) in plan.listeners.iter().zip(outcomes) {
        for index in &listener.objects {
            listeners[*index].push((listener, outcome));
        }
    }
    plan.objects.iter().zip(listeners).map(|(object, own)| report(object, &own, address)).collect()
}

fn report(object: &Object, listeners: &[(&Planned, &Outcome)], address: &str) -> Report {
    let mut warnings: BTreeSet<_> = object.problems.iter().cloned().collect();
    let mut is_published = false;
    let mut is_pending = false;
    let mut ports = Vec::new();
    for (listener, outcome) in listeners {
        match outcome {
            Outcome::Published(public) => {
                is_published |= listener.has_address;
                let port = public
                    .address
                    .as_ref()
                    .and_then(|address| address.rsplit(':').next()?.parse::<u16>().ok());
                ports.extend(
                    port.map(|port| json!({"port": port, "protocol": if listener.found.config.udp { "UDP" } else { "TCP" }})),
                );
            }
            Outcome::Refused(reason) => drop(warnings.insert(reason.clone())),
            _ => is_pending = true,
        }
    }
    let mut entry = match (address.parse::<IpAddr>(), object.kind) {
        // Without `ipMode`, kube-proxy would capture the cluster's own traffic to the nodes, including the tunnels.
        (Ok(ip), ObjectKind::Service) => json!({"ip": ip, "ipMode": "Proxy"}),
        (Ok(ip), ObjectKind::Ingress) => json!({"ip": ip}),
        (Err(_), _) => json!({"hostname": address}),
    };
    if !ports.is_empty() {
        entry["ports"] = ports.into();
    }
    Report {
        status: (!is_pending).then(|| if is_published { json!([entry]) } else { Value::Null }),
        warnings,
    }
}

fn now() -> String {
    humantime::format_rfc3339_seconds(SystemTime::now()).to_string()
}

impl<'a> Reporter<'a> {
    pub(crate) fn new(
        api: &'a Api,
        address: &'a str,
        services: &'a [Watch<Service>],
        ingresses: &'a [Watch<Ingress>],
    ) -> Reporter<'a> {
        Reporter {
            api,
            address,
            services,
            ingresses,
            statuses: HashMap::new(),
            recent: HashMap::new(),
            states: HashMap::new(),
        }
    }

    /// `current` returns the applied plan, and the outcomes of its listeners.
    pub(crate) async fn run(mut self, current: impl Fn() -> (Arc<Plan>, Vec<Outcome>)) -> Infallible {
        loop {
            sleep(INTERVAL).await;
            let now = Instant::now();
            self.recent.retain(|_, until| *until > now);
            let (plan, outcomes) = current();
            let mut writes = self.writes(&plan, &outcomes).into_iter().peekable();
            let now = Instant::now();
            // What is left after that time may be out of date, and is computed again.
            while writes.peek().is_some() && now.elapsed() < 8 * INTERVAL {
                if let Err(error) = self.send(writes.by_ref().take(CONCURRENCY)).await {
                    warn!(error, "discovery: failed to write a status or an event");
                    // Slows down during an outage. One namespace's failures must not stop the others' writes.
                    sleep(INTERVAL).await;
                }
            }
        }
    }

    fn writes(&mut self, plan: &Plan, outcomes: &[Outcome]) -> Vec<Write> {
        let mut writes = Vec::new();
        let mut events = Vec::<Write>::new();
        for (object, report) in plan.objects.iter().zip(reports(plan, outcomes, self.address)) {
            // Behind a backlog, they would only be computed again.
            if writes.len() < CONCURRENCY {
                events.extend(self.events(object, &report));
            }
            let Some(status) = report.status else { continue };
            if self.statuses.get(&object.uid).is_none_or(|(_, last)| *last != status) {
                self.recent.remove(&object.uid);
                self.statuses.insert(object.uid.clone(), (object.clone(), status.clone()));
            }
            writes.extend(self.status(object, &status, |actual| *actual != status));
        }
        // An Ingress that has moved to another class loses our address, but not that of its new controller.
        let uids: HashSet<_> = plan.objects.iter().map(|object| &object.uid).collect();
        self.states.retain(|uid, _| uids.contains(uid));
        let left: Vec<_> = self.statuses.extract_if(|uid, _| !uids.contains(uid)).collect();
        for (_, (object, ours)) in left {
            self.recent.remove(&object.uid);
            writes.extend(self.status(&object, &Value::Null, |actual| *actual == ours));
        }
        // A status matters more than an Event, and a warning more than `Published`.
        events.sort_by_key(|event| event.repeat_after);
        writes.extend(events);
        writes
    }

    fn events(&mut self, object: &Object, report: &Report) -> Vec<Write> {
        let mut events: Vec<_> =
            report.warnings.iter().take(MAX_EVENTS).map(|text| ("NotPublished", text.clone())).collect();
        events
            .extend(BTreeSet::from_iter(&object.notes).into_iter().map(|text| ("Unsupported", text.clone())));
        match &report.status {
            None => events.push(("Pending", "no node has responded; see the agent's log".to_owned())),
            Some(Value::Array(_)) if report.warnings.is_empty() => {
                events.push(("Published", format!("served at {}", self.address)));
            }
            Some(_) => {}
        }
        let new = || State { events: Vec::new(), pending_since: None, changed_at: String::new() };
        let state = self.states.entry(object.uid.clone()).or_insert_with(new);
        state.pending_since =
            report.status.is_none().then(|| state.pending_since.unwrap_or_else(Instant::now));
        if state.pending_since.is_some_and(|since| since.elapsed() < PENDING_AFTER) {
            return Vec::new();
        }
        if state.events != events {
            if !state.events.is_empty() {
                state.changed_at = now();
            }
            state.events = events;
        }
        let state = &self.states[&object.uid];
        state
            .events
            .iter()
            .filter_map(|(reason, text)| self.event(object, reason, text, &state.changed_at))
            .collect()
    }

    fn status(&self, object: &Object, wanted: &Value, is_due: impl Fn(&Value) -> bool) -> Option<Write> {
        let Object { namespace, name, uid, .. } = object;
        let (mut actual, actual_uid, path) = match object.kind {
            ObjectKind::Service => {
                let service = self.services.iter().find_map(|watch| watch.get(namespace, name))?;
                (json!(service.status), service.metadata.uid.clone(), Service::url_path(&(), Some(namespace)))
            }
            ObjectKind::Ingress => {
                let ingress = self.ingresses.iter().find_map(|watch| watch.get(namespace, name))?;
                (json!(ingress.status), ingress.metadata.uid.clone(), Ingress::url_path(&(), Some(namespace)))
            }
        };
        if actual_uid.as_ref() != Some(uid) || !is_due(&actual["loadBalancer"]["ingress"].take()) {
            return None;
        }
        let patch =
            Patch::Merge(json!({"metadata": {"uid": uid}, "status": {"loadBalancer": {"ingress": wanted}}}));
        (!self.recent.contains_key(uid)).then(|| Write {
            key: uid.clone(),
            request: Request::new(path).patch_subresource("status", name, &PatchParams::default(), &patch),
            repeat_after: STATUS_DELAY,
        })
    }

    fn event(&self, object: &Object, reason: &str, text: &str, changed_at: &str) -> Option<Write> {
        let Object { kind, namespace, name, uid, .. } = object;
        let message = Problem::new(name, text).reason;
        // The name is the same in every replica, so that only one creates the Event.
        let key = format!("piko.{}", digest(&format!("{uid} {message}{changed_at}")));
        if self.recent.contains_key(&key) {
            return None;
        }
        let version =
            if *kind == ObjectKind::Service { Service::api_version(&()) } else { Ingress::api_version(&()) };
        let now = now();
        let (severity, repeat_after) =
            if reason == "Published" { ("Normal", PUBLISHED_DELAY) } else { ("Warning", EVENT_DELAY) };
        let event = json!({
            "metadata": {"name": key},
            "involvedObject": {
                "apiVersion": version, "kind": format!("{kind:?}"), "namespace": namespace, "name": name, "uid": uid,
            },
            "type": severity, "reason": reason, "message": message, "source": {"component": "piko-agent"},
            "firstTimestamp": now, "lastTimestamp": now, "count": 1,
        });
        let request = Request::new(Event::url_path(&(), Some(namespace)));
        let request = request.create(&PostParams::default(), event.to_string().into_bytes());
        Some(Write { key, request, repeat_after })
    }

    /// Returns the last error, if there is one.
    async fn send(&mut self, writes: impl Iterator<Item = Write>) -> Result<(), String> {
        let api = self.api;
        let calls = writes.map(|Write { key, request, repeat_after }| async move {
            (key, repeat_after, api.call::<IgnoredAny>(request, MAX_OBJECT).await)
        });
        let mut failure = Ok(());
        for (key, repeat_after, result) in join_all(calls).await {
            let delay = match result {
                // Otherwise the Event exists, or the object is gone.
                Err(error) if !error.is(StatusCode::CONFLICT) && !error.is(StatusCode::NOT_FOUND) => {
                    failure = Err(error.to_string());
                    RETRY_DELAY
                }
                _ => repeat_after,
            };
            self.recent.insert(key, Instant::now() + delay);
        }
        failure
    }
}
