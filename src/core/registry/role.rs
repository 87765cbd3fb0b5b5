//! Decides whether a znode is an instance of a service.
//!
//! This is the only definition. Service lists, removal protection, probes, drains, overrides,
//! deregistration and undo all rely on it. Those features keep, hide, rewrite or delete an
//! instance, and none of that may ever happen to a lock. The value of a lock is often the address
//! of its holder, so an address alone proves nothing: **when in doubt, a znode is not an
//! instance.**
//!
//! How an entry was written decides first. What came through a registration API is always an
//! instance. What was written by compare-and-swap or without a lease, or is not named after its own
//! id or address, is not an instance unless its framework works that way or a policy says so.

use core::net::SocketAddr;

use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};

use super::custom::Layouts;
use super::edition::Edition;
use super::error::EntryError;
use super::instance::{Instance, MIRROR_CLUSTER, parse_object};
use super::parse::{self, EntryFormat, ValueSource};
use super::place::{Category, LayoutKind, List, PROVIDERS};
use crate::types::{
    Event, SessionId, is_below_keys, is_consul_path, parse_address, registering_owner,
};

/// The number of digits that ZooKeeper appends to the name of a sequential znode.
const SEQUENCE_DIGITS: usize = 10;

/// The prefixes that the ZooKeeper, Curator and kazoo recipes put before the sequence number of a
/// lock, a leader latch or a semaphore lease.
const RECIPE_NAMES: [&str; 7] =
    ["lock-", "latch-", "lease-", "__lock__", "__rlock__", "__READ__", "__WRIT__"];

/// The id of the lease under which `roost mirror` stores its copies of etcd keys: the bytes of
/// `roost` as a number.
pub const MIRROR_LEASE: i64 = 491_495_846_772;

/// The fields that every registration has if it came through the HTTP, Consul, Eureka or Nacos API.
const REGISTRATION_FIELDS: [&str; 5] = ["host", "port", "weight", "metadata", "status"];

/// A znode, with everything that determines its [`EntryRole`].
#[derive(Clone, Copy, Debug)]
pub struct StoredEntry<'a> {
    /// The path of the znode.
    pub path: &'a str,
    /// The znode's data.
    pub data: Option<&'a [u8]>,
    /// The session or lease that owns the znode, or [`SessionId::NONE`].
    pub owner: SessionId,
    /// See [`KeyState::is_conditional`](crate::types::KeyState::is_conditional).
    pub is_conditional: bool,
}

impl<'a> StoredEntry<'a> {
    /// Returns the znode of an event: after the change, or before it for a deletion.
    pub fn from_event(event: &'a Event) -> StoredEntry<'a> {
        StoredEntry {
            path: event.path.as_str(),
            data: event.data.as_deref(),
            owner: registering_owner(event.stat.ephemeral_owner, &event.acl),
            is_conditional: event.is_conditional(),
        }
    }
}

/// What a znode means to the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryRole {
    /// An instance of a service.
    Instance,
    /// A znode with an address, in a place that no layout describes.
    ///
    /// It could be an instance or a lock. It counts as an instance only for an operator who names
    /// its folder, for example in the pattern of a policy.
    Unconfirmed,
    /// A consumer's registration with a service that it calls.
    Consumer,
    /// Anything else, including locks, election candidates and configuration.
    Other,
}

impl Layouts {
    /// Returns the role of a znode.
    ///
    /// The tree calls this function while it applies transactions, so any change to its result
    /// requires a new feature level.
    pub fn role(&self, entry: &StoredEntry<'_>) -> EntryRole {
        let Some((parent, name)) = entry.path.rsplit_once('/') else {
            return EntryRole::Other;
        };
        if entry.path.starts_with("/roost/") || is_consul_path(entry.path) {
            return EntryRole::Other;
        }

        let list = self.list_at(parent).filter(|list| list.layout.is_entry(name));
        if is_below_keys(entry.path) {
            return etcd_key_role(self.edition(), list.as_ref(), name, entry);
        }

        match list {
            Some(list) => self.role_in_list(&list, name, entry),
            None => self.role_outside_layouts(parent, name, entry),
        }
    }

    /// Parses an entry of an instance list by the rules that [`Layouts::role`] uses.
    pub fn parse_instance(
        &self,
        list: &List<'_>,
        name: &str,
        data: Option<&[u8]>,
    ) -> Result<Instance, EntryError> {
        parse::parse_instance_with_edition(self.edition(), list, name, data)
    }

    /// Returns whether `data` at `path` is a copy that `roost mirror --kubernetes` would write.
    /// Such a znode is a registration although it is persistent.
    ///
    /// The tree calls this function too, so any change to its result requires a new feature level.
    pub fn is_endpoint_copy(&self, path: &str, data: Option<&[u8]>) -> bool {
        let Some((parent, name)) = path.rsplit_once('/') else { return false };
        let Some(list) = self.list_at(parent) else { return false };

        matches!(list.layout, LayoutKind::Roost)
            && list.category.is_instances()
            && self
                .parse_instance(&list, name, data)
                .is_ok_and(|instance| instance.metadata.contains_key(MIRROR_CLUSTER))
    }

    fn role_in_list(&self, list: &List<'_>, name: &str, entry: &StoredEntry<'_>) -> EntryRole {
        if list.category == Category::Consumer && !has_sequence_number(name) {
            return EntryRole::Consumer;
        }
        if !list.category.is_instances() {
            return EntryRole::Other;
        }
        if self.parse_instance(list, name, entry.data).is_ok() {
            return EntryRole::Instance;
        }

        // A registration can be incomplete, such as a Dubbo URL without a port. In a folder named
        // `providers` or `server`, it is clearly still an instance. Directly under `/services/NAME`
        // it may not be, because applications also keep locks there.
        let holds_only_instances =
            matches!(list.layout, LayoutKind::Roost | LayoutKind::Dubbo | LayoutKind::Motan);
        if holds_only_instances && !has_sequence_number(name) && self.has_address(entry) {
            return EntryRole::Instance;
        }

        // Contenders for a lock share its name, so a znode named after its own address is not one.
        if name.parse::<SocketAddr>().is_ok() {
            return EntryRole::Instance;
        }
        EntryRole::Other
    }

    /// Classifies a znode that is not in any known list. A framework can be configured with a
    /// different root, which roost does not know about without a `layout` policy, but its
    /// registrations are still recognizable.
    fn role_outside_layouts(&self, parent: &str, name: &str, entry: &StoredEntry<'_>) -> EntryRole {
        if is_consumer_url(name) {
            return EntryRole::Consumer;
        }
        if is_recipe_name(name) || !self.has_address(entry) {
            return EntryRole::Other;
        }

        let json = parse_object(Edition::Present.unwrap_data(entry.data)).unwrap_or_default();
        if has_sequence_number(name) {
            // Serversets number their members, but they are also used to elect a leader.
            let is_member = json.contains_key("serviceEndpoint");
            return if is_member { EntryRole::Unconfirmed } else { EntryRole::Other };
        }

        let is_dubbo_provider = is_url(name) && parent.rsplit('/').next() == Some(PROVIDERS);
        if is_dubbo_provider || is_service_instance(name, &json) {
            return EntryRole::Instance;
        }
        EntryRole::Unconfirmed
    }

    fn has_address(&self, entry: &StoredEntry<'_>) -> bool {
        self.claim(entry.path, entry.data).is_some()
    }
}

fn etcd_key_role(
    edition: Edition,
    list: Option<&List<'_>>,
    name: &str,
    entry: &StoredEntry<'_>,
) -> EntryRole {
    let Some(list) = list.filter(|list| list.category.is_instances()) else {
        return EntryRole::Other;
    };

    if list.layout.contains_in_edition(edition, name, entry.data, entry.owner, entry.is_conditional)
        && parse::parse_instance_with_edition(edition, list, name, entry.data).is_ok()
    {
        EntryRole::Instance
    } else if !entry.is_conditional && name.strip_prefix('=').is_some_and(is_consumer_url) {
        EntryRole::Consumer
    } else {
        EntryRole::Other
    }
}

/// Returns whether a key in a list of instances is an entry of that list, as opposed to a lock or
/// any other key in the same directory.
pub(super) fn is_key_instance(
    edition: Edition,
    layout: LayoutKind<'_>,
    name: &str,
    data: Option<&[u8]>,
    lease: SessionId,
    is_conditional: bool,
) -> bool {
    // The Lock and Election services and the clients' own recipes name a candidate after its lease.
    // The application chooses the value, which may even be a complete registration.
    if is_conditional && is_named_after_lease(name, lease) {
        return false;
    }

    match layout {
        LayoutKind::Custom(custom) => {
            let is_only_an_address = matches!(
                custom.reading,
                EntryFormat::Address(ValueSource::Data) | EntryFormat::Url(ValueSource::Data)
            );
            !(is_conditional && is_only_an_address)
        }
        // The mirror copies keys conditionally, so that it never overwrites a client's own key.
        _ if lease.lease_number() == MIRROR_LEASE => {
            parse::is_registration(Edition::Third, name, data, true, is_conditional)
        }
        _ => parse::is_registration(edition, name, data, !lease.is_none(), is_conditional),
    }
}

/// Returns whether the name of a key is the id of a lease. Go writes the id in hexadecimal, and the
/// npm package `etcd3` writes it in decimal.
pub fn is_named_after_lease(name: &str, lease: SessionId) -> bool {
    let id = name.strip_prefix('=').unwrap_or(name);
    let number = lease.lease_number();

    id.parse() == Ok(number) || i64::from_str_radix(id, 16) == Ok(number)
}

/// Returns whether `json` describes the instance `name` in the format of Curator or Kratos.
fn is_service_instance(name: &str, json: &Map<String, Value>) -> bool {
    let has_address = json.contains_key("address") || json.contains_key("endpoints");

    has_address && json.contains_key("name") && json.get("id").and_then(Value::as_str) == Some(name)
}

fn is_url(name: &str) -> bool {
    name.contains("%3A%2F%2F") || name.contains("%3a%2f%2f")
}

fn is_consumer_url(name: &str) -> bool {
    name.starts_with("consumer%3") && is_url(name)
}

fn is_uuid(name: &str) -> bool {
    name.split('-').map(str::len).eq([8, 4, 4, 4, 12])
}

/// Returns whether ZooKeeper may have appended a sequence number to this name.
///
/// Some ids end with ten digits for other reasons and are excluded: Dubbo's URLs end with a
/// timestamp, about one UUID in a hundred ends with digits, and etcd keys are never numbered.
pub fn has_sequence_number(name: &str) -> bool {
    let digits = name.bytes().rev().take_while(u8::is_ascii_digit).count();

    digits >= SEQUENCE_DIGITS && !name.starts_with('=') && !is_url(name) && !is_uuid(name)
}

/// Returns the number at the end of a name if it may be a sequence number.
pub fn sequence_number(name: &str) -> Option<u32> {
    if !has_sequence_number(name) {
        return None;
    }

    let number: i32 = name[name.len() - SEQUENCE_DIGITS..].parse().ok()?;
    Some(number.cast_unsigned())
}

/// Returns the part of a name before its sequence number, if it may have one.
pub(super) fn without_sequence_number(name: &str) -> Option<&str> {
    has_sequence_number(name).then(|| &name[..name.len() - SEQUENCE_DIGITS])
}

/// Returns whether a well-known lock or election recipe creates znodes with this name.
fn is_recipe_name(name: &str) -> bool {
    without_sequence_number(name)
        .is_some_and(|prefix| RECIPE_NAMES.iter().any(|recipe| prefix.ends_with(recipe)))
}

/// Returns whether a sequential child of a list is a lock or an election candidate, even though its
/// data may parse as an instance.
pub(super) fn is_contender(
    edition: Edition,
    layout: LayoutKind<'_>,
    name: &str,
    data: Option<&[u8]>,
) -> bool {
    if !has_sequence_number(name) {
        return false;
    }
    if edition == Edition::Present && has_chosen_name(layout, name, data) {
        return false;
    }
    if is_recipe_name(name) {
        return true;
    }
    if !matches!(layout, LayoutKind::Curator | LayoutKind::Kratos) {
        return false;
    }

    // Curator can number its instances (`DYNAMIC_SEQUENTIAL`). Their names then start with the id.
    let json = parse_object(data).unwrap_or_default();
    !json.get("id").and_then(Value::as_str).is_some_and(|id| name.starts_with(id))
}

/// Returns whether the client must have chosen the whole name of an entry, so that digits at its
/// end are not a sequence number.
fn has_chosen_name(layout: LayoutKind<'_>, name: &str, data: Option<&[u8]>) -> bool {
    let json = parse_object(data).unwrap_or_default();

    match layout {
        // The registration APIs always write these fields, and never create sequential znodes.
        LayoutKind::Roost => REGISTRATION_FIELDS.iter().all(|field| json.contains_key(*field)),
        // A contender does not know its name when it writes its data.
        LayoutKind::Curator | LayoutKind::Kratos => {
            json.get("id").and_then(Value::as_str) == Some(name)
        }
        _ => false,
    }
}

/// Returns whether a child of a Curator or Kratos list has a name that the framework would not have
/// given it. Applications keep locks such as `leader` in these folders, with an address as the
/// value.
pub(super) fn is_misnamed(layout: LayoutKind<'_>, name: &str, data: Option<&[u8]>) -> bool {
    if !matches!(layout, LayoutKind::Curator | LayoutKind::Kratos) {
        return false;
    }

    // The name of a failover instance ends with `@SITE`.
    let without_site = name.rsplit_once('@').map_or(name, |(own, _)| own);
    if matches!(parse_address(without_site), Some((_, Some(_)))) {
        return false;
    }

    let json = parse_object(data).unwrap_or_default();
    let id = match json.get("id") {
        Some(Value::String(id)) => id.clone(),
        Some(Value::Number(id)) => id.to_string(),
        _ => return true,
    };

    // Curator can append a sequence number to the id, and other clients percent-encode it.
    let is_numbered = has_sequence_number(without_site) && without_site.starts_with(&id);
    let is_encoded = percent_decode_str(without_site).eq(id.bytes());
    !(id == name || id == without_site || is_numbered || is_encoded)
}

#[cfg(test)]
mod tests {
    use super::EntryRole::{Consumer, Instance, Other, Unconfirmed};
    use super::*;

    const LEASE: SessionId = SessionId(0xa7);
    const HOST: &str = r#"{"host":"10.0.0.5","port":80}"#;
    const CURATOR: &str = r#"{"name":"web","id":"i","address":"10.0.0.5","port":80}"#;
    const ENDPOINT: &str = r#"{"Op":0,"Addr":"10.0.0.5:80"}"#;

    fn role(path: &str, data: &str, is_conditional: bool) -> EntryRole {
        let entry = StoredEntry { path, data: Some(data.as_bytes()), owner: LEASE, is_conditional };
        Layouts::default().with_keys(true).role(&entry)
    }

    #[test]
    fn registrations_are_instances_and_locks_are_not() {
        let uuid = "0e9a4c1e-52b7-4d0a-9c55-123456789012";
        let with_uuid = CURATOR.replace(r#""i""#, &format!("{uuid:?}"));
        let serverset = r#"{"serviceEndpoint":{"host":"10.0.0.5","port":80}}"#;
        let dubbo = "dubbo%3A%2F%2F10.0.0.5%3A80%2Fa.B%3Ftimestamp%3D1766500000000";

        for (path, data, expected) in [
            ("/services/web/providers/a", HOST, Instance),
            ("/services/web/i", CURATOR, Instance),
            ("/services/web/10.0.0.5:80", "", Instance),
            ("/services/web/i0000000007", CURATOR, Instance),
            (&format!("/services/web/{uuid}"), &with_uuid, Instance),
            ("/serverset/web/member_0000000007", serverset, Instance),
            (&format!("/dubbo/a.B/providers/{dubbo}"), "", Instance),
            ("/dubbo/a.B/providers/dubbo%3A%2F%2F10.0.0.5%2Fa.B", "", Instance),
            // Frameworks with another root.
            (&format!("/group/a.B/providers/{dubbo}"), "", Instance),
            ("/spring/web/i", CURATOR, Instance),
            ("/group/a.B/consumers/consumer%3A%2F%2F10.0.0.9%2Fa.B", "", Consumer),
            ("/services/web/consumers/c", "{}", Consumer),
            // Only the operator can tell what these are.
            ("/controller", HOST, Unconfirmed),
            ("/locks/job", "http://10.0.0.5:80", Unconfirmed),
            ("/aurora/member_0000000007", serverset, Unconfirmed),
            // Locks and elections, including those in the folder of a service.
            ("/locks/job/n_0000000007", HOST, Other),
            ("/services/web/leader", HOST, Other),
            ("/services/web/n_0000000007", CURATOR, Other),
            ("/services/web/providers/_c_1-lock-0000000007", HOST, Other),
            ("/services/web/consumers/1f__lock__0000000007", "{}", Other),
            ("/roost/drains/a", HOST, Other),
        ] {
            assert_eq!(role(path, data, false), expected, "{path} with {data}");
        }
    }

    #[test]
    fn a_conditional_key_is_an_instance_only_if_its_framework_uses_conditions() {
        let dubbo_go = r#"{"ServiceName":"shop","Host":"10.0.0.5","Port":80}"#;

        for (path, data, plain, conditional) in [
            ("/etcd/user.rpc/=5", "10.0.0.5:80", Instance, Other),
            ("/etcd/web/=a", r#"{"Addr":"10.0.0.5:80"}"#, Instance, Other),
            ("/etcd/web/=a", ENDPOINT, Instance, Other),
            ("/etcd/^/services/shop/=10.0.0.5:80", dubbo_go, Instance, Other),
            (
                "/etcd/a.B/providers/=tri%3A%2F%2F10.0.0.5%3A80%3Finterface%3Da.B",
                "",
                Instance,
                Instance,
            ),
            // Candidates, named after their lease in hexadecimal and in decimal.
            ("/etcd/election/=a7", ENDPOINT, Instance, Other),
            ("/etcd/election/=167", ENDPOINT, Instance, Other),
            ("/etcd/election/=a7", "http://10.0.0.5:80", Other, Other),
            ("/etcd/locks/=job-1", r#"{"host":"127.0.0.1","pid":1}"#, Other, Other),
            ("/etcd/dubbo/a/consumers/=consumer%3A%2F%2F10.0.0.9", "", Consumer, Other),
        ] {
            assert_eq!(role(path, data, false), plain, "{path} with {data}");
            assert_eq!(role(path, data, true), conditional, "conditional {path} with {data}");
        }
    }

    #[test]
    fn the_writer_decides_rather_than_the_value_or_the_end_of_the_name() {
        let registered = crate::registry::Instance::new("roost", "10.0.0.5", 80).unwrap();
        let registered = String::from_utf8(registered.to_data(Map::new())).unwrap();
        let release = CURATOR.replace(r#""i""#, r#""shop-release-1766500000""#);

        for (path, data, present, third) in [
            ("/services/web/providers/shop-release-1766500000", &*registered, Instance, Other),
            ("/services/web/providers/my-lock-1766500000", &*registered, Instance, Other),
            ("/services/web/shop-release-1766500000", &*release, Instance, Other),
            ("/services/web/leader", r#"{"address":"10.0.0.5","port":80}"#, Other, Instance),
            ("/services/web/leader", CURATOR, Other, Instance),
            ("/microservices/web/leader", r#"{"endpoints":["http://h:1"]}"#, Other, Instance),
            ("/services/web/i@east", CURATOR, Instance, Instance),
            ("/services/web/1", r#"{"id":1,"address":"h","port":80}"#, Instance, Instance),
            ("/services/web/2", r#"{"id":1,"address":"h","port":80}"#, Other, Instance),
            ("/services/web/a%3Ab", r#"{"id":"a:b","address":"h","port":80}"#, Instance, Instance),
            ("/services/web/web-1:80", CURATOR, Instance, Instance),
        ] {
            assert_eq!(role(path, data, false), present, "{path}");

            let mut layouts = Layouts::default();
            layouts.has_third_edition = true;
            let data = Some(data.as_bytes());
            let entry = StoredEntry { path, data, owner: LEASE, is_conditional: false };
            assert_eq!(layouts.role(&entry), third, "{path} in version 0.6");
        }
    }

    #[test]
    fn a_copy_that_the_mirror_has_written_conditionally_is_an_instance() {
        let owner = SessionId::from_lease(MIRROR_LEASE);
        let data = Some(ENDPOINT.as_bytes());
        let entry = StoredEntry { path: "/etcd/web/=a", data, owner, is_conditional: true };
        assert_eq!(Layouts::default().with_keys(true).role(&entry), Instance);
    }

    #[test]
    fn not_every_name_with_ten_digits_has_a_sequence_number() {
        for name in ["lock-0000000001", "lock10000000001", "0000000001"] {
            assert!(has_sequence_number(name), "{name}");
        }
        for name in [
            "10.0.0.7:8080",
            "=7587870094321234567",
            "0e9a4c1e-52b7-4d0a-9c55-123456789012",
            "dubbo%3A%2F%2F10.0.0.5%3A80%3Ftimestamp%3D1766500000000",
        ] {
            assert!(!has_sequence_number(name), "{name}");
        }
    }
}
