//! Checks of a running node's inbound gossip. Its counters cover its whole life, so only their growth shows the present.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::report::Report;
use super::scrape::sum;
use crate::commands::client::admin::Admin;

/// Longer than the interval of heartbeats, and than that of a node's attempts to join.
const WINDOW: Duration = Duration::from_secs(8);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

fn packet_bytes(metrics: &str) -> f64 {
    sum(metrics, "piko_gossip_packet_bytes_inbound_total")
}

/// Packets and connections without the cluster's secret.
fn refused(metrics: &str) -> f64 {
    let of = |reason| sum(metrics, &format!("piko_gossip_dropped_total{{reason=\"{reason}\"}}"));
    of("unproved") + of("stranger")
}

/// `first` is the node's metrics as of now.
pub(super) async fn check(report: &mut Report, admin: &Admin, first: &str, has_peers: bool) {
    let deadline = Instant::now() + WINDOW;
    let mut is_receiving = false;
    let mut is_refusing = false;
    let has_refused = refused(first) > 0.0;
    while (has_peers && !is_receiving || has_refused && !is_refusing) && Instant::now() < deadline {
        sleep(SAMPLE_INTERVAL).await;
        let Ok(last) = admin.text("/metrics", &[]).await else {
            return report.skip("gossip", "cannot fetch the node's metrics".to_owned());
        };
        is_receiving = packet_bytes(&last) > packet_bytes(first);
        is_refusing = refused(&last) > refused(first);
    }
    if is_refusing {
        report.warn(
            "gossip secret",
            "receiving gossip that is not authenticated with this node's secret".to_owned(),
            "give all nodes the same cluster.secret; see PikoGossipRefused in docs/operate/alerts.md",
        );
    }
    if !has_peers {
        return;
    }
    match is_receiving {
        true => report.good("gossip by UDP", "receiving packets from other nodes".to_owned()),
        false => report.problem(
            "gossip by UDP",
            format!("no packets received from other nodes within {WINDOW:?}"),
            "open 8003/UDP between the nodes; containers must also publish the port as UDP",
        ),
    }
    match sum(first, "piko_gossip_connections_inbound_total") > 0.0 {
        true => report.good("gossip by TCP", "other nodes have connected since the start".to_owned()),
        // TCP only carries what does not fit in packets, so it may not have been needed yet.
        false => report.skip("gossip by TCP", "no other node has connected yet".to_owned()),
    }
}
