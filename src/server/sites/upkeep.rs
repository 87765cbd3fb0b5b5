//! Keeps the addresses and the certificate authority of a link up to date.
//!
//! The puller's connection can stay open for months, so it does not show whether the link would
//! survive a restart. This task finds that out with new connections.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use roost_core::api::SiteAddress;
use roost_core::sites::{self, AddressUpdate};
use roost_core::types::{Op, truncate_message};
use roost_protocols::http::SiteDialer;

use super::Importing;

/// How often the puller asks the other site for its members and its certificate authority.
pub(super) const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(2);

/// How often an address that works is tested again.
const RETEST_INTERVAL: Duration = Duration::from_secs(30);

/// Tests and stores what `site` announces, until the task is cancelled.
pub(super) async fn run(
    leader: &Importing,
    site: &str,
    mut announced: watch::Receiver<SiteAddress>,
) {
    let mut last_success: Option<(AddressUpdate, Instant)> = None;
    let mut has_failed = false;

    while announced.changed().await.is_ok() {
        let Some(link) = sites::link(&leader.node.local(), site) else { continue };
        let update = AddressUpdate::new(&link.address, &announced.borrow());
        let is_tested = last_success
            .as_ref()
            .is_some_and(|(tested, at)| *tested == update && at.elapsed() < RETEST_INTERVAL);
        if is_tested && update.candidate == link.address && link.connect_error.is_none() {
            continue;
        }

        let result = leader.dialer.probe(&update.candidate).await.map_err(|err| err.to_string());
        let result = result.map(|responding| update.confirmed(&responding));
        last_success = result.is_ok().then(|| (update, Instant::now()));

        // A single failure can be an election, or the start of a cut.
        let is_first_failure = result.is_err() && !has_failed;
        has_failed = result.is_err();
        if !is_first_failure {
            store(leader, &link.address, result).await;
        }
    }
}

/// Records the `result` of a test, unless the link no longer has the address `before`.
async fn store(leader: &Importing, before: &SiteAddress, result: Result<SiteAddress, String>) {
    let ops = sites::update_link_ops(&leader.node.local(), &before.name, |link| match result {
        _ if link.address != *before => {}
        Ok(address) => {
            link.address = address;
            link.connect_error = None;
        }
        // Keep the first reason, so that a lasting failure is only written once.
        Err(reason) => {
            link.connect_error.get_or_insert(truncate_message(reason).into_owned());
        }
    });

    // If this write fails, a later test repeats it.
    if !ops.is_empty() {
        drop(leader.submit(Op::Multi(ops)).await);
    }
}
