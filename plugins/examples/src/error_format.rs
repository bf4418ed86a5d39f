//! One format for the errors of the service, the node and other plugins: problem details (RFC 9457).

use piko_plugin_sdk::{Config, Plugin, Request, ResponseHead, ResponseVerdict, Result, body, json, plugin};

struct ErrorFormat;

/// Sets the response's headers for problem details, and returns the new body.
fn problem(request: &Request, response: &ResponseHead) -> Result<Vec<u8>> {
    response.set_header("content-type", "application/problem+json")?;
    response.remove_header("content-encoding")?;
    let code = response.error_code();
    Ok(json!({"status": response.status(), "code": code, "instance": request.path()}).to_string().into())
}

#[plugin]
impl Plugin for ErrorFormat {
    fn new(_: &Config) -> Result<Self> {
        Ok(ErrorFormat)
    }

    fn on_response(&self, request: &Request, response: &ResponseHead) -> Result<ResponseVerdict> {
        if response.status() >= 400 {
            let problem = problem(request, response)?;
            // Unlike `set_body`, this does not wait for the old body, whatever its size.
            response.transform_body(move |_, _| {
                body::finish()?;
                Ok(problem.clone())
            })?;
        }
        Ok(ResponseVerdict::Next)
    }

    fn on_local_response(&self, request: &Request, response: &ResponseHead, _: &[u8]) -> Result<()> {
        if response.status() >= 400 {
            response.set_body(problem(request, response)?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_nodes_error_code() {
        let response = ResponseHead::new(502).with_error_code("no_upstream");
        ErrorFormat.on_local_response(&Request::get("/a?b"), &response, b"").unwrap();
        assert_eq!(
            response.replaced_body().unwrap(),
            br#"{"code":"no_upstream","instance":"/a","status":502}"#
        );
    }
}
