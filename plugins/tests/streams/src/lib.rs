//! A test plugin for transforms, partial bodies, local responses, sleep and `on-unload`, written with the SDK.
//!
//! `config` is a name. The request headers `x-NAME-request`, `x-NAME-response` and `x-NAME-local` select what each hook
//! does, so that several copies can be chained.

use std::time::Duration;

use piko_plugin_sdk::{
    Chunk, Completion, Config, Plugin, Request, Response, ResponseHead, ResponseVerdict, Result, Verdict,
    body, cache, clock, crypto, log, plugin,
};

struct Streams(String);

impl Streams {
    fn action(&self, request: &Request, hook: &str) -> String {
        request.header(&format!("x-{}-{hook}", self.0)).unwrap_or_default()
    }
}

fn spin(duration: Duration) {
    let end = clock::monotonic() + duration;
    while clock::monotonic() < end {}
}

fn transform(action: String) -> impl FnMut(&Request, Chunk) -> Result<Vec<u8>> {
    let mut held = Vec::new();
    let mut seen = 0;
    move |request, Chunk { data, end, .. }| {
        seen += data.len();
        let is_marked = || data.contains(&b'!');
        match action.as_str() {
            "upper" => return Ok(data.to_ascii_uppercase()),
            "double" => return Ok(data.iter().flat_map(|byte| [*byte; 2]).collect()),
            "swallow" => return Ok(Vec::new()),
            "lines" => {
                held.extend(data);
                let whole = held.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
                return Ok(held.drain(..if end { held.len() } else { whole }).collect());
            }
            "count" if end => {
                request.set_state("seen", seen.to_string())?;
                body::set_trailer("x-seen", format!("{seen} {:?}", body::trailers()))?;
            }
            "finish" if is_marked() => body::finish()?,
            "fail" if is_marked() => return Err("refused a chunk".into()),
            "panic" if is_marked() => panic!("gave up on a chunk"),
            "loop" if is_marked() => spin(Duration::from_secs(3600)),
            "huge" if is_marked() => return Ok(vec![0; 8 << 20]),
            "slow" => clock::sleep(Duration::from_millis(5)),
            _ => {}
        }
        Ok(data)
    }
}

#[plugin]
impl Plugin for Streams {
    fn new(config: &Config) -> Result<Self> {
        let name = config.text().to_owned();
        if name == "slow" {
            spin(Duration::from_millis(300));
        }
        Ok(Streams(name))
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        let action = self.action(request, "request");
        match action.split_once(' ').unwrap_or((&action, "")) {
            ("", _) => {}
            ("read", _) => return Ok(Verdict::ReadBody),
            ("start", _) => return request.read_start_of_body(),
            ("deny", _) => return Ok(Response::text(403, "denied").into()),
            ("sleep", ms) => clock::sleep(Duration::from_millis(ms.parse()?)),
            ("digest", text) => {
                let tag = crypto::hmac("SHA-256", b"key", text.as_bytes())?;
                let is_valid = crypto::verify_hmac("SHA-256", b"key", text.as_bytes(), &tag)?;
                let digest = crypto::digest("SHA-256", text.as_bytes())?;
                return Ok(Response::text(
                    200,
                    format!("{:02x?} {:02x?} {is_valid}", &digest[..2], &tag[..2]),
                )
                .into());
            }
            _ => request.transform_body(transform(action))?,
        }
        Ok(Verdict::Next)
    }

    fn on_request_body(&self, request: &Request, body: &[u8]) -> Result<Verdict> {
        let start = String::from_utf8_lossy(&body[..body.len().min(8)]);
        request
            .set_response_header("x-body", format!("{} {} {start}", body.len(), request.is_body_partial()))?;
        match self.action(request, "request").split_once(' ').map(|(_, edit)| edit) {
            Some("loop") => spin(Duration::from_secs(3600)),
            Some("same") => request.set_body(body)?,
            Some(text) => request.set_body(text)?,
            None => {}
        }
        Ok(Verdict::Next)
    }

    fn on_response(&self, request: &Request, response: &ResponseHead) -> Result<ResponseVerdict> {
        let mut action = self.action(request, "response");
        if let Some(rest) = action.strip_prefix("if-plain ") {
            let is_plain = response.status() == 200 && response.header("content-encoding").is_none();
            action = if is_plain { rest.to_owned() } else { String::new() };
        }
        match action.split(' ').next().unwrap_or_default() {
            "" => {}
            "read" => return Ok(ResponseVerdict::ReadBody),
            "start" => return response.read_start_of_body(),
            _ => response.transform_body(transform(action))?,
        }
        Ok(ResponseVerdict::Next)
    }

    fn on_response_body(
        &self,
        request: &Request,
        response: &ResponseHead,
        body: &[u8],
    ) -> Result<ResponseVerdict> {
        response.set_header("x-body", format!("{} {}", body.len(), response.is_body_partial()))?;
        if let Some((_, text)) = self.action(request, "response").split_once(' ') {
            response.set_body(text)?;
        }
        Ok(ResponseVerdict::Next)
    }

    fn on_local_response(&self, request: &Request, response: &ResponseHead, body: &[u8]) -> Result<()> {
        match self.action(request, "local").as_str() {
            "" => return Ok(()),
            "panic" => panic!("gave up on a response"),
            status => {
                let is_edited = response.set_status(status.parse()?).is_ok();
                response.set_header("x-edit", is_edited.to_string())?;
            }
        }
        let code = response.error_code();
        let credentials = request.header("authorization");
        Ok(response.set_body(format!(
            "{code:?} {:?} {credentials:?} {}",
            request.endpoint(),
            !body.is_empty()
        ))?)
    }

    fn on_complete(&self, request: &Request, completion: &Completion) -> Result<()> {
        if let Some(tag) = request.header("x-tag") {
            log::info!("completed {tag}: {} {:?}", completion.status, request.state("seen"));
            cache::set("last", &tag, Duration::from_secs(600));
        }
        Ok(())
    }

    fn on_unload(&self) -> Result<()> {
        log::info!("unloaded {} after {:?}", self.0, cache::get_text("last"));
        if self.0 == "stuck" {
            clock::sleep(Duration::from_secs(25));
        }
        Ok(())
    }
}
