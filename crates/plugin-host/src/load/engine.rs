//! The shared wasmtime engine and the ticker that interrupts running plugins.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use tokio_util::task::AbortOnDropHandle;
use wasmtime::component::{HasSelf, Linker};
use wasmtime::{Config, Engine, PoolingAllocationConfig};

use crate::call::store::State;
use crate::contract::bindings::{v1, v2};
use crate::cpu::threads::{Half, pin_to, slow_threads};
use crate::cpu::tick_rate::TickRate;
use crate::limits::{MAX_CONFIGURED, MAX_MEMORY, MAX_TABLE, MAX_WAITING};

/// Maximum live instances: those that run, those of requests from before a reload, spares, and those that wait.
const MAX_ALIVE: u32 = 3 * MAX_CONFIGURED + MAX_WAITING + MAX_WAITING / 4;
/// The bytes kept resident in a free slot. Keeping 1 MiB takes three times as long as keeping 64 KiB.
const KEEP_RESIDENT: usize = 64 << 10;

/// The engine, the linker with all host imports, and the ticker and slow-call threads.
pub(crate) struct Runtime {
    pub(crate) engine: Engine,
    pub(crate) linker: Linker<State>,
    ticker: Arc<Ticker>,
    thread: Option<JoinHandle<()>>,
    /// The runtime of the slow threads. It is `None` only during drop.
    slow: Option<tokio::runtime::Runtime>,
}

impl Runtime {
    pub(crate) fn new() -> Result<Runtime, wasmtime::Error> {
        let engine = new_engine()?;
        let mut linker = Linker::new(&engine);
        v1::Imports::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
        v2::FullPlugin::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;

        let ticker = Arc::new(Ticker::default());
        let thread = thread::Builder::new().name("plugin-clock".into()).spawn({
            let ticker = ticker.clone();
            let engine = engine.clone();
            move || {
                pin_to(Half::Clock);
                ticker.run(&engine);
            }
        })?;
        Ok(Runtime { engine, linker, ticker, thread: Some(thread), slow: Some(slow_threads()?) })
    }

    /// Continues a long call on the slow threads, where it blocks no requests. Dropping the future aborts it.
    pub(crate) async fn run_slow<T>(
        &self,
        call: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, tokio::task::JoinError>
    where
        T: Send + 'static,
    {
        let _slow_guard = CountGuard::new(&self.ticker.slow);
        let slow = self.slow.as_ref().expect("only taken on drop");
        AbortOnDropHandle::new(slow.spawn(call)).await
    }

    /// Keeps the ticker running until the guard is dropped.
    pub(crate) fn ticking(&self) -> CountGuard<'_> {
        let ticking = CountGuard::new(&self.ticker.active);
        // Increment before reading `asleep`: either the ticker sees this call, or this call sees it asleep.
        if self.ticker.asleep.load(Ordering::SeqCst)
            && let Some(thread) = &self.thread
        {
            thread.thread().unpark();
        }
        ticking
    }
}

/// Creates the engine with the pooling allocator, which reserves about 27 TB of address space. Where that fails, under
/// `ulimit -v` or with 39-bit addresses, instances are allocated on demand and use explicit bounds checks.
fn new_engine() -> Result<Engine, wasmtime::Error> {
    let mut config = Config::new();
    config.wasm_component_model(true).epoch_interruption(true).memory_init_cow(true);
    let mut pool = PoolingAllocationConfig::default();
    pool.total_component_instances(MAX_ALIVE)
        .total_core_instances(8 * MAX_ALIVE)
        .total_memories(MAX_ALIVE + 2 * MAX_CONFIGURED)
        .total_tables(8 * MAX_ALIVE)
        .table_elements(MAX_TABLE)
        .total_stacks(MAX_ALIVE)
        .max_memory_size(MAX_MEMORY as usize)
        .linear_memory_keep_resident(KEEP_RESIDENT)
        .table_keep_resident(KEEP_RESIDENT);
    Engine::new(config.clone().allocation_strategy(pool)).or_else(|e| {
        tracing::warn!(
            error = %e.root_cause(),
            "cannot reserve address space for the plugin instance pool; using the slower on-demand allocator"
        );
        config.memory_reservation(0).memory_guard_size(64 << 10).memory_reservation_for_growth(16 << 20);
        Engine::new(&config)
    })
}

impl Drop for Runtime {
    fn drop(&mut self) {
        self.ticker.stop.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            let _ = thread.join();
        }
        if let Some(slow) = self.slow.take() {
            // Do not wait: this may be dropped inside a task, where blocking on a runtime panics.
            slow.shutdown_background();
        }
    }
}

/// The epoch ticker. It sleeps while no plugin runs, so an idle node has no wakeups. See [`TickRate`].
#[derive(Default)]
struct Ticker {
    /// Calls in flight.
    active: AtomicUsize,
    /// Calls in flight on the slow threads.
    slow: AtomicUsize,
    asleep: AtomicBool,
    stop: AtomicBool,
}

impl Ticker {
    fn run(&self, engine: &Engine) {
        let mut rate = TickRate::new(Instant::now());
        while !self.stop.load(Ordering::SeqCst) {
            thread::sleep(rate.interval());
            engine.increment_epoch();
            rate.ticked(Instant::now(), self.active.load(Ordering::SeqCst), self.slow.load(Ordering::SeqCst));
            if !rate.is_idle() {
                continue;
            }
            self.asleep.store(true, Ordering::SeqCst);
            // A call that started before `asleep` was set is seen here; a later one unparks this thread.
            if self.active.load(Ordering::SeqCst) == 0 && !self.stop.load(Ordering::SeqCst) {
                thread::park();
            }
            self.asleep.store(false, Ordering::SeqCst);
            rate = TickRate::new(Instant::now());
        }
    }
}

/// A guard that keeps a counter incremented until it is dropped.
pub(crate) struct CountGuard<'a>(&'a AtomicUsize);

impl<'a> CountGuard<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::SeqCst);
        CountGuard(count)
    }
}

impl Drop for CountGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}
