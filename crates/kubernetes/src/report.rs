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
use crate::plan::{Object, ObjectKind, Plan, digest};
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

pub(crate) struct Reporter<'a> {
    api: &'a Api,
    address: &'a str,
    services: &'a [Watch<Service>],
    ingresses: &'a [Watch<Ingress>],
    /// The status that each object should have, by UID.
    statuses: HashMap<String, (Object, Value)>,
    /// When each recent write may be repeated, by the UID of a status or the name of an Event.
    recent: HashMap<String, Instant>,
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
        listener
            .objects
            .iter()
            .for_each(|index| listeners[*index].push((listener.found.config.udp, outcome)));
    }
    plan.objects.iter().zip(listeners).map(|(object, own)| report(object, &own, address)).collect()
}

/// `listeners` has the outcome of each, and whether it is UDP.
fn report(object: &Object, listeners: &[(bool, &Outcome)], address: &str) -> Report {
    let mut warnings: BTreeSet<_> = object.problems.iter().cloned().collect();
    let (mut is_published, mut is_pending, mut ports) = (false, false, Vec::new());
    for (udp, outcome) in listeners {
        match outcome {
            Outcome::Published(public) => {
                is_published = true;
                let port = public
                    .address
                    .as_ref()
                    .and_then(|address| address.rsplit(':').next()?.parse::<u16>().ok());
                ports.extend(
                    port.map(|port| json!({"port": port, "protocol": if *udp { "UDP" } else { "TCP" }})),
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

impl<'a> Reporter<'a> {
    pub(crate) fn new(
        api: &'a Api,
        address: &'a str,
        services: &'a [Watch<Service>],
        ingresses: &'a [Watch<Ingress>],
    ) -> Reporter<'a> {
        Reporter { api, address, services, ingresses, statuses: HashMap::new(), recent: HashMap::new() }
    }

    /// `current` returns the applied plan, and the outcomes of its listeners.
    pub(crate) async fn run(mut self, current: impl Fn() -> (Arc<Plan>, Vec<Outcome>)) -> Infallible {
        loop {
            sleep(INTERVAL).await;
            let now = Instant::now();
            self.recent.retain(|_, until| *until > now);
            let (plan, outcomes) = current();
            let mut writes = self.writes(&plan, &outcomes).into_iter().peekable();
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
        for (object, report) in plan.objects.iter().zip(reports(plan, outcomes, self.address)) {
            writes.extend(
                report.warnings.iter().take(MAX_EVENTS).filter_map(|reason| self.event(object, reason)),
            );
            let Some(status) = report.status else { continue };
            if self.statuses.get(&object.uid).is_none_or(|(_, last)| *last != status) {
                self.recent.remove(&object.uid);
                self.statuses.insert(object.uid.clone(), (object.clone(), status.clone()));
            }
            writes.extend(self.status(object, &status, |actual| *actual != status));
        }
        // An Ingress that has moved to another class loses our address, but not that of its new controller.
        let uids: HashSet<_> = plan.objects.iter().map(|object| &object.uid).collect();
        let left: Vec<_> = self.statuses.extract_if(|uid, _| !uids.contains(uid)).collect();
        for (_, (object, ours)) in left {
            self.recent.remove(&object.uid);
            writes.extend(self.status(&object, &Value::Null, |actual| *actual == ours));
        }
        writes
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

    fn event(&self, object: &Object, reason: &str) -> Option<Write> {
        let Object { kind, namespace, name, uid, .. } = object;
        let message = Problem::new(name, reason).reason;
        // The name is the same in every replica, so that only one creates the Event.
        let key = format!("piko.{}", digest(&format!("{uid} {message}")));
        if self.recent.contains_key(&key) {
            return None;
        }
        let version =
            if *kind == ObjectKind::Service { Service::api_version(&()) } else { Ingress::api_version(&()) };
        let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        let event = json!({
            "metadata": {"name": key},
            "involvedObject": {
                "apiVersion": version, "kind": format!("{kind:?}"), "namespace": namespace, "name": name, "uid": uid,
            },
            "type": "Warning", "reason": "NotPublished", "message": message, "source": {"component": "piko-agent"},
            "firstTimestamp": now, "lastTimestamp": now, "count": 1,
        });
        let request = Request::new(Event::url_path(&(), Some(namespace)));
        let request = request.create(&PostParams::default(), event.to_string().into_bytes());
        Some(Write { key, request, repeat_after: EVENT_DELAY })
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
