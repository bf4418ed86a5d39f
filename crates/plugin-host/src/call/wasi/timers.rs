//! WASI's timers, on which every language builds its sleep. They wait like `clock.sleep`.

use std::time::Duration;

use wasmtime::StoreContextMut;
use wasmtime::component::{LinkerInstance, Resource};

use crate::call::store::State;
use crate::call::wasi_state::Handle;

type Store<'a> = StoreContextMut<'a, State>;
type Pollable = Resource<Handle>;

/// Defines a function of `wasi:io/poll`, or one that subscribes to the monotonic clock.
pub(super) fn define(linker: &mut LinkerInstance<'_, State>, name: &str) -> wasmtime::Result<()> {
    let is_relative = name == "subscribe-duration";
    match name {
        "subscribe-instant" | "subscribe-duration" => {
            linker.func_wrap(name, move |mut store: Store<'_>, (ns,): (u64,)| {
                let state = store.data_mut();
                let start = if is_relative { state.shared.env.clock.monotonic() } else { Duration::ZERO };
                let deadline = match state.subject.hook {
                    Some(_) => start.saturating_add(Duration::from_nanos(ns)),
                    // `init` cannot wait, so its timers are ready at once.
                    None => Duration::ZERO,
                };
                state.wasi.open_timer(deadline)
            })
        }
        "[method]pollable.ready" => linker.func_wrap(name, |store: Store<'_>, (pollable,): (Pollable,)| {
            Ok((store.data().wasi.deadline(&pollable) <= store.data().shared.env.clock.monotonic(),))
        }),
        "[method]pollable.block" => {
            linker.func_wrap_async(name, |mut store: Store<'_>, (pollable,): (Pollable,)| {
                Box::new(async move { poll(store.data_mut(), vec![pollable]).await.map(drop) })
            })
        }
        _ => linker.func_wrap_async(name, |mut store: Store<'_>, (all,): (Vec<Pollable>,)| {
            Box::new(async move { Ok((poll(store.data_mut(), all).await?,)) })
        }),
    }
}

/// Waits for the first of the pollables, and returns the indexes of those that are ready.
async fn poll(state: &mut State, all: Vec<Pollable>) -> wasmtime::Result<Vec<u32>> {
    let deadlines: Vec<_> = all.iter().map(|pollable| state.wasi.deadline(pollable)).collect();
    let first = deadlines.iter().copied().min().unwrap_or_default();
    let now = state.shared.env.clock.monotonic();
    if first > now {
        state.sleep_for(first - now).await?;
    }

    let ready = (0..).zip(deadlines).filter(|(_, deadline)| *deadline <= first.max(now));
    Ok(ready.map(|(index, _)| index).collect())
}
