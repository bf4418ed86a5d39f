//! The instance pool of one plugin version. An instance runs one call at a time, and is dropped after a trap or a
//! cancellation.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::task::Poll;

use wasmtime::component::{ComponentNamedList, Lift, Lower, TypedFunc};

use crate::call::failure::Failed;
use crate::call::store::State;
use crate::call::subject::Subject;
use crate::call::wasi;
use crate::config::{Isolation, PluginConfig};
use crate::contract::hooks::{Hook, Hooks};
use crate::cpu::clock::{self, CallClock};
use crate::instances::admission::Admission;
use crate::instances::exports::Exports;
use crate::instances::idle::{Idle, Spares};
use crate::instances::instance::{Factory, Instance};
use crate::load::component::LoadError;
use crate::load::engine::Runtime;
use crate::node::shared::Cause;

/// The number of calls after which an instance is replaced, which bounds memory leaks.
const MAX_CALLS: u32 = 10_000;
/// The number of calls that start on the slow threads after a timeout.
const PENALTY_CALLS: u32 = 64;
/// A call with a larger body starts on the slow threads, since copying it into the instance cannot be interrupted.
const MAX_INLINE_BODY: usize = 256 << 10;

/// The instances of one version.
pub(crate) struct Pool {
    pub(crate) runtime: Arc<Runtime>,
    pub(crate) factory: Factory,
    pub(crate) hooks: Hooks,
    pub(crate) admission: Admission,
    isolation: Isolation,
    max_instances: usize,
    /// The idle list. It is closed when a newer version takes over, and remaining requests then create an instance for
    /// each call.
    pub(crate) idle: Idle<Box<Instance>>,
    pub(crate) spares: Spares,
    /// The number of calls that must still start on the slow threads, because one has recently timed out.
    penalty_calls: AtomicU32,
}

impl Pool {
    /// Creates the first instance, which verifies that the plugin accepts its configuration, and the spares.
    pub(crate) async fn new(
        runtime: Arc<Runtime>,
        factory: Factory,
        config: &PluginConfig,
    ) -> Result<Arc<Pool>, LoadError> {
        let ticking = runtime.ticking();
        let idle = Idle::new();
        let hooks = factory.hooks().await?;
        let first = factory.create().await?;
        let spares = Spares::new(config.spare_instances, first.store.data().clock.ran());
        if config.isolation == Isolation::Pooled || spares.count > 0 {
            idle.put(first);
        }
        for _ in 1..spares.count {
            idle.put(factory.create().await?);
        }
        drop(ticking);

        Ok(Arc::new(Pool {
            runtime,
            factory,
            hooks,
            admission: Admission::new(config),
            isolation: config.isolation,
            max_instances: config.max_instances as usize,
            idle,
            spares,
            penalty_calls: AtomicU32::new(0),
        }))
    }

    /// Stops pooling instances once a newer version has taken over. An open WebSocket may hold this version for days.
    pub(crate) fn retire(&self) {
        self.idle.close();
    }

    /// Drops some of the instances that a burst of waiting calls left behind, and the breaker's expired failures.
    pub(crate) fn maintain(&self) {
        self.idle.shrink(self.max_instances);
        self.admission.breaker.remove_expired();
    }

    /// Calls a hook, in the subject's pinned instance if it has one. `result` extracts the verdict, or the error that
    /// the hook returned.
    pub(crate) async fn call<P, R, T>(
        self: &Arc<Self>,
        subject: Subject,
        export: impl FnOnce(&Exports) -> Option<TypedFunc<P, R>>,
        params: P,
        result: impl FnOnce(R) -> Result<T, String>,
    ) -> Result<(T, Subject), Failed>
    where
        P: ComponentNamedList + Lower + Send + Sync + 'static,
        R: ComponentNamedList + Lift + Send + Sync + 'static,
    {
        let is_large = subject.is_large();
        let is_huge = subject.body_len > MAX_INLINE_BODY;
        let mut instance = self.take(subject).await?;
        let export = export(&instance.exports).ok_or_else(|| Failed::new(Cause::Init, "has no such hook"))?;

        let call = async move {
            match export.call_async(&mut instance.store, params).await {
                Ok(returned) => Ok((returned, instance)),
                Err(e) => Err(Failed::of_trap(&e, instance.store.data_mut())),
            }
        };
        let done = self.run(Box::pin(call), is_huge).await;
        // Small calls must not follow a large one onto the slow threads.
        if !is_large && done.as_ref().is_err_and(|failed| failed.cause == Cause::Deadline) {
            self.penalty_calls.store(PENALTY_CALLS, Relaxed);
        }

        let (returned, instance) = done?;
        let result = result(returned).map_err(|message| Failed::of_error(&message, instance.store.data()));
        let subject = self.finish(instance, result.is_ok());
        Ok((result?, subject?))
    }

    /// Runs a call inline, since it usually takes microseconds. A call that outlasts a tick moves to the slow threads
    /// so it delays only its own request. After a timeout, the next calls start there.
    async fn run<T: Send + 'static>(
        &self,
        mut call: impl Future<Output = Result<T, Failed>> + Unpin + Send + 'static,
        is_huge: bool,
    ) -> Result<T, Failed> {
        if !is_huge && !self.take_penalty() {
            let inline = poll_fn(|cx| {
                let _ticking = self.runtime.ticking();
                match clock::detect_yield(|| std::pin::Pin::new(&mut call).poll(cx)) {
                    (Poll::Ready(done), _) => Poll::Ready(Some(done)),
                    // The call has yielded, because it has run for too long.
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
        done.unwrap_or_else(|e| Err(Failed::new(Cause::Trap, format!("the call was aborted: {e}"))))
    }

    /// Uses up one of the calls that must start on the slow threads. Returns `false` if none is left.
    fn take_penalty(&self) -> bool {
        // `checked_sub` stops at 0, so a race for the last one is harmless.
        self.penalty_calls.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok()
    }

    /// Acquires an instance and prepares it for one call. If that call traps or is canceled, the instance is dropped.
    async fn take(self: &Arc<Self>, mut subject: Subject) -> Result<Box<Instance>, Failed> {
        // The rare paths are boxed, because they would inflate every call's future.
        let running = match self.admission.try_admit(&subject) {
            Some(running) => running,
            None => Box::pin(self.admission.admit(&subject)).await?,
        };
        let mut instance = match subject.take_instance::<Instance>().or_else(|| self.idle.take()) {
            Some(instance) => instance,
            None => Box::pin(self.create()).await?,
        };
        if self.spares.count > 0 {
            self.prepare_spares();
        }

        let state = instance.store.data_mut();
        state.clock = CallClock::start(self.admission.budget(&subject));
        state.waits.start(running, subject.client());
        state.subject = subject;
        state.waits.memory = state.limiter.used;
        // Reset the deadline, which has long passed for a pooled instance.
        instance.store.set_epoch_deadline(1);
        Ok(instance)
    }

    /// Returns an instance for a call that found none idle: the next spare if it comes soon enough, or else a new one.
    async fn create(self: &Arc<Self>) -> Result<Box<Instance>, Failed> {
        if self.spares.count > 0
            && let Some(instance) = self.take_spare().await
        {
            return Ok(instance);
        }
        let _ticking = self.runtime.ticking();
        self.factory.create().await.map_err(|e| Failed::new(Cause::Init, format!("a new instance {e}")))
    }

    /// Ends a call. The instance stays with the subject if it is to transform a body.
    fn finish(&self, mut instance: Box<Instance>, has_succeeded: bool) -> Result<Subject, Failed> {
        let state = instance.store.data_mut();
        wasi::flush(state);
        state.waits.flights = None;
        let mut subject = std::mem::take(&mut state.subject);
        record_needed_timeout(state, &subject);

        if !has_succeeded || !subject.pins_instance() {
            self.put_back(instance);
            return Ok(subject);
        }

        subject.changes().credit = self.admission.credit_after(&subject, state.clock.ran());
        state.waits.memory = state.limiter.used;
        let is_pinned = state.waits.pin(&state.wait_limits, &state.shared);
        let failed = if instance.exports.transform.is_none() {
            Failed::missing_hook(Hook::Transform)
        } else if !is_pinned {
            Failed::new(Cause::Busy, "is transforming max_waiting bodies")
        } else {
            subject.changes().instance = Some(parking_lot::Mutex::new(instance));
            return Ok(subject);
        };
        self.put_back(instance);
        Err(failed)
    }

    /// Makes an instance available to other calls, or drops it if it must not be reused.
    pub(crate) fn put_back(&self, mut instance: Box<Instance>) {
        // The instance's permits are released last, so that the next call finds it in the idle list.
        let _waits = std::mem::take(&mut instance.store.data_mut().waits);
        instance.calls += 1;
        if instance.calls < MAX_CALLS
            && !instance.store.data().limiter.is_near_limit()
            && self.isolation == Isolation::Pooled
        {
            self.idle.put(instance);
            if self.spares.count > 0 {
                self.spares.available.notify_one();
            }
        }
    }
}

/// Records the smallest `timeout` that would have been enough for this call.
fn record_needed_timeout(state: &State, subject: &Subject) {
    let ran = state.clock.ran();
    // These two hooks have a minimum budget of their own.
    if ran.is_zero() || matches!(subject.hook, Some(Hook::Tick | Hook::Unload)) {
        return;
    }
    let needed = ran.saturating_sub(subject.credit()) / subject.timeouts();
    state.shared.needed_timeout_us.fetch_max(needed.as_micros() as u64, Relaxed);
}
