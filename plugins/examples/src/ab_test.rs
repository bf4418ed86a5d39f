//! An A/B test that keeps each browser in its group with a cookie.

use piko_plugin_sdk::{Config, Plugin, Request, Result, Verdict, plugin, random};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AbTest {
    /// The endpoint of group A.
    a: String,
    /// The endpoint of group B.
    b: String,
    /// The percentage of new browsers that join group B.
    percent_b: u64,
}

#[plugin]
impl Plugin for AbTest {
    fn new(config: &Config) -> Result<Self> {
        config.parse()
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        let group = match request.cookie("group").as_deref() {
            Some("a") => "a",
            Some("b") => "b",
            _ => {
                let group = if random::u64() % 100 < self.percent_b { "b" } else { "a" };
                let cookie = format!("group={group}; Path=/; Max-Age=2592000; SameSite=Lax");
                request.append_response_header("set-cookie", cookie)?;
                group
            }
        };
        request.set_endpoint(if group == "a" { &self.a } else { &self.b })?;
        request.set_log_field("group", group)?;
        Ok(Verdict::Next)
    }
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::{json, mock};

    use super::*;

    #[test]
    fn assigns_a_group_once() {
        let plugin: AbTest = mock::load(json!({"a": "old", "b": "new", "percent_b": 100})).unwrap();
        let first = Request::get("/");
        let returning = Request::get("/").with_header("cookie", "group=a");
        plugin.on_request(&first).unwrap();
        plugin.on_request(&returning).unwrap();
        assert_eq!([first.endpoint().unwrap(), returning.endpoint().unwrap()], ["new", "old"]);
        assert!(first.response_header("set-cookie").unwrap().starts_with("group=b;"));
        assert_eq!(returning.response_header("set-cookie"), None);
    }
}
