//! A Piko plugin that responds to /hello and adds a header to all other requests.

use piko_plugin::{Plugin, Request, Verdict, plugin, respond};

struct Hello;

impl Plugin for Hello {
    fn new(_config: &str) -> Result<Self, String> {
        Ok(Hello)
    }

    fn on_request(&self, request: &Request) -> Verdict {
        if request.path_with_query() == "/hello" {
            return respond(200, "hello from {{name}}\n");
        }
        request.set_header("x-plugin", b"{{name}}").expect("a header that plugins may set");
        Verdict::Next
    }
}

plugin!(Hello);

// Tests run only on the host, where the SDK provides mock requests.
#[cfg(all(test, not(target_arch = "wasm32")))]
mod tests {
    use super::*;

    #[test]
    fn responds_to_hello() {
        let verdict = Hello.on_request(&Request::get("/hello"));
        assert!(matches!(verdict, Verdict::Respond(response) if response.status == 200));
    }

    #[test]
    fn adds_a_header_to_other_requests() {
        let request = Request::get("/").with_header("x-a", "b");
        assert!(matches!(Hello.on_request(&request), Verdict::Next));
        assert_eq!(request.header("x-plugin").as_deref(), Some(&b"{{name}}"[..]));
    }
}
