//! A test plugin that is a method of `any_of`.
//!
//! The request header `x-NAME` holds its commands, separated by `; `. Without that header, it allows the configured
//! `address`, or asks the backend `auth` as `forward_auth` would, or else skips the request.

use piko_plugin_sdk::{
    Authentication, Completion, Config, Plugin, Request, Response, Result, Verdict, fetch, json, log, plugin,
};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Authenticator {
    name: String,
    address: Option<String>,
    /// The header to copy from the response of the backend `auth`.
    copy: Option<String>,
}

#[plugin]
impl Plugin for Authenticator {
    fn new(config: &Config) -> Result<Self> {
        config.parse()
    }

    fn on_authenticate(&self, request: &Request) -> Result<Authentication> {
        if let Some(script) = request.header(&format!("x-{}", self.name)) {
            return self.run(&script, request);
        }
        if self.address == Some(request.client_ip()) {
            return Authentication::allow(&json!({ "sub": "by-address" }));
        }
        match &self.copy {
            Some(header) => query_backend(header, request),
            None => Ok(Authentication::skip()),
        }
    }

    /// Completes the check, as a plugin does whose credential covers the body.
    fn on_request(&self, request: &Request) -> Result<Verdict> {
        if request.state("deny-later").is_some() {
            return Ok(Response::text(409, self.name.clone()).into());
        }
        Ok(Verdict::Next)
    }

    fn on_complete(&self, request: &Request, completion: &Completion) -> Result<()> {
        if let Some(tag) = request.header("x-tag") {
            log::info!("{} completed {tag}: {}", self.name, completion.status);
        }
        Ok(())
    }
}

impl Authenticator {
    fn run(&self, script: &str, request: &Request) -> Result<Authentication> {
        for command in script.split("; ") {
            match *command.splitn(2, ' ').collect::<Vec<_>>() {
                ["allow", claims] => return Ok(Authentication::allow_json(claims)),
                ["skip", challenge] => return Ok(Authentication::skip_with_challenge(challenge)),
                ["deny", status] => return Ok(Response::text(status.parse()?, self.name.clone()).into()),
                ["deny-at", endpoint] if request.endpoint().as_deref() == Some(endpoint) => {
                    return Ok(Response::text(403, self.name.clone()).into());
                }
                ["deny-at", _] => {}
                ["describe"] => return Ok(Response::text(418, describe(request)).into()),
                ["set-header", name] => request.set_header(name, &self.name)?,
                ["remove-header", name] => request.remove_header(name)?,
                ["set-state", key] => request.set_state(key, &self.name)?,
                ["set-log-field", key] => request.set_log_field(key, &self.name)?,
                _ => return Err(format!("unknown command {command:?}").into()),
            }
        }
        Ok(Authentication::skip())
    }
}

/// Describes what the hook sees, and the results of the edits that it must not make, as JSON.
fn describe(request: &Request) -> String {
    let edits = [
        request.set_endpoint("other"),
        request.set_method("PUT"),
        request.set_path_with_query("/other"),
        request.set_fallbacks(&["other"], false),
        request.set_upstream("other", false),
        request.set_response_header("x-other", "1"),
    ];
    let edits = edits.map(|result| result.map_or_else(|error| error.kind.name(), |()| "ok"));
    let headers = piko_plugin_sdk::Value::from_iter(request.headers());
    json!({ "target": request.path_with_query(), "headers": headers, "edits": edits }).to_string()
}

fn query_backend(copied: &str, request: &Request) -> Result<Authentication> {
    let mut query = fetch::get("auth", &format!("/auth/{}", request.endpoint().unwrap_or_default()));
    for (name, value) in request.headers() {
        // The node refuses the headers that describe a connection or a body.
        if (name.starts_with('x') && !name.starts_with("x-piko-")) || name == "authorization" {
            query = query.header(&name, &value);
        }
    }
    let response = query.send()?;
    if !response.is_success() {
        return Ok(Response::new(response.status).into());
    }
    request.set_header(copied, response.header(copied).unwrap_or_default())?;
    Authentication::allow(&json!({ "sub": "by-backend" }))
}
