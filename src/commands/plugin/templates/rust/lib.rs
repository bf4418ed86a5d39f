//! A Piko plugin that responds to /hello, and asks a backend who is behind a request's token.

use piko_plugin_sdk::{Config, Plugin, Request, Response, Result, Verdict, fetch, log, plugin};
use serde::Deserialize;

/// The plugin's `config`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Hello {
    greeting: Option<String>,
}

#[derive(Deserialize)]
struct User {
    name: String,
}

// To use another hook, such as `on_response`, add its method. sdk/src/hooks.rs lists them all.
#[plugin]
impl Plugin for Hello {
    fn new(config: &Config) -> Result<Self> {
        config.parse()
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        if request.path() == "/hello" {
            let greeting = self.greeting.as_deref().unwrap_or("hello");
            return Ok(Response::text(200, format!("{greeting} from {{name}}\n")).into());
        }
        request.set_header("x-plugin", "{{name}}")?;
        // Only this plugin may name the user.
        request.remove_header("x-user")?;
        let Some(authorization) = request.header("authorization") else {
            return Ok(Verdict::Next);
        };

        // `users` is one of the plugin's `backends`. If it is down, `?` fails the request with 503.
        let response = fetch::get("users", "/whoami").header("authorization", authorization).send()?;
        if response.status == 401 {
            return Ok(Response::text(401, "invalid token\n").into());
        }
        let user: User = response.error_for_status()?.body_json()?;
        log::info!("authenticated {}", user.name);
        request.set_header("x-user", user.name)?;
        Ok(Verdict::Next)
    }
}

// Tests run only on the host, where the SDK provides a mock node.
#[cfg(all(test, not(target_arch = "wasm32")))]
mod tests {
    use piko_plugin_sdk::{json, mock};

    use super::*;

    #[test]
    fn responds_with_the_configured_greeting() -> Result<()> {
        let plugin: Hello = mock::load(json!({"greeting": "hi"}))?;
        let verdict = plugin.on_request(&Request::get("/hello"))?;
        assert_eq!(verdict, Response::text(200, "hi from {{name}}\n").into());
        Ok(())
    }

    #[test]
    fn names_the_user_of_a_valid_token() -> Result<()> {
        mock::backend("users", |request| match request.header("authorization").as_deref() {
            Some("Bearer valid") => Ok(Response::json(200, &json!({"name": "alice"}))),
            _ => Ok(Response::new(401)),
        });
        let plugin: Hello = mock::load("")?;

        let request = Request::get("/").with_header("authorization", "Bearer valid");
        assert_eq!(plugin.on_request(&request)?, Verdict::Next);
        assert_eq!(request.header("x-user").as_deref(), Some("alice"));

        let request = Request::get("/").with_header("authorization", "Bearer expired");
        assert_eq!(plugin.on_request(&request)?.status(), Some(401));
        Ok(())
    }
}
