use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use minijinja::value::{Enumerator, Object, Value};
use minijinja::{Environment, UndefinedBehavior, context};
use parking_lot::Mutex;

use roost_client::sdk::Instance;

use super::keys::KeyFunctions;
use super::lines::without_tag_lines;

/// Looks up the instances of a service. Returns `None` if they are not known yet.
pub(super) type Lookup = Arc<dyn Fn(&str) -> Option<Vec<Arc<Instance>>> + Send + Sync>;
/// Returns the names of all services, or `None` if they are not known yet.
pub(super) type ServiceNames = Arc<dyn Fn() -> Option<Vec<String>> + Send + Sync>;

/// Renders a template. Returns `None` if it needs data that has not been loaded yet. Fails with a
/// message that includes the line if the template is invalid.
pub(super) fn render(
    name: &str,
    template: &str,
    (lookup, names): (&Lookup, &ServiceNames),
    keys: &Arc<KeyFunctions>,
) -> Result<Option<String>, String> {
    let unknown = Arc::new(Mutex::new(BTreeSet::new()));
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_keep_trailing_newline(true);

    // Get a lenient undefined value for missing metadata. Using it in an expression is still an
    // error, but it prints as an empty string.
    let undefined =
        environment.compile_expression("0 if false").and_then(|expression| expression.eval(()));
    let undefined = undefined.map_err(|err| err.to_string())?;

    for (function, include_all) in [("service", false), ("instances", true)] {
        let lookup = lookup.clone();
        let unknown = unknown.clone();
        let undefined = undefined.clone();
        environment.add_function(function, move |service: String| -> Value {
            let Some(instances) = lookup(&service) else {
                unknown.lock().insert(service);
                return Value::from(Vec::<Value>::new());
            };

            let is_available =
                |candidate: &&Arc<Instance>| candidate.wants_traffic() && candidate.is_healthy();
            // If every probe fails, the registry probably cannot reach the instances, so ignore
            // their health.
            let has_healthy = instances.iter().any(|candidate| is_available(&candidate));
            let wanted = instances.iter().filter(|candidate| match has_healthy {
                _ if include_all => true,
                true => is_available(candidate),
                false => candidate.wants_traffic(),
            });
            let safe = wanted.filter(|instance| is_safe_host(&instance.host));
            safe.map(|instance| to_value(instance, &undefined)).collect()
        });
    }

    let names = names.clone();
    let unknown_names = unknown.clone();
    environment.add_function("services", move || {
        names().unwrap_or_else(|| {
            unknown_names.lock().insert("all services".to_owned());
            Vec::new()
        })
    });

    keys.add_to(&mut environment);

    let rendered = environment.render_named_str(name, &without_tag_lines(template), context! {});
    if !unknown.lock().is_empty() || keys.is_waiting() {
        // Ignore any error, because it may be caused by the missing data.
        return Ok(None);
    }
    rendered.map(Some).map_err(|err| format!("{err:#}"))
}

/// An instance's metadata, as seen by a template. A missing key, as in `p.metadata.zone`, renders
/// as empty. Otherwise one instance without the key would block all updates to the file.
#[derive(Debug)]
struct TemplateMetadata {
    entries: BTreeMap<String, String>,
    undefined: Value,
}

impl Object for TemplateMetadata {
    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        Some(Value::from(self.entries.get(key.as_str()?)?))
    }

    fn get_value_by_str(self: &Arc<Self>, key: &str) -> Option<Value> {
        Some(self.entries.get(key).map_or_else(|| self.undefined.clone(), Value::from))
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Values(self.entries.keys().map(Value::from).collect())
    }
}

fn to_value(instance: &Instance, undefined: &Value) -> Value {
    let entries = instance.metadata.clone();
    let undefined = undefined.clone();
    context! {
        id => instance.id,
        host => instance.host,
        port => instance.port,
        addr => instance.addr(),
        weight => instance.weight,
        status => instance.status,
        health => instance.health,
        metadata => Value::from_object(TemplateMetadata { entries, undefined }),
    }
}

/// Returns whether `host` only has characters of a name or address, so that it cannot inject
/// anything into a configuration file.
fn is_safe_host(host: &str) -> bool {
    !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "._-:[]".contains(c))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{BTreeMap, Instance, Lookup, ServiceNames};

    fn instance(id: &str, host: &str, weight: u32) -> Arc<Instance> {
        Arc::new(Instance {
            id: id.to_owned(),
            weight,
            metadata: BTreeMap::from([("zone".to_owned(), "a".to_owned())]),
            ..Instance::fixed(host, 80)
        })
    }

    fn lookup() -> Lookup {
        Arc::new(|service| match service {
            "web" => Some(vec![
                instance("1", "10.0.0.1", 7),
                instance("2", "10.0.0.2", 0),
                instance("3", "x; evil", 7),
                instance("4", "::1", 1),
            ]),
            "none" => Some(Vec::new()),
            _ => None,
        })
    }

    fn render(name: &str, template: &str, lookup: &Lookup) -> Result<Option<String>, String> {
        let names: ServiceNames = Arc::new(|| Some(vec!["none".to_owned(), "web".to_owned()]));
        super::render(name, template, (lookup, &names), &Arc::default())
    }

    #[test]
    fn a_template_can_loop_over_all_services() {
        let template = "{% for name in services() %}{{ name }}:{% for p in service(name) %} {{ p.addr }}{% endfor %};{% endfor %}";
        let text = render("t", template, &lookup()).unwrap().unwrap();
        assert_eq!(text, "none:;web: 10.0.0.1:80 [::1]:80;");

        let unknown: ServiceNames = Arc::new(|| None);
        assert_eq!(super::render("t", template, (&lookup(), &unknown), &Arc::default()), Ok(None));
    }

    #[test]
    fn the_nginx_template_renders_instances_that_take_traffic() {
        let template = include_str!("../../../config/nginx-upstream.conf.j2");
        let text = render("nginx", template, &lookup()).unwrap().unwrap();
        let servers: Vec<&str> =
            text.lines().filter(|line| line.trim().starts_with("server ")).map(str::trim).collect();
        assert_eq!(
            servers[..2],
            ["server 10.0.0.1:80 weight=7;", "server [::1]:80 weight=1;"],
            "{text}"
        );
        assert!(!text.contains("evil"));
    }

    #[test]
    fn the_envoy_template_renders_addresses_only() {
        let template = include_str!("../../../config/envoy-endpoints.json.j2");
        let with_name: Lookup = Arc::new(|service| {
            let mut all = lookup()(service)?;
            all.push(instance("5", "db.internal", 1));
            Some(all)
        });

        let text = render("envoy", template, &with_name).unwrap().unwrap();
        let file: serde_json::Value = serde_json::from_str(&text).unwrap();
        let endpoints = file["resources"][0]["endpoints"][0]["lb_endpoints"].as_array().unwrap();
        let address = |endpoint: &serde_json::Value| {
            endpoint["endpoint"]["address"]["socket_address"]["address"].clone()
        };
        assert_eq!(endpoints.iter().map(address).collect::<Vec<_>>(), ["10.0.0.1", "::1"]);

        let none = render("envoy", &template.replace("\"web\")", "\"none\")"), &lookup());
        assert!(serde_json::from_str::<serde_json::Value>(&none.unwrap().unwrap()).is_ok());
    }

    #[test]
    fn lists_have_all_fields_and_an_unknown_service_is_waited_for() {
        let all = "{% for p in instances('web') %}{{ p.id }}={{ p.addr }}/{{ p.weight }}/{{ p.status }}/{{ p.metadata.zone }} {% endfor %}";
        let text = render("t", all, &lookup()).unwrap().unwrap();
        assert_eq!(text, "1=10.0.0.1:80/7/up/a 2=10.0.0.2:80/0/up/a 4=[::1]:80/1/up/a ");
        assert_eq!(
            render("t", "{{ service('none')|length }}", &lookup()),
            Ok(Some("0".to_owned()))
        );

        let missing = "{% for p in service('web') %}{{ p.metadata.rack }}{{ 'rack' in p.metadata }}{% if p.metadata.rack is defined %}!{% endif %}{{ p.metadata.rack|default('r') }},{% endfor %}";
        assert_eq!(render("t", missing, &lookup()), Ok(Some("Falser,Falser,".to_owned())));
        let keys = "{% for key, value in service('web')[0].metadata|items %}{{ key }}={{ value }}{% endfor %}";
        assert_eq!(render("t", keys, &lookup()), Ok(Some("zone=a".to_owned())));

        assert_eq!(render("t", "{{ service('new')[0].addr }}", &lookup()), Ok(None));
        for invalid in ["{% for %}", "{{ nothing }}", "{{ service() }}"] {
            assert!(render("t", invalid, &lookup()).is_err(), "{invalid}");
        }
    }
}
