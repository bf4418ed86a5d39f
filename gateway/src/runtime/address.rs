//! The check that the machine still has the node's advertised address. That address identifies the node in gossip, so
//! only a restart changes it.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use prometheus::IntGauge;
use tokio::time::sleep;
use tracing::{error, info};

use super::tasks::Tasks;

const INTERVAL: Duration = Duration::from_secs(5);

/// Starts a task that reports the loss and the return of the address, in the log and in the gauge `lost`.
pub(crate) fn watch(ip: IpAddr, lost: IntGauge, tasks: &Tasks) {
    let is_missing = move || UdpSocket::bind((ip, 0)).is_err_and(|e| e.kind() == ErrorKind::AddrNotAvailable);
    // An address that is missing from the start is not watched, because a machine behind NAT never has it.
    if !ip.is_loopback() && !is_missing() {
        tasks.spawn_until_stopped(report(ip, lost, is_missing));
    }
}

async fn report(ip: IpAddr, lost: IntGauge, is_missing: impl Fn() -> bool) {
    let mut was_lost = false;
    loop {
        sleep(INTERVAL).await;
        let is_lost = is_missing();
        match (was_lost, is_lost) {
            (false, true) => {
                error!(%ip, "this machine no longer has the advertised address; restart the node")
            }
            (true, false) => info!(%ip, "this machine has the advertised address again"),
            _ => {}
        }
        lost.set(is_lost.into());
        was_lost = is_lost;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use super::*;
    use crate::metrics::Metrics;

    #[tokio::test(start_paused = true)]
    async fn loss_and_return_are_reported() {
        let lost = Metrics::new(0).node.address_lost;
        let missing = Cell::new(false);
        let mut reporting = pin!(report([192, 0, 2, 1].into(), lost.clone(), || missing.get()));
        for is_missing in [false, true, false] {
            missing.set(is_missing);
            assert!(tokio::time::timeout(2 * INTERVAL, &mut reporting).await.is_err());
            assert_eq!(lost.get(), i64::from(is_missing));
        }
    }
}
