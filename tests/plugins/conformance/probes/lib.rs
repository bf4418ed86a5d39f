//! The conformance plugin. It behaves the same in every language.

use std::sync::Mutex;

use piko_plugin_sdk::*;

static KEPT: Mutex<Vec<Vec<u8>>> = Mutex::new(Vec::new());

struct Conformance;

// begin since 0.4.0
fn acknowledge(
    mut transform: impl FnMut(&Request, Chunk) -> Result<Vec<u8>>,
) -> impl FnMut(&Request, Chunk) -> Result<Vec<u8>> {
    move |request, chunk| Ok([transform(request, chunk)?, vec![0]].concat())
}
// end since 0.4.0

#[plugin]
impl Plugin for Conformance {
    fn new(_: &Config) -> Result<Self> {
        Ok(Conformance)
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        // begin since 0.4.0
        if let Some(attempts) = request.state("attempts") {
            let cookie = request.cookie("b").unwrap_or_default();
            let key = secrets::require("key")?;
            let signature =
                crypto::sign("EdDSA", key.as_bytes(), cookie.as_bytes()).map_err(|_| "cannot sign")?;
            let hex: String = signature.iter().map(|byte| format!("{byte:02x}")).collect();
            request.append_header("x-attempt", format!("{attempts} {hex}"))?;
        }
        // end since 0.4.0
        Ok(if request.method() == "POST" { Verdict::ReadBody } else { Verdict::Next })
    }

    fn on_request_body(&self, _: &Request, body: &[u8]) -> Result<Verdict> {
        let response = Response::text(200, str::from_utf8(body)?);
        response.body_json::<serde::de::IgnoredAny>()?;
        Ok(response.into())
    }

    fn on_response(&self, request: &Request, response: &ResponseHead) -> Result<ResponseVerdict> {
        match request.header("x-transform").as_deref() {
            Some("same") => response.transform_body(|_, chunk| Ok(chunk.data))?,
            Some("guide") => {
                response.transform_body(|_, chunk| Ok(chunk.data.to_ascii_uppercase()))?;
            }
            Some("store") => response.transform_body(|request, chunk| {
                request.set_state("chunk", &chunk.data)?;
                Ok(chunk.data)
            })?,
            Some("keep") => response.transform_body(|_, chunk| {
                std::hint::black_box(&KEPT).lock().unwrap().push(chunk.data.clone());
                Ok(chunk.data)
            })?,
            // begin since 0.4.0
            Some(mode @ ("retry" | "retry-without-body")) => match request.retry(mode == "retry") {
                Ok(()) => {
                    request.set_state("attempts", request.state("attempts").unwrap_or_default() + "i")?
                }
                Err(error) if error.kind == EditErrorKind::TooLarge => {
                    response.set_header("x-retry", "too-large")?
                }
                Err(_) => response.set_header("x-retry", "forbidden")?,
            },
            Some("lines") => response.transform_body(acknowledge(body::lines(|_, line| {
                Ok(format!("[{}]", String::from_utf8(line)?).into())
            })))?,
            Some("events") => response.transform_body(acknowledge(body::events(|_, mut event| {
                if let Some(data) = event.data() {
                    let id = event.field("id").map(|id| format!("{id}\r")).unwrap_or_default();
                    event.set_data(&format!("{id}[{data}]"));
                }
                Ok(event.into())
            })))?,
            // end since 0.4.0
            _ => {}
        }
        Ok(ResponseVerdict::Next)
    }
}
