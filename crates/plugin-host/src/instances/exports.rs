//! The typed hook functions of one instance.

use bytes::Bytes;
use wasmtime::Store;
use wasmtime::component::{ComponentNamedList, Instance, Lift, Lower, Resource, TypedFunc};

use crate::call::store::State;
use crate::contract::bindings::api::types::{Admission, ResponseVerdict, Verdict};
use crate::contract::bindings::api1;
use crate::contract::bindings::exports::authenticate_hook::Authentication;
use crate::contract::handles::{RequestRes, ResponseRes};
use crate::contract::head::{Completion, Listener};
use crate::contract::hooks::Hook;
use crate::load::component::{CompiledPlugin, Contract};

type Req = Resource<RequestRes>;
type Resp = Resource<ResponseRes>;
/// A hook of contract 0.2, or `None` if the component does not export it.
pub(crate) type Export<P, T> = Option<TypedFunc<P, (Result<T, String>,)>>;

#[derive(Default)]
pub(crate) struct Exports {
    pub(crate) request_v1: Option<TypedFunc<(Req,), (api1::types::Verdict,)>>,
    pub(crate) response_v1: Option<TypedFunc<(Resp,), ()>>,
    pub(crate) request: Export<(Req,), Verdict>,
    pub(crate) request_body: Export<(Req, Bytes), Verdict>,
    pub(crate) response: Export<(Req, Resp), ResponseVerdict>,
    pub(crate) response_body: Export<(Req, Resp, Bytes), ResponseVerdict>,
    pub(crate) response_chunk: Export<(Req, Vec<u8>, bool), ()>,
    pub(crate) complete: Export<(Req, Completion), ()>,
    pub(crate) listen: Export<(Listener,), Admission>,
    pub(crate) connect: Export<(Req,), Admission>,
    pub(crate) tick: Export<(), ()>,
    pub(crate) transform: Export<(Req, Bytes, bool), Vec<u8>>,
    pub(crate) local_response: Export<(Req, Resp, Bytes), ()>,
    pub(crate) unload: Export<(), ()>,
    pub(crate) authenticate: Export<(Req,), Authentication>,
}

impl Exports {
    /// Looks up the hooks that the component exports. Fails if one has the wrong type.
    pub(crate) fn new(
        compiled: &CompiledPlugin,
        instance: Instance,
        store: &mut Store<State>,
    ) -> wasmtime::Result<Exports> {
        let mut lookup = Lookup { compiled, instance, store };
        Ok(match compiled.contract {
            Contract::V1 => Exports {
                request_v1: lookup.get(Hook::Request)?,
                response_v1: lookup.get(Hook::Response)?,
                ..Exports::default()
            },
            Contract::V2 => Exports {
                request: lookup.get(Hook::Request)?,
                request_body: lookup.get(Hook::RequestBody)?,
                response: lookup.get(Hook::Response)?,
                response_body: lookup.get(Hook::ResponseBody)?,
                response_chunk: lookup.get(Hook::ResponseChunk)?,
                complete: lookup.get(Hook::Complete)?,
                listen: lookup.get(Hook::Listen)?,
                connect: lookup.get(Hook::Connect)?,
                tick: lookup.get(Hook::Tick)?,
                transform: lookup.get(Hook::Transform)?,
                local_response: lookup.get(Hook::LocalResponse)?,
                unload: lookup.get(Hook::Unload)?,
                authenticate: lookup.get(Hook::Authenticate)?,
                ..Exports::default()
            },
        })
    }
}

/// Returns the handle to pass to a hook. It needs no ID, because a call sees only one request and one response.
pub(crate) fn handle<T: 'static>() -> Resource<T> {
    Resource::new_borrow(0)
}

struct Lookup<'a> {
    compiled: &'a CompiledPlugin,
    instance: Instance,
    store: &'a mut Store<State>,
}

impl Lookup<'_> {
    fn get<P, R>(&mut self, hook: Hook) -> wasmtime::Result<Option<TypedFunc<P, R>>>
    where
        P: ComponentNamedList + Lower,
        R: ComponentNamedList + Lift,
    {
        self.compiled.exports[hook as usize]
            .map(|at| self.instance.get_typed_func(&mut *self.store, at))
            .transpose()
    }
}
