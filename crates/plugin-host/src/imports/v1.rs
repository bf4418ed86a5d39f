//! Contract 0.1, implemented on 0.2. Its `kv` is always in the node's memory, since it cannot report an outage.

use wasmtime::component::Resource;

use crate::call::store::State;
use crate::contract::bindings::api;
use crate::contract::bindings::api::http::{HostRequest, HostResponseHead};
use crate::contract::bindings::api1::types::{EditError, Verdict};
use crate::contract::bindings::api1::{clock, http, kv, log, metrics, router, types};
use crate::contract::handles::{RequestRes, ResponseRes};
use crate::node::kv::IfPresent;

/// Implements methods by calling those of the same name in a 0.2 trait. `edits` also converts their errors.
macro_rules! delegate {
    ($to:path: $(fn $name:ident($($arg:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        $(fn $name(&mut self, $($arg: $type),*) $(-> $result)? {
            <State as $to>::$name(self, $($arg),*)
        })*
    };
    ($to:path, edits: $(fn $name:ident($($arg:ident: $type:ty),*);)*) => {
        $(fn $name(&mut self, $($arg: $type),*) -> Result<(), EditError> {
            Ok(<State as $to>::$name(self, $($arg),*)?)
        })*
    };
}

/// Implements the methods that a request and a response have in common.
macro_rules! header_methods {
    ($to:path, $handle:ty) => {
        delegate! { $to:
            fn header(this: $handle, name: String) -> Option<Vec<u8>>;
            fn header_all(this: $handle, name: String) -> Vec<Vec<u8>>;
            fn headers(this: $handle) -> Vec<(String, Vec<u8>)>;
            fn drop(this: $handle) -> wasmtime::Result<()>;
        }
        delegate! { $to, edits:
            fn set_header(this: $handle, name: String, value: Vec<u8>);
            fn append_header(this: $handle, name: String, value: Vec<u8>);
            fn remove_header(this: $handle, name: String);
        }
    };
}

impl http::Host for State {}
impl types::Host for State {}

impl http::HostRequest for State {
    delegate! { HostRequest:
        fn method(this: Resource<RequestRes>) -> String;
        fn path_with_query(this: Resource<RequestRes>) -> String;
        fn authority(this: Resource<RequestRes>) -> String;
        fn scheme(this: Resource<RequestRes>) -> String;
        fn client_ip(this: Resource<RequestRes>) -> String;
        fn endpoint(this: Resource<RequestRes>) -> Option<String>;
    }
    delegate! { HostRequest, edits: fn set_endpoint(this: Resource<RequestRes>, id: String); }
    header_methods!(HostRequest, Resource<RequestRes>);

    fn claims(&mut self, this: Resource<RequestRes>) -> Option<Vec<u8>> {
        HostRequest::claims(self, this).map(String::into_bytes)
    }
}

impl http::HostResponseHead for State {
    delegate! { HostResponseHead:
        fn status(this: Resource<ResponseRes>) -> u16;
        fn endpoint(this: Resource<ResponseRes>) -> String;
    }
    delegate! { HostResponseHead, edits: fn set_status(this: Resource<ResponseRes>, status: u16); }
    header_methods!(HostResponseHead, Resource<ResponseRes>);
}

impl log::Host for State {
    fn write(&mut self, level: log::Level, message: String) {
        let level = match level {
            log::Level::Trace => api::log::Level::Trace,
            log::Level::Debug => api::log::Level::Debug,
            log::Level::Info => api::log::Level::Info,
            log::Level::Warn => api::log::Level::Warn,
            log::Level::Error => api::log::Level::Error,
        };
        api::log::Host::write(self, level, message);
    }
}

impl clock::Host for State {
    delegate! { api::clock::Host: fn wall_ms() -> u64; fn monotonic_ns() -> u64; }
}

impl metrics::Host for State {
    delegate! { api::metrics::Host: fn counter_add(name: String, delta: u64); }
}

impl router::Host for State {
    delegate! { api::router::Host:
        fn endpoints(prefix: String, limit: u32) -> Vec<String>;
        fn upstreams(endpoint: String) -> u32;
    }
}

impl kv::Host for State {
    fn get(&mut self, key: String) -> Option<Vec<u8>> {
        self.shared.kv.get(&key)
    }

    fn set(&mut self, key: String, value: Vec<u8>, ttl_ms: Option<u64>) -> Result<(), kv::KvError> {
        self.shared.kv.set(key, value, ttl_ms, IfPresent::Replace)?;
        Ok(())
    }

    fn delete(&mut self, key: String) {
        self.shared.kv.delete(&key);
    }

    fn increment(&mut self, key: String, delta: i64, ttl_ms: Option<u64>) -> Result<i64, kv::KvError> {
        Ok(self.shared.kv.increment(key, delta, ttl_ms)?)
    }
}

impl From<api::types::EditError> for EditError {
    fn from(error: api::types::EditError) -> EditError {
        match error {
            api::types::EditError::InvalidName => EditError::InvalidName,
            api::types::EditError::InvalidValue => EditError::InvalidValue,
            api::types::EditError::Forbidden => EditError::Forbidden,
            api::types::EditError::TooLarge => EditError::TooLarge,
        }
    }
}

impl From<api::kv::KvError> for kv::KvError {
    fn from(error: api::kv::KvError) -> kv::KvError {
        match error {
            api::kv::KvError::TooLarge => kv::KvError::TooLarge,
            api::kv::KvError::Full | api::kv::KvError::Unavailable => kv::KvError::Full,
            api::kv::KvError::NotACounter => kv::KvError::NotACounter,
        }
    }
}

impl From<Verdict> for api::types::Verdict {
    fn from(verdict: Verdict) -> api::types::Verdict {
        match verdict {
            Verdict::Next => api::types::Verdict::Next,
            Verdict::Respond(types::Response { status, headers, body }) => {
                api::types::Verdict::Respond(api::types::Response { status, headers, body })
            }
        }
    }
}
