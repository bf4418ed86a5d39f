//! A test plugin that plays the role that a request gives it: guard, router, signer, responder or retrier.
//!
//! `config` is a name, so that several copies can be chained. The request header `x-NAME` holds the commands of
//! `on-request`, separated by `; `. Those after a ` | ` replace them after a retry. With `x-NAME-retry: with-body` or
//! `without-body`, it retries a status of 400 or more. It reports each request to the backend `witness`, if there is
//! one.
//!
//! `x-NAME-retry-on` lists the only statuses to retry, and `x-NAME-retry-limit` is the maximum number of retries. With
//! `x-NAME-report`, the later hooks report too. A response hook does so before it retries, so the witness can delay
//! that.

use piko_plugin_sdk::{
    Chunk, Completion, Config, Plugin, Request, Response, ResponseHead, ResponseVerdict, Result, Verdict,
    fetch, log, plugin, router,
};

struct Actor(String);

impl Actor {
    fn header(&self, request: &Request, suffix: &str) -> Option<String> {
        request.header(&format!("x-{}{suffix}", self.0))
    }

    /// Returns how often this plugin has retried the request. Its state has one mark for each retry.
    fn retries(&self, request: &Request) -> usize {
        request.state(&self.0).map_or(0, |marks| marks.len())
    }

    fn report(&self, request: &Request, details: &[(&str, &str)]) {
        let mut report = fetch::get("witness", &format!("/plugin/{}", self.0));
        for (name, value) in details {
            report = report.query(name, value);
        }
        for (name, value) in request.headers() {
            report = report.query(&name, &value);
        }
        let _ = report.query(":endpoint", &request.endpoint().unwrap_or_default()).send();
    }

    fn report_later_hook(&self, request: &Request, hook: &str, status: u16) {
        if self.header(request, "-report").is_some() {
            self.report(request, &[(":hook", hook), (":status", &status.to_string())]);
        }
    }

    fn wants_retry(&self, request: &Request, status: u16) -> bool {
        let limit = self.header(request, "-retry-limit").and_then(|limit| limit.parse().ok());
        if limit.is_some_and(|limit| self.retries(request) >= limit) {
            return false;
        }
        match self.header(request, "-retry-on") {
            Some(statuses) => statuses.split(',').any(|listed| listed.parse() == Ok(status)),
            None => status >= 400,
        }
    }

    /// Adds its name to `x-seen-by`, and the result of a retry to `x-retry`. With `x-NAME-upstream`, it names the agent
    /// in `x-upstream`.
    fn decide(&self, request: &Request, response: &ResponseHead) -> Result<()> {
        response.append_header("x-seen-by", &self.0)?;
        if self.header(request, "-upstream").is_some() {
            response.set_header("x-upstream", response.upstream().unwrap_or_else(|| "none".into()))?;
        }
        let Some(how) = self.header(request, "-retry") else {
            return Ok(());
        };
        if !self.wants_retry(request, response.status()) {
            return Ok(());
        }
        match request.retry(how != "without-body") {
            Ok(()) => request.set_state(&self.0, "|".repeat(self.retries(request) + 1))?,
            Err(error) => response.append_header("x-retry", error.kind.name())?,
        }
        Ok(())
    }
}

#[plugin]
impl Plugin for Actor {
    fn new(config: &Config) -> Result<Self> {
        Ok(Actor(config.text().to_owned()))
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        self.report(request, &[]);
        let scripts = self.header(request, "").unwrap_or_default();
        let script = scripts.split(" | ").take(self.retries(request) + 1).last().unwrap_or_default();
        for command in script.split("; ") {
            match *command.splitn(3, ' ').collect::<Vec<_>>() {
                ["" | "allow"] => {}
                ["deny"] => return Ok(Response::text(403, self.0.clone()).into()),
                ["respond"] => return Ok(Response::text(203, request.endpoint().unwrap_or_default()).into()),
                ["set-endpoint", name] => request.set_endpoint(name)?,
                ["set-method", method] => request.set_method(method)?,
                ["append-path", end] => request.set_path_with_query(&(request.path_with_query() + end))?,
                ["set-header", name, value] => request.set_header(name, value)?,
                ["append-header", name, value] => request.append_header(name, value)?,
                ["remove-header", name] => request.remove_header(name)?,
                ["set-response-header", name, value] => request.append_response_header(name, value)?,
                ["set-fallbacks", names] => request.set_fallbacks(&Vec::from_iter(names.split(',')), true)?,
                ["set-upstream", id, mode] => request.set_upstream(id, mode == "strict")?,
                ["set-upstream-of", endpoint, mode] => {
                    let endpoint = if endpoint == "own" {
                        request.endpoint().unwrap_or_default()
                    } else {
                        endpoint.into()
                    };
                    if let Some(id) = router::upstream_ids(&endpoint).first() {
                        request.set_upstream(id, mode == "strict")?;
                    }
                }
                ["list-upstreams", endpoint] => {
                    return Ok(Response::text(203, router::upstream_ids(endpoint).join(",")).into());
                }
                ["copy-token", name] => {
                    request.set_header(name, request.token().unwrap_or_else(|| "none".into()))?
                }
                ["copy-state", key] => request.set_header(key, request.state(key).unwrap_or_default())?,
                ["leak-token"] => {
                    let token = request.token().unwrap_or_default();
                    log::warn!("{} logs {token}", self.0);
                    request.set_log_field("token", &token)?;
                }
                ["fail-with-token"] => {
                    return Err(format!("fails with {}", request.token().unwrap_or_default()).into());
                }
                ["read-body"] => return request.read_start_of_body(),
                ["transform"] => {
                    request.transform_body(|_, Chunk { data, .. }| Ok(data.to_ascii_uppercase()))?
                }
                _ => return Err(format!("unknown command {command:?}").into()),
            }
        }
        Ok(Verdict::Next)
    }

    /// Puts the value of `x-NAME-prefix` before the body.
    fn on_request_body(&self, request: &Request, body: &[u8]) -> Result<Verdict> {
        if let Some(prefix) = self.header(request, "-prefix") {
            request.set_body([prefix.as_bytes(), body].concat())?;
        }
        Ok(Verdict::Next)
    }

    fn on_response(&self, request: &Request, response: &ResponseHead) -> Result<ResponseVerdict> {
        self.report_later_hook(request, "on-response", response.status());
        if self.header(request, "-retry").is_some_and(|how| how == "after-reading") {
            return Ok(ResponseVerdict::ReadBody);
        }
        self.decide(request, response).map(|()| ResponseVerdict::Next)
    }

    fn on_response_body(
        &self,
        request: &Request,
        response: &ResponseHead,
        _: &[u8],
    ) -> Result<ResponseVerdict> {
        self.decide(request, response).map(|()| ResponseVerdict::Next)
    }

    fn on_local_response(&self, request: &Request, response: &ResponseHead, _: &[u8]) -> Result<()> {
        self.report_later_hook(request, "on-local-response", response.status());
        self.decide(request, response)
    }

    fn on_complete(&self, request: &Request, completion: &Completion) -> Result<()> {
        self.report_later_hook(request, "on-complete", completion.status);
        if let Some(tag) = request.header("x-tag") {
            let error = completion.error.as_deref().unwrap_or("none");
            log::info!("{} completed {tag}: {} {error}", self.0, completion.status);
        }
        Ok(())
    }
}
