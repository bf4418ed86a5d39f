//! Instance pool of one plugin version. An instance runs one call at a time and is reused only after a clean return.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use tokio::sync::Semaphore;
use wasmtime::component::{ComponentNamedList, Lift, Lower, TypedFunc};

use crate::clock::{self, CallClock};
use crate::component::LoadError;
use crate::config::{Isolation, PluginConfig};
use crate::engine::Runtime;
use crate::exports::Exports;
use crate::failure::Failed;
use crate::hooks::{Hook, Hooks};
use crate::idle::Idle;
use crate::instance::{Factory, Instance};
use crate::limits::wall_timeout;
use crate::shared::Cause;
use crate::subject::Subject;
use crate::wait::Waits;
use crate::wasi;

/// Calls after which an instance is replaced, which bounds memory leaks.
const MAX_CALLS: u32 = 10_000;
/// Calls that start on the slow threads after a timeout.
const PENALTY_CALLS: u32 = 64;
/// Minimum CPU timeout of `on-tick`, which may parse large responses and delays no request.
const TICK_TIMEOUT: Duration = Duration::from_secs(1);

/// The instances of one version.
pub(crate) struct Pool {
    runtime: Arc<Runtime>,
    pub(crate) factory: Factory,
    pub(crate) hooks: Hooks,
    timeout: Duration,
    isolation: Isolation,
    max_instances: usize,
    permits: Arc<Semaphore>,
    /// Closed when a newer version takes over. Remaining requests then create an instance for each call.
    idle: Idle<Box<Instance>>,
    /// Remaining calls that start on the slow threads because one recently timed out.
    penalty_calls: AtomicU32,
}

impl Pool {
    /// Creates the first instance, which verifies that the plugin accepts its configuration.
    pub(crate) async fn new(
        runtime: Arc<Runtime>,
        factory: Factory,
        config: &PluginConfig,
    ) -> Result<Pool, LoadError> {
        let (hooks, first) = {
            let _ticking = runtime.ticking();
            (factory.hooks().await?, factory.create().await?)
        };
        let max_instances = config.max_instances as usize;
        let pool = Pool {
            runtime,
            factory,
            hooks,
            timeout: config.timeout.into(),
            isolation: config.isolation,
            max_instances,
            permits: Arc::new(Semaphore::new(max_instances)),
            idle: Idle::new(),
            penalty_calls: AtomicU32::new(0),
        };
        pool.keep(first);
        Ok(pool)
    }

    /// Stops pooling instances once a newer version has taken over. An open WebSocket may hold this version for days.
    pub(crate) fn retire(&self) {
        self.idle.close();
    }

    /// Drops some of the instances that a burst of waiting calls left behind.
    pub(crate) fn shrink(&self) {
        self.idle.shrink(self.max_instances);
    }

    /// Calls a hook. `result` extracts its verdict, or the error that it returned.
    pub(crate) async fn call<P, R, T>(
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
        let mut instance = self.take(subject).await?;
        let export = export(&instance.exports).ok_or_else(|| Failed::new(Cause::Init, "has no such hook"))?;
        let call = async move {
            match export.call_async(&mut instance.store, params).await {
                Ok(returned) => Ok((returned, instance)),
                Err(e) => Err(Failed::of_trap(&e, instance.store.data_mut())),
            }
        };
        let (returned, instance) = self.run(Box::pin(call)).await?;
        let result = result(returned).map_err(|message| Failed::of_error(&message, instance.store.data()));
        let subject = self.put_back(instance);
        Ok((result?, subject))
    }

    /// Runs a call inline, since it usually takes microseconds. A call that outlasts a tick moves to the slow threads so
    /// it delays only its own request. After a timeout, the next calls start there.
    async fn run<T: Send + 'static>(
        &self,
        mut call: impl Future<Output = Result<T, Failed>> + Unpin + Send + 'static,
    ) -> Result<T, Failed> {
        // `checked_sub` stops at 0, so a race for the last one is harmless.
        if self.penalty_calls.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_err() {
            let inline = poll_fn(|cx| {
                let _ticking = self.runtime.ticking();
                match clock::detect_yield(|| std::pin::Pin::new(&mut call).poll(cx)) {
                    (Poll::Ready(done), _) => Poll::Ready(Some(done)),
                    (Poll::Pending, true) => Poll::Ready(None),
                    // The call is waiting for a backend or the store.
                    (Poll::Pending, false) => Poll::Pending,
                }
            });
            if let Some(done) = inline.await {
                return done;
            }
        }
        let _ticking = self.runtime.ticking();
        let done = self.runtime.run_slow(call).await;
        let done =
            done.unwrap_or_else(|e| Err(Failed::new(Cause::Trap, format!("the call was aborted: {e}"))));
        if done.as_ref().is_err_and(|failed| failed.cause == Cause::Deadline) {
            self.penalty_calls.store(PENALTY_CALLS, Relaxed);
        }
        done
    }

    /// Acquires an instance and prepares it for one call. It is dropped with the call unless put back.
    async fn take(&self, subject: Subject) -> Result<Box<Instance>, Failed> {
        // Fast path without a timer: an instance is usually free.
        let permit = match self.permits.clone().try_acquire_owned() {
            Ok(permit) => permit,
            Err(_) => {
                let timeout = wall_timeout(self.timeout);
                let permit =
                    Box::pin(tokio::time::timeout(timeout, self.permits.clone().acquire_owned())).await;
                let busy =
                    || Failed::new(Cause::Busy, format!("no instance became available within {timeout:?}"));
                permit.ok().and_then(Result::ok).ok_or_else(busy)?
            }
        };
        let mut instance = match self.idle.take() {
            Some(instance) => instance,
            None => {
                let _ticking = self.runtime.ticking();
                // Boxed because this is rare and would otherwise inflate every call's future.
                let made = Box::pin(self.factory.create()).await;
                made.map_err(|e| Failed::new(Cause::Init, format!("a new instance {e}")))?
            }
        };
        let state = instance.store.data_mut();
        let is_tick = subject.hook == Some(Hook::Tick);
        state.clock = CallClock::start(if is_tick { self.timeout.max(TICK_TIMEOUT) } else { self.timeout });
        (state.subject, state.waits) = (subject, Waits::new(permit));
        // Reset the deadline, which has long passed for a pooled instance.
        instance.store.set_epoch_deadline(1);
        Ok(instance)
    }

    fn put_back(&self, mut instance: Box<Instance>) -> Subject {
        let state = instance.store.data_mut();
        wasi::flush(state);
        // Its permit is released last, so that the next call finds this instance.
        let _waits = std::mem::take(&mut state.waits);
        let subject = std::mem::take(&mut state.subject);
        instance.calls += 1;
        if instance.calls < MAX_CALLS {
            self.keep(instance);
        }
        subject
    }

    fn keep(&self, instance: Box<Instance>) {
        if self.isolation == Isolation::Pooled {
            self.idle.put(instance);
        }
    }
}
