//! Compatibility guard for the public API of `piko-plugin`.
//!
//! A compile error here is a breaking change: restore the item instead of editing the test. See
//! `tests/compat/README.md`. This is the host build, where `mock` provides the node's interfaces;
//! the released components under `tests/compat/releases` cover the WebAssembly contract.

#![allow(clippy::type_complexity, reason = "signatures are spelled out in full")]

#[macro_use]
#[path = "../../../tests/compat/api_macros.rs"]
mod macros;
#[path = "../../../tests/compat/releases/d9f24c05/rust/plugin.rs"]
mod release_0_3_0;

use std::error::Error;
use std::fmt::Debug;
use std::ops::Deref;
use std::time::Duration;

use piko_plugin::kv::KvError;
use piko_plugin::log::Level;
use piko_plugin::mock::{self, Fields};
use piko_plugin::{
    EditError, Plugin, Request, Response, ResponseHead, Verdict, clock, config, kv, log, metrics, plugin,
    respond, respond_with, router,
};

fields! {
    Response { status: u16, headers: Vec<(String, Vec<u8>)>, body: Vec<u8> }
}

variants! {
    Verdict { Next, Respond(Response) }
    EditError { InvalidName, InvalidValue, Forbidden, TooLarge }
    KvError { TooLarge, Full, NotACounter }
    Level { Trace, Debug, Info, Warn, Error }
}

implements! {
    Response, Verdict => [Clone + Debug];
    EditError, KvError => [Copy + Eq + Error];
    Level => [Copy + Debug + Eq];
    Fields => [Clone + Debug + Default];
    Request, ResponseHead, mock::Request, mock::ResponseHead => [Clone + Debug + Deref<Target = Fields>];
}

// The interfaces that a plugin calls.
signatures! {
    respond => fn(u16, String) -> Verdict;
    respond_with => fn(u16, &[(&str, &str)], String) -> Verdict;
    config => fn(&str) -> Result<serde_json::Value, String>;
    Request::method => fn(&Request) -> String;
    Request::path_with_query => fn(&Request) -> String;
    Request::authority => fn(&Request) -> String;
    Request::scheme => fn(&Request) -> String;
    Request::client_ip => fn(&Request) -> String;
    Request::endpoint => fn(&Request) -> Option<String>;
    Request::set_endpoint => fn(&Request, &str) -> Result<(), EditError>;
    Request::claims => fn(&Request) -> Option<Vec<u8>>;
    ResponseHead::status => fn(&ResponseHead) -> u16;
    ResponseHead::set_status => fn(&ResponseHead, u16) -> Result<(), EditError>;
    ResponseHead::endpoint => fn(&ResponseHead) -> String;
    Fields::header => fn(&Fields, &str) -> Option<Vec<u8>>;
    Fields::header_all => fn(&Fields, &str) -> Vec<Vec<u8>>;
    Fields::headers => fn(&Fields) -> Vec<(String, Vec<u8>)>;
    Fields::set_header => fn(&Fields, &str, &[u8]) -> Result<(), EditError>;
    Fields::append_header => fn(&Fields, &str, &[u8]) -> Result<(), EditError>;
    Fields::remove_header => fn(&Fields, &str) -> Result<(), EditError>;
    clock::wall_ms => fn() -> u64;
    clock::monotonic_ns => fn() -> u64;
    kv::get => fn(&str) -> Option<Vec<u8>>;
    kv::set => fn(&str, &[u8], Option<u64>) -> Result<(), KvError>;
    kv::delete => fn(&str);
    kv::increment => fn(&str, i64, Option<u64>) -> Result<i64, KvError>;
    log::write => fn(Level, &str);
    metrics::counter_add => fn(&str, u64);
    router::endpoints => fn(&str, u32) -> Vec<String>;
    router::upstreams => fn(&str) -> u32;
}

// The helpers that a plugin's tests call.
signatures! {
    Request::new => fn(&str, &str) -> Request;
    Request::get => fn(&str) -> Request;
    Request::with_header => fn(Request, &str, Vec<u8>) -> Request;
    Request::with_endpoint => fn(Request, &str) -> Request;
    Request::with_authority => fn(Request, &str) -> Request;
    Request::with_scheme => fn(Request, &str) -> Request;
    Request::with_client_ip => fn(Request, &str) -> Request;
    Request::with_claims => fn(Request, &str) -> Request;
    ResponseHead::new => fn(u16, &str) -> ResponseHead;
    ResponseHead::with_header => fn(ResponseHead, &str, Vec<u8>) -> ResponseHead;
    mock::endpoints => fn(&[&str]);
    mock::pass => fn(Duration);
    mock::logged => fn() -> Vec<String>;
    mock::counted => fn(&str) -> u64;
    mock::clock::wall_ms => fn() -> u64;
    mock::kv::delete => fn(&str);
    mock::log::write => fn(Level, &str);
    mock::metrics::counter_add => fn(&str, u64);
    mock::router::upstreams => fn(&str) -> u32;
}

/// Implements only the required method, so a new required method breaks this test.
struct Minimal;

impl Plugin for Minimal {
    fn new(_config: &str) -> Result<Self, String> {
        Ok(Minimal)
    }
}

plugin!(Minimal);

#[test]
fn the_default_hooks_change_nothing() {
    let plugin = Minimal::new("").expect("any configuration is accepted");
    assert!(matches!(plugin.on_request(&Request::get("/")), Verdict::Next));
    let response = ResponseHead::new(204, "web");
    plugin.on_response(&response);
    assert_eq!(response.status(), 204);
}

#[test]
fn respond_builds_a_plain_text_response() {
    let Verdict::Respond(response) = respond(418, "teapot") else { panic!("expected a response") };
    assert_eq!((response.status, response.body.as_slice()), (418, b"teapot".as_slice()));
    assert_eq!(response.headers, [("content-type".to_owned(), b"text/plain; charset=utf-8".to_vec())]);
}
