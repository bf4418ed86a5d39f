//! Rust bindings generated from the two contract versions in `wit/`.
#![allow(missing_docs, unreachable_pub)]

pub(crate) use v1::piko::plugin as api1;
pub(crate) use v2::exports::piko::plugin as exports;
pub(crate) use v2::piko::plugin as api;

pub(crate) mod v1 {
    wasmtime::component::bindgen!({
        path: "../../wit",
        world: "imports",
        with: {
            "piko:plugin/http.request": crate::contract::handles::RequestRes,
            "piko:plugin/http.response-head": crate::contract::handles::ResponseRes,
        },
    });
}

pub(crate) mod v2 {
    wasmtime::component::bindgen!({
        path: "../../wit/0.2",
        world: "full-plugin",
        imports: {
            "piko:plugin/clock.sleep": async | trappable,
            "piko:plugin/fetch.send": async | trappable,
            "piko:plugin/fetch.send-detached": trappable,
            "piko:plugin/router.upstream-ids": async | trappable,
            "piko:plugin/kv": async | trappable,
            "piko:plugin/counters": async | trappable,
        },
        with: {
            "piko:plugin/http.request": crate::contract::handles::RequestRes,
            "piko:plugin/http.response-head": crate::contract::handles::ResponseRes,
        },
    });
}
