//! Hides the model behind an OpenAI-compatible API, in streamed and complete responses.

use piko_plugin_sdk::{
    Chunk, Config, Plugin, Request, ResponseHead, ResponseVerdict, Result, Value, Verdict, plugin, serde_json,
};
use serde::Deserialize;

/// Bounds what is held back of one event.
const MAX_LINE: usize = 1 << 20;

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct LlmRewrite {
    model: String,
}

impl LlmRewrite {
    /// Returns None for anything but a completion, such as the closing `[DONE]`.
    fn rewrite(&self, json: &[u8]) -> Option<String> {
        let mut completion: Value = serde_json::from_slice(json).ok()?;
        *completion.get_mut("model")? = self.model.as_str().into();
        completion.as_object_mut()?.remove("system_fingerprint");
        Some(completion.to_string())
    }

    fn rewrite_events(self) -> impl FnMut(&Request, Chunk) -> Result<Vec<u8>> {
        // A chunk may end anywhere, so the last line waits for its end.
        let mut held = Vec::new();
        move |_, chunk| {
            held.extend(chunk.data);
            let whole = held.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
            let lines: Vec<u8> = held.drain(..if chunk.end { held.len() } else { whole }).collect();
            if held.len() > MAX_LINE {
                return Err("an event exceeds 1 MiB".into());
            }
            let mut output = Vec::new();
            for line in lines.split_inclusive(|byte| *byte == b'\n') {
                match line.strip_prefix(b"data:").and_then(|json| self.rewrite(json)) {
                    Some(json) => output.extend(format!("data: {json}\n").bytes()),
                    None => output.extend(line),
                }
            }
            Ok(output)
        }
    }
}

#[plugin]
impl Plugin for LlmRewrite {
    fn new(config: &Config) -> Result<Self> {
        config.parse()
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        request.remove_header("accept-encoding")?;
        Ok(Verdict::Next)
    }

    fn on_response(&self, _: &Request, response: &ResponseHead) -> Result<ResponseVerdict> {
        let media_type = response.header("content-type").unwrap_or_default();
        if media_type.starts_with("text/event-stream") {
            response.transform_body(self.clone().rewrite_events())?;
        }
        Ok(if media_type.starts_with("application/json") {
            ResponseVerdict::ReadBody
        } else {
            ResponseVerdict::Next
        })
    }

    fn on_response_body(&self, _: &Request, response: &ResponseHead, body: &[u8]) -> Result<ResponseVerdict> {
        if let Some(json) = self.rewrite(body) {
            response.set_body(json)?;
        }
        Ok(ResponseVerdict::Next)
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::mock;

    use super::*;

    #[test]
    fn rewrites_an_event_that_is_split_across_chunks() {
        let (plugin, request) = (LlmRewrite { model: "b".into() }, Request::post("/"));
        let response = ResponseHead::new(200).with_header("content-type", "text/event-stream");
        plugin.on_response(&request, &response).unwrap();
        let output =
            mock::transform(&request, &[r#"data: {"mod"#, "el\":\"a\"}\n\nda", "ta: [DONE]"]).unwrap();
        assert_eq!(output[..2], [&b""[..], b"data: {\"model\":\"b\"}\n\n"]);
        assert_eq!(output[2..].concat(), b"data: [DONE]");
    }
}
