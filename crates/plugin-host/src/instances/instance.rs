//! Creation and initialization of a plugin's instances.

use std::sync::Arc;
use std::time::Duration;

use wasmtime::{Store, UpdateDeadline};

use crate::call::failure::{DeadlineExceeded, Failed};
use crate::call::store::{Limiter, State};
use crate::call::wait::WaitLimits;
use crate::call::wasi;
use crate::config::{KvScope, PluginConfig};
use crate::contract::bindings::exports::lifecycle::HookSet;
use crate::contract::hooks::{AUTHENTICATE_REPLACES_REQUEST, Hook, Hooks};
use crate::cpu::clock::{self, CallClock, TickAction};
use crate::grants::Grants;
use crate::instances::exports::Exports;
use crate::load::component::{CompiledPlugin, LoadError};
use crate::node::shared::Shared;

/// The timeout for instantiation, including `init`. Python plugins take milliseconds.
const INIT_TIMEOUT: Duration = Duration::from_secs(5);

/// An instance and its store. It is always boxed, because each call moves it several times.
pub(crate) struct Instance {
    pub(crate) store: Store<State>,
    pub(crate) exports: Exports,
    pub(crate) calls: u32,
}

/// Everything needed to create instances of one plugin version.
pub(crate) struct Factory {
    pub(crate) compiled: CompiledPlugin,
    pub(crate) grants: Arc<Grants>,
    pub(crate) wait_limits: Arc<WaitLimits>,
    pub(crate) shared: Arc<Shared>,
    /// The argument for `init`.
    init: String,
    memory: usize,
    max_output: usize,
    kv: KvScope,
}

impl Factory {
    /// Reads the plugin's secrets and files, which blocks.
    pub(crate) fn new(
        compiled: CompiledPlugin,
        shared: Arc<Shared>,
        config: &PluginConfig,
    ) -> Result<Factory, LoadError> {
        Ok(Factory {
            compiled,
            grants: Arc::new(Grants::load(config, &shared).map_err(LoadError::Grant)?),
            wait_limits: Arc::new(WaitLimits::new(config)),
            shared,
            init: config.init_text().map_err(LoadError::Refused)?,
            memory: config.memory.0 as usize,
            max_output: config.max_output(),
            kv: config.kv,
        })
    }

    /// Returns the hooks that the plugin implements. A 0.2 plugin reports them from a temporary instance.
    pub(crate) async fn hooks(&self) -> Result<Hooks, LoadError> {
        let exported = |hook: &Hook| self.compiled.exports[*hook as usize].is_some();
        let Some(index) = self.compiled.hooks else { return Ok(Hook::all().filter(exported).collect()) };
        let (mut store, instance) = self.instantiate().await?;

        let hooks = instance.get_typed_func::<(), (HookSet,)>(&mut store, index).map_err(link)?;
        let (declared,) = hooks.call_async(&mut store, ()).await.map_err(|e| init_failed(&e, &mut store))?;
        let hooks = match self.compiled.more_hooks {
            None => Hooks::declared(declared, |hook| exported(&hook)),
            Some(index) => {
                let more = instance.get_typed_func::<(), (Vec<String>,)>(&mut store, index).map_err(link)?;
                let (names,) =
                    more.call_async(&mut store, ()).await.map_err(|e| init_failed(&e, &mut store))?;
                with_more_hooks(declared, &names)?
            }
        };

        match Hook::all().find(|hook| hooks.contains(*hook) && !exported(hook)) {
            Some(hook) => Err(LoadError::Link(format!("reports {}, but does not export it", hook.name()))),
            None if hooks == Hooks::default() => Err(LoadError::NoHooks),
            None => Ok(hooks),
        }
    }

    /// Creates an instance and runs its `init`.
    pub(crate) async fn create(&self) -> Result<Box<Instance>, LoadError> {
        let (mut store, instance) = self.instantiate().await?;
        let init = instance.get_typed_func::<(&str,), (Result<(), String>,)>(&mut store, self.compiled.init);
        let init = init.map_err(link)?;
        let exports = Exports::new(&self.compiled, instance, &mut store);
        let exports = exports.map_err(link)?;

        let result = init.call_async(&mut store, (&self.init,)).await;
        let (result,) = result.map_err(|e| init_failed(&e, &mut store))?;
        wasi::flush(store.data_mut());
        result.map_err(|reason| LoadError::Refused(Failed::of_error(&reason, store.data()).detail))?;

        store.data_mut().limiter.initialized();
        Ok(Box::new(Instance { store, exports, calls: 0 }))
    }

    /// Instantiates the component in a new store that has the plugin's limits.
    async fn instantiate(&self) -> Result<(Store<State>, wasmtime::component::Instance), LoadError> {
        let state = State {
            shared: self.shared.clone(),
            grants: self.grants.clone(),
            wait_limits: self.wait_limits.clone(),
            max_output: self.max_output,
            kv: self.kv,
            limiter: Limiter::new(self.memory, &self.shared),
            clock: CallClock::start(INIT_TIMEOUT),
            subject: Default::default(),
            waits: Default::default(),
            wasi: Default::default(),
        };

        let mut store = Store::new(self.compiled.pre.engine(), state);
        store.limiter(|state| &mut state.limiter);
        // A list can reference the same memory many times, and the host would copy it each time.
        store.set_hostcall_fuel(store.data().max_hostcall_bytes());
        store.epoch_deadline_callback(|mut store| match store.data_mut().clock.on_tick() {
            TickAction::Continue => Ok(UpdateDeadline::Continue(1)),
            TickAction::Yield => Ok(UpdateDeadline::YieldCustom(1, Box::pin(clock::yield_now()))),
            TickAction::TimedOut => Err(DeadlineExceeded.into()),
        });
        store.set_epoch_deadline(1);

        match self.compiled.pre.instantiate_async(&mut store).await {
            Ok(instance) => Ok((store, instance)),
            Err(e) => Err(init_failed(&e, &mut store)),
        }
    }
}

/// Returns the hooks of a plugin that reports `flags`, and lists `names` in `more-hooks`.
fn with_more_hooks(flags: HookSet, names: &[String]) -> Result<Hooks, LoadError> {
    let is_known =
        |name: &String| name == AUTHENTICATE_REPLACES_REQUEST || Hook::all().any(|hook| hook.name() == name);
    // An unknown hook may be a guard, which must not be ignored.
    if !names.iter().all(is_known) {
        return Err(LoadError::Link("reports a hook that this node does not know".into()));
    }

    let is_listed = |wanted: &str| names.iter().any(|name| name == wanted);
    let hooks = Hooks::declared(flags, |hook| is_listed(hook.name()));
    if !is_listed(AUTHENTICATE_REPLACES_REQUEST) {
        return Ok(hooks);
    }

    if !hooks.contains(Hook::Authenticate) || !hooks.contains(Hook::Request) {
        let message =
            format!("reports {AUTHENTICATE_REPLACES_REQUEST}, which needs on-authenticate and on-request");
        return Err(LoadError::Link(message));
    }
    Ok(hooks.with_authenticate_replacing_request())
}

fn init_failed(e: &wasmtime::Error, store: &mut Store<State>) -> LoadError {
    LoadError::Init(Failed::of_trap(e, store.data_mut()).detail)
}

fn link(e: wasmtime::Error) -> LoadError {
    LoadError::Link(format!("{e:#}"))
}
