//! Path routes and internal endpoints.

use percent_encoding::percent_decode_str;
use piko_test_support::client::{self, HttpResponse};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use crate::policies::cluster::{PolicyCluster, outcome, received};

const ENDPOINTS: [&str; 6] = ["shop", "api", "vault", "members", "hidden", "front"];
const OFFICE: (&str, &str) = ("x-forwarded-for", "10.8.0.1");

fn config() -> Value {
    let maintenance = json!({ "status": 503, "body": "back soon\n", "headers": { "retry-after": "60" } });
    json!({ "proxy": { "endpoints": {
        "shop": { "routes": [
            { "path": "/api/v1", "endpoint": "api" },
            { "path": "/api", "endpoint": "api", "strip_prefix": true },
            { "path": "/vault", "endpoint": "vault" },
            { "path": "/members", "endpoint": "members", "strip_prefix": true },
            { "path": "/admin", "respond": { "status": 404 } },
            { "path": "/orders", "methods": ["POST"], "respond": maintenance },
            { "path": "/old", "redirect": "/new" },
        ] },
        "api": { "internal": true, "routes": [{ "path": "/admin", "respond": { "status": 404 } }] },
        "vault": { "access": { "allow_ips": ["10.8.0.0/16"] } },
        "members": {
            "access": { "any_of": [{ "ips": ["10.8.0.0/16"] }] },
            "routes": [
                { "path": "/open", "public": true },
                { "path": "/hooks", "methods": ["POST"], "public": true },
            ],
        },
        "hidden": { "internal": true },
    } } })
}

/// The service that received the request, and the path that it saw.
#[track_caller]
fn destination(response: &HttpResponse) -> String {
    let request = received(response);
    format!("{} {}", request["name"].as_str().unwrap(), request["path"].as_str().unwrap())
}

#[track_caller]
fn assert_denied(response: &HttpResponse) {
    assert!(matches!(outcome(response), (401, "unauthenticated") | (403, "access_denied")), "{response:?}");
}

#[tokio::test]
async fn first_matching_route_reroutes_redirects_or_responds() {
    let cluster = PolicyCluster::start(1, &ENDPOINTS, config()).await;
    for (path, expected) in [
        ("/api/v1/a", "api /api/v1/a"),
        ("/api/a%20b?q=/..//", "api /a%20b?q=/..//"),
        ("/api", "api /"),
        ("/api?q", "api /?q"),
        ("/%61pi/a", "api /a"),
        ("/apix", "shop /apix"),
        ("/@acme%2fadmin", "shop /@acme%2fadmin"),
        ("/api/a//b%252F/./c%5C", "api /a//b%252F/./c%5C"),
        ("/administrator", "shop /administrator"),
        ("/orders", "shop /orders"),
    ] {
        assert_eq!(destination(&cluster.get("shop", path, &[]).await), expected, "{path}");
    }
    let stripped = cluster.get("shop", "/api/a", &[]).await;
    assert_eq!(received(&stripped)["headers"]["x-forwarded-prefix"], json!(["/api"]));

    let served = cluster.service("shop").served();
    for (path, location) in [("/old", "/new"), ("/old/a%20b?q=1", "/new/a%20b?q=1")] {
        let response = cluster.get("shop", path, &[]).await;
        assert_eq!((response.status, response.header("location")), (308, location));
    }
    let response = cluster.send("POST", "shop", "/orders/1", &[], 0).await;
    assert_eq!((response.status, response.header("retry-after")), (503, "60"));
    assert_eq!(response.text(), "back soon\n");
    for path in ["/admin", "/admin/", "/admin/a", "/%61dmin", "/ADMIN", "/admin;a=b/c", "/api/admin"] {
        assert_eq!(cluster.get("shop", path, &[]).await.status, 404, "{path}");
    }
    for path in [
        "/a/../admin",
        "/./admin",
        "/a/%2e%2E/admin",
        "/admin%2fa",
        "/admin%255cb",
        "/a\\..\\b",
        "//admin",
        "/%2Fadmin",
        "/;a%2fb/admin",
        "/api/%2fadmin",
        "/old//a.example",
        "/old/\\a.example",
    ] {
        assert_eq!(outcome(&cluster.get("shop", path, &[]).await), (400, "ambiguous_path"), "{path}");
    }
    for (from, to, status) in [
        ("/a", "https://shop.example/ADMIN/a", 403),
        ("/api/a", "/api/admin", 403),
        ("/api/a", "/api/b", 200),
    ] {
        assert_eq!(
            cluster.send("MOVE", "shop", from, &[("destination", to)], 0).await.status,
            status,
            "{to}"
        );
    }
    assert_eq!(cluster.service("shop").served(), served);
    assert_eq!(destination(&cluster.get("front", "/a%2fb//c", &[]).await), "front /a%2fb//c", "no routes");
}

#[tokio::test]
async fn access_applies_to_targets_and_skips_only_public_routes() {
    let cluster = PolicyCluster::start(1, &ENDPOINTS, config()).await;
    assert_eq!(outcome(&cluster.get("shop", "/vault", &[]).await), (403, "access_denied"));
    assert_eq!(destination(&cluster.get("shop", "/vault", &[OFFICE]).await), "vault /vault");
    assert_denied(&cluster.get("shop", "/members/a", &[]).await);
    assert_eq!(destination(&cluster.get("shop", "/members/open", &[]).await), "members /open");

    assert_eq!(destination(&cluster.get("members", "/open/a", &[]).await), "members /open/a");
    assert_eq!(destination(&cluster.send("POST", "members", "/hooks", &[], 0).await), "members /hooks");
    for path in ["/", "/hooks", "/opened", "/OPEN"] {
        assert_denied(&cluster.get("members", path, &[]).await);
        assert_eq!(cluster.get("members", path, &[OFFICE]).await.status, 200, "{path}");
    }
}

#[tokio::test]
async fn internal_endpoint_looks_like_an_unknown_one() {
    let cluster = PolicyCluster::start(2, &ENDPOINTS, config()).await;
    cluster.nodes[1].routes("shop", 200).await;
    for node in &cluster.nodes {
        for accept in ["*/*", "text/html"] {
            let mut seen = Vec::new();
            for name in ["hidden", "absent"] {
                let headers = [("x-piko-endpoint", name), ("accept", accept), ("x-request-id", "same")];
                let mut response = client::get(node.proxy, "/", &headers).await.unwrap();
                response.headers.remove("date");
                seen.push((response.status, response.text().replace(name, "NAME"), response.headers));
            }
            assert_eq!(seen[0], seen[1]);
        }
        let rerouted = client::get(node.proxy, "/api/a", &[("x-piko-endpoint", "shop")]).await.unwrap();
        assert_eq!(destination(&rerouted), "api /a");
    }
    assert_eq!(cluster.service("hidden").served(), 0);
}

#[tokio::test]
async fn changes_by_a_plugin_are_checked_again() {
    let mut config = config();
    config["plugins"] = json!([{
        "name": "router",
        "path": "builtin:path-router",
        "timeout": "5s",
        "endpoints": ["front", "members"],
        "config": { "routes": [
            { "path": "/vault", "endpoint": "vault" },
            { "path": "/hidden", "endpoint": "hidden" },
            { "path": "/shop", "endpoint": "shop", "strip_prefix": true },
            { "path": "/open", "endpoint": "members", "strip_prefix": true },
        ] },
    }]);
    let cluster = PolicyCluster::start(1, &ENDPOINTS, config).await;
    assert_eq!(outcome(&cluster.get("front", "/vault", &[]).await), (403, "access_denied"));
    assert_eq!(destination(&cluster.get("front", "/vault", &[OFFICE]).await), "vault /vault");
    assert_eq!(destination(&cluster.get("front", "/hidden", &[]).await), "hidden /hidden");
    assert_eq!(destination(&cluster.get("front", "/shop/a", &[]).await), "shop /a");
    assert_eq!(cluster.get("front", "/shop/admin", &[]).await.status, 404);
    assert_eq!(outcome(&cluster.get("front", "/shop/a/../admin", &[]).await), (400, "ambiguous_path"));
    // The endpoint stays the same, but the path is no longer public.
    assert_denied(&cluster.get("members", "/open/a", &[]).await);
    assert_eq!(destination(&cluster.get("members", "/open/a", &[OFFICE]).await), "members /a");
}

fn pick<'a>(rng: &mut StdRng, choices: &'a str) -> &'a str {
    let choices: Vec<&str> = choices.split(' ').collect();
    choices[rng.random_range(0..choices.len())]
}

/// A request that names a protected path or endpoint in some spelling, or comes close to it.
fn random_request(rng: &mut StdRng) -> String {
    const PREFIXES: &str = "  /api /open /members /members/open";
    const SEPARATORS: &str = "/ / / / / / / / // \\ %2f %2F %5c";
    const SEGMENTS: &str =
        "admin admin ADMIN %61dmin admin;a admin%3ba open vault a a . .. .. %2e .%2E ..; ..;a ;a";
    const NAMES: &str =
        "shop shop shop SHOP members members Members vault VAULT api API hidden Hidden %68idden";
    const DOMAINS: &str = ".example.com .example.com .example.com:80 .EXAMPLE.com. .shop.example.com";
    let mut target = pick(rng, PREFIXES).to_owned();
    for _ in 0..rng.random_range(1..=3) {
        target += if target.is_empty() { "/" } else { pick(rng, SEPARATORS) };
        target += pick(rng, SEGMENTS);
    }
    target += pick(rng, "   / ?a=/open #/open");
    let host = format!("{}{}", pick(rng, NAMES), pick(rng, DOMAINS));
    let other = pick(rng, NAMES);
    let extra = match rng.random_range(0..12) {
        0 | 1 => format!("x-piko-endpoint: {other}\r\n"),
        2 => format!("x-piko-endpoint: shop\r\nX-Piko-Endpoint: {other}\r\n"),
        3 => format!("x-piko-listener: {other}\r\nx-piko-forward: true\r\n"),
        4 => format!("x-forwarded-host: {other}.example.com\r\n"),
        5 => format!("x-piko-endpoint: {other}\r\nconnection: x-piko-endpoint\r\n"),
        6 => format!("host: {other}.example.com\r\n"),
        7 => {
            target = format!("http://{other}.example.com{target}");
            String::new()
        }
        _ => String::new(),
    };
    format!("GET {target} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n{extra}\r\n")
}

/// The first segment as the most lenient service would read it.
fn first_segment(target: &str) -> String {
    let path = target.split(['?', '#']).next().unwrap();
    let decoded = percent_decode_str(path).decode_utf8_lossy().to_lowercase();
    let mut segments = Vec::new();
    for segment in decoded.split(['/', '\\']) {
        match segment.split(';').next().unwrap() {
            "" | "." => {}
            ".." => segments.truncate(segments.len().saturating_sub(1)),
            name => segments.push(name),
        }
    }
    segments.first().copied().unwrap_or_default().to_owned()
}

#[tokio::test]
async fn no_spelling_reaches_a_protected_path_or_an_internal_endpoint() {
    let cluster = PolicyCluster::start(2, &ENDPOINTS, config()).await;
    cluster.nodes[1].routes("shop", 200).await;
    let mut rng = StdRng::seed_from_u64(1);
    let mut forwarded = 0;
    for case in 0..600 {
        let request = random_request(&mut rng);
        let response = client::raw(cluster.nodes[case % 2].proxy, request.as_bytes()).await.unwrap();
        if !response.starts_with("HTTP/1.1 200 ") {
            continue;
        }
        forwarded += 1;
        let body = &response[response.find('{').unwrap()..=response.rfind('}').unwrap()];
        let seen: Value = serde_json::from_str(body).unwrap();
        let segment = first_segment(seen["path"].as_str().unwrap());
        let is_allowed = match seen["name"].as_str().unwrap() {
            "shop" => segment != "admin",
            "api" => segment != "admin" && seen["headers"]["x-forwarded-prefix"] == json!(["/api"]),
            "members" => segment == "open",
            _ => false,
        };
        assert!(is_allowed, "{request}reached {seen}");
    }
    assert!(forwarded >= 10, "only {forwarded} requests reached a service");
    assert_eq!((cluster.service("hidden").served(), cluster.service("vault").served()), (0, 0));
}

#[tokio::test]
async fn webdav_destination_is_guarded_whether_or_not_the_service_knows_its_prefix() {
    let block = |path: &str| json!({ "path": path, "respond": { "status": 404 } });
    let config = json!({ "proxy": { "endpoints": {
        "*": { "routes": [block("/dav/dav/wide")] },
        "shop": { "routes": [
            block("/dav/outer"), block("/dav/dav/twice"), block("/inner"), { "path": "/dav", "strip_prefix": true },
        ] },
    } } });
    let cluster = PolicyCluster::start(1, &["shop"], config).await;
    let guarded = ["/outer", "/dav/outer", "/inner", "/dav/inner", "/dav/twice", "/dav/TWICE?a", "/dav/wide"];
    for (from, to) in guarded.map(|to| ("/dav/a", to)).into_iter().chain([("/a", "/dav/inner")]) {
        let response = cluster.send("COPY", "shop", from, &[("destination", to)], 0).await;
        assert_eq!(outcome(&response), (403, "access_denied"), "{from} to {to}");
    }
    let headers = [("destination", "/dav/b"), ("if", "</dav/b> (<urn:a>)")];
    let response = cluster.send("MOVE", "shop", "/dav/a", &headers, 0).await;
    for (name, value) in headers {
        assert_eq!(received(&response)["headers"][name], json!([value]));
    }
}

/// `HeaderValue::from_str` refuses such text, which is valid as bytes (RFC 9110, section 5.5).
#[tokio::test]
async fn header_values_may_be_utf8() {
    let config = json!({ "proxy": { "endpoints": { "shop": {
        "headers": { "response": { "set": { "x-city": "Zürich" } } },
        "routes": [
            { "path": "/closed", "respond": { "status": 503, "headers": { "x-reason": "fermé" } } },
            { "path": "/old", "redirect": "/new" },
        ],
    } } } });
    let cluster = PolicyCluster::start(1, &["shop"], config).await;
    for (path, name, value) in
        [("/", "x-city", "Zürich"), ("/closed", "x-reason", "fermé"), ("/old?q=é", "location", "/new?q=é")]
    {
        assert_eq!(cluster.get("shop", path, &[]).await.headers[name], value);
    }
}
