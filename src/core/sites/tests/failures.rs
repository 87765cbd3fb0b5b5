//! Tests of failover and evacuations while instances or links fail.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::network::{App, Network};
use super::{TestSite, WEB};
use crate::api::LinkState;
use crate::registry::{CheckStatus, Health};
use crate::sites::choice::{EVACUATION_GRACE_MS, UNREACHABLE_HOLD_MS};
use crate::sites::{FailoverForecast, RemainingInstances};
use crate::tree::Tree;
use crate::tree::testing::apply;
use crate::types::{CreateMode, Op, Requirement, SessionId};

const EAST: usize = 0;
const WEST: usize = 1;
const NORTH: usize = 2;

const PLAIN: App = App { version: None, group: None, cluster: None, tags: &[], check: None };

#[test]
fn sites_are_added_in_order_until_enough_instances_are_healthy() {
    let mut network = Network::new(3);
    let first = network.start(EAST, "e1", PLAIN);
    let second = network.start(EAST, "e2", PLAIN);
    network.start(NORTH, "n", PLAIN);
    assert_eq!(network.called(WEST), "e1 e2 n");

    for (min, sites, expected) in [
        (9, json!(["north"]), "n"),
        (3, json!(["east", "north"]), "e1 e2 n"),
        (1, json!(["east", "north"]), "e1 e2"),
    ] {
        network.set_failover(WEST, json!({"min": min, "sites": sites, "back_after_s": 0}));
        assert_eq!(network.called(WEST), expected);
    }

    network.set_health(EAST, &first, Health::Suspect);
    assert_eq!(network.called(WEST), "e1? e2");
    network.set_health(EAST, &second, Health::Suspect);
    assert_eq!(network.called(WEST), "n");
}

#[test]
fn an_unreachable_site_is_suspect_and_is_held_only_for_a_while() {
    let mut network = Network::new(2);
    network.start(EAST, "e", PLAIN);
    let local = network.start(WEST, "w", PLAIN);
    network.set_failover(WEST, json!({"min": 2}));
    network.run(0);

    network.set_link(WEST, EAST, LinkState::Unreachable);
    assert_eq!(network.called(WEST), "e? w");
    network.run(UNREACHABLE_HOLD_MS);
    assert_eq!(network.called(WEST), "w");

    // Even an evacuated site is better than an empty list, but operators see that it is down.
    network.set_evacuated(WEST, EAST, true);
    network.sites[WEST].delete(local.as_str());
    assert_eq!(network.called(WEST), "e?");
    assert_eq!(network.sites[WEST].tree.suspect_failover_instances().count(), 1);

    network.set_link(WEST, EAST, LinkState::Linked);
    assert_eq!(network.called(WEST), "e");
    assert_eq!(network.seen(WEST, "@east")["e"].health, Health::Healthy);
}

#[test]
fn a_replacement_is_listed_even_before_its_site_counts_as_reachable_again() {
    let mut network = Network::new(2);
    let replaced = network.start(EAST, "e1", PLAIN);
    network.start(EAST, "e2", PLAIN);
    network.run(0);

    // Only the record changes, so the import continues.
    network.sites[WEST].update_link(|link| {
        link.state = LinkState::Unreachable;
        link.last_contact_ms = Some(0);
    });
    network.sites[EAST].delete(replaced.as_str());
    network.start(EAST, "e3", PLAIN);
    assert_eq!(network.called(WEST), "e2? e3?");
}

#[test]
fn check_results_travel_once_both_sites_understand_them() {
    let mut network = Network::new(2);
    network.without_health.insert(WEST);
    network.start(EAST, "critical", App { check: Some(CheckStatus::Critical), ..PLAIN });
    network.start(EAST, "warning", App { check: Some(CheckStatus::Warning), ..PLAIN });
    network.run(0);
    assert!(network.seen(WEST, "@east").keys().eq(["warning"]));

    network.without_health.clear();
    assert_eq!(network.called(WEST), "warning");
    assert_eq!(network.seen(WEST, "")["warning"].check, Some(CheckStatus::Warning));
    assert_eq!(network.seen(WEST, "@east")["critical"].check, Some(CheckStatus::Critical));

    let copy = network.sites[WEST].json(&format!("/ns/@east{WEB}/web@critical"));
    assert!(!copy.to_string().contains("secret"), "{copy}");
}

#[test]
fn an_evacuation_does_not_move_traffic_to_hung_or_overridden_instances() {
    let mut network = Network::new(2);
    network.start(EAST, "e", PLAIN);
    let hung = network.start(WEST, "w", PLAIN);
    network.set_health(WEST, &hung, Health::Suspect);
    network.start(WEST, "10.1.0.1", PLAIN);
    network.set_stopped(EAST, "10.1.0.1", true);

    network.set_evacuated(EAST, EAST, true);
    assert_eq!(network.called(EAST), "e");
    assert_eq!(network.sites[EAST].planner.staying("east").len(), 1);

    network.set_stopped(EAST, "10.1.0.1", false);
    assert_eq!(network.called(EAST), "10.1.0.1");
}

#[test]
fn only_a_lasting_cut_brings_back_evacuated_instances_and_only_live_ones() {
    for silence in [LinkState::Unreachable, LinkState::Connecting] {
        let mut network = Network::new(2);
        network.start(WEST, "w", PLAIN);
        let alive = network.start(EAST, "alive", PLAIN);
        let off = network.start(EAST, "off", App { tags: &["a"], ..PLAIN });
        let unmonitored = r#"{"host":"static","port":80}"#;
        network.sites[EAST].create(&format!("{WEB}/static"), unmonitored, CreateMode::Persistent);
        network.set_evacuated(EAST, EAST, true);
        network.set_health(EAST, &off, Health::Suspect);
        assert_eq!(network.called(EAST), "w");

        network.set_link(EAST, WEST, silence);
        network.run(EVACUATION_GRACE_MS - 1);
        assert_eq!(network.called(EAST), "w?");
        network.run(1);
        assert_eq!(network.called(EAST), "alive w?");
        network.run(UNREACHABLE_HOLD_MS);
        assert_eq!(network.called(EAST), "alive");

        network.set_health(EAST, &alive, Health::Suspect);
        assert_eq!(network.called(EAST), "w?");
    }
}

#[test]
fn an_instance_is_replaced_only_by_one_that_its_consumers_would_get() {
    let dubbo = |version| App { version: Some(version), ..PLAIN };
    let cases = [
        (App { group: Some("PROD"), ..PLAIN }, App { group: Some("TEST"), ..PLAIN }, "group PROD"),
        (dubbo("2"), dubbo("1"), "version 2"),
        (dubbo("1"), PLAIN, "path /dubbo/web/providers"),
        (App { cluster: Some("HZ"), ..PLAIN }, PLAIN, "cluster HZ"),
        (App { tags: &["primary"], ..PLAIN }, App { tags: &["replica"], ..PLAIN }, "tag primary"),
        (PLAIN, App { check: Some(CheckStatus::Warning), ..PLAIN }, "passing checks"),
    ];

    for (unique, common, missing) in cases {
        let mut network = Network::new(2);
        if unique.cluster.is_some() || !unique.tags.is_empty() {
            for site in [EAST, WEST] {
                network.set_failover(site, json!({"per": ["tag", "cluster"]}));
            }
        }

        network.start(EAST, "unique", unique);
        network.start(EAST, "e", common);
        network.start(WEST, "w", common);
        assert_eq!(network.called(WEST), "unique w", "{missing}");

        network.set_evacuated(EAST, EAST, true);
        assert_eq!(network.called(EAST), "unique w", "{missing}");
        let reason = &network.sites[EAST].planner.staying("east")[0].reason;
        assert!(reason.ends_with(missing), "{reason}");
        assert_eq!(network.sites[EAST].planner.emptied("east"), []);

        network.set_evacuated(EAST, EAST, false);
        assert!(network.called(EAST).starts_with("e unique"), "{missing}");
        assert!(network.sites[EAST].children("/roost/sites/exempt").is_empty());
    }
}

#[test]
fn a_site_with_older_members_plans_only_what_they_can_apply() {
    let raise = |level| Op::RaiseLevel { to: Requirement::for_level(level).unwrap(), term: 1 };
    let mut tree = Tree::new();
    apply(&mut tree, SessionId::NONE, raise(5));

    let mut network = Network::new(2);
    network.sites[EAST] = TestSite::with_tree("east", "west", tree);
    network.without_health.insert(EAST);
    network.start(EAST, "prod", App { group: Some("PROD"), ..PLAIN });
    network.start(EAST, "e", PLAIN);
    network.start(WEST, "w", PLAIN);
    network.set_evacuated(EAST, EAST, true);
    assert_eq!(network.called(EAST), "e prod w");

    network.set_link(EAST, WEST, LinkState::Unreachable);
    let east = &mut network.sites[EAST];
    assert_eq!(east.planner.plan(&east.tree, 0), []);

    network.set_link(EAST, WEST, LinkState::Linked);
    network.run(0);
    network.sites[EAST].apply(raise(6));
    assert_eq!(network.called(EAST), "prod w");
}

#[test]
fn tags_and_clusters_do_not_move_traffic_by_default() {
    let mut network = Network::new(2);
    network.start(EAST, "e", App { tags: &["east", "http"], cluster: Some("HZ"), ..PLAIN });
    network.start(WEST, "w", App { tags: &["west", "http"], cluster: Some("SH"), ..PLAIN });
    assert_eq!(network.called(EAST), "e");
    assert_eq!(network.called(WEST), "w");

    network.set_evacuated(EAST, EAST, true);
    assert_eq!(network.called(EAST), "w");
    assert_eq!(network.sites[EAST].planner.emptied("east")[0].filters, "cluster HZ, tag east");
    assert_eq!(network.sites[WEST].planner.emptied("east"), []);

    network.set_failover(EAST, json!({"per": ["tag"]}));
    assert_eq!(network.called(EAST), "e w");
    assert_eq!(network.sites[EAST].planner.emptied("east"), []);
}

#[test]
fn a_forecast_counts_the_instances_that_would_take_over() {
    let mut network = Network::new(2);
    let prod = App { group: Some("PROD"), ..PLAIN };
    let leaving = network.start(EAST, "e1", prod);
    network.start(EAST, "e2", PLAIN);
    let remote = network.start(WEST, "w", prod);

    for (health, count, unserved) in
        [(Health::Healthy, 2, None), (Health::Suspect, 1, Some("group PROD".to_owned()))]
    {
        network.set_health(WEST, &remote, health);
        network.run(0);

        let tree = &network.sites[EAST].tree;
        let forecast = FailoverForecast::new(tree, tree).unwrap();
        let remaining = forecast.remaining("", "web", &BTreeSet::from([&leaving]));
        assert_eq!(remaining, Some(RemainingInstances { count, unserved }));
    }
}

#[test]
fn a_forecast_finds_what_a_policy_takes_away() {
    for has_replacement in [false, true] {
        let mut network = Network::new(2);
        network.start(EAST, "e", PLAIN);
        if has_replacement {
            network.start(WEST, "w", PLAIN);
        }
        network.run(0);

        let [east, west] = [EAST, WEST].map(|at| network.sites[at].tree.clone());
        network.sites[EAST].delete("/roost/policies/export/all");
        network.set_failover(WEST, json!({"mode": "off"}));

        let in_east = FailoverForecast::new(&east, &network.sites[EAST].tree).unwrap();
        let in_west = FailoverForecast::new(&west, &network.sites[WEST].tree).unwrap();
        assert_eq!(in_east.lost_exports().is_empty(), has_replacement);
        assert_eq!(in_west.lost_failover_instances().is_empty(), has_replacement);
    }
}

#[test]
fn an_evacuation_distinguishes_a_missing_service_from_an_evacuated_one() {
    let mut network = Network::new(2);
    let reason = |network: &Network| network.sites[EAST].planner.staying("east").remove(0).reason;
    network.start(EAST, "e", PLAIN);
    network.set_evacuated(EAST, EAST, true);
    assert_eq!(network.called(EAST), "e");
    assert_eq!(reason(&network), "no other site has it");

    network.start(WEST, "w", PLAIN);
    network.set_evacuated(WEST, WEST, true);
    assert_eq!(network.called(EAST), "e");
    assert_eq!(reason(&network), "no other available site has a healthy instance");
}

#[test]
fn instances_that_all_fail_their_probes_stay_listed_in_every_site() {
    for app in [PLAIN, App { version: Some("1"), ..PLAIN }] {
        let mut network = Network::new(2);
        let first = network.start(EAST, "e1", app);
        let second = network.start(EAST, "e2", app);
        network.set_health(EAST, &first, Health::Unhealthy);
        assert_eq!(network.called(WEST), "e2");

        network.set_health(EAST, &second, Health::Unhealthy);
        assert_eq!(network.called(WEST), "e1? e2?");
        assert_eq!(network.seen(WEST, "")["e1"].health, Health::Unhealthy);

        network.set_health(EAST, &first, Health::Healthy);
        assert_eq!(network.called(WEST), "e1");

        // A framework that cannot see health would call every copy.
        assert_eq!(network.seen(WEST, "@east").contains_key("e2"), app.version.is_none());
    }
}

#[test]
fn a_dead_and_evacuated_site_does_not_replace_instances_that_fail_their_probes() {
    let mut network = Network::new(2);
    let local = network.start(EAST, "e", PLAIN);
    network.start(WEST, "w", PLAIN);
    network.run(0);

    network.set_link(EAST, WEST, LinkState::Unreachable);
    network.set_evacuated(EAST, WEST, true);
    network.set_health(EAST, &local, Health::Unhealthy);
    assert_eq!(network.called(EAST), "e?");
}

#[test]
fn an_evacuation_names_the_local_rule_that_keeps_another_site_from_taking_over() {
    let reason_with = |kind: &str, fields: Value| {
        let mut network = Network::new(3);
        network.start(EAST, "e", PLAIN);
        network.start(WEST, "10.1.0.1", PLAIN);
        network.sites[EAST].set_policy(kind, "test", fields);
        network.set_evacuated(EAST, EAST, true);
        assert_eq!(network.called(EAST), "e");
        network.sites[EAST].planner.staying("east").remove(0).reason
    };

    for (kind, mut fields, expected) in [
        ("failover", json!({"sites": ["north"]}), "its failover policy does not list west"),
        ("failover", json!({"mode": "off"}), "its failover policy is off"),
        (
            "overrides",
            json!({"ip": "10.1.0.1", "status": "out_of_service"}),
            "an override keeps traffic away from the instances of west",
        ),
        ("admission", json!({"deny": [{"who": ["site:west"]}]}), "`roost doctor` says why"),
    ] {
        fields["pattern"] = json!("/services/**");
        let reason = reason_with(kind, fields);
        assert!(reason.ends_with(expected), "{reason}");
    }
}
