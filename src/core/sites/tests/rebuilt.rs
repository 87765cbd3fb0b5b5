//! Tests what happens to the copies from a site whose cluster was rebuilt.

use super::*;
use crate::types::ReportedHealth::{Healthy, Suspect};

#[test]
fn old_copies_stay_until_their_list_is_exported_again_or_time_runs_out() {
    let mut east = TestSite::new("east", "west");
    let mut west = TestSite::new("west", "east");
    east.register("a", "10.0.0.1");
    east.register("b", "10.0.0.2");
    let pay = r#"{"host":"10.0.0.3","port":80}"#;
    east.create("/services/pay/providers/c", pay, CreateMode::Ephemeral);
    west.pull(&east);

    let mut importer = Importer::new("east");
    let rebuild = SiteRebuild { zxid: west.tree.zxid().0, cluster_ms: 0 };
    let mut holdover = Holdover::new("east", rebuild);
    let mut pull = |east: &TestSite, now_ms| {
        let page = east.export(importer.position());
        let mut changes = importer.receive(&west.tree, &page);
        holdover.adjust(&west.tree, &page, &mut changes, now_ms);
        west.import("east", changes);

        let copies = ["web/providers/a", "web/providers/b", "pay/providers/c"];
        let copies = copies.map(|copy| path(&format!("/ns/@east/services/{copy}")));
        copies.map(|copy| west.tree.get(copy.as_str()).map(|_| west.tree.reported_health(&copy)))
    };

    let mut rebuilt = TestSite::new("east", "west");
    assert_eq!(pull(&rebuilt, 0), [Some(Suspect); 3]);
    rebuilt.register("a", "10.0.0.1");
    assert_eq!(pull(&rebuilt, 1_000), [Some(Healthy), None, Some(Suspect)]);
    assert_eq!(pull(&rebuilt, 600_000), [Some(Healthy), None, None]);
}
