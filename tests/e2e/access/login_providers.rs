//! What differs among identity providers: claims, logout, GitHub, and `piko doctor`.

use piko_test_support::eventually;
use piko_test_support::program::run;
use serde_json::{Value, json};

use crate::access::login::{Browser, PAGE, SHOP, Setup, setup};
use crate::access::login_provider::CLIENT_SECRET;
use crate::piko;

const LOGOUT: &str = "http://shop.example.com/.piko/login/logout";

/// Edits the `proxy` section, and reloads every node.
async fn reload(setup: &Setup, edit: impl FnOnce(&mut Value)) {
    reload_file(setup, |config| edit(&mut config["proxy"])).await;
}

async fn reload_file(setup: &Setup, edit: impl FnOnce(&mut Value)) {
    let mut config: Value = serde_json::from_slice(&std::fs::read(&setup.file).unwrap()).unwrap();
    edit(&mut config);
    std::fs::write(&setup.file, config.to_string()).unwrap();
    for node in &setup.nodes {
        let reloads = || node.program.log().matches("\"reloaded\"").count();
        let before = reloads();
        node.program.signal("HUP");
        eventually("the node reloads", || async { (reloads() > before).then_some(()) }).await;
    }
}

async fn require(setup: &Setup, claims: Value) {
    reload(setup, |proxy| proxy["endpoints"]["shop"]["access"]["any_of"][0]["login"]["claims"] = claims)
        .await;
}

/// The headers that the service receives.
async fn headers(browser: &mut Browser<'_>) -> Value {
    let response = browser.get(SHOP, &[]).await;
    assert_eq!(response.status, 200, "{}", response.text());
    serde_json::from_slice::<Value>(&response.body).unwrap()["headers"].take()
}

#[tokio::test]
async fn hundreds_of_groups_fit_a_default_nginx_buffer_and_follow_new_rules() {
    let setup = setup(2).await;
    let groups: Vec<_> = (0..400).map(|i| format!("engineering-platform-team-{i:03}-readers")).collect();
    let quirks = json!({ "groups": ([groups.clone(), vec!["sales".into()]].concat()), "updated_at": "1", "email_verified": 1 });
    setup.provider.state.lock().claims = quirks.as_object().unwrap().clone();
    let mut browser = Browser::new(&setup);
    let handover = browser.follow(SHOP, 3).await;
    let response = browser.get(&handover, &PAGE).await;
    assert!(
        response.headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 4).sum::<usize>()
            < 4000
    );
    let seen = headers(&mut browser).await;
    assert!(seen["x-piko-auth-groups"][0].as_str().unwrap().starts_with("sales,engineering"));
    assert_eq!(seen["x-piko-auth-groups-truncated"], json!(["true"]));

    // The session has dropped this group, so the user logs in again instead of being denied.
    require(&setup, json!({ "groups": [groups[399]] })).await;
    assert_eq!(browser.follow(SHOP, 4).await, SHOP);
    headers(&mut browser).await;
    require(&setup, json!({ "groups": ["admins"] })).await;
    assert_eq!(browser.follow(SHOP, 4).await, SHOP);
    assert_eq!(browser.error(SHOP, &PAGE).await, "403 access_denied");
}

#[tokio::test]
async fn logout_continues_as_the_provider_needs() {
    let setup = setup(1).await;
    let log_out = async |claims: Value| {
        setup.provider.state.lock().claims = claims.as_object().unwrap().clone();
        let mut browser = Browser::new(&setup);
        browser.follow(SHOP, 4).await;
        let response = browser.get(LOGOUT, &PAGE).await;
        assert_eq!(browser.error(SHOP, &[]).await, "401 unauthenticated");
        response
    };
    let roles: Vec<_> = (0..40).map(|i| format!("engineering-platform-team-{i:03}-readers")).collect();
    assert!(log_out(json!({ "roles": roles })).await.header("location").contains("id_token_hint=ey"));
    let random: Vec<_> = (0..400u64).map(|i| i.wrapping_mul(0x9e37_79b9_7f4a_7c15)).collect();
    let page = log_out(json!({ "roles": random })).await;
    assert!(page.status == 200 && page.text().contains("/logout?client_id=piko\""), "{}", page.text());

    let bye = "https://example.org/";
    let cognito = format!(
        "http://{}/logout?client_id=piko&logout_uri=https%3A%2F%2Fexample.org%2F",
        setup.provider.addr
    );
    for (mode, expected) in [("cognito", cognito.as_str()), ("local", bye)] {
        reload(&setup, |proxy| {
            proxy["logins"]["staff"]["logout"] = mode.into();
            proxy["logins"]["staff"]["logout_redirect"] = bye.into();
        })
        .await;
        assert_eq!(log_out(json!({})).await.header("location"), expected);
    }
}

async fn github_setup(nodes: usize) -> Setup {
    let setup = setup(nodes).await;
    let base_url = format!("http://{}", setup.provider.addr);
    let login = json!({ "provider": "github", "base_url": base_url, "client_id": "piko", "client_secret": CLIENT_SECRET });
    reload(&setup, |proxy| proxy["logins"]["staff"] = login).await;
    require(&setup, json!({ "teams": ["acme/team-1"] })).await;
    setup
}

#[tokio::test]
async fn an_expiring_github_token_is_refreshed_also_across_an_outage() {
    let setup = github_setup(2).await;
    let state = &setup.provider.state;
    let browser = tokio::sync::Mutex::new(Browser::new(&setup));
    state.lock().github.expires_in = Some(1);
    browser.lock().await.follow(SHOP, 3).await;
    for (error, expected) in [(Some((502, vec![], "Server Error")), 503), (None, 200)] {
        state.lock().github.teams_error = error;
        eventually("the session is refreshed", || async {
            (browser.lock().await.get(SHOP, &[]).await.status == expected).then_some(())
        })
        .await;
    }
    assert!(state.lock().github.refreshes >= 2);
}

#[tokio::test]
async fn github_admits_by_email_organization_and_team() {
    let setup = github_setup(2).await;
    let state = &setup.provider.state;
    let status = async |claims: Value| {
        require(&setup, claims).await;
        let mut browser = Browser::new(&setup);
        browser.follow(SHOP, 3).await;
        browser.get(SHOP, &[]).await.status
    };
    let email = json!({ "email": ["*@example.com"] });
    assert_eq!(
        status(json!({ "orgs": ["acme"], "teams": ["Acme/team-149"], "login": ["octocat"] })).await,
        200
    );
    assert_eq!(status(json!({ "teams": ["other/team-1"] })).await, 403);
    assert_eq!(status(json!({ "groups": ["acme/team-1"] })).await, 200);
    assert_eq!(status(email.clone()).await, 200);

    let mut browser = Browser::new(&setup);
    let callback = browser.follow(SHOP, 2).await;
    let mut replay = browser.clone();
    browser.follow(&callback, 1).await;
    let seen = headers(&mut browser).await;
    assert_eq!(
        (&seen["x-piko-auth-user"], &seen["x-piko-auth-email"]),
        (&json!(["1"]), &json!(["octocat@example.com"]))
    );
    assert_eq!(replay.error(&callback, &PAGE).await, "400 login_failed");

    state.lock().github.has_unverified_email = true;
    assert_eq!(status(email).await, 403);
    eventually("the reason is logged", || async {
        setup.nodes.iter().any(|node| node.program.log().contains("is not verified")).then_some(())
    })
    .await;
    state.lock().github.hides_emails = true;
    assert_eq!(status(json!({ "orgs": ["Acme"] })).await, 200);
    state.lock().github.is_throttled = true;
    let callback = replay.follow(SHOP, 2).await;
    assert_eq!(replay.error(&callback, &PAGE).await, "503 identity_provider_unavailable");
}

#[tokio::test]
async fn doctor_checks_discovery_and_prints_the_callback() {
    let setup = setup(1).await;
    reload(&setup, |proxy| {
        proxy["logins"]["own"]["issuer"] = format!("http://{}/", setup.provider.addr).into();
        proxy["domains"] = json!(["localhost"]);
    })
    .await;
    let config = setup.file.display().to_string();
    let admin = format!("--admin.bind-addr={}", setup.nodes[0].admin);
    let doctor = move || run(piko(), &["doctor", "server", "--config.path", &config, &admin]);
    let report = String::from_utf8(tokio::task::spawn_blocking(doctor).await.unwrap().stdout).unwrap();
    let line =
        |name: &str| report.lines().find(|line| line.contains(&format!("login {name}:"))).expect(&report);
    assert!(
        line("staff").starts_with("ok")
            && line("staff").ends_with("http://login.example.com/.piko/login/callback")
    );
    assert!(line("own").starts_with("PROBLEM") && line("own").contains("use exactly that"), "{report}");
}

#[tokio::test]
async fn a_fallback_renews_the_cookie_even_if_it_is_denied() {
    let setup = setup(1).await;
    let url = "http://open.example.com/";
    let probe = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/plugins/probe.wasm");
    let plugins = json!([{ "name": "probe", "path": probe, "timeout": "5s", "endpoints": ["open"] }]);
    reload_file(&setup, |config| config["plugins"] = plugins).await;
    setup.provider.state.lock().expires_in = 1;
    for fallback in ["admin", "shop"] {
        let mut browser = Browser::new(&setup);
        let start = browser.get(url, &[PAGE[0], ("x-on-request", "set-endpoint shop")]).await;
        browser.follow(start.header("location"), 3).await;
        let command = format!("set-endpoint absent; set-fallbacks {fallback},open idempotent");
        eventually("the cookie is renewed", || async {
            let response = browser.clone().get(url, &[("x-on-request", &command)]).await;
            (response.status == 200 && response.headers.contains_key("set-cookie")).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn plugins_do_not_see_the_session_cookie() {
    let setup = setup(1).await;
    let mut browser = Browser::new(&setup);
    browser.follow(SHOP, 4).await;
    // It lets a request pass only if the header has nothing but the browser's own cookie.
    let config = json!({ "header": "cookie", "keys": [{ "key": "theme=dark", "tenant": "acme" }] });
    let plugins = json!([{ "name": "keys", "path": "builtin:api-key", "timeout": "5s", "config": config }]);
    reload_file(&setup, |config| config["plugins"] = plugins).await;
    assert_eq!(browser.get(SHOP, &[]).await.status, 200);
}

#[tokio::test]
async fn tenants_of_one_provider_share_its_key_set() {
    let setup = setup(1).await;
    let tenant =
        json!({ "auth": { "jwks": { "endpoint": format!("http://{}/keys", setup.provider.addr) } } });
    reload(&setup, |proxy| proxy["tenants"] = (0..20).map(|i| (format!("t{i}"), tenant.clone())).collect())
        .await;
    // A reload waits for the first fetch, and then requests another.
    assert!((1..=2).contains(&setup.provider.state.lock().key_fetches));
}

/// The status at which a login ends if the ID token has these claims.
async fn status_with(setup: &Setup, claims: &Value) -> u16 {
    setup.provider.state.lock().claims = claims.as_object().unwrap().clone();
    let mut browser = Browser::new(setup);
    let handover = browser.follow(SHOP, 3).await;
    match browser.get(&handover, &PAGE).await.status {
        303 => browser.get(SHOP, &[]).await.status,
        status => status,
    }
}

#[tokio::test]
async fn an_id_token_needs_a_subject_valid_times_and_this_client() {
    let setup = setup(1).await;
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    for claims in
        [json!({ "sub": "" }), json!({ "iat": null }), json!({ "iat": now + 3000 }), json!({ "azp": "api" })]
    {
        assert_eq!(status_with(&setup, &claims).await, 400, "{claims}");
    }
    assert_eq!(status_with(&setup, &json!({ "aud": ["api", "piko"], "auth_time": 1 })).await, 200);
    reload(&setup, |proxy| proxy["logins"]["staff"]["auth_params"] = json!({ "max_age": "600" })).await;
    for (time, status) in [(Some(now - 500), 200), (Some(now - 1000), 400), (None, 400)] {
        assert_eq!(status_with(&setup, &json!({ "auth_time": time })).await, status, "{time:?}");
    }
}

#[tokio::test]
async fn an_address_that_entra_marks_as_unverified_passes_no_rule() {
    let setup = setup(1).await;
    require(&setup, json!({ "email": ["*@example.com"] })).await;
    for (flag, status) in [(json!(false), 403), (json!("0"), 403), (json!(true), 200), (json!("1"), 200)] {
        assert_eq!(status_with(&setup, &json!({ "xms_edov": flag })).await, status, "{flag}");
    }
}

#[tokio::test]
async fn discovery_url_finds_the_key_of_an_application() {
    let setup = setup(1).await;
    setup.provider.state.lock().has_application_key = true;
    assert_eq!(Browser::new(&setup).get(SHOP, &PAGE).await.status, 503);
    let url = format!("http://{}/.well-known/openid-configuration?appid=piko", setup.provider.addr);
    reload(&setup, |proxy| proxy["logins"]["staff"]["discovery_url"] = url.into()).await;
    assert_eq!(status_with(&setup, &json!({})).await, 200);
}

#[tokio::test]
async fn a_github_outage_creates_no_session_and_a_rate_limit_pauses_the_user() {
    let exhausted = vec![("x-ratelimit-remaining", "0"), ("x-ratelimit-reset", "4000000000")];
    for (error, afterwards) in [
        ((403, vec![], "You have exceeded a secondary rate limit."), 503),
        ((429, vec![("retry-after", "3600")], ""), 503),
        ((403, exhausted, ""), 503),
        ((400, vec![], "Bad Request"), 303),
    ] {
        let setup = github_setup(1).await;
        for (error, expected) in [(Some(error), 503), (None, afterwards)] {
            setup.provider.state.lock().github.teams_error = error;
            let mut browser = Browser::new(&setup);
            let callback = browser.follow(SHOP, 2).await;
            assert_eq!(browser.get(&callback, &PAGE).await.status, expected);
        }
    }
}
