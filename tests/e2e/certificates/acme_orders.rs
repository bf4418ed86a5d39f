//! ACME orders and accounts under faults of the certificate authority, restarts and reloads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use piko_test_support::program::{Program, agent, run};
use piko_test_support::{eventually, free_addr, require};
use serde_json::{Value, json};

use crate::certificates::acme_front::{SECRET, Site, problem, stop};
use crate::certificates::sni::{https, serves};
use crate::piko;

const NEW_ORDER: &str = "/order-plz";
const NEW_ACCOUNT: &str = "/sign-me-up";

async fn plain_site() -> Site {
    Site::new(json!({}), |_, _, _| None).await
}

fn has_failed(entry: &Value) -> bool {
    entry["state"] == "failed"
}

#[tokio::test]
async fn an_interrupted_order_is_resumed_after_a_restart() {
    require!("curl", "pebble");
    let is_down = Arc::new(AtomicBool::new(true));
    let down = is_down.clone();
    let site = Site::new(json!({}), move |path, _, earlier| match path {
        _ if path.starts_with("/certZ") && down.load(Relaxed) => problem(503, "serverInternal", "busy", 1),
        _ if path.starts_with("/finalize") && earlier < 4 => problem(400, "badNonce", "stale", 0),
        _ => None,
    })
    .await;
    let node = site.start().await;
    assert!(site.status(&node, "one.test", has_failed).await["error"].as_str().unwrap().contains("busy"));
    stop(node).await;
    assert!(
        !std::fs::read_to_string(site.dir.path().join("data/orders.json")).unwrap().contains("PRIVATE KEY")
    );
    is_down.store(false, Relaxed);
    serves(site.start().await.proxy, "one.test", &site.pebble.root(), "HTTP/1.1").await;
    assert_eq!(site.requests(NEW_ORDER).len(), 1);
}

#[tokio::test]
async fn a_rate_limit_survives_a_restart_a_reload_and_a_renewal() {
    require!("curl", "pebble");
    let mut site = Site::new(json!({}), |path, payload, _| {
        let is_limited = path == NEW_ORDER && payload["identifiers"][0]["value"] == "one.test";
        if is_limited { problem(429, "rateLimited", "too many certificates", 86_400) } else { None }
    })
    .await;
    let node = site.start().await;
    let retry_at = site.status(&node, "one.test", has_failed).await["renew_at"].clone();
    stop(node).await;
    let node = site.start().await;
    site.config["proxy"]["acme"]["names"] = json!(["one.test", "two.test"]);
    assert_eq!(site.reload(&node).await, (true, "reloaded\n".into()));
    let (succeeded, output) = site.command(&node, &["cert", "renew", "one.test"]).await;
    assert!(!succeeded && output.contains("requested a pause"), "{output}");
    site.valid(&node, "two.test").await;
    assert_eq!(site.status(&node, "one.test", has_failed).await["renew_at"], retry_at);
    assert_eq!(site.requests(NEW_ORDER).len(), 2);
}

#[tokio::test]
async fn orders_stop_at_max_orders_also_after_a_restart() {
    require!("curl", "pebble");
    let mut site = plain_site().await;
    site.config["proxy"]["acme"]["names"] = json!(["a.test", "b.test", "c.test"]);
    site.config["proxy"]["acme"]["max_orders"] = 2.into();
    let node = site.start().await;
    site.valid(&node, "a.test").await;
    site.valid(&node, "b.test").await;
    stop(node).await;
    let node = site.start().await;
    let (succeeded, output) = site.command(&node, &["cert", "renew", "c.test", "--timeout=3s"]).await;
    assert!(!succeeded && output.contains("keeps trying"), "{output}");
    assert_eq!(site.requests(NEW_ORDER).len(), 2);
}

#[tokio::test]
async fn a_reload_supplies_the_external_account_and_a_profile() {
    require!("curl", "pebble");
    let key = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W";
    let settings = json!({"externalAccountBindingRequired": true, "externalAccountMACKeys": {"kid-1": key}});
    let mut site = Site::new(settings, |_, _, _| None).await;
    let doctor = tokio::process::Command::new(piko()).args(["doctor", "server", &site.write()]).output();
    let report = String::from_utf8(doctor.await.unwrap().stdout).unwrap();
    assert!(report.contains("set proxy.acme.external_account"), "{report}");

    let node = site.start().await;
    let says =
        |text: &'static str| move |entry: &Value| entry["error"].as_str().is_some_and(|e| e.contains(text));
    site.status(&node, "one.test", says("set proxy.acme.external_account")).await;
    site.config["proxy"]["acme"]["external_account"] = json!({"key_id": "kid-1", "hmac_key": key});
    site.config["proxy"]["acme"]["profile"] = "short".into();
    assert!(site.reload(&node).await.0);
    site.status(&node, "one.test", says(r#"it offers ["shortlived"]"#)).await;
    site.config["proxy"]["acme"]["profile"] = "shortlived".into();
    assert!(site.reload(&node).await.0);
    site.valid(&node, "one.test").await;
    assert_eq!(site.requests(NEW_ORDER)[0]["profile"], "shortlived");
    assert!(!node.program.log().contains(key));
}

#[tokio::test]
async fn a_deactivated_account_is_replaced_and_a_new_email_is_sent() {
    require!("curl", "pebble");
    let mut site = Site::new(json!({}), |path, _, earlier| {
        if path == NEW_ORDER && earlier == 0 {
            problem(403, "unauthorized", "Account has been deactivated", 0)
        } else {
            None
        }
    })
    .await;
    let node = site.start().await;
    site.valid(&node, "one.test").await;
    assert_eq!(site.requests(NEW_ACCOUNT).len(), 2);
    site.config["proxy"]["acme"]["email"] = "new@piko.test".into();
    assert!(site.reload(&node).await.0);
    let update = eventually("the account is updated", || async { site.requests("/my-account").pop() }).await;
    assert_eq!(update["contact"], json!(["mailto:new@piko.test"]));
}

#[tokio::test]
async fn a_new_authoritys_wildcard_replaces_the_certificates_that_it_covers() {
    require!("curl", "pebble");
    let mut staging = plain_site().await;
    let mut production = plain_site().await;
    staging.config["proxy"]["acme"]["names"] = json!(["app.piko.test"]);
    let node = staging.start().await;
    staging.valid(&node, "app.piko.test").await;
    stop(node).await;
    production.config["data_dir"] = staging.config["data_dir"].clone();
    let acme = &mut production.config["proxy"]["acme"];
    acme["names"] = json!(["*.piko.test"]);
    acme["challenges"] = json!(["dns-01"]);
    acme["dns_command"] = json!(production.pebble.dns_command());
    for _ in 0..2 {
        let node = production.start().await;
        serves(node.proxy, "app.piko.test", &production.pebble.root(), "HTTP/1.1").await;
        stop(node).await;
    }
}

#[tokio::test]
async fn the_previous_secret_keeps_every_certificate() {
    require!("curl", "pebble");
    let mut site = plain_site().await;
    let node = site.start().await;
    let before = site.valid(&node, "one.test").await;
    stop(node).await;
    let secret = "the next secret of this cluster";
    for cluster in [json!({"secret": secret, "previous_secret": SECRET}), json!({"secret": secret})] {
        site.config["cluster"] = cluster;
        let node = site.start().await;
        https(node.proxy, "one.test", &site.pebble.root()).await.unwrap();
        assert_eq!(site.valid(&node, "one.test").await["issued_at"], before["issued_at"]);
        stop(node).await;
    }
    assert_eq!([NEW_ACCOUNT, NEW_ORDER].map(|path| site.requests(path).len()), [1, 1]);
}

#[tokio::test]
async fn certificates_are_shared_and_kept_in_a_rotation_of_the_secret() {
    require!("curl", "pebble");
    let mut site = plain_site().await;
    let secret = "the next secret of this cluster";
    site.config["cluster"] = json!({"secret": SECRET, "accepted_secret": secret});
    let first = site.start().await;
    let before = site.valid(&first, "one.test").await;

    let dir = tempfile::tempdir().unwrap();
    let original = site.config.clone();
    site.config["data_dir"] = json!(dir.path().join("data"));
    site.config["proxy"]["redirect_bind_addr"] = json!(free_addr());
    site.config["cluster"] = json!({"secret": secret, "accepted_secret": SECRET, "join": [first.gossip]});
    let second = site.start().await;
    assert_eq!(site.valid(&second, "one.test").await["issued_at"], before["issued_at"]);
    stop(second).await;
    stop(first).await;

    site.config = original;
    for cluster in [json!({"secret": secret, "accepted_secret": SECRET}), json!({"secret": secret})] {
        site.config["cluster"] = cluster;
        let node = site.start().await;
        https(node.proxy, "one.test", &site.pebble.root()).await.unwrap();
        stop(node).await;
    }
    assert_eq!([NEW_ACCOUNT, NEW_ORDER].map(|path| site.requests(path).len()), [1, 1]);
}

#[tokio::test]
async fn only_usable_names_are_ordered_and_invalid_ones_are_reported() {
    require!("curl", "pebble");
    let mut site = plain_site().await;
    site.config["proxy"]["domains"] = json!(["piko.test"]);
    site.config["proxy"]["acme"]["names"] = json!([]);
    site.config["proxy"]["endpoints"] = json!({"pay*": {"internal": true}});
    let node = site.start().await;
    let service = free_addr();
    let args =
        ["agent", "tcp", "db", &service.to_string(), &format!("--connect.url=http://{}", node.upstream)];
    let _tcp = Program::start(piko(), &args.map(str::to_owned));
    eventually("the TCP endpoint registers", || async {
        site.command(&node, &["status", "endpoints"]).await.1.contains("db").then_some(())
    })
    .await;
    let _internal = agent(piko(), node.upstream, &format!("payroll/{service}"), &[]);
    eventually("the internal endpoint registers", || async {
        site.command(&node, &["status", "endpoints"]).await.1.contains("payroll").then_some(())
    })
    .await;
    let _http = ["my_app", "web"].map(|name| agent(piko(), node.upstream, &format!("{name}/{service}"), &[]));
    site.valid(&node, "web.piko.test").await;
    assert!(
        site.status(&node, "my_app.piko.test", has_failed).await["error"]
            .as_str()
            .unwrap()
            .contains("rename")
    );
    site.valid(&node, "forward.piko.test").await;
    assert_eq!(site.requests(NEW_ORDER).len(), 2, "none for db and payroll");
}

#[tokio::test]
async fn an_endpoint_with_a_public_port_costs_no_order() {
    require!("curl", "pebble");
    let mut site = plain_site().await;
    let port = free_addr().port();
    site.config["proxy"]["domains"] = json!(["piko.test"]);
    site.config["proxy"]["acme"]["names"] = json!([]);
    site.config["proxy"]["ports"] = json!({"range": format!("{port}-{port}")});
    let node = site.start().await;
    let service = free_addr();
    let url = format!("--connect.url=http://{}", node.upstream);
    let args = ["agent", "tcp", "db", &service.to_string(), "--remote-port=auto", &url];
    let _tcp = Program::start(piko(), &args.map(str::to_owned));
    eventually("the TCP endpoint registers", || async {
        site.command(&node, &["status", "endpoints"]).await.1.contains("db").then_some(())
    })
    .await;
    let _http = agent(piko(), node.upstream, &format!("web/{service}"), &[]);
    site.valid(&node, "web.piko.test").await;
    assert_eq!(site.requests(NEW_ORDER).len(), 1);
}

#[tokio::test]
async fn shutdown_removes_the_dns_record() {
    require!("curl", "pebble");
    let mut site = plain_site().await;
    let log = site.dir.path().join("actions");
    let script = format!("echo $1 >>{}; test $1 = cleanup || exec sleep 300", log.display());
    site.config["proxy"]["acme"]["challenges"] = json!(["dns-01"]);
    site.config["proxy"]["acme"]["dns_command"] = json!(["sh", "-c", script, "sh"]);
    let node = site.start().await;
    eventually("the record is added", || async { std::fs::read(&log).ok().filter(|text| !text.is_empty()) })
        .await;
    stop(node).await;
    assert_eq!(std::fs::read_to_string(log).unwrap(), "present\ncleanup\n");
}

#[tokio::test]
async fn a_reload_changes_files_and_switches_acme() {
    require!("curl", "pebble");
    let mut site = plain_site().await;
    let dir = site.dir.path().display().to_string();
    let [first, second] = ["first.test", "second.test"].map(|host| {
        assert!(run(piko(), &["cert", "new", host, "--host", host, "--dir", &dir]).status.success());
        json!({"cert": format!("{dir}/{host}.pem"), "key": format!("{dir}/{host}-key.pem")})
    });
    let acme = site.config["proxy"]["acme"].clone();
    let ca = format!("{dir}/ca.pem");
    let root = site.pebble.root();
    site.config["proxy"]["acme"] = json!({});
    site.config["proxy"]["certificates"] = json!([first]);
    let node = site.start().await;

    site.config["proxy"]["acme"] = acme;
    site.config["proxy"]["certificates"] = json!([second, {"cert": "/no/such.pem", "key": "/no/such.key"}]);
    let (succeeded, output) = site.reload(&node).await;
    assert!(!succeeded && output.contains("/no/such.pem"), "{output}");
    https(node.proxy, "first.test", &ca).await.unwrap();

    site.config["proxy"]["certificates"] = json!([second]);
    assert_eq!(site.reload(&node).await, (true, "reloaded\n".into()));
    https(node.proxy, "second.test", &ca).await.unwrap();
    assert!(https(node.proxy, "first.test", &ca).await.is_err());
    serves(node.proxy, "one.test", &root, "HTTP/1.1").await;

    site.config["proxy"]["acme"] = json!({});
    assert!(site.reload(&node).await.0);
    assert!(https(node.proxy, "one.test", &root).await.is_err());

    site.config["proxy"] = json!({});
    let (_, output) = site.reload(&node).await;
    assert!(output.contains("need a restart") && output.contains("proxy.certificates"), "{output}");
    https(node.proxy, "second.test", &ca).await.unwrap();
}

#[tokio::test]
async fn empty_files_cost_one_order() {
    require!("curl", "pebble");
    let site = plain_site().await;
    let data = site.dir.path().join("data");
    std::fs::create_dir_all(data.join("certificates")).unwrap();
    let files = ["certificates/one.test.json", "certificates/_account.json", "orders.json"]
        .map(|name| data.join(name));
    for file in &files {
        std::fs::write(file, "").unwrap();
    }
    for _ in 0..2 {
        let node = site.start().await;
        site.valid(&node, "one.test").await;
        stop(node).await;
    }
    assert_eq!([NEW_ACCOUNT, NEW_ORDER].map(|path| site.requests(path).len()), [1, 1]);
    assert!(files.iter().all(|file| file.with_extension("0.old").exists()));
}

#[tokio::test]
async fn the_first_order_uses_a_challenge_that_is_offered() {
    require!("curl", "pebble");
    let mut site = plain_site().await;
    site.config["proxy"]["acme"]["challenges"] = json!([]);
    site.valid(&site.start().await, "one.test").await;
    assert_eq!(site.requests(NEW_ORDER).len(), 1);
}

#[tokio::test]
async fn an_agent_and_its_doctor_learn_why_their_url_has_no_certificate() {
    require!("curl", "pebble");
    let mut site = Site::new(json!({}), |path, _, _| {
        if path == NEW_ORDER { problem(429, "rateLimited", "too many certificates", 86_400) } else { None }
    })
    .await;
    site.config["proxy"]["domains"] = json!(["piko.test"]);
    site.config["proxy"]["public_url"] = "https://*.piko.test".into();
    let node = site.start().await;
    let running = agent(piko(), node.upstream, "app/1", &[]);
    for text in ["app.piko.test has no certificate", "too many certificates"] {
        crate::agent::warnings::logs(&running, text).await;
    }
    let report = run(
        piko(),
        &["doctor", "agent", "--endpoints=app/1", &format!("--connect.url=http://{}", node.upstream)],
    );
    assert!(String::from_utf8_lossy(&report.stdout).contains("too many certificates"), "{report:?}");
}
