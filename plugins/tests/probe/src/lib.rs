//! A test plugin with every hook of contract 0.2. It uses the raw bindings, so that no SDK keeps it from misbehaving.
//!
//! A hook runs the [`script`] in the request header named after it, such as `x-on-request`, and reports the results in
//! the response header `x-probe`. `config` enables the hooks that have no request: `on-listen` or `on-tick SCRIPT`.

mod script;

mod bindings {
    wit_bindgen::generate!({ path: "../../../wit/0.2", world: "plugin" });
}

use std::sync::OnceLock;

use bindings::exports::piko::plugin as hooks;
use bindings::piko::plugin::http::{Request, ResponseHead};
use bindings::piko::plugin::types::{Admission, Response, ResponseVerdict, Verdict};
use bindings::piko::plugin::{cache, log, metrics};
use hooks::complete_hook::Completion;
use hooks::lifecycle::HookSet;
use hooks::listen_hook::Listener;
use script::{Call, End, protocol_name, text};

static CONFIG: OnceLock<String> = OnceLock::new();

struct Probe;

bindings::export!(Probe with_types_in bindings);

fn config() -> &'static str {
    CONFIG.get().map_or("", String::as_str)
}

/// Runs the script in `header`.
fn run(header: &str, req: &Request, resp: Option<&ResponseHead>, body: &[u8]) -> Result<End, String> {
    let Some(script) = req.header(header) else { return Ok(End::Next(String::new())) };
    let end = Call { req: Some(req), resp, body }.run(&text(&script))?;
    if let End::Next(results) = &end {
        // Hooks that run after the response head was sent cannot report.
        let _ = match resp {
            Some(resp) => resp.append_header("x-probe", results.as_bytes()),
            None => req.append_response_header("x-probe", results.as_bytes()),
        };
    }
    Ok(end)
}

fn response(results: String) -> Response {
    Response { status: 203, headers: Vec::new(), body: results.into_bytes() }
}

fn verdict(end: End) -> Verdict {
    match end {
        End::Respond(results) => Verdict::Respond(response(results)),
        End::ReadBody => Verdict::ReadBody,
        End::Next(_) | End::ObserveBody => Verdict::Next,
    }
}

fn response_verdict(end: End) -> ResponseVerdict {
    match end {
        End::Respond(results) => ResponseVerdict::Respond(response(results)),
        End::ReadBody => ResponseVerdict::ReadBody,
        End::ObserveBody => ResponseVerdict::ObserveBody,
        End::Next(_) => ResponseVerdict::Next,
    }
}

impl hooks::lifecycle::Guest for Probe {
    fn hooks() -> HookSet {
        HookSet::all()
    }

    fn init(config: String) -> Result<(), String> {
        std::panic::set_hook(Box::new(|panic| log::write(log::Level::Error, &panic.to_string())));
        CONFIG.set(config).map_err(|_| "init was called twice".to_owned())
    }
}

impl hooks::request_hook::Guest for Probe {
    fn on_request(req: &Request) -> Result<Verdict, String> {
        run("x-on-request", req, None, &[]).map(verdict)
    }
}

impl hooks::request_body_hook::Guest for Probe {
    fn on_request_body(req: &Request, body: Vec<u8>) -> Result<Verdict, String> {
        run("x-on-request-body", req, None, &body).map(verdict)
    }
}

impl hooks::response_hook::Guest for Probe {
    fn on_response(req: &Request, resp: &ResponseHead) -> Result<ResponseVerdict, String> {
        run("x-on-response", req, Some(resp), &[]).map(response_verdict)
    }
}

impl hooks::response_body_hook::Guest for Probe {
    fn on_response_body(
        req: &Request,
        resp: &ResponseHead,
        body: Vec<u8>,
    ) -> Result<ResponseVerdict, String> {
        run("x-on-response-body", req, Some(resp), &body).map(response_verdict)
    }
}

impl hooks::response_chunk_hook::Guest for Probe {
    /// Collects the body in the state `observed`, with `$` for its end.
    fn on_response_chunk(req: &Request, chunk: Vec<u8>, end: bool) -> Result<(), String> {
        let mut observed = req.state("observed").unwrap_or_default();
        observed.extend_from_slice(&chunk);
        if end {
            observed.push(b'$');
        }
        req.set_state("observed", &observed).map_err(|e| e.name().to_owned())?;
        run("x-on-response-chunk", req, None, &chunk).map(drop)
    }
}

impl hooks::complete_hook::Guest for Probe {
    /// Logs the completion of requests that have an `x-tag`.
    fn on_complete(req: &Request, completion: Completion) -> Result<(), String> {
        let Some(tag) = req.header("x-tag") else { return Ok(()) };
        let Completion { status, error, bytes_in, bytes_out, .. } = completion;
        let tag = text(&tag);
        let error = error.as_deref().unwrap_or("none");
        let observed = text(&req.state("observed").unwrap_or_default());
        let line =
            format!("completed {tag}: {status} {error} in={bytes_in} out={bytes_out} observed={observed}");
        log::write(log::Level::Info, &line);
        Ok(())
    }
}

impl hooks::listen_hook::Guest for Probe {
    /// Refuses the endpoint `denied`, and fails for `flaky` until the cache has the key `healthy`.
    fn on_listen(listener: Listener) -> Result<Admission, String> {
        if config() != "on-listen" {
            return Ok(Admission::Allow);
        }
        match listener.endpoint.as_str() {
            "denied" => {
                let protocol = protocol_name(listener.protocol);
                Ok(Admission::Deny(format!("no {protocol} listeners from {}", listener.agent_ip)))
            }
            "flaky" if cache::get("healthy").is_none() => {
                metrics::counter_add("listen_failures", 1);
                Err("not healthy yet".to_owned())
            }
            _ => Ok(Admission::Allow),
        }
    }
}

impl hooks::connect_hook::Guest for Probe {
    /// Runs the script in `x-on-connect`. Its command `respond` refuses the connection, with the results as the reason.
    fn on_connect(conn: &Request) -> Result<Admission, String> {
        Ok(match run("x-on-connect", conn, None, &[])? {
            End::Respond(results) => Admission::Deny(results),
            _ => Admission::Allow,
        })
    }
}

impl hooks::tick_hook::Guest for Probe {
    fn on_tick() -> Result<(), String> {
        let Some(script) = config().strip_prefix("on-tick ") else { return Ok(()) };
        Call { req: None, resp: None, body: &[] }.run(script).map(drop)
    }
}
