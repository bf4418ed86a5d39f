//! One loaded version of a plugin, and the handling of its failures.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use piko_units::{fold_name, spellings};
use smol_str::SmolStr;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::warn;
use wasmtime::component::{ComponentNamedList, Lift, Lower, TypedFunc};
use wildmatch::WildMatch;

use crate::call::failure::{Failed, PluginError};
use crate::call::subject::Subject;
use crate::config::{OnError, PluginConfig};
use crate::contract::bindings::api::types::Response;
use crate::contract::head::RequestHead;
use crate::contract::hooks::{Hook, Hooks};
use crate::contract::overlay::LocalResponse;
use crate::instances::exports::{Export, Exports};
use crate::instances::instance::{Factory, Instance};
use crate::instances::pool::Pool;
use crate::isolation::fairness::Client;
use crate::load::cache::Cache;
use crate::load::component::{self, CompiledPlugin, Contract, LoadError};
use crate::load::engine::Runtime;
use crate::load::identity_headers::ReservedHeaders;
use crate::load::source;
use crate::node::shared::{Cause, Shared};

/// A plugin loaded from one file with one configuration.
pub(crate) struct Version {
    pub(crate) config: PluginConfig,
    pub(crate) shared: Arc<Shared>,
    /// The instances, or `None` while the plugin loads in the background. Calls fail until then.
    pub(crate) pool: Option<Arc<Pool>>,
    pub(crate) hooks: Hooks,
    pub(crate) contract: Contract,
    /// Whether the plugin imports `retry`, and has a hook that may call it.
    pub(crate) may_retry: bool,
    /// The headers that no client may send to a service where `any_of` names the plugin, beyond its `copy_headers`.
    pub(crate) reserved_headers: ReservedHeaders,
    /// Whether the version's `on-tick` task has been started.
    pub(crate) is_ticking: AtomicBool,
    /// The token that is canceled once the version has been replaced.
    pub(crate) retired: CancellationToken,
    /// The requests that the version has seen and that are not complete. They are tracked only if it has `on-unload`.
    pub(crate) requests: TaskTracker,
    /// Whether `on-unload` has been called.
    pub(crate) is_unloaded: AtomicBool,
    /// The patterns of `endpoints`, each as written and folded.
    endpoints: Vec<[WildMatch; 2]>,
}

impl Version {
    /// Loads the file and creates the first instance.
    pub(crate) async fn load(
        runtime: Arc<Runtime>,
        cache: Option<Arc<Cache>>,
        shared: Arc<Shared>,
        config: PluginConfig,
    ) -> Result<Version, LoadError> {
        let downloaded = source::download(&config, cache.as_deref()).await?;
        let factory = {
            let runtime = runtime.clone();
            let shared = shared.clone();
            let config = config.clone();
            // Compilation can take half a minute and must not block a worker.
            tokio::task::spawn_blocking(move || {
                let bytes = match downloaded {
                    Some(bytes) => bytes.into(),
                    None => source::read(&config.path)?,
                };
                let compiled = component::load(&runtime, cache.as_deref(), &bytes, &config.sha256)?;
                Factory::new(compiled, shared, &config)
            })
        };
        let factory = factory.await.map_err(|e| LoadError::Compile(e.to_string()))??;
        let pool = Pool::new(runtime, factory, &config).await?;

        let hooks = pool.hooks;
        let contract = pool.factory.compiled.contract;
        let may_retry = pool.factory.compiled.imports_retry
            && [Hook::Response, Hook::ResponseBody, Hook::LocalResponse]
                .into_iter()
                .any(|hook| hooks.contains(hook));
        let mut version = Version { hooks, contract, may_retry, ..Version::new(config, shared) };
        if hooks.contains(Hook::Authenticate) {
            version.reserved_headers = ReservedHeaders::of(&pool.factory.compiled.digest, &version.config);
        }
        version.pool = Some(pool);
        Ok(version)
    }

    /// A placeholder for a plugin that is not loaded yet. It is assumed to have every hook that admits something, so
    /// that nothing bypasses it.
    pub(crate) fn pending(shared: Arc<Shared>, config: PluginConfig) -> Version {
        let mut hooks = vec![Hook::Request];
        if source::may_export_listen_hook(&config.path) {
            hooks.push(Hook::Listen);
        }
        Version { hooks: hooks.into_iter().collect(), ..Version::new(config, shared) }
    }

    fn new(config: PluginConfig, shared: Arc<Shared>) -> Version {
        Version {
            endpoints: config
                .endpoints
                .iter()
                .map(|glob| spellings(glob).map(|glob| WildMatch::new(&glob)))
                .collect(),
            config,
            shared,
            pool: None,
            hooks: Hooks::default(),
            contract: Contract::V1,
            may_retry: false,
            reserved_headers: ReservedHeaders::default(),
            is_ticking: AtomicBool::new(false),
            retired: CancellationToken::new(),
            requests: TaskTracker::new(),
            is_unloaded: AtomicBool::new(false),
        }
    }

    pub(crate) fn compiled(&self) -> Option<&CompiledPlugin> {
        Some(&self.pool.as_ref()?.factory.compiled)
    }

    /// Stops the version's timer and retires its pool.
    pub(crate) fn retire(&self) {
        self.retired.cancel();
        if let Some(pool) = &self.pool {
            pool.retire();
        }
    }

    /// Whether the plugin applies to this endpoint, in any spelling. Only `*` matches a request without one.
    pub(crate) fn matches(&self, endpoint: Option<&str>) -> bool {
        let name = endpoint.unwrap_or_default();
        self.endpoints.iter().any(|[glob, folded]| glob.matches(name) || folded.matches(&fold_name(name)))
    }

    /// Whether the plugin applies to the request's endpoint, or to one whose route has forwarded it.
    pub(crate) fn matches_way(&self, endpoint: Option<&SmolStr>, via: &[SmolStr]) -> bool {
        self.matches(endpoint.map(SmolStr::as_str)) || via.iter().any(|via| self.matches(Some(via)))
    }

    /// Calls a hook of contract 0.2.
    pub(crate) fn call<P, T>(
        &self,
        subject: Subject,
        export: impl FnOnce(&Exports) -> Export<P, T>,
        params: P,
    ) -> impl Future<Output = Result<(T, Subject), Failed>>
    where
        P: ComponentNamedList + Lower + Send + Sync + 'static,
        (Result<T, String>,): ComponentNamedList + Lift + Send + Sync + 'static,
    {
        self.call_with(subject, export, params, |(result,)| result)
    }

    /// Calls a hook. Pass the result to [`Version::settle`].
    pub(crate) async fn call_with<P, R, T>(
        &self,
        subject: Subject,
        export: impl FnOnce(&Exports) -> Option<TypedFunc<P, R>>,
        params: P,
        result: impl FnOnce(R) -> Result<T, String>,
    ) -> Result<(T, Subject), Failed>
    where
        P: ComponentNamedList + Lower + Send + Sync + 'static,
        R: ComponentNamedList + Lift + Send + Sync + 'static,
    {
        let pool = self.pool.as_ref().ok_or_else(|| Failed::new(Cause::Loading, ""))?;
        let hook = subject.hook;
        let client = subject.uses_breaker().then(|| subject.client());
        let started = Instant::now();
        let result = pool.call(subject, export, params, result).await;
        if let Some(hook) = hook {
            self.shared.called(hook, started.elapsed());
        }
        if let Some(client) = client {
            self.update_breaker(pool, client, result.as_ref().err().map(|failed| failed.cause));
        }
        result
    }

    /// Tells the circuit breaker how a client's call ended. `failure` is `None` if it succeeded.
    fn update_breaker(&self, pool: &Pool, client: Client, failure: Option<Cause>) {
        let breaker = &pool.admission.breaker;
        match failure {
            Some(cause) if cause.costs_instance() => {
                let has_opened = breaker.failed(client);
                if has_opened && self.shared.may_log() {
                    warn!(
                        plugin = self.config.name,
                        "plugin keeps failing: circuit breaker opened for one client"
                    );
                }
            }
            // The call got no instance, which says nothing about the client's requests.
            Some(Cause::Open | Cause::Busy) => {}
            // A hook that returns an error leaves its instance intact, so that counts as a success too.
            _ => breaker.succeeded(client),
        }
    }

    /// Returns an instance that was pinned for a body which needs no transform.
    pub(crate) fn release(&self, instance: Option<Box<Instance>>) {
        if let Some(pool) = &self.pool
            && let Some(instance) = instance
        {
            pool.put_back(instance);
        }
    }

    /// Validates a response that a hook returned.
    pub(crate) fn check_response(&self, response: Response) -> Result<LocalResponse, Failed> {
        let invalid = |reason| Failed::new(Cause::Invalid, self.redact(&format!("responded with {reason}")));
        let reply = LocalResponse::check(response, self.config.max_output()).map_err(invalid)?;
        if reply.status.as_u16() >= 400 {
            self.shared.denials.inc();
        }
        Ok(reply)
    }

    /// Removes secrets from text that the plugin returned.
    pub(crate) fn redact(&self, text: &str) -> String {
        self.pool.as_ref().map_or(text.into(), |pool| pool.factory.grants.redact(text, None)).into_owned()
    }

    /// Whether the text contains one of the plugin's `secrets`, or the token that it may read from this request.
    pub(crate) fn has_secret(&self, text: &[u8], request: &RequestHead) -> bool {
        if self.config.secrets.is_empty() && !self.config.token {
            return false;
        }
        let text = String::from_utf8_lossy(text);
        self.pool.as_ref().is_some_and(|pool| pool.factory.grants.redact(&text, Some(request)) != text)
    }

    /// Records a call's result and applies `on_error`. Returns `None` if the plugin failed and is skipped.
    pub(crate) fn settle<T>(&self, result: Result<T, Failed>) -> Result<Option<T>, PluginError> {
        let failed = match result {
            Ok(value) => return Ok(Some(value)),
            Err(failed) => failed,
        };
        self.record(&failed);
        match self.config.on_error {
            OnError::Allow => Ok(None),
            OnError::Deny if failed.cause == Cause::Backend => Err(PluginError::BackendFailed),
            OnError::Deny => Err(PluginError::Failed),
        }
    }

    /// Records a call's result like [`Version::settle`], but a failure rejects the request whatever `on_error` says.
    pub(crate) fn require<T>(&self, result: Result<T, Failed>) -> Result<T, PluginError> {
        self.settle(result)?.ok_or(PluginError::Failed)
    }

    /// Logs that `what` was evicted, and returns the failure for the request or response that it belonged to.
    pub(crate) fn evicted(&self, what: &str) -> Failed {
        if self.shared.may_log() {
            warn!(
                plugin = self.config.name,
                "evicted the {what} that had stalled longest: see max_waiting and max_waiting_memory"
            );
        }
        Failed::new(Cause::Busy, "")
    }

    /// Counts and logs a failure.
    pub(crate) fn record(&self, failed: &Failed) {
        self.shared.failed(failed.cause);
        // These causes are not the plugin's fault and are frequent under load, so they are only counted.
        if matches!(failed.cause, Cause::Open | Cause::Busy | Cause::Loading) {
            return;
        }
        let plugin = self.config.name.as_str();
        let cause = failed.cause.as_str();
        if self.shared.may_log() {
            warn!(plugin, cause, "plugin failed: {}", failed.detail);
        }
    }
}
