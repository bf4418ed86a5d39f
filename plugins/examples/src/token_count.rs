//! Metering of LLM tokens from a streamed or complete response, without delaying it.

use piko_plugin_sdk::{Completion, Config, Plugin, Request, Result, Verdict, metrics, plugin};

/// The number of bytes to keep from the end of the body, where OpenAI-compatible APIs report usage.
const TAIL: usize = 4096;

struct TokenCount;

#[plugin]
impl Plugin for TokenCount {
    fn new(_: &Config) -> Result<Self> {
        Ok(TokenCount)
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        // The usage could not be found in a compressed body.
        request.remove_header("accept-encoding")?;
        Ok(Verdict::Next)
    }

    /// Keeps the tail in the request's state, because the next chunk may go to another instance.
    fn on_response_chunk(&self, request: &Request, chunk: &[u8], _end: bool) -> Result<()> {
        let mut tail = request.state_bytes("token_tail").unwrap_or_default();
        tail.extend(chunk);
        Ok(request.set_state("token_tail", &tail[tail.len().saturating_sub(TAIL)..])?)
    }

    fn on_complete(&self, request: &Request, _: &Completion) -> Result<()> {
        let tail = request.state("token_tail").unwrap_or_default();
        if let Some((_, rest)) = tail.rsplit_once(r#""total_tokens":"#) {
            let digits: String = rest.trim_start().chars().take_while(char::is_ascii_digit).collect();
            metrics::add("tokens", digits.parse().unwrap_or(0));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::mock;

    use super::*;

    #[test]
    fn counts_usage_that_is_split_across_chunks() {
        let request = Request::post("/");
        for chunk in
            [&"x".repeat(5000), r#"data: {"usage": {"total_"#, r#"tokens": 4"#, "2}}\n\ndata: [DONE]\n\n"]
        {
            TokenCount.on_response_chunk(&request, chunk.as_bytes(), false).unwrap();
        }
        let completion = Completion { status: 200, error: None, bytes_in: 0, bytes_out: 0, duration_ms: 0 };
        TokenCount.on_complete(&request, &completion).unwrap();
        assert_eq!(mock::metric("tokens"), 42);
    }
}
