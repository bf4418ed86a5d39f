//! OpenID Connect login against a mock provider. `make test SUITE=login` uses a real browser and provider.

use std::collections::BTreeMap;
use std::path::PathBuf;

use futures_util::future::join_all;
use piko_test_support::client::{HttpResponse, get};
use piko_test_support::eventually;
use piko_test_support::program::{Node, Program, agent, cluster};
use piko_test_support::service::Service;
use serde_json::{Value, json};
use url::{Position, Url};

use crate::access::login_provider::{CLIENT_SECRET, Provider};
use crate::piko;

pub(crate) const SHOP: &str = "http://shop.example.com/cart?item=1";
pub(crate) const PAGE: [(&str, &str); 1] = [("accept", "text/html")];

pub(crate) struct Setup {
    pub(crate) nodes: Vec<Node>,
    pub(crate) provider: Provider,
    _agent: Program,
    _service: Service,
    pub(crate) file: PathBuf,
    _dir: tempfile::TempDir,
}

/// `shop` and `admin` use the shared callback, `wiki` and `both` their own, and `open` has no policy.
pub(crate) async fn setup(nodes: usize) -> Setup {
    let provider = Provider::start().await;
    let service = Service::start("app").await;
    let issuer = format!("http://{}", provider.addr);
    let own = json!({ "issuer": issuer, "client_id": "piko", "client_secret": CLIENT_SECRET });
    let mut shared = own.clone();
    shared["callback"] = json!("http://login.example.com/.piko/login/callback");
    let mut secure = own.clone();
    secure["callback"] = json!("https://login.example.com/.piko/login/callback");
    let access = |name: &str, group: &str| {
        let login = json!({ "name": name, "claims": { "groups": [group] } });
        json!({ "access": { "any_of": [{ "login": login }] } })
    };
    let config = json!({
        "cluster": { "secret": "the-cluster-secret-of-32-bytes-0" },
        "proxy": {
            "domains": ["example.com"],
            "logins": { "staff": shared, "own": own, "secure": secure },
            "endpoints": {
                "shop": access("staff", "sales"),
                "admin": access("staff", "admins"),
                "wiki": access("own", "sales"),
                "both": access("own", "sales"),
            },
        },
    });
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("piko.yaml");
    std::fs::write(&file, config.to_string()).unwrap();
    let nodes = cluster(piko(), nodes, &[&format!("--config.path={}", file.display())]).await;
    let endpoints = ["shop", "admin", "wiki", "open"].map(|name| format!("{name}/{}", service.addr));
    let agent = agent(piko(), nodes[0].upstream, &endpoints.join(","), &[]);
    nodes[0].upstreams(endpoints.len()).await;
    for node in &nodes {
        node.routes("open", 200).await;
    }
    Setup { nodes, provider, _agent: agent, _service: service, file, _dir: dir }
}

/// A cookie jar that sends each request to the next node.
#[derive(Clone)]
pub(crate) struct Browser<'a> {
    setup: &'a Setup,
    pub(crate) cookies: BTreeMap<(String, String), String>,
    requests: usize,
}

impl<'a> Browser<'a> {
    pub(crate) fn new(setup: &'a Setup) -> Browser<'a> {
        Browser { setup, cookies: BTreeMap::new(), requests: 0 }
    }

    fn cookie(&self, host: &str) -> String {
        let own = self.cookies.iter().filter(|((owner, _), _)| owner == host);
        own.fold("theme=dark".to_owned(), |all, ((_, name), value)| format!("{all}; {name}={value}"))
    }

    pub(crate) async fn get(&mut self, url: &str, headers: &[(&str, &str)]) -> HttpResponse {
        let url = Url::parse(url).unwrap();
        let host = url.host_str().unwrap();
        let target = &url[Position::BeforePath..];
        if host == "127.0.0.1" {
            return get(self.setup.provider.addr, target, &[]).await.unwrap();
        }
        self.requests += 1;
        let node = &self.setup.nodes[self.requests % self.setup.nodes.len()];
        let cookie = self.cookie(host);
        let headers = [&[("host", host), ("cookie", cookie.as_str())], headers].concat();
        let response = get(node.proxy, target, &headers).await.unwrap();
        for cookie in response.headers.get_all("set-cookie") {
            let (name, rest) = cookie.to_str().unwrap().split_once('=').unwrap();
            let key = (host.to_owned(), name.to_owned());
            match rest.split(';').next().unwrap() {
                "" => self.cookies.remove(&key),
                value => self.cookies.insert(key, value.to_owned()),
            };
        }
        response
    }

    /// Returns the URL that a navigation has reached after `redirects` redirects.
    pub(crate) async fn follow(&mut self, url: &str, redirects: usize) -> String {
        let mut url = url.to_owned();
        for _ in 0..redirects {
            let response = self.get(&url, &PAGE).await;
            assert!(matches!(response.status, 302 | 303), "{url}: {} {}", response.status, response.text());
            url = response.header("location").to_owned();
        }
        url
    }

    pub(crate) async fn error(&mut self, url: &str, headers: &[(&str, &str)]) -> String {
        let response = self.get(url, headers).await;
        format!("{} {}", response.status, response.header("x-piko-error"))
    }
}

/// Starts an agent at the first node, and waits until every node asks for a login.
async fn listen(setup: &Setup, name: &str, flags: &str) -> Program {
    let service = setup._service.addr;
    let upstream = setup.nodes[0].upstream;
    let args =
        format!("agent http {name} {service} {flags} --connect.url=http://{upstream} --inspect.disable");
    let agent = Program::start(piko(), &args.split(' ').map(str::to_owned).collect::<Vec<_>>());
    for node in &setup.nodes {
        eventually("the node knows the endpoint", || async {
            let endpoints = get(node.admin, "/status/cluster/endpoints", &[]).await.unwrap();
            endpoints.text().contains(&format!("\"{name}\"")).then_some(())
        })
        .await;
        node.routes(name, 401).await;
    }
    agent
}

#[tokio::test]
async fn a_login_works_across_nodes() {
    let setup = setup(3).await;
    let mut browser = Browser::new(&setup);
    assert_eq!(browser.error(SHOP, &[]).await, "401 unauthenticated");
    assert_eq!(browser.error(SHOP, &[PAGE[0], ("x-piko-endpoint", "shop")]).await, "401 unauthenticated");

    // The provider, the callback, the handover, and back.
    assert_eq!(browser.follow(SHOP, 4).await, SHOP);
    for _ in &setup.nodes {
        let echo: Value = eventually("the service responds", || async {
            let response = browser.clone().get(SHOP, &[("x-piko-auth-email", "forged@example.com")]).await;
            (response.status == 200).then(|| serde_json::from_slice(&response.body).unwrap())
        })
        .await;
        assert_eq!(echo["headers"]["x-piko-auth-method"], json!(["login"]));
        assert_eq!(echo["headers"]["x-piko-auth-email"], json!(["user@example.com"]));
        assert_eq!(echo["headers"]["x-piko-auth-groups"], json!(["sales"]));
        assert_eq!(echo["headers"]["cookie"], json!(["theme=dark"]));
        browser.requests += 1;
    }
    let cookie = browser.cookie("shop.example.com");
    let other_host = [("host", "admin.example.com"), ("cookie", cookie.as_str())];
    assert_eq!(get(setup.nodes[0].proxy, "/", &other_host).await.unwrap().status, 401);

    let admin = browser.follow("http://admin.example.com/", 4).await;
    assert_eq!(browser.error(&admin, &PAGE).await, "403 access_denied");

    // Without a shared callback there is no handover.
    let wiki = browser.follow("http://wiki.example.com/", 3).await;
    eventually("the wiki responds", || async {
        (browser.clone().get(&wiki, &PAGE).await.status == 200).then_some(())
    })
    .await;

    let logout = browser.follow("http://shop.example.com/.piko/login/logout", 1).await;
    assert!(logout.contains("/logout?client_id=piko&id_token_hint=ey"), "{logout}");
    assert_eq!(browser.error(SHOP, &[]).await, "401 unauthenticated");
}

#[tokio::test]
async fn a_session_opens_only_its_own_listener_through_every_node() {
    let setup = setup(2).await;
    let _agents = join_all(["notes", "payroll"].map(|name| listen(&setup, name, "--login own"))).await;
    let mut browser = Browser::new(&setup);
    let notes = browser.follow("http://notes.example.com/", 3).await;
    for _ in &setup.nodes {
        assert_eq!(browser.error(&notes, &[("x-piko-endpoint", "payroll")]).await, "401 unauthenticated");
    }
    for _ in &setup.nodes {
        assert_eq!(browser.get(&notes, &[]).await.status, 200);
    }
}

#[tokio::test]
async fn bad_logins_are_refused() {
    let setup = setup(1).await;
    let mut browser = Browser::new(&setup);
    setup.provider.state.lock().is_down = true;
    assert_eq!(browser.error(SHOP, &PAGE).await, "503 identity_provider_unavailable");
    assert_eq!(browser.get("http://open.example.com/", &PAGE).await.status, 200);
    setup.provider.state.lock().is_down = false;
    eventually("discovery is retried", || async {
        (browser.clone().get(SHOP, &PAGE).await.status == 303).then_some(())
    })
    .await;

    let callback = browser.follow(SHOP, 2).await;
    let failed = "400 login_failed";
    assert_eq!(browser.error(&callback.replace("staff.", "staff.AAAA"), &PAGE).await, failed);
    assert_eq!(browser.error(&format!("{callback}&iss=http://other.test"), &PAGE).await, failed);
    assert_eq!(browser.error(&format!("{callback}&error=access_denied"), &PAGE).await, failed);
    let handover = browser.follow(&callback, 1).await;
    assert_eq!(Browser::new(&setup).error(&handover, &PAGE).await, failed, "another browser");
    assert_eq!(browser.error(&handover.replace("//shop.", "//admin."), &PAGE).await, failed, "another host");

    // The node has cached the old key.
    setup.provider.state.lock().key_id += 1;
    assert_eq!(browser.clone().follow(&handover, 1).await, SHOP);
    assert_eq!(browser.error(&handover, &PAGE).await, failed, "a replay");

    setup.provider.state.lock().has_wrong_nonce = true;
    let handover = browser.follow(SHOP, 3).await;
    assert_eq!(browser.error(&handover, &PAGE).await, failed, "a wrong nonce");
}

#[tokio::test]
async fn a_refresh_is_shared_and_renews_the_claims() {
    let setup = setup(1).await;
    let state = &setup.provider.state;
    state.lock().expires_in = 1;
    let [mut renewed, mut demoted, mut revoked] = std::array::from_fn(|_| Browser::new(&setup));
    for browser in [&mut renewed, &mut demoted, &mut revoked] {
        browser.follow(SHOP, 4).await;
    }
    state.lock().expires_in = 3600;
    // These requests keep sending the first cookie, whose refresh token works once.
    eventually("the session is refreshed", || async {
        let responses = join_all((0..8).map(|_| async { renewed.clone().get(SHOP, &[]).await })).await;
        assert!(responses.iter().all(|response| response.status == 200));
        responses.iter().all(|response| response.headers.contains_key("set-cookie")).then_some(())
    })
    .await;
    renewed.get(SHOP, &[]).await;
    let response = renewed.get(SHOP, &[]).await;
    assert_eq!((response.status, response.header("set-cookie")), (200, ""));
    assert_eq!(state.lock().refreshes, 1);

    state.lock().groups.clear();
    let denied = eventually("the new claims apply", || async {
        Some(demoted.clone().get(SHOP, &[]).await).filter(|response| response.status == 403)
    })
    .await;
    assert!(denied.headers.contains_key("set-cookie"), "the old cookie's refresh token is used up");
    state.lock().grants.clear();
    eventually("the session ends", || async {
        (revoked.clone().get(SHOP, &[]).await.status == 401).then_some(())
    })
    .await;
}

#[tokio::test]
async fn tabs_reopened_callbacks_and_long_links_reach_their_page() {
    let setup = setup(1).await;
    let mut browser = Browser::new(&setup);
    let mut second_tab = Browser::new(&setup);
    let first = browser.follow("http://wiki.example.com/one", 2).await;
    let second = second_tab.follow("http://wiki.example.com/two", 2).await;
    browser.cookies.extend(second_tab.cookies);
    for (callback, page) in [(&first, "one"), (&second, "two"), (&first, "one")] {
        assert_eq!(browser.follow(callback, 1).await, format!("http://wiki.example.com/{page}"));
    }
    assert_eq!(setup.provider.state.lock().refusals, 0, "a code was redeemed twice");

    let link = format!("{SHOP};panes={}", "q".repeat(2400));
    assert_eq!(browser.follow(&link, 5).await, link);
    assert!(!browser.cookie("shop.example.com").contains("panes"));
}

#[tokio::test]
async fn a_user_chooses_among_several_logins() {
    let setup = setup(2).await;
    let _agent = listen(&setup, "notes", "--login staff --login own").await;
    for (name, redirects) in [("staff", 3), ("own", 2)] {
        let mut browser = Browser::new(&setup);
        browser.requests = redirects;
        let page = browser.get("http://notes.example.com/a", &PAGE).await;
        assert_eq!((page.status, page.header("content-type")), (401, "text/html; charset=utf-8"));
        let text = page.text();
        let link = text.lines().find(|line| line.contains(&format!("Continue with {name}"))).unwrap();
        let url = browser.follow(&link.split('"').nth(1).unwrap().replace("&amp;", "&"), redirects).await;
        assert_eq!(
            (url.as_str(), browser.get(&url, &PAGE).await.status),
            ("http://notes.example.com/a", 200)
        );
    }
}

#[tokio::test]
async fn a_login_that_cannot_start_is_logged_with_the_id_on_the_page() {
    let setup = setup(1).await;
    let _agent = listen(&setup, "notes", "--login secure").await;
    let response = Browser::new(&setup).get("http://notes.example.com/", &PAGE).await;
    assert_eq!((response.status, response.header("x-piko-error")), (400, "login_failed"));
    let id = response.header("x-request-id");
    assert!(!id.is_empty() && response.text().contains(id));
    eventually("the cause is logged", || async {
        let log = setup.nodes[0].program.log();
        log.lines().any(|line| line.contains(id) && line.contains("X-Forwarded-Proto")).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_rotating_refresh_token_is_presented_once_by_the_whole_cluster() {
    let setup = setup(3).await;
    let _agent = listen(&setup, "both", "--login own").await;
    let state = &setup.provider.state;
    let mut browser = Browser::new(&setup);
    state.lock().expires_in = 1;
    let url = browser.follow("http://both.example.com/", 3).await;
    state.lock().expires_in = 3600;
    eventually("the session is refreshed", || async {
        let through = |requests| Browser { requests, ..browser.clone() };
        let url = &url;
        let responses =
            join_all((0..6).map(through).map(|mut tab| async move { tab.get(url, &[]).await })).await;
        assert!(responses.iter().all(|response| response.status == 200));
        let cookies = |response: &HttpResponse| response.headers.get_all("set-cookie").iter().count();
        responses.iter().all(|response| cookies(response) == 1).then_some(())
    })
    .await;
    let state = state.lock();
    assert_eq!((state.refreshes, state.refusals), (1, 0));
}

#[tokio::test]
async fn a_userinfo_outage_denies_requests_and_keeps_the_rotated_token() {
    let setup = setup(1).await;
    let state = &setup.provider.state;
    let mut browser = Browser::new(&setup);
    state.lock().expires_in = 1;
    browser.follow(SHOP, 4).await;
    state.lock().is_throttled = true;
    state.lock().expires_in = 3600;
    let browser = tokio::sync::Mutex::new(browser);
    for expected in [503, 200] {
        eventually("the status changes", || async {
            (browser.lock().await.get(SHOP, &[]).await.status == expected).then_some(())
        })
        .await;
        state.lock().is_throttled = false;
    }
    assert_eq!(state.lock().refusals, 0);
}
