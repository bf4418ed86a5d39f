//! Scripts: commands separated by `; `, with arguments separated by spaces.
//!
//! Most commands are named after the import that they call. Each yields one result: a value, `ok`, `none` or the name
//! of an error. The argument `$` is the previous result, and `*N` is N bytes.

use crate::bindings::piko::plugin::fetch::{self, FetchRequest};
use crate::bindings::piko::plugin::http::{Request, ResponseHead};
use crate::bindings::piko::plugin::types::{EditError, Protocol};
use crate::bindings::piko::plugin::{cache, counters, files, kv, log, metrics, secrets};

/// How a script ended, with its results separated by `; `.
pub enum End {
    Next(String),
    Respond(String),
    ReadBody,
    ObserveBody,
}

/// The arguments of a hook.
pub struct Call<'a> {
    pub req: Option<&'a Request>,
    pub resp: Option<&'a ResponseHead>,
    pub body: &'a [u8],
}

impl Call<'_> {
    pub fn run(&self, script: &str) -> Result<End, String> {
        let mut results: Vec<String> = Vec::new();
        for command in script.split("; ") {
            let previous = results.last().cloned().unwrap_or_default();
            let expand = |word: &str| match word.strip_prefix('*') {
                Some(len) => "x".repeat(number(len) as usize),
                None if word == "$" => previous.clone(),
                None => word.to_owned(),
            };
            let words: Vec<String> = command.split(' ').map(expand).collect();
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            match words.as_slice() {
                ["respond"] => return Ok(End::Respond(results.join("; "))),
                ["read-body"] => return Ok(End::ReadBody),
                ["observe-body"] => return Ok(End::ObserveBody),
                ["fail", message] => return Err(format!("failed with {message}")),
                ["panic", message] => panic!("gave up with {message}"),
                ["forever", command @ ..] => loop {
                    self.execute(command);
                },
                command => results.push(self.execute(command)),
            }
        }
        Ok(End::Next(results.join("; ")))
    }

    fn execute(&self, command: &[&str]) -> String {
        let req = || self.req.expect("the hook has a request");
        let resp = || self.resp.expect("the hook has a response");
        match *command {
            ["set-method", method] => edited(req().set_method(method)),
            ["set-target", target] => edited(req().set_path_with_query(target)),
            ["set-endpoint", id] => edited(req().set_endpoint(id)),
            ["set-fallbacks", ids, methods] => {
                let ids: Vec<String> = ids.split(',').map(str::to_owned).collect();
                edited(req().set_fallbacks(&ids, methods == "any-method"))
            }
            ["set-header", name, value] => edited(req().set_header(name, value.as_bytes())),
            ["set-response-header", name, value] => edited(req().set_response_header(name, value.as_bytes())),
            ["set-body", body] => edited(req().set_body(body.as_bytes())),
            ["set-response-body", body] => edited(resp().set_body(body.as_bytes())),
            ["set-state", key, value] => edited(req().set_state(key, value.as_bytes())),
            ["set-log-field", key, value] => edited(req().set_log_field(key, value)),
            ["state", key] => optional(req().state(key)),
            ["target"] => req().path_with_query(),
            ["responder"] => resp().endpoint(),
            ["protocol"] => protocol_name(req().protocol()).to_owned(),
            ["tenant"] => optional(req().tenant().map(String::into_bytes)),
            ["sni"] => optional(req().sni().map(String::into_bytes)),
            ["certificate"] => optional(req().client_certificate().map(|certificate| {
                format!("{} from {}", certificate.dns_names.join(","), certificate.issuer).into_bytes()
            })),
            ["body"] => text(self.body),
            ["body-checksum"] => {
                let step = |sum: u32, byte: &u8| sum.wrapping_mul(31).wrapping_add(u32::from(*byte));
                self.body.iter().fold(0, step).to_string()
            }
            _ => call_node(command),
        }
    }
}

/// Runs a command that needs no request.
fn call_node(command: &[&str]) -> String {
    let done = |(): ()| "ok".to_owned();
    match *command {
        [how @ ("fetch" | "fetch-coalesced"), backend, path] => {
            match fetch::send(backend, &get(path, how == "fetch-coalesced")) {
                Ok(response) => format!("{} {}", response.status, text(&response.body)),
                Err(error) => error.name().to_owned(),
            }
        }
        ["fetch-detached", backend, path] => {
            fetch::send_detached(backend, &get(path, false)).map_or_else(|e| e.name().to_owned(), done)
        }
        ["secret", name] => optional(secrets::get(name)),
        ["file-size", name] => optional(files::size(name).map(|size| size.to_string().into_bytes())),
        ["file", name, offset, len] => optional(files::read(name, number(offset), number(len) as u32)),
        ["file-read-len", name, offset, len] => {
            files::read(name, number(offset), number(len) as u32).unwrap_or_default().len().to_string()
        }
        ["log", message] => {
            log::write(log::Level::Info, &format!("logged {message}"));
            done(())
        }
        ["count", name] => {
            metrics::counter_add(name, 1);
            done(())
        }
        ["cache-get", key] => optional(cache::get(key)),
        ["cache-set", key, value, ttl] => {
            cache::set(key, value.as_bytes(), number(ttl));
            done(())
        }
        ["cache-delete", key] => {
            cache::delete(key);
            done(())
        }
        ["kv-get", key] => stored(kv::get(key).map(optional)),
        ["kv-set", key, value] => stored(kv::set(key, value.as_bytes(), None).map(done)),
        ["kv-set-if-absent", key, value] => stored(kv::set_if_absent(key, value.as_bytes(), None)),
        ["kv-delete", key] => stored(kv::delete(key).map(done)),
        ["kv-increment", key] => stored(kv::increment(key, 1, None)),
        // The window lasts for centuries, so that no test sees it end.
        ["counter-add", key] => stored(counters::add(key, 1, 1 << 43).map(|count| count.value)),
        _ => panic!("unknown command: {command:?}"),
    }
}

fn get(path: &str, coalesce: bool) -> FetchRequest {
    FetchRequest {
        method: "GET".to_owned(),
        path: path.to_owned(),
        headers: Vec::new(),
        body: Vec::new(),
        coalesce,
    }
}

fn number(word: &str) -> u64 {
    word.parse().expect("the argument is a number")
}

fn edited(result: Result<(), EditError>) -> String {
    result.map_or_else(|e| e.name(), |()| "ok").to_owned()
}

fn stored<T: ToString>(result: Result<T, kv::KvError>) -> String {
    result.map_or_else(|e| e.name().to_owned(), |value| value.to_string())
}

fn optional(value: Option<Vec<u8>>) -> String {
    value.map_or_else(|| "none".to_owned(), |value| text(&value))
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub fn protocol_name(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Http => "http",
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    }
}
