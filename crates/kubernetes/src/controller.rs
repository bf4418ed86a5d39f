//! The loop from the watched objects to the agent's listeners.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{FutureExt as _, select_all};
use http::StatusCode;
use k8s_openapi::api::core::v1::{ConfigMap, Service};
use k8s_openapi::api::networking::v1::Ingress;
use kube::Resource as _;
use kube::core::Request;
use kube::core::params::{Patch, PatchParams};
use parking_lot::Mutex;
use piko_agent::Reconciler;
use piko_agent::config::KubernetesConfig;
use piko_agent::discovery::Source;
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::api::{Api, ApiError, MAX_OBJECT};
use crate::claims::{self, Claims};
use crate::plan::{Plan, plan};
use crate::report::Reporter;
use crate::watch::{Kind, Watch};

/// Changes within this time cause one reconciliation.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// The delay before the claims are written again after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);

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
    claims: Watch<ConfigMap>,
    /// The plan that the reconciler has.
    applied: Mutex<Arc<Plan>>,
}

impl Kubernetes {
    /// Creates the source, without connecting. `default_address` is used if the configuration has no `address`.
    ///
    /// # Errors
    /// If there are no usable credentials.
    pub async fn new(config: &KubernetesConfig, default_address: &str) -> Result<Kubernetes, SetupError> {
        let client = kube::Client::try_default().await.map_err(|error| SetupError(error.to_string()))?;
        let address = if config.address.is_empty() { default_address } else { &config.address };
        Ok(Kubernetes {
            class: config.class.clone(),
            address: address.to_owned(),
            services: watches(&config.namespaces),
            ingresses: watches(&config.namespaces),
            claims: Watch::new(Some(client.default_namespace()), Some(&claims_name(&config.class))),
            applied: Mutex::default(),
            api: Api(client),
        })
    }

    /// Keeps the reconciler's listeners in line with the cluster, and reports their state to it.
    pub async fn follow(self, reconciler: &Reconciler) -> Infallible {
        let (api, changed) = (&self.api, &Notify::new());
        let reporter = Reporter::new(api, &self.address, &self.services, &self.ingresses);
        let mut loops = vec![
            self.reconcile_on_changes(reconciler, changed).boxed_local(),
            reporter
                .run(|| (self.applied.lock().clone(), reconciler.outcomes(Source::Kubernetes)))
                .boxed_local(),
            self.claims.run(api, changed).boxed_local(),
        ];
        loops.extend(self.services.iter().map(|watch| watch.run(api, changed).boxed_local()));
        loops.extend(self.ingresses.iter().map(|watch| watch.run(api, changed).boxed_local()));
        select_all(loops).await.0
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
        let (Some(services), Some(ingresses), Some(maps)) =
            (all(&self.services)?, all(&self.ingresses)?, self.claims.all()?)
        else {
            return Ok(Duration::MAX);
        };
        let map = maps.first().ok_or_else(|| {
            let (name, namespace) = (claims_name(&self.class), self.api.0.default_namespace());
            format!("the record of claims is missing; run `kubectl create configmap {name} --namespace {namespace}`")
        })?;
        let (held, wanted) = (Claims::read(map), plan(&self.class, services, ingresses));
        let (mut granted, mut wait) = (wanted.clone(), Duration::MAX);
        let next = held.assign(&mut granted, claims::MAX_SIZE, "the record of hosts and ports is full");
        if next != held {
            match self.record(map, &next).await {
                Ok(IgnoredAny) => {}
                // Another replica was first, and the watch will bring its version.
                Err(error) if error.is(StatusCode::CONFLICT) => return Ok(RETRY_DELAY),
                // Removals and new guards must apply all the same.
                Err(error) => {
                    warn!(%error, "discovery: failed to record claims");
                    (granted, wait) = (wanted, RETRY_DELAY);
                    held.assign(&mut granted, 0, "the agent failed to record the host or port; see its log");
                }
            }
        }
        reconciler.update(Source::Kubernetes, granted.listing());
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
    let distinct: std::collections::BTreeSet<_> = namespaces.iter().collect();
    if distinct.is_empty() {
        return vec![Watch::new(None, None)];
    }
    distinct.into_iter().map(|namespace| Watch::new(Some(namespace), None)).collect()
}

/// The objects of all watches: see [`Watch::all`].
fn all<K: Kind>(watches: &[Watch<K>]) -> Result<Option<Vec<Arc<K>>>, String> {
    let lists: Option<Vec<_>> = watches.iter().map(Watch::all).collect::<Result<_, _>>()?;
    Ok(lists.map(|lists| lists.concat()))
}
