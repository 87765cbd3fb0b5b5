use percent_encoding::percent_decode_str;

use serde_json::json;

use super::*;
use crate::node::testing::{apply, path, put, with_session};
use crate::types::{Reply, SessionId};

const PROVIDERS: &str = "/dubbo/com.a.Demo/providers";
const PROVIDER: &str =
    "dubbo%3A%2F%2F10.0.0.5%3A20880%2Fcom.a.Demo%3Fgroup%3Dg%26version%3D1.0%26side%3Dprovider";
const CONFIGURATORS: &str = "/dubbo/com.a.Demo/configurators";
const SPRING: &str = r#"{"name":"app","id":"i","address":"10.0.0.5","port":8080,"payload":{
    "@class":"org.springframework.cloud.zookeeper.discovery.ZookeeperInstance","metadata":{"zone":"a"}}}"#;

fn delete(tree: &mut Tree, at: &str) {
    apply(tree, SessionId::NONE, Op::Delete { path: path(at), version: None });
}

fn set_override(tree: &mut Tree, name: &str, pattern: &str, terms: &str) {
    let json = format!(r#"{{"set_by":"a","reason":"b","pattern":"{pattern}",{terms}}}"#);
    put(tree, SessionId::NONE, &path_of(Kind::Overrides, name), &json);
}

/// Does what is planned, and checks that nothing is left to do then.
fn settle(tree: &mut Tree) {
    for op in plan(tree) {
        apply(tree, SessionId::NONE, op);
    }
    assert_eq!(plan(tree), [], "one look is enough");
    for op in config_center::plan(tree) {
        apply(tree, SessionId::NONE, op);
    }
    assert_eq!(config_center::plan(tree), [], "one look is enough");
}

fn configured(tree: &Tree) -> Vec<String> {
    let all = tree.get(CONFIGURATORS).into_iter().flat_map(|all| all.children());
    all.map(|path| percent_decode_str(path.name()).decode_utf8().unwrap().into_owned()).collect()
}

#[test]
fn consumers_of_a_dubbo_provider_are_told_of_an_override_until_it_goes() {
    let (mut tree, session) = with_session();
    let provider = format!("{PROVIDERS}/{PROVIDER}");
    put(&mut tree, session, &provider, "10.0.0.5");
    assert!(!is_needed(&tree) && plan(&tree).is_empty());
    set_override(&mut tree, "o", "/dubbo/*/providers/*", r#""ip":"10.0.0.5","weight":0"#);
    set_override(&mut tree, "no", "/dubbo/*/providers/*", r#""ip":"10.0.0.6","weight":0"#);
    set_override(&mut tree, "see", "/dubbo/**", r#""status":"out_of_service","mode":"observe""#);
    settle(&mut tree);
    let observed = |tree: &Tree| -> Vec<(String, String)> {
        observed(tree).into_iter().map(|one| (one.policy, one.path.to_string())).collect()
    };
    let seen = [("see".to_owned(), provider.clone())];
    assert_eq!(observed(&tree), seen, "once, and not what its configurators say");
    let url = "override://10.0.0.5:20880/com.a.Demo?category=configurators&dynamic=false&enabled=true&priority=1000000\
        &weight=0&group=g&version=1.0&roost=o";
    assert_eq!(configured(&tree), [url]);
    let configurator = tree.get(CONFIGURATORS).unwrap().children().next().unwrap().clone();
    assert_eq!(tree.get(configurator.as_str()).unwrap().ephemeral_owner(), None);

    // The provider restarts: its configurator stays.
    delete(&mut tree, &provider);
    settle(&mut tree);
    assert_eq!(configured(&tree), [url]);
    put(&mut tree, session, &provider, "10.0.0.5");
    settle(&mut tree);
    assert_eq!(
        tree.get(configurator.as_str()).unwrap().stat().version,
        0,
        "nothing was done twice"
    );

    // The override is replaced by another one, and then removed.
    delete(&mut tree, &path_of(Kind::Overrides, "o"));
    set_override(
        &mut tree,
        "o",
        "/dubbo/*/providers/*",
        r#""ip":"10.0.0.5","status":"out_of_service""#,
    );
    settle(&mut tree);
    // Not `disabled=true`: some consumers would never call it again.
    let out = "roost.status=out_of_service&weight=0";
    assert_eq!(configured(&tree), [url.replace("weight=0", out)]);
    delete(&mut tree, &path_of(Kind::Overrides, "o"));
    settle(&mut tree);
    assert_eq!(configured(&tree), Vec::<String>::new());
    assert_eq!(tree.get(EFFECTS).unwrap().num_children(), 0);
}

/// Notes and announces that an instance is leaving.
fn drain(tree: &mut Tree, session: SessionId, at: &str) -> ZnodePath {
    let at = path(at);
    let (set_by, reason) = ("a".to_owned(), "b".to_owned());
    let czxid = tree.get(at.as_str()).unwrap().stat().czxid.0;
    let drain = Drain {
        czxid,
        session: session.to_string(),
        set_by,
        reason,
        expires_at_ms: 0,
        is_overdue: false,
    };
    let ops = of_drain(tree, &at, &drain).unwrap();
    apply(tree, SessionId::NONE, Op::Multi(ops));
    let note = Drain::note_of(&at).unwrap();
    put(tree, SessionId::NONE, note.as_str(), std::str::from_utf8(&drain.to_data()).unwrap());
    note
}

#[test]
fn an_override_lies_over_what_a_client_of_etcd_has_registered_and_leaves_its_data() {
    let (tree, session) = with_session();
    let mut tree = tree.with_all_features();
    for (at, data) in [
        ("/etcd/user.rpc/=7587870094321234567", "10.0.0.5:80"),
        ("/etcd/service/shop/=1", r#"{"Op":0,"Addr":"10.0.0.5:80","Metadata":null}"#),
    ] {
        put(&mut tree, session, at, data);
        set_override(&mut tree, "o", "/etcd/**", r#""weight":0,"labels":{"zone":"b"}"#);
        settle(&mut tree);
        let shown = |tree: &Tree| {
            let (at, znode) = (path(at), tree.get(at).unwrap());
            assert_eq!(znode.bytes(), Some(data.as_bytes()));
            let (list, _) = tree.layouts().entry_at(&at).unwrap();
            let one = tree.instance(&list, &at, znode.bytes(), Default::default()).unwrap();
            (one.instance.weight, one.instance.metadata.get("zone").cloned())
        };
        assert_eq!(shown(&tree), (0, Some("b".to_owned())));
        delete(&mut tree, &path_of(Kind::Overrides, "o"));
        settle(&mut tree);
        assert_eq!(shown(&tree), (100, None));
        assert_eq!(tree.get(EFFECTS).unwrap().num_children(), 0);
    }
    // A lock is no instance.
    put(&mut tree, session, "/etcd/lock/=a0000000000007", "10.0.0.5:80");
    set_override(&mut tree, "o", "/etcd/lock/*", r#""weight":0"#);
    settle(&mut tree);
    assert_eq!(tree.get(EFFECTS).unwrap().num_children(), 0);
}

/// Since Dubbo 2.7, a provider applies the rules too: it removes its URL and registers a changed one.
#[test]
fn a_dubbo_provider_that_registers_a_changed_url_is_still_leaving() {
    let (mut tree, session) = with_session();
    let [old, new, other] =
        ["", "%26weight%3D0", "%26pid%3D2"].map(|change| format!("{PROVIDERS}/{PROVIDER}{change}"));
    put(&mut tree, session, &old, "");
    drain(&mut tree, session, &old);
    settle(&mut tree);
    let rule = configured(&tree);
    assert!(rule.len() == 1 && rule[0].contains("weight=0"), "{rule:?}");
    delete(&mut tree, &old);
    settle(&mut tree);
    assert_eq!(configured(&tree), rule, "between the two registrations");
    put(&mut tree, session, &new, "");
    settle(&mut tree);
    assert_eq!(configured(&tree), rule);
    let note = Drain::note_of(&path(&old)).unwrap();
    let noted = Drain::read(tree.get(note.as_str()).unwrap().data().unwrap()).unwrap();
    let at = match whereabouts(&tree, &path(&old), &noted) {
        Whereabouts::At(path, _) => path.to_string(),
        _ => "gone".to_owned(),
    };
    assert_eq!(at, new, "this one is removed at the deadline");

    // A restarted provider has another session, and gets traffic.
    apply(&mut tree, SessionId::NONE, Op::CloseSession { session, unless_moved_from: None });
    settle(&mut tree);
    assert_eq!(configured(&tree), Vec::<String>::new());
    let open = Op::OpenSession { timeout_ms: 1_000, password: [0; 16], owner: None };
    let Reply::Session { session: next, .. } = apply(&mut tree, SessionId::NONE, open) else {
        panic!()
    };
    put(&mut tree, next, &other, "");
    settle(&mut tree);
    assert_eq!(configured(&tree), Vec::<String>::new());
}

const CENTER: &str = "/dubbo/config/dubbo";

/// Returns the znodes of Dubbo's configuration centre and, of each, the addresses, services and weights in its rules.
fn center(tree: &Tree) -> BTreeMap<String, Vec<String>> {
    let files = tree.get(CENTER).into_iter().flat_map(|all| all.children());
    let rules = |path: &ZnodePath| {
        let rules = json_of(tree.get(path.as_str()).unwrap()).unwrap();
        let rule = |rule: &Value| {
            assert_eq!(rule["side"], "consumer");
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

/// Consumers since Dubbo 3 find providers by application, and read only the configuration centre.
#[test]
fn consumers_that_discover_by_application_find_the_rules_in_the_configuration_centre() {
    let (mut tree, session) = with_session();
    let provider = format!("{PROVIDERS}/{PROVIDER}");
    put(&mut tree, session, &provider, "");
    let consumer = "consumer%3A%2F%2F10.0.0.9%2Fcom.a.Demo%3Fapplication%3Dshop";
    put(&mut tree, session, &format!("/dubbo/com.a.Demo/consumers/{consumer}"), "");
    let own = format!("{CENTER}/pay.configurators");
    put(&mut tree, SessionId::NONE, &own, "configVersion: v2.7\nconfigs: []\n");
    let consumer = consumer.replace("shop", "pay");
    put(&mut tree, session, &format!("/dubbo/com.a.Demo/consumers/{consumer}"), "");
    set_override(&mut tree, "o", "/dubbo/**", r#""weight":5"#);
    settle(&mut tree);
    assert_eq!(
        tree.get(CENTER).unwrap().num_children(),
        1,
        "older nodes would not delete the rules"
    );
    tree = tree.with_all_features();
    settle(&mut tree);
    let rule = |weight: u32| format!(r#"["10.0.0.5:20880"] ["g/com.a.Demo:1.0"] "{weight}""#);
    let delete_own = |tree: &mut Tree| {
        let version = tree.get(&own).unwrap().stat().version;
        assert_eq!(version, 0, "what somebody else wrote stays");
        delete(tree, &own);
    };
    delete_own(&mut tree);
    settle(&mut tree);
    let files = |rules: &[String]| -> BTreeMap<String, Vec<String>> {
        let names = ["com.a.Demo:1.0:g", "pay", "shop"];
        names.map(|name| (name.to_owned(), rules.to_vec())).into()
    };
    assert_eq!(center(&tree), files(&[rule(5)]));

    // A drain adds its rule in the transaction that announces it, so that consumers that read it count as informed.
    let note = drain(&mut tree, session, &provider);
    assert_eq!(center(&tree), files(&[rule(0), rule(5)]));
    settle(&mut tree);
    assert_eq!(center(&tree), files(&[rule(0)]), "the override has nothing left to say");
    delete(&mut tree, note.as_str());
    settle(&mut tree);
    assert_eq!(center(&tree), files(&[rule(5)]));
    delete(&mut tree, &path_of(Kind::Overrides, "o"));
    settle(&mut tree);
    assert_eq!(center(&tree), BTreeMap::new());
    assert_eq!(tree.get(EFFECTS).unwrap().num_children(), 0);
}

#[test]
fn an_instance_of_a_dubbo_application_is_drained_for_all_interfaces_that_it_offers() {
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
    assert_eq!(configured(&tree).len(), 1);
    assert!(tree.get("/dubbo/com.a.Other").is_none());
    let rule = r#"["10.0.0.5:20880"] ["*"] "0""#.to_owned();
    let files = ["com.a.Demo::", "till"].map(|name| (name.to_owned(), vec![rule.clone()]));
    assert_eq!(center(&tree), files.into());
    assert_eq!(value(&tree, instance, "/payload/metadata/instance_status"), "OUT_OF_SERVICE");
}

/// Returns the parameters of the configurators without their targets.
fn words(tree: &Tree) -> Vec<String> {
    let parameters = |url: String| {
        let (_, rest) = url.split_once("&priority=").unwrap();
        rest.replace("&group=g&version=1.0&roost=", " by ")
    };
    configured(tree).into_iter().map(parameters).collect()
}

#[test]
fn of_several_overrides_of_a_dubbo_provider_only_the_one_with_the_last_word_says_it() {
    let (mut tree, session) = with_session();
    let provider = format!("{PROVIDERS}/{PROVIDER}");
    put(&mut tree, session, &provider, "");
    let all = r#""weight":5,"labels":{"zone":"b","group":"x"}"#;
    set_override(&mut tree, "all", "/dubbo/**", all);
    settle(&mut tree);
    assert_eq!(words(&tree), ["1000000&weight=5&zone=b by all"]);
    set_override(&mut tree, "one", "/dubbo/com.a.Demo/providers/*", r#""status":"draining""#);
    settle(&mut tree);
    let drains = "disabled=false&roost.status=draining&weight=0 by one".to_owned();
    assert_eq!(words(&tree), [format!("1000000&{drains}"), "1000000&zone=b by all".to_owned()]);
    delete(&mut tree, &path_of(Kind::Overrides, "one"));
    settle(&mut tree);
    assert_eq!(words(&tree), ["1000000&weight=5&zone=b by all"]);

    // An instance that is out of service gets no traffic, whatever its weight.
    let out = r#""status":"out_of_service","weight":7"#;
    set_override(&mut tree, "one", "/dubbo/com.a.Demo/providers/*", out);
    settle(&mut tree);
    let out = "1000000&roost.status=out_of_service&weight=0 by one".to_owned();
    assert_eq!(words(&tree), [out, "1000000&zone=b by all".to_owned()]);
    delete(&mut tree, &path_of(Kind::Overrides, "one"));
    settle(&mut tree);

    // Who leaves comes behind all of them from the start.
    let czxid = tree.get(&provider).unwrap().stat().czxid.0;
    let (set_by, reason) = ("a".to_owned(), "b".to_owned());
    let drain = Drain {
        czxid,
        session: String::new(),
        set_by,
        reason,
        expires_at_ms: 0,
        is_overdue: false,
    };
    let ops = of_drain(&tree, &path(&provider), &drain).unwrap();
    apply(&mut tree, SessionId::NONE, Op::Multi(ops));
    let leaves = format!("1000001&{}drain/{czxid}", drains.strip_suffix("one").unwrap());
    assert_eq!(words(&tree), ["1000000&weight=5&zone=b by all".to_owned(), leaves.clone()]);
    let note = Drain::note_of(&path(&provider)).unwrap();
    put(&mut tree, SessionId::NONE, note.as_str(), std::str::from_utf8(&drain.to_data()).unwrap());
    settle(&mut tree);
    assert_eq!(words(&tree), ["1000000&zone=b by all".to_owned(), leaves]);
}

#[test]
fn consumers_in_a_namespace_or_below_another_root_are_told_where_they_look() {
    for root in ["/ns/red/dubbo", "/rpc", "/halls/7/rpc"] {
        let (mut tree, session) = with_session();
        put(&mut tree, session, &format!("{root}/com.a.Demo/providers/{PROVIDER}"), "10.0.0.5");
        set_override(&mut tree, "o", &format!("{root}/**"), r#""weight":0"#);
        settle(&mut tree);
        let below = tree.get(format!("{root}/com.a.Demo/configurators").as_str());
        let told =
            below.unwrap_or_else(|| panic!("{root}")).children().next().unwrap().name().to_owned();
        let url = percent_decode_str(&told).decode_utf8().unwrap();
        assert!(url.starts_with("override://10.0.0.5:20880/com.a.Demo?"), "{url}");
        delete(&mut tree, &path_of(Kind::Overrides, "o"));
        settle(&mut tree);
        assert!(tree.get(&format!("{root}/com.a.Demo/configurators/{told}")).is_none());
    }
}

#[test]
fn what_people_wrote_among_the_configurators_is_left_alone() {
    let (mut tree, session) = with_session();
    put(&mut tree, session, &format!("{PROVIDERS}/{PROVIDER}"), "");
    let own = format!("{CONFIGURATORS}/override%3A%2F%2F0.0.0.0%2Fcom.a.Demo%3Ftimeout%3D5");
    put(&mut tree, SessionId::NONE, &own, "");
    set_override(&mut tree, "o", "/dubbo/**", r#""weight":5"#);
    settle(&mut tree);
    assert_eq!(configured(&tree).len(), 2);
    delete(&mut tree, &path_of(Kind::Overrides, "o"));
    settle(&mut tree);
    assert_eq!(configured(&tree), ["override://0.0.0.0/com.a.Demo?timeout=5"]);
}

fn value(tree: &Tree, at: &str, pointer: &str) -> Value {
    json_of(tree.get(at).unwrap()).unwrap().pointer(pointer).cloned().unwrap_or(Value::Null)
}

#[test]
fn an_instance_of_spring_cloud_shows_the_status_and_then_its_own_again_and_keeps_its_owner() {
    let (mut tree, session) = with_session();
    let at = "/services/app/i";
    put(&mut tree, session, at, SPRING);
    set_override(&mut tree, "o", "/services/app/*", r#""instance":"i","status":"out_of_service""#);
    settle(&mut tree);
    let status = "/payload/metadata/instance_status";
    assert_eq!(value(&tree, at, status), "OUT_OF_SERVICE");
    assert_eq!(tree.get(at).unwrap().ephemeral_owner(), Some(session));
    assert_eq!(value(&tree, at, "/payload/metadata/zone"), "a");

    // It registers again, and says itself that it is up.
    delete(&mut tree, at);
    settle(&mut tree);
    put(&mut tree, session, at, &SPRING.replace(r#""zone":"a""#, r#""instance_status":"UP""#));
    settle(&mut tree);
    assert_eq!(value(&tree, at, status), "OUT_OF_SERVICE");
    delete(&mut tree, &path_of(Kind::Overrides, "o"));
    settle(&mut tree);
    assert_eq!(value(&tree, at, status), "UP", "what it said itself");
    assert_eq!(tree.get(EFFECTS).unwrap().num_children(), 0);
}

#[test]
fn a_provider_of_roost_stands_as_the_most_special_override_says_and_then_as_it_says_itself() {
    let (mut tree, session) = with_session();
    let at = "/services/web/providers/a";
    put(&mut tree, session, at, r#"{"host":"10.0.0.5","port":80,"weight":70}"#);
    set_override(&mut tree, "all", "/services/**", r#""weight":0,"labels":{"a/b":"c"}"#);
    set_override(
        &mut tree,
        "web",
        "/services/web/providers/*",
        r#""weight":30,"status":"draining""#,
    );
    settle(&mut tree);
    let shown =
        |tree: &Tree| ["/weight", "/status", "/metadata/a~1b"].map(|it| value(tree, at, it));
    assert_eq!(shown(&tree), [json!(30), json!("draining"), json!("c")]);
    assert_eq!(tree.get(at).unwrap().ephemeral_owner(), Some(session));

    delete(&mut tree, &path_of(Kind::Overrides, "web"));
    settle(&mut tree);
    assert_eq!(shown(&tree), [json!(0), Value::Null, json!("c")]);
    // It replaces its data, as a registration that is repeated does.
    let again = Data::new(br#"{"host":"10.0.0.5","port":80,"weight":55}"#);
    apply(&mut tree, session, Op::SetOwn { path: path(at), data: Some(again) });
    settle(&mut tree);
    assert_eq!(value(&tree, at, "/weight"), 0);
    delete(&mut tree, &path_of(Kind::Overrides, "all"));
    settle(&mut tree);
    assert_eq!(shown(&tree), [json!(55), Value::Null, Value::Null]);
    assert_eq!(tree.get(EFFECTS).unwrap().num_children(), 0);
}
