//! Host implementations of WASI functions.

use rand::Rng as _;
use wasmtime::component::{ComponentType, LinkerInstance, Lower, Resource};
use wasmtime::{StoreContextMut, format_err};

use super::{output, timers};
use crate::call::store::State;
use crate::call::wasi_state::{Handle, Kind};
use crate::contract::bindings::api::clock::Host as _;

/// Maximum random bytes per call.
const MAX_RANDOM: u64 = 1 << 20;

type Store<'a> = StoreContextMut<'a, State>;
type This = Resource<Handle>;
type StreamResult<T> = Result<T, StreamError>;

#[derive(ComponentType, Lower)]
#[component(record)]
struct Datetime {
    seconds: u64,
    nanoseconds: u32,
}

#[derive(ComponentType, Lower)]
#[component(variant)]
enum StreamError {
    #[component(name = "last-operation-failed")]
    #[allow(dead_code, reason = "part of the WIT type")]
    LastOperationFailed(Resource<Handle>),
    #[component(name = "closed")]
    Closed,
}

/// Defines one imported function. Functions outside the subset trap with their name.
pub(super) fn define(
    linker: &mut LinkerInstance<'_, State>,
    interface: &str,
    name: &str,
) -> wasmtime::Result<()> {
    match (interface, name) {
        ("clocks/wall-clock", "now") => linker.func_wrap(name, |store: Store<'_>, (): ()| {
            let now = store.data().shared.env.clock.wall();
            Ok((Datetime { seconds: now.as_secs(), nanoseconds: now.subsec_nanos() },))
        }),
        ("clocks/wall-clock", "resolution") => {
            linker.func_wrap(name, |_, (): ()| Ok((Datetime { seconds: 0, nanoseconds: 1 },)))
        }
        ("clocks/monotonic-clock", "now") => {
            linker.func_wrap(name, |mut store: Store<'_>, (): ()| Ok((store.data_mut().monotonic_ns(),)))
        }
        ("clocks/monotonic-clock", "resolution") => linker.func_wrap(name, |_, (): ()| Ok((1u64,))),

        ("clocks/monotonic-clock", "subscribe-instant" | "subscribe-duration")
        | ("io/poll", "[method]pollable.ready" | "[method]pollable.block" | "poll") => {
            timers::define(linker, name)
        }
        ("io/streams", "[method]input-stream.subscribe" | "[method]output-stream.subscribe") => linker
            .func_wrap(name, |mut store: Store<'_>, (_,): (This,)| {
                store.data_mut().wasi.open(Kind::Pollable)
            }),

        // `rand::rng` is a CSPRNG that the operating system seeds.
        ("random/random", "get-random-bytes") | ("random/insecure", "get-insecure-random-bytes") => linker
            .func_wrap(name, |_, (len,): (u64,)| {
                if len > MAX_RANDOM {
                    return Err(format_err!("requested more than {MAX_RANDOM} random bytes in one call"));
                }
                let mut bytes = vec![0u8; len as usize];
                rand::rng().fill_bytes(&mut bytes);
                Ok((bytes,))
            }),
        ("random/random", "get-random-u64") | ("random/insecure", "get-insecure-random-u64") => {
            linker.func_wrap(name, |_, (): ()| Ok((rand::random::<u64>(),)))
        }
        ("random/insecure-seed", "insecure-seed") => {
            linker.func_wrap(name, |_, (): ()| Ok((rand::random::<(u64, u64)>(),)))
        }

        ("cli/stdin", "get-stdin") => stream(linker, name, Kind::Stdin),
        ("cli/stdout", "get-stdout") => stream(linker, name, Kind::Stdout),
        ("cli/stderr", "get-stderr") => stream(linker, name, Kind::Stderr),
        ("io/streams", "[method]input-stream.read" | "[method]input-stream.blocking-read") => linker
            .func_wrap(name, |_, (_, _): (This, u64)| {
                Ok((StreamResult::<Vec<u8>>::Err(StreamError::Closed),))
            }),
        ("io/streams", "[method]output-stream.check-write") => {
            linker.func_wrap(name, |_, (_,): (This,)| Ok((StreamResult::Ok(output::MAX_WRITE as u64),)))
        }
        ("io/streams", "[method]output-stream.write" | "[method]output-stream.blocking-write-and-flush") => {
            linker.func_wrap(name, |mut store: Store<'_>, (stream, bytes): (This, Vec<u8>)| {
                output::write(store.data_mut(), stream.rep() == Kind::Stderr as u32, &bytes);
                Ok((StreamResult::Ok(()),))
            })
        }
        ("io/streams", "[method]output-stream.flush" | "[method]output-stream.blocking-flush") => {
            linker.func_wrap(name, |_, (_,): (This,)| Ok((StreamResult::Ok(()),)))
        }

        // The environment is empty: no variables, arguments, directories or terminal.
        ("cli/environment", "get-environment") => empty::<Vec<(String, String)>>(linker, name),
        ("cli/environment", "get-arguments") => empty::<Vec<String>>(linker, name),
        ("cli/environment", "initial-cwd") => empty::<Option<String>>(linker, name),
        ("filesystem/preopens", "get-directories") => empty::<Vec<(This, String)>>(linker, name),
        (_, "get-terminal-stdin" | "get-terminal-stdout" | "get-terminal-stderr") => {
            empty::<Option<This>>(linker, name)
        }

        ("cli/exit", _) => linker.func_new(name, |_, _, _, _| Err(format_err!("exited"))),
        _ => {
            let message = format!("called wasi:{interface}#{name}, which is not available to plugins");
            linker.func_new(name, move |_, _, _, _| Err(format_err!("{message}")))
        }
    }
}

/// Defines a function that opens one of the standard streams.
fn stream(linker: &mut LinkerInstance<'_, State>, name: &str, kind: Kind) -> wasmtime::Result<()> {
    linker.func_wrap(name, move |mut store: Store<'_>, (): ()| store.data_mut().wasi.open(kind))
}

/// Defines a function that returns an empty list or `none`.
fn empty<T: Default + Lower + 'static>(
    linker: &mut LinkerInstance<'_, State>,
    name: &str,
) -> wasmtime::Result<()> {
    linker.func_wrap(name, |_, (): ()| Ok((T::default(),)))
}
