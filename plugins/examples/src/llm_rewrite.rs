//! A rewrite that hides the model behind an OpenAI-compatible API, in streamed and complete responses.

use piko_plugin_sdk::{
    Config, Plugin, Request, ResponseHead, ResponseVerdict, Result, Value, body, plugin, serde_json,
};
use serde::Deserialize;

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct LlmRewrite {
    /// The name that clients see in place of the real model's.
    model: String,
}

impl LlmRewrite {
    /// Replaces a completion's model and removes its fingerprint. Returns `None` for anything but a completion, such as
    /// the closing `[DONE]`.
    fn rewrite(&self, json: &[u8]) -> Option<String> {
        let mut completion: Value = serde_json::from_slice(json).ok()?;
        *completion.get_mut("model")? = self.model.as_str().into();
        completion.as_object_mut()?.remove("system_fingerprint");
        Some(completion.to_string())
    }
}

#[plugin]
impl Plugin for LlmRewrite {
    fn new(config: &Config) -> Result<Self> {
        config.parse()
    }

    fn on_response(&self, _: &Request, response: &ResponseHead) -> Result<ResponseVerdict> {
        let media_type = response.header("content-type").unwrap_or_default();
        if media_type.starts_with("application/json") {
            return Ok(ResponseVerdict::ReadBody);
        }
        if media_type.starts_with("text/event-stream") {
            let plugin = self.clone();
            response.transform_body(body::events(move |_, mut event| {
                if let Some(json) = event.data().and_then(|data| plugin.rewrite(data.as_bytes())) {
                    event.set_data(&json);
                }
                Ok(event.into())
            }))?;
        }
        Ok(ResponseVerdict::Next)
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
        let plugin = LlmRewrite { model: "b".into() };
        let request = Request::post("/");
        let response = ResponseHead::new(200).with_header("content-type", "text/event-stream");
        plugin.on_response(&request, &response).unwrap();
        let output =
            mock::transform(&request, &[r#"data: {"mod"#, "el\":\"a\"}\n\nda", "ta: [DONE]"]).unwrap();
        assert_eq!(output[..2], [&b""[..], b"data: {\"model\":\"b\"}\n\n"]);
        assert_eq!(output[2..].concat(), b"data: [DONE]");
    }
}
