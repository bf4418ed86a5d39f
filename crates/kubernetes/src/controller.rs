//! The loop from the watched objects to the agent's listeners.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::convert::Infallible;
use std::sync::{Arc, Once};
use std::time::Duration;

use futures_util::future::{FutureExt as _, LocalBoxFuture, select_all};
use http::StatusCode;
use k8s_openapi::api::core::v1::{ConfigMap, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::Ingress;
use kube::core::Request;
use kube::core::params::{Patch, PatchParams};
use kube::{Resource as _, ResourceExt as _};
use parking_lot::Mutex;
use piko_agent::Reconciler;
use piko_agent::config::KubernetesConfig;
use piko_agent::discovery::{Listing, Outcome, Source};
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::api::{Api, ApiError, MAX_OBJECT};
use crate::claims::{self, Claims};
use crate::plan::{Cluster, Health, Plan, alias, normal_host, plan};
use crate::report::Reporter;
use crate::watch::{Kind, Watch};

/// Changes within this time cause one reconciliation.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// The delay before the claims are written again after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);
const RECORD_FULL: &str = "the record of hosts and ports is full";

/// The reason why there is no client for the cluster.
#[derive(Debug, thiserror::Error)]
#[error("discovery.kubernetes: needs a service account's token in the pod, or a kubeconfig: {0}")]
#[non_exhaustive]
pub struct SetupError(String);

/// A Kubernetes cluster as a source of listeners.
#[non_exhaustive]
pub struct Kubernetes {
    api: Api,
    class: String,
    address: String,
    services: Vec<Watch<Service>>,
    ingresses: Vec<Watch<Ingress>>,
    slices: Vec<Watch<EndpointSlice>>,
    claims: Watch<ConfigMap>,
    /// The last record of claims, which stays in effect if it is deleted.
    record: Mutex<Option<Arc<ConfigMap>>>,
    /// The endpoints that nodes have named for hosts.
    aliases: Mutex<HashMap<String, String>>,
    slices_warning: Once,
    /// The plan that the reconciler has.
    applied: Mutex<Arc<Plan>>,
}

/// A plan before its claims are assigned.
struct Wanted {
    plan: Plan,
    record: Arc<ConfigMap>,
    can_record: bool,
    /// Why it may be stale.
    outage: Option<String>,
}

impl Kubernetes {
    /// Creates the source, without connecting. `default_address` is used if the configuration has no `address`.
    ///
    /// # Errors
    /// If there are no usable credentials.
    pub async fn new(config: &KubernetesConfig, default_address: &str) -> Result<Kubernetes, SetupError> {
        let mut cluster = kube::Config::infer().await.map_err(|error| SetupError(error.to_string()))?;
        // The client has no proxy support. The variables are for the tunnels, but a kubeconfig's `proxy-url` is an error.
        let variables = ["HTTPS_PROXY", "https_proxy"];
        let proxies = variables.map(|name| std::env::var(name).ok()?.parse::<http::Uri>().ok());
        if proxies.contains(&cluster.proxy_url) {
            cluster.proxy_url = None;
        }
        let client = kube::Client::try_from(cluster).map_err(|error| SetupError(error.to_string()))?;
        let address = if config.address.is_empty() { default_address } else { &config.address };
        Ok(Kubernetes {
            class: config.class.clone(),
            address: address.to_owned(),
            services: watches(&config.namespaces),
            ingresses: watches(&config.namespaces),
            claims: Watch::new(Some(client.default_namespace()), Some(&claims_name(&config.class))),
            slices: watches(&config.namespaces),
            record: Mutex::default(),
            aliases: Mutex::default(),
            slices_warning: Once::new(),
            applied: Mutex::default(),
            api: Api(client),
        })
    }

    /// Keeps the reconciler's listeners in line with the cluster, and reports their state to it.
    pub fn follow(self, reconciler: &Reconciler) -> LocalBoxFuture<'_, Infallible> {
        // Boxed, so that it is compiled only in this crate.
        Box::pin(async move {
            let api = &self.api;
            let changed = &Notify::new();
            let reporter = Reporter::new(api, &self.address, &self.services, &self.ingresses);
            let loops = [
                self.reconcile_on_changes(reconciler, changed).boxed_local(),
                reporter
                    .run(|| (self.applied.lock().clone(), self.outcomes(reconciler, changed)))
                    .boxed_local(),
                self.watch(changed).boxed_local(),
            ];
            select_all(loops).await.0
        })
    }

    /// Reads the cluster once, and changes nothing.
    ///
    /// # Errors
    /// If the API server cannot be read.
    pub fn list(&self) -> LocalBoxFuture<'_, Result<Listing, String>> {
        // Boxed, so that it is compiled only in this crate.
        Box::pin(async move {
            let changed = &Notify::new();
            let first = async {
                loop {
                    changed.notified().await;
                    if let Some(Wanted { mut plan, record, .. }) = self.wanted()? {
                        Claims::read(&record).assign(&mut plan, claims::MAX_SIZE, RECORD_FULL);
                        return Ok(plan.listing());
                    }
                }
            };
            select_all([first.boxed_local(), self.watch(changed).map(|never| match never {}).boxed_local()])
                .await
                .0
        })
    }

    async fn watch(&self, changed: &Notify) -> Infallible {
        let mut loops = vec![self.claims.run(&self.api, changed).boxed_local()];
        loops.extend(self.services.iter().map(|watch| watch.run(&self.api, changed).boxed_local()));
        loops.extend(self.ingresses.iter().map(|watch| watch.run(&self.api, changed).boxed_local()));
        loops.extend(self.slices.iter().map(|watch| watch.run(&self.api, changed).boxed_local()));
        select_all(loops).await.0
    }

    /// A listener whose refusal names the endpoint for its host is pending, and is planned again.
    fn outcomes(&self, reconciler: &Reconciler, changed: &Notify) -> Vec<Outcome> {
        let mut outcomes = reconciler.outcomes(Source::Kubernetes);
        for outcome in &mut outcomes {
            let Outcome::NeedsEndpoint { host, endpoint, reason } = &*outcome else { continue };
            if self.aliases.lock().insert(host.clone(), endpoint.clone()).is_none() {
                *outcome = Outcome::Pending;
                changed.notify_one();
            } else {
                *outcome = Outcome::Refused(reason.clone());
            }
        }
        outcomes
    }

    /// The watched objects, and why some may be stale. `None` until every first list has succeeded or failed.
    fn cluster(&self) -> Option<(Cluster, Option<String>)> {
        let mut cluster = Cluster { class: self.class.clone(), ..Cluster::default() };
        let mut outage = None;
        for ((services, ingresses), slices) in self.services.iter().zip(&self.ingresses).zip(&self.slices) {
            let namespace = &services.namespace;
            let services = services.snapshot()?;
            let ingresses = ingresses.snapshot()?;
            let slices = slices.snapshot()?;
            let (health, error) = (services.health, services.error).max((ingresses.health, ingresses.error));
            if health >= Health::Unread {
                cluster.unreadable.insert(namespace.clone(), error.clone().unwrap_or_default());
            }
            if health == Health::Current && slices.health == Health::Denied {
                self.slices_warning.call_once(|| {
                    warn!(
                        error = slices.error.as_deref(),
                        "discovery: using cluster IPs; let the agent list and watch EndpointSlices"
                    );
                });
            }
            if health != Health::Denied {
                outage = outage.or(error);
            }
            // Half a namespace would get Events and lose its addresses, although other replicas serve it.
            if health == Health::Unread {
                continue;
            }
            cluster.is_stale |= health == Health::Stale;
            cluster.services.extend(services.objects);
            cluster.ingresses.extend(ingresses.objects);
            cluster.slice_health.insert(namespace.clone(), slices.health);
            for slice in slices.objects {
                let service = slice.labels().get("kubernetes.io/service-name").cloned().unwrap_or_default();
                cluster
                    .slices
                    .entry((slice.namespace().unwrap_or_default(), service))
                    .or_default()
                    .push(slice);
            }
        }
        Some((cluster, outage))
    }

    /// Fails only while there is nothing to serve or to close.
    fn wanted(&self) -> Result<Option<Wanted>, String> {
        let Some((mut cluster, outage)) = self.cluster() else { return Ok(None) };
        let Some(mut maps) = self.claims.snapshot() else { return Ok(None) };
        let mut last = self.record.lock();
        let all_unreadable = if cluster.unreadable.len() == self.services.len() {
            cluster.unreadable.values().next().cloned()
        } else {
            None
        };
        if let (Some(error), None) = (&all_unreadable, &*last) {
            return Err(error.clone());
        }
        let record_error = maps.error.or_else(|| {
            let name = claims_name(&self.class);
            let namespace = self.api.0.default_namespace();
            let command = format!("kubectl create configmap {name} --namespace {namespace}");
            maps.objects.is_empty().then(|| format!("the record of claims is missing; run `{command}`"))
        });
        *last = maps.objects.pop().or(last.take());
        let record = last.clone().ok_or_else(|| record_error.clone().unwrap_or_default())?;
        let mut aliases = self.aliases.lock();
        cluster.decisions = Claims::read(&record).1;
        cluster.decisions.extend(aliases.iter().map(|(host, endpoint)| alias(host, endpoint)));
        let plan = plan(cluster);
        let hosts = plan.listeners.iter().flat_map(|listener| &listener.found.config.hosts);
        let hosts: HashSet<_> = hosts.map(|host| normal_host(host)).collect();
        aliases.retain(|host, _| hosts.contains(host));
        Ok(Some(Wanted {
            plan,
            record,
            can_record: record_error.is_none(),
            outage: outage.or(record_error).or(all_unreadable),
        }))
    }

    async fn reconcile_on_changes(&self, reconciler: &Reconciler, changed: &Notify) -> Infallible {
        let mut wait = Duration::MAX;
        loop {
            let _ = timeout(wait, changed.notified()).await;
            sleep(DEBOUNCE).await;
            wait = self.reconcile(reconciler).await.unwrap_or_else(|error| {
                reconciler.unreachable(Source::Kubernetes, &error);
                Duration::MAX
            });
        }
    }

    /// Returns the time after which to try again, if nothing changes.
    async fn reconcile(&self, reconciler: &Reconciler) -> Result<Duration, String> {
        let Some(Wanted { plan: wanted, record, can_record, outage }) = self.wanted()? else {
            return Ok(Duration::MAX);
        };
        let held = Claims::read(&record);
        let mut granted = wanted.clone();
        let mut wait = Duration::MAX;
        let next = held.assign(&mut granted, claims::MAX_SIZE, RECORD_FULL);
        if next != held {
            let unreadable = ApiError::Other("the record cannot be read".into());
            let recorded = if can_record { self.record(&record, &next).await } else { Err(unreadable) };
            match recorded {
                Ok(IgnoredAny) => {}
                // Another replica was first, and the watch will bring its version.
                Err(error) if error.is(StatusCode::CONFLICT) => return Ok(RETRY_DELAY),
                // Removals and new guards must apply all the same.
                Err(error) => {
                    warn!(%error, "discovery: failed to record claims");
                    granted = wanted;
                    wait = RETRY_DELAY;
                    held.assign(&mut granted, 0, "the agent failed to record the host or port; see its log");
                }
            }
        }
        let mut listing = granted.listing();
        listing.outage = outage;
        reconciler.update(Source::Kubernetes, listing);
        *self.applied.lock() = Arc::new(granted);
        Ok(wait)
    }

    async fn record(&self, map: &ConfigMap, claims: &Claims) -> Result<IgnoredAny, ApiError> {
        let patch =
            json!({"metadata": {"resourceVersion": map.metadata.resource_version}, "data": claims.to_data()});
        let request = Request::new(ConfigMap::url_path(&(), map.metadata.namespace.as_deref()));
        let request = request.patch(&claims_name(&self.class), &PatchParams::default(), &Patch::Merge(patch));
        self.api.call(request, MAX_OBJECT).await
    }
}

fn claims_name(class: &str) -> String {
    format!("{class}-claims")
}

fn watches<K: Kind>(namespaces: &[String]) -> Vec<Watch<K>> {
    let distinct: BTreeSet<_> = namespaces.iter().collect();
    if distinct.is_empty() {
        return vec![Watch::new(None, None)];
    }
    distinct.into_iter().map(|namespace| Watch::new(Some(namespace), None)).collect()
}
