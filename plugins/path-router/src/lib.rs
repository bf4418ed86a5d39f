//! Routing by host and path. The first matching route selects the endpoint.

use piko_plugin_sdk::{Config, Plugin, Protocol, Request, Response, Result, Verdict, config, plugin, router};
use serde::Deserialize;
use wildmatch::WildMatch;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    routes: Vec<RouteConfig>,
    /// The endpoint for unmatched requests. If unset, they keep their original endpoint.
    default: Option<String>,
    /// Whether unmatched requests get 404 when there is no `default`.
    #[serde(default)]
    strict: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RouteConfig {
    /// A case-insensitive glob for the host without its port, such as `*.example.com`. The default matches every host.
    #[serde(default = "everything")]
    host: String,
    /// A prefix of whole segments: `/api` matches `/api` and `/api/x`, but not `/apix`. The default matches every path.
    #[serde(default = "root")]
    path: String,
    endpoint: String,
    /// Whether to skip the route while its endpoint has no upstream.
    #[serde(default)]
    only_if_live: bool,
    /// Whether to remove `path` from the request's target.
    #[serde(default)]
    strip_prefix: bool,
}

fn everything() -> String {
    "*".into()
}

fn root() -> String {
    "/".into()
}

struct PathRouter {
    routes: Vec<Route>,
    default: Option<String>,
    strict: bool,
}

struct Route {
    host: WildMatch,
    /// The prefix without a trailing slash, so it is empty for the root.
    path: String,
    endpoint: String,
    only_if_live: bool,
    strip_prefix: bool,
}

impl Route {
    fn new(index: usize, route: RouteConfig) -> Result<Route> {
        config::check_endpoint(&format!("routes[{index}].endpoint"), &route.endpoint)?;
        if !route.path.starts_with('/') {
            return Err(format!("routes[{index}].path: {:?} does not begin with /", route.path).into());
        }
        Ok(Route {
            host: WildMatch::new(&route.host.to_ascii_lowercase()),
            path: route.path.trim_end_matches('/').to_owned(),
            endpoint: route.endpoint,
            only_if_live: route.only_if_live,
            strip_prefix: route.strip_prefix,
        })
    }
}

#[plugin]
impl Plugin for PathRouter {
    fn new(config: &Config) -> Result<Self> {
        let settings: Settings = config.parse()?;
        if let Some(default) = &settings.default {
            config::check_endpoint("default", default)?;
        }
        let mut routes = Vec::new();
        for (index, route) in settings.routes.into_iter().enumerate() {
            routes.push(Route::new(index, route)?);
        }
        Ok(PathRouter { routes, default: settings.default, strict: settings.strict })
    }

    fn on_request(&self, request: &Request) -> Result<Verdict> {
        // Connections keep the endpoint that they name.
        if request.protocol() != Protocol::Http {
            return Ok(Verdict::Next);
        }
        let target = request.path_with_query();
        if let Some(route) = self.find(&request.host(), &target) {
            request.set_endpoint(&route.endpoint)?;
            if route.strip_prefix && !route.path.is_empty() {
                return strip(request, &target, &route.path);
            }
        } else if let Some(default) = &self.default {
            request.set_endpoint(default)?;
        } else if self.strict {
            return Ok(Response::text(404, "no route fits\n").into());
        }
        Ok(Verdict::Next)
    }
}

impl PathRouter {
    fn find(&self, host: &str, target: &str) -> Option<&Route> {
        let path = target.split('?').next().unwrap_or_default();
        self.routes.iter().find(|route| {
            let rest = path.strip_prefix(&route.path);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
                && route.host.matches(host)
                && (!route.only_if_live || router::upstreams(&route.endpoint) > 0)
        })
    }
}

/// Removes `prefix`, which `target` starts with, and passes it on so that the service can build its links.
fn strip(request: &Request, target: &str, prefix: &str) -> Result<Verdict> {
    let rest = &target[prefix.len()..];
    let slash = if rest.starts_with('/') { "" } else { "/" };
    // The client chose the target, so a rejected edit is the client's error and must not count as a plugin failure.
    if request.set_path_with_query(&format!("{slash}{rest}")).is_err() {
        return Ok(Response::text(400, "the request target is malformed\n").into());
    }
    request.set_header("x-forwarded-prefix", prefix)?;
    Ok(Verdict::Next)
}

#[cfg(test)]
mod tests {
    use piko_plugin_sdk::{json, mock};

    use super::*;

    #[test]
    fn first_matching_route_wins() {
        let text = r#"{"default":"web","routes":[
            {"host":"*.Example.com","path":"/api","endpoint":"api"},
            {"path":"/new/","endpoint":"new","only_if_live":true},
            {"host":"admin.test","endpoint":"admin"}]}"#;
        let plugin: PathRouter = mock::load(text).unwrap();
        let route = |authority, target| {
            let request = Request::get(target).with_authority(authority);
            plugin.on_request(&request).unwrap();
            assert_eq!(request.path_with_query(), target);
            request.endpoint().unwrap()
        };
        assert_eq!(route("other", "/new/x"), "web", "not live");
        mock::upstreams("new", 1);
        for (authority, target, want) in [
            ("a.example.com", "/api", "api"),
            ("A.EXAMPLE.com:8000", "/api/x?y=/z", "api"),
            ("a.example.com", "/apix", "web"),
            ("a.example.com", "/?/api", "web"),
            ("example.com", "/api", "web"),
            ("other", "/new/x", "new"),
            ("admin.test", "/", "admin"),
            ("admin.test.:80", "/", "admin"),
            ("[::1]:80", "/", "web"),
        ] {
            assert_eq!(route(authority, target), want, "{authority}{target}");
        }
    }

    #[test]
    fn strips_the_prefix_and_keeps_the_query() {
        let config = json!({"routes": [{"path": "/api/", "endpoint": "api", "strip_prefix": true}]});
        let plugin: PathRouter = mock::load(config).unwrap();
        for (target, want) in
            [("/api", "/"), ("/api/", "/"), ("/api?a", "/?a"), ("/api/api/%2F?a", "/api/%2F?a")]
        {
            let request = Request::get(target).with_header("x-forwarded-prefix", "/forged");
            assert_eq!(plugin.on_request(&request).unwrap(), Verdict::Next);
            assert_eq!(request.path_with_query(), want);
            assert_eq!(request.header_all("x-forwarded-prefix"), ["/api"]);
        }
        let long = Request::get(&format!("/api/{}", "x".repeat(9000)));
        assert_eq!(plugin.on_request(&long).unwrap(), Verdict::Next);
        assert_eq!(long.path_with_query(), format!("/{}", "x".repeat(9000)));
    }

    #[test]
    fn an_invalid_target_is_refused() {
        for (config, key) in [
            (json!({"routes": [{"endpoint": "a"}, {"endpoint": "no pe"}]}), "routes[1].endpoint"),
            (json!({"routes": [], "default": "no pe"}), "default"),
        ] {
            let error = mock::load::<PathRouter>(config).err().unwrap().to_string();
            assert!(error.starts_with(&format!("{key}: \"no pe\" is not an endpoint name")), "{error}");
        }
    }

    #[test]
    fn only_tcp_connections_keep_the_endpoint_they_name() {
        let plugin: PathRouter = mock::load(json!({"routes": [], "strict": true})).unwrap();
        let status = |request: Request| plugin.on_request(&request).unwrap().status();
        assert_eq!(status(Request::tcp("db")), None);
        assert_eq!(status(Request::post("/_piko/v1/tcp/db")), Some(404));
        assert_eq!(status(Request::get("/_piko/../secret")), Some(404));
    }

    #[test]
    fn a_path_without_slash_is_refused() {
        let error = mock::load::<PathRouter>(json!({"routes": [{"path": "api", "endpoint": "a"}]})).err();
        assert_eq!(error.unwrap().to_string(), "routes[0].path: \"api\" does not begin with /");
    }
}
