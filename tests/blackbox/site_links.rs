//! Creating, replacing and maintaining the link between two sites.

use std::fs;

use crate::harness::{Cluster, Shell, eventually};
use crate::released;
use crate::sites::{register, wait_for_instances};
use crate::versions::Release;

const EXPORT_ALL: &str = r#"policy set export all '{"pattern":"/**"}' --reason test"#;

/// Waits until the only link of `site` works without any error.
async fn wait_until_working(site: &Shell) {
    eventually("the link works", async || {
        let link = &site.json("sites").await["links"][0];
        (link["state"] == "linked" && link["error"].is_null()).then_some(())
    })
    .await;
}

/// Links `guest` with `host`, and waits until both directions work.
async fn link(host: &Shell, guest: &Shell, token: &str) {
    // On an overloaded machine, `link` can give up waiting. Repeating it is harmless.
    eventually("the invitation is accepted", async || {
        (guest.run(&format!("site link {token}")).await.code == 0).then_some(())
    })
    .await;
    wait_until_working(host).await;
}

async fn invite(host: &Shell, arguments: &str) -> String {
    host.ok(&format!("site invite {arguments}")).await.trim().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_survives_bad_invitations_and_a_new_certificate_authority() {
    let west_cluster = Cluster::start(1).await;
    let west = Shell { endpoints: west_cluster.endpoints() };
    let [old, new] = ["old", "new"].map(|name| west_cluster.dir.path().join(name));
    for dir in [&old, &new] {
        west.ok(&format!("cert ca --dir {}", dir.display())).await;
        west.ok(&format!("cert node --dir {} east 127.0.0.1", dir.display())).await;
    }

    let [certificate, key, ca] = ["east.crt", "east.key", "ca.crt"].map(|name| old.join(name));
    let tls = format!("[tls]\ncertificate = {certificate:?}\nkey = {key:?}\nca = {ca:?}\n");
    let mut east_cluster = Cluster::start_with(1..=1, |node, _| node.more.clone_from(&tls)).await;
    let east = Shell { endpoints: east_cluster.endpoints() };
    east.ok(EXPORT_ALL).await;

    // A refused invitation leaves nothing behind, not even a name.
    let superseded = invite(&east, "west --as east").await;
    let token = invite(&east, "west").await;
    west.fails(1, &format!("site link {superseded}"), &["was replaced"]).await;
    assert!(west.json("sites").await["site"].is_null());

    // The port is reserved for this test, and nothing listens on it.
    let closed = format!("--via 127.0.0.1:{}", west_cluster.ports.get(2));
    west.fails(1, &format!("site link {token} {closed}"), &["one direction only"]).await;
    link(&east, &west, &invite(&east, "west").await).await;

    // None of these may replace the working link.
    west.fails(1, &format!("site link {superseded}"), &["was replaced"]).await;
    let token = invite(&east, &format!("west {closed}")).await;
    west.fails(1, &format!("site link {token}"), &["cannot reach east"]).await;
    let token = invite(&east, "west").await;
    west.fails(1, &format!("site link {token} {closed}"), &["cannot reach west"]).await;

    let authorities = [&old, &new].map(|dir| fs::read_to_string(dir.join("ca.crt")).unwrap());
    fs::write(&ca, authorities.concat()).unwrap();
    eventually("west trusts both authorities", async || {
        let record = west.ok("get /roost/sites/links/east").await;
        (record.matches("BEGIN CERTIFICATE").count() == 2).then_some(())
    })
    .await;

    east_cluster.nodes[0].kill9();
    fs::remove_dir_all(&old).unwrap();
    fs::rename(&new, &old).unwrap();
    east_cluster.nodes[0].spawn();
    east_cluster.wait_until_all_ready().await;
    register(&east, "a", "127.0.0.1").await;
    wait_for_instances(&west, "", &["a@east"]).await;
    wait_until_working(&east).await;

    // An authority that was never announced needs a new link.
    east_cluster.nodes[0].kill9();
    fs::remove_dir_all(&old).unwrap();
    west.ok(&format!("cert ca --dir {}", old.display())).await;
    west.ok(&format!("cert node --dir {} east 127.0.0.1", old.display())).await;
    east_cluster.nodes[0].spawn();
    eventually("west says how to repair the link", async || {
        west.ok("sites").await.contains("unknown authority: check `tls.ca`").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn a_site_links_with_the_latest_release_in_both_directions() {
    link_in_both_directions(Release::latest().commit).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn a_site_links_with_the_older_release_0_12_in_both_directions() {
    link_in_both_directions("4d65958").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn a_site_links_with_the_older_release_0_11_in_both_directions() {
    link_in_both_directions("e4cd17c").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn a_site_links_with_the_older_release_0_10_in_both_directions() {
    link_in_both_directions("295d881").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn a_site_links_with_the_older_release_0_9_in_both_directions() {
    link_in_both_directions("1331344").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn a_site_links_with_the_older_release_0_8_in_both_directions() {
    link_in_both_directions("3a080c1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn a_site_links_with_the_older_release_0_7_in_both_directions() {
    link_in_both_directions("1a5b38c").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "builds a released version from the Git history"]
async fn a_site_links_with_the_older_release_0_6_in_both_directions() {
    link_in_both_directions("6962eff").await;
}

/// Links a site that runs `release` with one that runs the current version, and uses the link.
async fn link_in_both_directions(release: &str) {
    let mut old_cluster = Cluster::configure(1..=1, |_, _| {});
    let node = &mut old_cluster.nodes[0];
    released::start(node, &released::program(release), "");
    node.wait_until_up().await;
    let old = Shell { endpoints: node.endpoint() };
    let init =
        old.run(&format!("init --member=1=127.0.0.1:{},{}", node.peer, node.endpoint())).await;
    assert_eq!(init.code, 0, "{init:?}");
    node.wait_until_ready().await;

    let new_cluster = Cluster::start(1).await;
    let new = Shell { endpoints: new_cluster.endpoints() };
    let superseded = invite(&old, "new --as old").await;
    old.ok(EXPORT_ALL).await;
    new.ok(EXPORT_ALL).await;

    // Each version invites once, so the second link replaces the first.
    for (host, guest, guest_name) in [(&old, &new, "new"), (&new, &old, "old")] {
        link(host, guest, &invite(host, guest_name).await).await;
        new.fails(1, &format!("site link {superseded}"), &["nothing was changed"]).await;

        for (exporter, importer, id) in [(&old, &new, "a@old"), (&new, &old, "a@new")] {
            register(exporter, "a", "127.0.0.1").await;
            wait_for_instances(importer, "", &[id]).await;
            assert_eq!(exporter.run("rm /services/web/providers/a").await.code, 0);
            wait_for_instances(importer, "", &[]).await;
        }
    }

    // An evacuation only succeeds once the other site has confirmed it.
    for (site, name) in [(&old, "old"), (&new, "new")] {
        site.ok(&format!("site evacuate {name} --reason test --deadline 5m")).await;
        site.ok(&format!("site resume {name} --reason test")).await;
    }
}
