//! Network partitions and recovery.

use std::path::Path;

use piko_test_support::lan::Lan;
use piko_test_support::program::Program;
use piko_test_support::{eventually, installed, require};

use crate::piko;

/// Starts a node on each host, on the default ports, all joining the first.
fn nodes(lan: &Lan, hosts: usize) -> Vec<Program> {
    let join = format!("--cluster.join={}", lan.address(1));
    let more =
        [join.as_str(), "--cluster.abort-if-join-fails=false", "--cluster.secret=a-secret-of-this-test"];
    (1..=hosts).map(|host| lan.start(host, piko(), &[&["server"][..], &more].concat())).collect()
}

/// Returns the sorted node statuses as seen from a host.
fn statuses(lan: &Lan, host: usize) -> Vec<String> {
    let output = lan.run(host, piko(), &["status", "cluster", "nodes", "-o", "json"]);
    let nodes: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let nodes = nodes.as_array().cloned().unwrap_or_default();
    let mut all: Vec<_> = nodes.iter().filter_map(|n| n["status"].as_str().map(str::to_owned)).collect();
    all.sort();
    all
}

async fn wait_for_statuses(lan: &Lan, host: usize, wanted: &[&str]) {
    eventually(&format!("host {host} knows {wanted:?}"), || async {
        (statuses(lan, host) == wanted).then_some(())
    })
    .await;
}

/// Blocks or unblocks all traffic between two hosts.
fn block_between(lan: &Lan, a: usize, b: usize, block: bool) {
    for (from, to) in [(a, b), (b, a)] {
        let args = ["route", if block { "add" } else { "del" }, "blackhole", &lan.address(to)];
        let done = lan.run(from, Path::new("ip"), &args);
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    }
}

/// Returns the number of healthy peer links of a host's node.
fn linked(lan: &Lan, host: usize) -> usize {
    let output = lan.run(host, piko(), &["status", "cluster", "node", "local", "-o", "json"]);
    let node: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    node["links"].as_array().map_or(0, Vec::len)
}

async fn wait_for_links(lan: &Lan, host: usize, links: usize) {
    eventually(&format!("host {host} has {links} links"), || async {
        (linked(lan, host) == links).then_some(())
    })
    .await;
}

/// Returns the status of a request for the endpoint through a host's node.
fn status_of(lan: &Lan, host: usize, endpoint: &str) -> String {
    let header = format!("x-piko-endpoint: {endpoint}");
    let args =
        ["-s", "-m", "5", "-o", "/dev/null", "-w", "%{http_code}", "-H", &header, "http://127.0.0.1:8000"];
    String::from_utf8_lossy(&lan.run(host, &installed("curl"), &args).stdout).into_owned()
}

/// Waits until requests for the endpoint through a host's node return `status`.
async fn wait_for_status(lan: &Lan, host: usize, endpoint: &str, status: &str) {
    eventually(&format!("{endpoint} returns {status} on host {host}"), || async {
        (status_of(lan, host, endpoint) == status).then_some(())
    })
    .await;
}

/// Drops or restores a host's outgoing gossip UDP. TCP is unaffected.
fn drop_udp(lan: &Lan, host: usize, lose: bool) {
    let change = if lose { "add" } else { "del" };
    let rule = ["rule", change, "prio", "9", "ipproto", "udp", "dport", "8003", "blackhole"];
    let done = lan.run(host, Path::new("ip"), &rule);
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
}

#[tokio::test]
async fn healed_partition_merges_changes_from_both_sides() {
    require!("curl", "python3");
    let lan = match Lan::make(3) {
        Ok(lan) => lan,
        Err(why) => return piko_test_support::skip(&format!("cannot create network namespaces: {why}")),
    };
    let nodes = nodes(&lan, 3);
    for host in 1..=3 {
        wait_for_statuses(&lan, host, &["active"; 3]).await;
    }
    let _service = lan.start(3, &installed("python3"), &["-m", "http.server", "4000", "--bind", "127.0.0.1"]);
    let agent = |endpoint: &str| {
        lan.start(3, piko(), &["agent", "--endpoints", &format!("{endpoint}/localhost:4000")])
    };
    let before = agent("before");
    for host in 1..=3 {
        wait_for_status(&lan, host, "before", "200").await;
    }

    lan.isolate(3);
    wait_for_statuses(&lan, 1, &["active", "active", "unreachable"]).await;
    wait_for_statuses(&lan, 3, &["active", "unreachable", "unreachable"]).await;
    wait_for_status(&lan, 1, "before", "502").await;
    // Both sides keep serving, and their endpoints change.
    wait_for_status(&lan, 3, "before", "200").await;
    let _meanwhile = agent("meanwhile");
    wait_for_status(&lan, 3, "meanwhile", "200").await;
    drop(before);
    wait_for_status(&lan, 3, "before", "502").await;

    lan.heal(3);
    for host in 1..=3 {
        wait_for_statuses(&lan, host, &["active"; 3]).await;
        wait_for_status(&lan, host, "meanwhile", "200").await;
        wait_for_status(&lan, host, "before", "502").await;
    }
    drop(nodes);
}

#[tokio::test]
async fn requests_detour_around_a_broken_link() {
    require!("curl", "python3");
    let lan = match Lan::make(3) {
        Ok(lan) => lan,
        Err(why) => return piko_test_support::skip(&format!("cannot create network namespaces: {why}")),
    };
    let nodes = nodes(&lan, 3);
    for host in 1..=3 {
        wait_for_links(&lan, host, 2).await;
    }
    let _service = lan.start(2, &installed("python3"), &["-m", "http.server", "4000", "--bind", "127.0.0.1"]);
    let _agent = lan.start(2, piko(), &["agent", "--endpoints", "far/localhost:4000"]);
    for host in 1..=3 {
        wait_for_status(&lan, host, "far", "200").await;
    }

    block_between(&lan, 1, 2, true);
    wait_for_links(&lan, 1, 1).await;
    wait_for_links(&lan, 2, 1).await;
    wait_for_status(&lan, 1, "far", "200").await;
    // The third node reaches both, so they stay active to each other.
    for _ in 0..8 {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        assert_eq!(statuses(&lan, 1), ["active"; 3]);
        wait_for_status(&lan, 1, "far", "200").await;
    }
    let metrics = lan.run(1, &installed("curl"), &["-s", "http://127.0.0.1:8002/metrics"]);
    let metrics = String::from_utf8_lossy(&metrics.stdout).into_owned();
    let links: Vec<_> = metrics.lines().filter(|line| line.starts_with("piko_cluster_links{")).collect();
    assert!(links.len() == 2 && links.iter().any(|line| line.ends_with(" 0")), "{links:?}");
    assert!(!metrics.contains("piko_upstreams_detours_total 0"), "no request took a detour");

    // So do tables and queries.
    let _later = lan.start(2, piko(), &["agent", "--endpoints", "later/localhost:4000"]);
    wait_for_status(&lan, 1, "later", "200").await;
    eventually("all nodes respond", || async {
        lan.run(1, piko(), &["status", "config"]).status.success().then_some(())
    })
    .await;

    // Once fully isolated, the node detects the partition itself.
    block_between(&lan, 1, 3, true);
    wait_for_statuses(&lan, 1, &["active", "unreachable", "unreachable"]).await;

    for other in [2, 3] {
        block_between(&lan, 1, other, false);
    }
    for host in 1..=3 {
        wait_for_statuses(&lan, host, &["active"; 3]).await;
        wait_for_links(&lan, host, 2).await;
        wait_for_status(&lan, host, "far", "200").await;
    }
    drop(nodes);
}

/// Simulates a firewall that opens the gossip port for TCP only.
#[tokio::test]
async fn cluster_works_when_udp_is_blocked() {
    require!("curl", "python3");
    let lan = match Lan::make(3) {
        Ok(lan) => lan,
        Err(why) => return piko_test_support::skip(&format!("cannot create network namespaces: {why}")),
    };
    let mut nodes = nodes(&lan, 3);
    for host in 1..=3 {
        wait_for_links(&lan, host, 2).await;
    }
    let _service = lan.start(2, &installed("python3"), &["-m", "http.server", "4000", "--bind", "127.0.0.1"]);
    let agent = |endpoint: &str| {
        lan.start(2, piko(), &["agent", "--endpoints", &format!("{endpoint}/localhost:4000")])
    };
    let _stays = agent("far");
    wait_for_status(&lan, 1, "far", "200").await;
    for host in 1..=3 {
        drop_udp(&lan, host, true);
    }
    // Wait longer than memberlist's failure detection takes.
    for _ in 0..12 {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        assert_eq!(statuses(&lan, 1), ["active"; 3]);
        assert_eq!(status_of(&lan, 1, "far"), "200");
    }
    // Changes still propagate.
    let goes = agent("later");
    wait_for_status(&lan, 1, "later", "200").await;
    drop(goes);
    wait_for_status(&lan, 1, "later", "502").await;

    // A dead node is detected, and is not confused with its replacement at the same address.
    drop(nodes.remove(1));
    wait_for_status(&lan, 1, "far", "502").await;
    let join = format!("--cluster.join={}", lan.address(1));
    let secret = "--cluster.secret=a-secret-of-this-test";
    nodes.push(lan.start(2, piko(), &["server", &join, secret]));
    wait_for_status(&lan, 1, "far", "200").await;
    wait_for_statuses(&lan, 1, &["active"; 3]).await;
    for host in 1..=3 {
        drop_udp(&lan, host, false);
    }
    for host in 1..=3 {
        wait_for_statuses(&lan, host, &["active"; 3]).await;
        wait_for_links(&lan, host, 2).await;
    }
    drop(nodes);
}

#[tokio::test]
async fn goodbye_arrives_without_udp() {
    let lan = match Lan::make(2) {
        Ok(lan) => lan,
        Err(why) => return piko_test_support::skip(&format!("cannot create network namespaces: {why}")),
    };
    let nodes = nodes(&lan, 2);
    for host in 1..=2 {
        wait_for_links(&lan, host, 1).await;
        drop_udp(&lan, host, true);
    }
    nodes[1].signal("TERM");
    wait_for_statuses(&lan, 1, &["active", "left"]).await;
}

/// Packets carry only changes, so the table of an older node must take the detour.
#[tokio::test]
async fn table_arrives_when_only_udp_passes_between_two_nodes() {
    require!("curl", "python3");
    let lan = match Lan::make(3) {
        Ok(lan) => lan,
        Err(why) => return piko_test_support::skip(&format!("cannot create network namespaces: {why}")),
    };
    let _nodes = nodes(&lan, 2);
    let _service = lan.start(2, &installed("python3"), &["-m", "http.server", "4000", "--bind", "127.0.0.1"]);
    let _agent = lan.start(2, piko(), &["agent", "--endpoints", "far/localhost:4000"]);
    wait_for_status(&lan, 1, "far", "200").await;
    let rule = ["rule", "add", "to", &lan.address(2), "ipproto", "tcp", "blackhole"];
    assert!(lan.run(3, Path::new("ip"), &rule).status.success());
    let _third = lan.start(
        3,
        piko(),
        &["server", "--cluster.join", &lan.address(1), "--cluster.secret=a-secret-of-this-test"],
    );
    wait_for_status(&lan, 3, "far", "200").await;
}

/// Nodes must advertise their IPv6 address instead of falling back to 127.0.0.1.
#[tokio::test]
async fn nodes_find_each_other_without_ipv4() {
    let lan = match Lan::make(2) {
        Ok(lan) => lan,
        Err(why) => return piko_test_support::skip(&format!("cannot create network namespaces: {why}")),
    };
    for host in 1..=2 {
        let own = format!("fd00:213::{host}/64");
        for args in ["-4 addr flush dev eth0", &format!("addr add {own} dev eth0 nodad")] {
            let done = lan.run(host, Path::new("ip"), &args.split(' ').collect::<Vec<_>>());
            assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        }
    }
    let flags = "server --cluster.join=fd00:213::1 --cluster.secret=a-secret-of-this-test \
                 --cluster.abort-if-join-fails=false --proxy.bind-addr=[::]:8000 --upstream.bind-addr=[::]:8001 \
                 --admin.bind-addr=[::]:8002 --cluster.gossip.bind-addr=[::]:8003 --cluster.peer.bind-addr=[::]:8004";
    let flags: Vec<_> = flags.split_whitespace().collect();
    let _nodes = [1, 2].map(|host| lan.start(host, piko(), &flags));
    for host in 1..=2 {
        wait_for_links(&lan, host, 1).await;
    }
}
