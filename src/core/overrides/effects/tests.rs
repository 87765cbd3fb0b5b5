use percent_encoding::percent_decode_str;
use serde_json::json;

use super::*;
use crate::tree::testing::{apply, path, put, with_session};
use crate::types::{Reply, SessionId};

const PROVIDERS: &str = "/dubbo/com.a.Demo/providers";
const PROVIDER: &str =
    "dubbo%3A%2F%2F10.0.0.5%3A20880%2Fcom.a.Demo%3Fgroup%3Dg%26version%3D1.0%26side%3Dprovider";
const CONFIGURATORS: &str = "/dubbo/com.a.Demo/configurators";
const SPRING: &str = r#"{"name":"app","id":"i","address":"10.0.0.5","port":8080,"payload":{
    "@class":"org.springframework.cloud.zookeeper.discovery.ZookeeperInstance","metadata":{"zone":"a"}}}"#;

fn delete(tree: &mut Tree, znode: &str) {
    apply(tree, SessionId::NONE, Op::Delete { path: path(znode), version: None });
}

fn set_override(tree: &mut Tree, name: &str, pattern: &str, terms: &str) {
    let json = format!(r#"{{"set_by":"a","reason":"b","pattern":"{pattern}",{terms}}}"#);
    put(tree, SessionId::NONE, &policy_path(Kind::Overrides, name), &json);
}

/// Applies all planned ops, and checks that a second run finds nothing to do.
fn settle(tree: &mut Tree) {
    for op in plan(tree) {
        apply(tree, SessionId::NONE, op);
    }
    assert_eq!(plan(tree), [], "a single pass is enough");
    for op in config_center::plan(tree) {
        apply(tree, SessionId::NONE, op);
    }
    assert_eq!(config_center::plan(tree), [], "a single pass is enough");
}

/// Returns the decoded URLs of the configurators.
fn configurator_urls(tree: &Tree) -> Vec<String> {
    let children = tree.get(CONFIGURATORS).into_iter().flat_map(|list| list.children());
    children
        .map(|path| percent_decode_str(path.name()).decode_utf8().unwrap().into_owned())
        .collect()
}

#[test]
fn the_leader_skips_a_drain_only_while_the_tree_has_applied_nothing_else() {
    let (tree, session) = with_session();
    let mut tree = tree.with_all_features();
    let instance = path("/services/web/providers/a");
    put(&mut tree, session, instance.as_str(), r#"{"host":"10.0.0.5","port":80}"#);
    let is_skipped = |tree: &Tree| {
        desired_state(tree, &mut InstanceIndex::default()).settled.contains(&instance)
    };

    let drain = Drain {
        czxid: tree.get(instance.as_str()).unwrap().stat().czxid.0,
        session: session.to_string(),
        set_by: "a".to_owned(),
        reason: "b".to_owned(),
        expires_at_ms: 0,
        is_overdue: false,
    };
    let record = Drain::record_path(&instance).unwrap();
    put(&mut tree, SessionId::NONE, record.as_str(), str::from_utf8(&drain.to_data()).unwrap());
    assert!(is_skipped(&tree) && plan(&tree).is_empty());

    set_override(&mut tree, "o", "/services/web/**", r#""labels":{"zone":"a"}"#);
    settle(&mut tree);
    assert!(tree.patched(&instance).shown.contains_key("/metadata/zone"));

    delete(&mut tree, &policy_path(Kind::Overrides, "o"));
    assert!(!is_skipped(&tree));
    settle(&mut tree);
    assert!(is_skipped(&tree) && !tree.patched(&instance).shown.contains_key("/metadata/zone"));
}

#[test]
fn dubbo_override_has_a_configurator_until_it_is_removed() {
    let (mut tree, session) = with_session();
    let provider = format!("{PROVIDERS}/{PROVIDER}");
    put(&mut tree, session, &provider, "10.0.0.5");
    assert!(!is_needed(&tree) && plan(&tree).is_empty());

    set_override(&mut tree, "o", "/dubbo/*/providers/*", r#""ip":"10.0.0.5","weight":0"#);
    set_override(&mut tree, "no", "/dubbo/*/providers/*", r#""ip":"10.0.0.6","weight":0"#);
    set_override(&mut tree, "see", "/dubbo/**", r#""status":"out_of_service","mode":"observe""#);
    settle(&mut tree);

    let observed = |tree: &Tree| -> Vec<(String, String)> {
        observed(tree)
            .into_iter()
            .map(|observation| (observation.policy, observation.path.to_string()))
            .collect()
    };
    let expected = [("see".to_owned(), provider.clone())];
    assert_eq!(observed(&tree), expected, "once, and not what its configurators say");

    let url = "override://10.0.0.5:20880/com.a.Demo?category=configurators&dynamic=false&enabled=true&priority=1000000\
        &weight=0&group=g&version=1.0&roost=o";
    assert_eq!(configurator_urls(&tree), [url]);
    let configurator = tree.get(CONFIGURATORS).unwrap().children().next().unwrap().clone();
    assert_eq!(tree.get(configurator.as_str()).unwrap().ephemeral_owner(), None);

    // The configurator survives a restart of the provider.
    delete(&mut tree, &provider);
    settle(&mut tree);
    assert_eq!(configurator_urls(&tree), [url]);
    put(&mut tree, session, &provider, "10.0.0.5");
    settle(&mut tree);
    assert_eq!(
        tree.get(configurator.as_str()).unwrap().stat().version,
        0,
        "nothing was done twice"
    );

    // The override is replaced by another one, and then removed.
    delete(&mut tree, &policy_path(Kind::Overrides, "o"));
    set_override(
        &mut tree,
        "o",
        "/dubbo/*/providers/*",
        r#""ip":"10.0.0.5","status":"out_of_service""#,
    );
    settle(&mut tree);
    let out_of_service = "disabled=true&roost.status=out_of_service&side=consumer&weight=0";
    assert_eq!(configurator_urls(&tree), [url.replace("weight=0", out_of_service)]);

    delete(&mut tree, &policy_path(Kind::Overrides, "o"));
    settle(&mut tree);
    assert_eq!(configurator_urls(&tree), Vec::<String>::new());
    assert_eq!(tree.get(EFFECTS).unwrap().num_children(), 0);
}

/// Starts a drain of the instance at `instance`: writes its effects and its record. Returns the
/// path of the record.
fn drain(tree: &mut Tree, session: SessionId, instance: &str) -> ZnodePath {
    let instance = path(instance);
    let set_by = "a".to_owned();
    let reason = "b".to_owned();
    let czxid = tree.get(instance.as_str()).unwrap().stat().czxid.0;
    let drain = Drain {
        czxid,
        session: session.to_string(),
        set_by,
        reason,
        expires_at_ms: 0,
        is_overdue: false,
    };

    let ops = drain_ops(tree, &instance, &drain).unwrap();
    apply(tree, SessionId::NONE, Op::Multi(ops));
    let record = Drain::record_path(&instance).unwrap();
    put(tree, SessionId::NONE, record.as_str(), std::str::from_utf8(&drain.to_data()).unwrap());
    record
}

#[test]
fn override_of_an_etcd_instance_leaves_its_stored_value_unchanged() {
    let (tree, session) = with_session();
    let mut tree = tree.with_all_features();

    for (key, data) in [
        ("/etcd/user.rpc/=7587870094321234567", "10.0.0.5:80"),
        ("/etcd/service/shop/=1", r#"{"Op":0,"Addr":"10.0.0.5:80","Metadata":null}"#),
    ] {
        put(&mut tree, session, key, data);
        set_override(&mut tree, "o", "/etcd/**", r#""weight":0,"labels":{"zone":"b"}"#);
        settle(&mut tree);

        let shown = |tree: &Tree| {
            let (key, znode) = (path(key), tree.get(key).unwrap());
            assert_eq!(znode.bytes(), Some(data.as_bytes()));
            let (list, _) = tree.layouts().entry_at(&key).unwrap();
            let entry =
                tree.effective_instance(&list, &key, znode.bytes(), Default::default()).unwrap();
            (entry.instance.weight, entry.instance.metadata.get("zone").cloned())
        };
        assert_eq!(shown(&tree), (0, Some("b".to_owned())));

        delete(&mut tree, &policy_path(Kind::Overrides, "o"));
        settle(&mut tree);
        assert_eq!(shown(&tree), (100, None));
        assert_eq!(tree.get(EFFECTS).unwrap().num_children(), 0);
    }

    // A lock is not an instance.
    put(&mut tree, session, "/etcd/lock/=a0000000000007", "10.0.0.5:80");
    set_override(&mut tree, "o", "/etcd/lock/*", r#""weight":0"#);
    settle(&mut tree);
    assert_eq!(tree.get(EFFECTS).unwrap().num_children(), 0);
}

/// Since Dubbo 2.7, a provider applies the rules too: it removes its URL and registers a modified
/// one.
#[test]
fn a_dubbo_provider_that_registers_a_changed_url_is_still_draining() {
    let (mut tree, session) = with_session();
    let [old, new, other] =
        ["", "%26weight%3D0", "%26pid%3D2"].map(|change| format!("{PROVIDERS}/{PROVIDER}{change}"));
    put(&mut tree, session, &old, "");
    drain(&mut tree, session, &old);
    settle(&mut tree);
    let rule = configurator_urls(&tree);
    assert!(rule.len() == 1 && rule[0].contains("weight=0"), "{rule:?}");

    delete(&mut tree, &old);
    settle(&mut tree);
    assert_eq!(configurator_urls(&tree), rule, "between the two registrations");

    put(&mut tree, session, &new, "");
    settle(&mut tree);
    assert_eq!(configurator_urls(&tree), rule);

    let record = Drain::record_path(&path(&old)).unwrap();
    let recorded = Drain::read(tree.get(record.as_str()).unwrap().data().unwrap()).unwrap();
    let location = match locate_instance(&tree, &path(&old), &recorded) {
        InstanceLocation::At(path, _) => path.to_string(),
        _ => "gone".to_owned(),
    };
    assert_eq!(location, new, "this one is removed at the deadline");

    // A restarted provider has a new session, so it receives traffic again.
    apply(&mut tree, SessionId::NONE, Op::CloseSession { session, unless_moved_from: None });
    settle(&mut tree);
    assert_eq!(configurator_urls(&tree), Vec::<String>::new());

    let open = Op::OpenSession { timeout_ms: 1_000, password: [0; 16], owner: None };
    let Reply::Session { session: next, .. } = apply(&mut tree, SessionId::NONE, open) else {
        panic!()
    };
    put(&mut tree, next, &other, "");
    settle(&mut tree);
    assert_eq!(configurator_urls(&tree), Vec::<String>::new());
}

const CONFIG_CENTER: &str = "/dubbo/config/dubbo";

/// Returns the addresses, services and weight of each rule, for each znode in Dubbo's config
/// center.
fn config_center_rules(tree: &Tree) -> BTreeMap<String, Vec<String>> {
    let files = tree.get(CONFIG_CENTER).into_iter().flat_map(|parent| parent.children());
    let rules = |path: &ZnodePath| {
        let rules = json_of(tree.get(path.as_str()).unwrap()).unwrap();
        let rule = |rule: &Value| {
            assert_eq!(rule["side"], "consumer");
            assert_ne!(rule["parameters"]["disabled"], "true", "Dubbo could not undo this");
            format!(
                "{} {} {}",
                rule["providerAddresses"], rule["services"], rule["parameters"]["weight"]
            )
        };
        let name = path.name().strip_suffix(".configurators").unwrap().to_owned();
        (name, rules["configs"].as_array().unwrap().iter().map(rule).collect())
    };
    files.map(rules).collect()
}

/// Since Dubbo 3, consumers discover providers by application and read only the config center.
#[test]
fn consumers_that_discover_by_application_find_the_rules_in_the_config_center() {
    let (mut tree, session) = with_session();
    let provider = format!("{PROVIDERS}/{PROVIDER}");
    put(&mut tree, session, &provider, "");
    let consumer = "consumer%3A%2F%2F10.0.0.9%2Fcom.a.Demo%3Fapplication%3Dshop";
    put(&mut tree, session, &format!("/dubbo/com.a.Demo/consumers/{consumer}"), "");
    let handwritten = format!("{CONFIG_CENTER}/pay.configurators");
    put(&mut tree, SessionId::NONE, &handwritten, "configVersion: v2.7\nconfigs: []\n");
    let consumer = consumer.replace("shop", "pay");
    put(&mut tree, session, &format!("/dubbo/com.a.Demo/consumers/{consumer}"), "");

    set_override(&mut tree, "o", "/dubbo/**", r#""weight":5"#);
    settle(&mut tree);
    assert_eq!(
        tree.get(CONFIG_CENTER).unwrap().num_children(),
        1,
        "older nodes would not delete the rules"
    );

    tree = tree.with_all_features();
    settle(&mut tree);
    let rule = |weight: u32| format!(r#"["10.0.0.5:20880"] ["g/com.a.Demo:1.0"] "{weight}""#);

    let version = tree.get(&handwritten).unwrap().stat().version;
    assert_eq!(version, 0, "data written by someone else is kept");
    delete(&mut tree, &handwritten);
    settle(&mut tree);

    let files = |rules: &[String]| -> BTreeMap<String, Vec<String>> {
        let names = ["com.a.Demo:1.0:g", "pay", "shop"];
        names.map(|name| (name.to_owned(), rules.to_vec())).into()
    };
    assert_eq!(config_center_rules(&tree), files(&[rule(5)]));

    // A drain adds its rule in its own transaction, so that consumers that read the rule count as
    // notified. Dubbo applies the rules in order, so the drain's rule takes precedence.
    let record = drain(&mut tree, session, &provider);
    assert_eq!(config_center_rules(&tree), files(&[rule(5), rule(0)]));
    settle(&mut tree);
    assert_eq!(
        config_center_rules(&tree),
        files(&[rule(0)]),
        "the override no longer has any effect"
    );

    delete(&mut tree, record.as_str());
    settle(&mut tree);
    assert_eq!(config_center_rules(&tree), files(&[rule(5)]));

    delete(&mut tree, &policy_path(Kind::Overrides, "o"));
    settle(&mut tree);
    assert_eq!(config_center_rules(&tree), BTreeMap::new());
    assert_eq!(tree.get(EFFECTS).unwrap().num_children(), 0);
}

#[test]
fn an_instance_of_a_dubbo_application_is_drained_for_all_interfaces_that_it_provides() {
    let (mut tree, session) = with_session();
    tree = tree.with_all_features();
    let instance = "/services/shop/10.0.0.5:20880";
    let data = r#"{"name":"shop","id":"i","address":"10.0.0.5","port":20880,"payload":{
        "@class":"org.apache.dubbo.registry.zookeeper.ZookeeperInstance","metadata":{"dubbo.metadata.revision":"r"}}}"#;
    put(&mut tree, session, instance, data);
    for (interface, applications) in [("com.a.Demo", "pay,shop"), ("com.a.Other", "pay")] {
        put(&mut tree, SessionId::NONE, &format!("/dubbo/mapping/{interface}"), applications);
    }
    let consumer = "consumer%3A%2F%2F10.0.0.9%2Fcom.a.Demo%3Fapplication%3Dtill%26version%3D2";
    put(&mut tree, session, &format!("/dubbo/com.a.Demo/consumers/{consumer}"), "");

    drain(&mut tree, session, instance);
    settle(&mut tree);
    assert_eq!(configurator_urls(&tree).len(), 1);
    assert!(tree.get("/dubbo/com.a.Other").is_none());
    let rule = r#"["10.0.0.5:20880"] ["*"] "0""#.to_owned();
    let files = ["com.a.Demo::", "till"].map(|name| (name.to_owned(), vec![rule.clone()]));
    assert_eq!(config_center_rules(&tree), files.into());
    assert_eq!(value(&tree, instance, "/payload/metadata/instance_status"), "OUT_OF_SERVICE");
}

/// Returns the parameters of each configurator, without its target.
fn rule_parameters(tree: &Tree) -> Vec<String> {
    let parameters = |url: String| {
        let (_, rest) = url.split_once("&priority=").unwrap();
        rest.replace("&group=g&version=1.0&roost=", " by ")
    };
    configurator_urls(tree).into_iter().map(parameters).collect()
}

#[test]
fn dubbo_provider_is_not_asked_to_apply_any_override() {
    for (terms, parameters) in [
        (r#""weight":5"#, "side=consumer&weight=5"),
        (r#""labels":{"zone":"b"}"#, "side=consumer&zone=b"),
        (r#""status":"up""#, "disabled=false&roost.status=up&side=consumer"),
    ] {
        let (tree, session) = with_session();
        let mut tree = tree.with_all_features();
        put(&mut tree, session, &format!("{PROVIDERS}/{PROVIDER}"), "");

        set_override(&mut tree, "o", "/dubbo/**", terms);
        settle(&mut tree);
        assert_eq!(rule_parameters(&tree), [format!("1000000&{parameters} by o")]);
    }
}

#[test]
fn only_the_override_with_precedence_sets_a_dubbo_parameter() {
    let (mut tree, session) = with_session();
    let provider = format!("{PROVIDERS}/{PROVIDER}");
    put(&mut tree, session, &provider, "");
    let all = r#""weight":5,"labels":{"zone":"b","group":"x"}"#;
    set_override(&mut tree, "all", "/dubbo/**", all);
    settle(&mut tree);
    assert_eq!(rule_parameters(&tree), ["1000000&weight=5&zone=b by all"]);

    set_override(&mut tree, "one", "/dubbo/com.a.Demo/providers/*", r#""status":"draining""#);
    settle(&mut tree);
    let draining_rule =
        "disabled=true&roost.status=draining&side=consumer&weight=0 by one".to_owned();
    assert_eq!(
        rule_parameters(&tree),
        [format!("1000000&{draining_rule}"), "1000000&zone=b by all".to_owned()]
    );

    delete(&mut tree, &policy_path(Kind::Overrides, "one"));
    settle(&mut tree);
    assert_eq!(rule_parameters(&tree), ["1000000&weight=5&zone=b by all"]);

    // An instance that is out of service receives no traffic, regardless of its weight.
    let out_of_service = r#""status":"out_of_service","weight":7"#;
    set_override(&mut tree, "one", "/dubbo/com.a.Demo/providers/*", out_of_service);
    settle(&mut tree);
    let out_of_service =
        "1000000&disabled=true&roost.status=out_of_service&side=consumer&weight=0 by one"
            .to_owned();
    assert_eq!(rule_parameters(&tree), [out_of_service, "1000000&zone=b by all".to_owned()]);
    delete(&mut tree, &policy_path(Kind::Overrides, "one"));
    settle(&mut tree);

    // A drain takes precedence over all overrides from the start.
    let czxid = tree.get(&provider).unwrap().stat().czxid.0;
    let set_by = "a".to_owned();
    let reason = "b".to_owned();
    let drain = Drain {
        czxid,
        session: String::new(),
        set_by,
        reason,
        expires_at_ms: 0,
        is_overdue: false,
    };

    let ops = drain_ops(&tree, &path(&provider), &drain).unwrap();
    apply(&mut tree, SessionId::NONE, Op::Multi(ops));
    let drain_rule = format!("1000001&{}drain/{czxid}", draining_rule.strip_suffix("one").unwrap());
    assert_eq!(
        rule_parameters(&tree),
        ["1000000&weight=5&zone=b by all".to_owned(), drain_rule.clone()]
    );

    let record = Drain::record_path(&path(&provider)).unwrap();
    put(
        &mut tree,
        SessionId::NONE,
        record.as_str(),
        std::str::from_utf8(&drain.to_data()).unwrap(),
    );
    settle(&mut tree);
    assert_eq!(rule_parameters(&tree), ["1000000&zone=b by all".to_owned(), drain_rule]);
}

#[test]
fn configurators_are_written_under_the_providers_own_root() {
    for root in ["/ns/red/dubbo", "/rpc", "/halls/7/rpc"] {
        let (mut tree, session) = with_session();
        put(&mut tree, session, &format!("{root}/com.a.Demo/providers/{PROVIDER}"), "10.0.0.5");
        set_override(&mut tree, "o", &format!("{root}/**"), r#""weight":0"#);
        settle(&mut tree);

        let list = tree.get(format!("{root}/com.a.Demo/configurators").as_str());
        let name =
            list.unwrap_or_else(|| panic!("{root}")).children().next().unwrap().name().to_owned();
        let url = percent_decode_str(&name).decode_utf8().unwrap();
        assert!(url.starts_with("override://10.0.0.5:20880/com.a.Demo?"), "{url}");

        delete(&mut tree, &policy_path(Kind::Overrides, "o"));
        settle(&mut tree);
        assert!(tree.get(&format!("{root}/com.a.Demo/configurators/{name}")).is_none());
    }
}

#[test]
fn handwritten_configurators_are_left_alone() {
    let (mut tree, session) = with_session();
    put(&mut tree, session, &format!("{PROVIDERS}/{PROVIDER}"), "");
    let handwritten =
        format!("{CONFIGURATORS}/override%3A%2F%2F0.0.0.0%2Fcom.a.Demo%3Ftimeout%3D5");
    put(&mut tree, SessionId::NONE, &handwritten, "");

    set_override(&mut tree, "o", "/dubbo/**", r#""weight":5"#);
    settle(&mut tree);
    assert_eq!(configurator_urls(&tree).len(), 2);

    delete(&mut tree, &policy_path(Kind::Overrides, "o"));
    settle(&mut tree);
    assert_eq!(configurator_urls(&tree), ["override://0.0.0.0/com.a.Demo?timeout=5"]);
}

fn value(tree: &Tree, instance: &str, pointer: &str) -> Value {
    json_of(tree.get(instance).unwrap()).unwrap().pointer(pointer).cloned().unwrap_or(Value::Null)
}

#[test]
fn spring_cloud_instance_keeps_its_owner_and_regains_its_own_status() {
    let (mut tree, session) = with_session();
    let instance = "/services/app/i";
    put(&mut tree, session, instance, SPRING);

    set_override(&mut tree, "o", "/services/app/*", r#""instance":"i","status":"out_of_service""#);
    settle(&mut tree);
    let status = "/payload/metadata/instance_status";
    assert_eq!(value(&tree, instance, status), "OUT_OF_SERVICE");
    assert_eq!(tree.get(instance).unwrap().ephemeral_owner(), Some(session));
    assert_eq!(value(&tree, instance, "/payload/metadata/zone"), "a");

    // The instance registers again, this time with its own status `UP`.
    delete(&mut tree, instance);
    settle(&mut tree);
    put(
        &mut tree,
        session,
        instance,
        &SPRING.replace(r#""zone":"a""#, r#""instance_status":"UP""#),
    );
    settle(&mut tree);
    assert_eq!(value(&tree, instance, status), "OUT_OF_SERVICE");

    delete(&mut tree, &policy_path(Kind::Overrides, "o"));
    settle(&mut tree);
    assert_eq!(
        value(&tree, instance, status),
        "UP",
        "the status that the instance reported itself"
    );
    assert_eq!(tree.get(EFFECTS).unwrap().num_children(), 0);
}

#[test]
fn native_provider_follows_the_most_specific_override_and_then_its_own_values() {
    let (mut tree, session) = with_session();
    let instance = "/services/web/providers/a";
    put(&mut tree, session, instance, r#"{"host":"10.0.0.5","port":80,"weight":70}"#);

    set_override(&mut tree, "all", "/services/**", r#""weight":0,"labels":{"a/b":"c"}"#);
    set_override(
        &mut tree,
        "web",
        "/services/web/providers/*",
        r#""weight":30,"status":"draining""#,
    );
    settle(&mut tree);
    let shown = |tree: &Tree| {
        ["/weight", "/status", "/metadata/a~1b"].map(|pointer| value(tree, instance, pointer))
    };
    assert_eq!(shown(&tree), [json!(30), json!("draining"), json!("c")]);
    assert_eq!(tree.get(instance).unwrap().ephemeral_owner(), Some(session));

    delete(&mut tree, &policy_path(Kind::Overrides, "web"));
    settle(&mut tree);
    assert_eq!(shown(&tree), [json!(0), Value::Null, json!("c")]);

    // The provider replaces its data, as a repeated registration does.
    let new_data = Data::new(br#"{"host":"10.0.0.5","port":80,"weight":55}"#);
    apply(&mut tree, session, Op::SetOwn { path: path(instance), data: Some(new_data) });
    settle(&mut tree);
    assert_eq!(value(&tree, instance, "/weight"), 0);

    delete(&mut tree, &policy_path(Kind::Overrides, "all"));
    settle(&mut tree);
    assert_eq!(shown(&tree), [json!(55), Value::Null, Value::Null]);
    assert_eq!(tree.get(EFFECTS).unwrap().num_children(), 0);
}
