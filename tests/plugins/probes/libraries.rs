//! A plugin that uses `jsonwebtoken`, `uuid` and `println!`, for tests/plugins/rust-libraries.

use jsonwebtoken::{DecodingKey, Validation};
use piko_plugin_sdk::{Config, Plugin, Request, Response, Result, Value, Verdict, plugin};

struct Libraries(DecodingKey);

#[plugin]
impl Plugin for Libraries {
    fn new(config: &Config) -> Result<Self> {
        Ok(Libraries(DecodingKey::from_secret(config.text().as_bytes())))
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        let token = request.authorization("Bearer").unwrap_or_default();
        let response = match jsonwebtoken::decode::<Value>(&token, &self.0, &Validation::default()) {
            Ok(token) => {
                println!("verified {}", token.claims["sub"].as_str().unwrap_or_default());
                Response::text(200, format!("uuid {}\n", uuid::Uuid::new_v4()))
            }
            Err(error) => Response::text(401, format!("{error}\n")),
        };
        Ok(response.into())
    }
}
