//! Instance pool of one plugin version. An instance runs one call at a time and is reused only after a clean return.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use wasmtime::component::{ComponentNamedList, Lift, Resource, TypedFunc};
use wasmtime::{Store, UpdateDeadline};

use crate::bindings::piko::plugin::types::Verdict;
use crate::clock::{self, CallClock, TickAction};
use crate::component::{CompiledPlugin, LoadError};
use crate::config::{Isolation, PluginConfig};
use crate::engine::Runtime;
use crate::handles::{RequestRes, ResponseRes};
use crate::idle::Idle;
use crate::limits::wall_timeout;
use crate::log_limit;
use crate::overlay::MAX_HOSTCALL_BYTES;
use crate::shared::{Cause, Shared};
use crate::store::{Limiter, State, Subject};
use crate::wasi;
use crate::wasi::state::WasiState;

/// Calls after which an instance is replaced, which bounds memory leaks.
const MAX_CALLS: u32 = 10_000;
/// Timeout for instantiation, including `init`. Python plugins take milliseconds.
const INIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Calls that start on the slow threads after a timeout.
const PENALTY_CALLS: u32 = 64;

/// A failed call.
#[derive(Debug)]
pub(crate) struct Failed {
    pub(crate) cause: Cause,
    pub(crate) detail: String,
}

/// The instances of one version, and everything needed to create and call them.
pub(crate) struct Pool {
    runtime: Arc<Runtime>,
    pub(crate) compiled: CompiledPlugin,
    shared: Arc<Shared>,
    init: String,
    memory: usize,
    timeout: Duration,
    isolation: Isolation,
    permits: Semaphore,
    /// Closed when a newer version takes over. Each remaining request needs an instance for at most one more call.
    idle: Idle<Box<Instance>>,
    /// Remaining calls that start on the slow threads because one recently timed out.
    penalty_calls: AtomicU32,
}

/// An instance and its store. Boxed because each call moves it several times.
struct Instance {
    store: Store<State>,
    on_request: Option<TypedFunc<(Resource<RequestRes>,), (Verdict,)>>,
    on_response: Option<TypedFunc<(Resource<ResponseRes>,), ()>>,
    calls: u32,
}

/// The error that aborts a call at its deadline.
#[derive(Debug, thiserror::Error)]
#[error("took too long")]
struct DeadlineExceeded;

impl Pool {
    pub(crate) fn new(
        runtime: Arc<Runtime>,
        compiled: CompiledPlugin,
        shared: Arc<Shared>,
        config: &PluginConfig,
    ) -> Result<Pool, LoadError> {
        Ok(Pool {
            runtime,
            compiled,
            shared,
            init: config.init_text().map_err(LoadError::Refused)?,
            memory: config.memory.0 as usize,
            timeout: config.timeout.into(),
            isolation: config.isolation,
            permits: Semaphore::new(config.max_instances as usize),
            idle: Idle::new(),
            penalty_calls: AtomicU32::new(0),
        })
    }

    /// Creates the first instance, which verifies that the plugin accepts its configuration.
    pub(crate) async fn check(&self) -> Result<(), LoadError> {
        let _ticking = self.runtime.ticking();
        let instance = self.instantiate().await?;
        self.keep(instance);
        Ok(())
    }

    /// Stops pooling instances once a newer version has taken over. An open WebSocket may hold this version for days.
    pub(crate) fn retire(&self) {
        self.idle.close();
    }

    fn keep(&self, instance: Box<Instance>) {
        if self.isolation == Isolation::Pooled {
            self.idle.put(instance);
        }
    }

    /// Calls `on-request` and returns its verdict and edits.
    pub(crate) async fn on_request(&self, subject: Subject) -> Result<(Verdict, Subject), Failed> {
        let (_permit, instance) = self.take(subject).await?;
        let Some(call) = instance.on_request else { return Err(no_hook()) };
        let ((verdict,), instance) = self.run(instance, call).await?;
        Ok((verdict, self.put_back(instance)))
    }

    /// Calls `on-response` and returns its edits.
    pub(crate) async fn on_response(&self, subject: Subject) -> Result<Subject, Failed> {
        let (_permit, instance) = self.take(subject).await?;
        let Some(call) = instance.on_response else { return Err(no_hook()) };
        let ((), instance) = self.run(instance, call).await?;
        Ok(self.put_back(instance))
    }

    /// Runs one call inline, since it usually takes microseconds. A call that outlasts a tick moves to the slow threads
    /// so it delays only its own request. After a timeout, the next calls start there.
    async fn run<P, R>(
        &self,
        mut instance: Box<Instance>,
        call: TypedFunc<(Resource<P>,), R>,
    ) -> Result<(R, Box<Instance>), Failed>
    where
        P: 'static,
        R: ComponentNamedList + Lift + Send + Sync + 'static,
    {
        let _ticking = self.runtime.ticking();
        let mut call = Box::pin(async move {
            match call.call_async(&mut instance.store, (Resource::new_borrow(0),)).await {
                Ok(returned) => Ok((returned, instance)),
                Err(e) => Err(classify(&e, instance.store.data_mut())),
            }
        });
        // `checked_sub` stops at 0, so a race for the last one is harmless.
        let start_slow =
            self.penalty_calls.fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok();
        // Poll once. A pending call has run for a full tick and is blocking this thread's other requests.
        if !start_slow && let Poll::Ready(done) = poll_fn(|cx| Poll::Ready(call.as_mut().poll(cx))).await {
            return done;
        }
        let done = self.runtime.run_slow(call).await;
        let done = done.unwrap_or_else(|e| {
            Err(Failed { cause: Cause::Trap, detail: format!("the call was aborted: {e}") })
        });
        if done.as_ref().is_err_and(|failed| failed.cause == Cause::Deadline) {
            self.penalty_calls.store(PENALTY_CALLS, Relaxed);
        }
        done
    }

    /// Acquires an instance and prepares it for one call. It is dropped with the call unless put back.
    async fn take(&self, subject: Subject) -> Result<(SemaphorePermit<'_>, Box<Instance>), Failed> {
        // Fast path without a timer: an instance is usually free.
        let permit = match self.permits.try_acquire() {
            Ok(permit) => permit,
            Err(_) => match tokio::time::timeout(wall_timeout(self.timeout), self.permits.acquire()).await {
                Ok(Ok(permit)) => permit,
                _ => {
                    let detail =
                        format!("no instance became available within {:?}", wall_timeout(self.timeout));
                    return Err(Failed { cause: Cause::Busy, detail });
                }
            },
        };
        let mut instance = match self.idle.take() {
            Some(instance) => instance,
            None => {
                let _ticking = self.runtime.ticking();
                // Boxed because this is rare and would otherwise inflate every call's future.
                let made = Box::pin(self.instantiate()).await;
                made.map_err(|e| Failed { cause: Cause::Init, detail: format!("a new instance {e}") })?
            }
        };
        let state = instance.store.data_mut();
        state.subject = subject;
        state.clock = CallClock::start(self.timeout);
        // Reset the deadline, which has long passed for a pooled instance.
        instance.store.set_epoch_deadline(1);
        Ok((permit, instance))
    }

    fn put_back(&self, mut instance: Box<Instance>) -> Subject {
        let state = instance.store.data_mut();
        wasi::flush(state);
        let subject = std::mem::take(&mut state.subject);
        instance.calls += 1;
        if instance.calls < MAX_CALLS {
            self.keep(instance);
        }
        subject
    }

    async fn instantiate(&self) -> Result<Box<Instance>, LoadError> {
        let state = State {
            shared: self.shared.clone(),
            limiter: Limiter::new(self.memory, &self.shared),
            clock: CallClock::start(INIT_TIMEOUT),
            subject: Subject::default(),
            wasi: WasiState::default(),
        };
        let mut store = Store::new(&self.runtime.engine, state);
        store.limiter(|state| &mut state.limiter);
        // A list can reference the same memory many times, and the host would copy it each time.
        store.set_hostcall_fuel(self.memory.min(MAX_HOSTCALL_BYTES));
        store.epoch_deadline_callback(|mut store| match store.data_mut().clock.on_tick() {
            TickAction::Continue => Ok(UpdateDeadline::Continue(1)),
            TickAction::Yield => Ok(UpdateDeadline::YieldCustom(1, Box::pin(clock::yield_now()))),
            TickAction::TimedOut => Err(DeadlineExceeded.into()),
        });
        store.set_epoch_deadline(1);
        let failed = |e: &wasmtime::Error, store: &mut Store<State>| {
            LoadError::Init(classify(e, store.data_mut()).detail)
        };
        let pre = &self.compiled.pre;
        let instance = match pre.instantiate_async(&mut store).await {
            Ok(instance) => instance,
            Err(e) => return Err(failed(&e, &mut store)),
        };
        let link = |e: wasmtime::Error| LoadError::Link(format!("{e:#}"));
        let compiled = &self.compiled;
        let init = instance
            .get_typed_func::<(&str,), (Result<(), String>,)>(&mut store, compiled.init)
            .map_err(link)?;
        let on_request = compiled.on_request.map(|at| instance.get_typed_func(&mut store, at));
        let on_response = compiled.on_response.map(|at| instance.get_typed_func(&mut store, at));
        let (on_request, on_response) =
            (on_request.transpose().map_err(link)?, on_response.transpose().map_err(link)?);
        let result = init.call_async(&mut store, (&self.init,)).await;
        if result.is_ok() {
            wasi::flush(store.data_mut());
        }
        match result {
            Ok((Ok(()),)) => Ok(Box::new(Instance { store, on_request, on_response, calls: 0 })),
            Ok((Err(reason),)) => Err(LoadError::Refused(log_limit::truncate(&reason).to_owned())),
            Err(e) => Err(failed(&e, &mut store)),
        }
    }
}

fn no_hook() -> Failed {
    Failed { cause: Cause::Init, detail: "has no such hook".into() }
}

/// Classifies a wasmtime error into a metric cause and a log message, which includes the call's stderr.
fn classify(e: &wasmtime::Error, state: &mut State) -> Failed {
    let mut failed = cause_of(e, &state.limiter);
    if let Some(stderr) = wasi::take_stderr(state) {
        failed.detail = log_limit::truncate(&format!("{}: {stderr}", failed.detail)).to_owned();
    }
    failed
}

fn cause_of(e: &wasmtime::Error, limiter: &Limiter) -> Failed {
    if e.downcast_ref::<DeadlineExceeded>().is_some() {
        return Failed { cause: Cause::Deadline, detail: "took longer than its timeout".into() };
    }
    // A guest usually traps when an allocation fails; report the limit as the cause.
    if limiter.refused {
        let detail = format!("requested more memory than {} bytes", limiter.max);
        return Failed { cause: Cause::Memory, detail };
    }
    // wasmtime has no type for this error, so match its message.
    if e.root_cause().to_string().contains("fuel allocated for hostcalls has been exhausted") {
        let max = limiter.max.min(MAX_HOSTCALL_BYTES);
        let detail = format!("passed more than {max} bytes to the node in one call");
        return Failed { cause: Cause::Invalid, detail };
    }
    let detail = match e.downcast_ref::<wasmtime::Trap>() {
        Some(trap) => trap.to_string(),
        None => format!("{:#}", e.root_cause()),
    };
    Failed { cause: Cause::Trap, detail }
}
