//! One loaded version of a plugin, and the handling of its failures.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use smol_str::SmolStr;
use tracing::warn;
use wildmatch::WildMatch;

use crate::bindings::piko::plugin::types::Verdict;
use crate::breaker::Breaker;
use crate::cache::Cache;
use crate::component::{self, Hooks, LoadError};
use crate::config::{OnError, PluginConfig};
use crate::engine::Runtime;
use crate::head::{RequestHead, ResponseHead};
use crate::overlay::{Answer, Edit};
use crate::pool::{Failed, Pool};
use crate::shared::{Cause, Hook, Shared};
use crate::store::Subject;

/// A plugin loaded from one file with one configuration.
pub(crate) struct Version {
    pub(crate) config: PluginConfig,
    pub(crate) shared: Arc<Shared>,
    /// `None` while the plugin loads in the background. Calls fail until then.
    pub(crate) pool: Option<Pool>,
    pub(crate) breaker: Breaker,
    endpoints: Vec<WildMatch>,
}

/// The decision of one plugin on a request.
pub(crate) enum Step {
    Next {
        edits: Vec<Edit>,
        endpoint: Option<SmolStr>,
    },
    Answer(Answer),
    /// It failed, and `on_error` is `allow`.
    Skip,
    /// It failed, and `on_error` is `deny`.
    Deny,
}

impl Version {
    /// Loads the file and creates the first instance.
    pub(crate) async fn load(
        runtime: Arc<Runtime>,
        cache: Option<Arc<Cache>>,
        shared: Arc<Shared>,
        config: PluginConfig,
    ) -> Result<Version, LoadError> {
        let (path, sha256, compile_runtime) = (config.path.clone(), config.sha256.clone(), runtime.clone());
        // Compilation can take half a minute and must not block a worker.
        let compile = move || component::load(&compile_runtime, cache.as_deref(), Path::new(&path), &sha256);
        let compiled = tokio::task::spawn_blocking(compile).await;
        let compiled = compiled.map_err(|e| LoadError::Compile(e.to_string()))??;
        let pool = Pool::new(runtime, compiled, shared.clone(), &config)?;
        pool.check().await?;
        Ok(Version::new(config, shared, Some(pool)))
    }

    /// A placeholder for a plugin that is not loaded yet.
    pub(crate) fn pending(shared: Arc<Shared>, config: PluginConfig) -> Version {
        Version::new(config, shared, None)
    }

    fn new(config: PluginConfig, shared: Arc<Shared>, pool: Option<Pool>) -> Version {
        let endpoints = config.endpoints.iter().map(|glob| WildMatch::new(glob)).collect();
        Version { config, shared, pool, breaker: Breaker::default(), endpoints }
    }

    /// The plugin's hooks. A pending plugin is assumed to have a request hook, so requests cannot bypass it.
    pub(crate) fn hooks(&self) -> Hooks {
        let pending = Hooks { request: true, response: false };
        self.pool.as_ref().map_or(pending, |pool| pool.compiled.hooks())
    }

    /// Whether the plugin applies to this endpoint. Only `*` matches a request without one.
    pub(crate) fn matches(&self, endpoint: Option<&str>) -> bool {
        self.endpoints.iter().any(|glob| glob.matches(endpoint.unwrap_or_default()))
    }

    pub(crate) async fn on_request(&self, head: &Arc<RequestHead>) -> Step {
        let Some(pool) = &self.pool else { return self.failed(&not_loaded()) };
        let called = self.call(Hook::Request, || pool.on_request(Subject::request(head)));
        let checked = called.await.and_then(|(verdict, subject)| match verdict {
            Verdict::Next => Ok(Step::Next { edits: subject.overlay.edits, endpoint: subject.endpoint }),
            Verdict::Respond(response) => Answer::check(response).map(Step::Answer).map_err(|reason| {
                Failed { cause: Cause::Invalid, detail: format!("responded with {reason}") }
            }),
        });
        match checked {
            Ok(step) => {
                self.breaker.succeeded();
                if let Step::Answer(answer) = &step
                    && answer.status.as_u16() >= 400
                {
                    self.shared.denials.inc();
                }
                step
            }
            Err(failed) => self.failed(&failed),
        }
    }

    pub(crate) async fn on_response(&self, head: &ResponseHead) -> Result<Option<Subject>, ()> {
        // A pending plugin did not process the request either.
        let Some(pool) = &self.pool else { return Ok(None) };
        match self.call(Hook::Response, || pool.on_response(Subject::response(head))).await {
            Ok(subject) => {
                self.breaker.succeeded();
                Ok(Some(subject))
            }
            Err(failed) => match self.failed(&failed) {
                Step::Deny => Err(()),
                _ => Ok(None),
            },
        }
    }

    /// Takes a closure so the future is built in place. A future passed by value would be copied twice.
    async fn call<T, F>(&self, hook: Hook, call: impl FnOnce() -> F) -> Result<T, Failed>
    where
        F: Future<Output = Result<T, Failed>>,
    {
        if !self.breaker.allows() {
            return Err(Failed { cause: Cause::Open, detail: String::new() });
        }
        let started = Instant::now();
        let result = call().await;
        self.shared.called(hook, started.elapsed());
        result
    }

    fn failed(&self, failed: &Failed) -> Step {
        self.shared.failed(failed.cause);
        // These causes are not the plugin's fault and are frequent under load, so they are only counted.
        if !matches!(failed.cause, Cause::Open | Cause::Busy | Cause::Loading) {
            let (plugin, cause) = (self.config.name.as_str(), failed.cause.as_str());
            if self.shared.may_log() {
                warn!(plugin, cause, "plugin failed: {}", failed.detail);
            }
            if self.breaker.failed() {
                warn!(plugin, "plugin keeps failing: circuit breaker opened");
            }
        }
        match self.config.on_error {
            OnError::Deny => Step::Deny,
            OnError::Allow => Step::Skip,
        }
    }
}

fn not_loaded() -> Failed {
    Failed { cause: Cause::Loading, detail: String::new() }
}
