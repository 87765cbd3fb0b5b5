use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use roost_core::api::EffectReason;
use roost_core::registry::{self, Category, DubboRules, Instance};
use roost_core::system::{EFFECTS, Effect, Patched};
use roost_core::tree::Tree;
use roost_core::types::{AclId, ZnodePath, map_of, normalize_host};

use crate::http::request::read;
use crate::http::{HttpResult, ReadParams, ReadRequest};
use crate::services::incidents::effect_reason;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct EffectsParams {
    /// Return only znodes at or under this path.
    below: Option<String>,
    /// The maximum number of items, from 1 to 10000. Default: 10000.
    limit: Option<usize>,
    /// Start after this item. To get the next page, pass `next` from the previous response.
    after: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Effects {
    /// The effects, sorted by path.
    effects: Vec<EffectBody>,
    /// The value of `after` for the next page. Omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
    zxid: u64,
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Effect)]
pub(crate) struct EffectBody {
    /// The path of the znode that an override changed or created.
    path: String,
    /// The values that the instance registered, by JSON pointer. A value is null if the instance
    /// did not register it. If the override created the znode (a Dubbo rule), these are the values
    /// of the provider that the rule applies to.
    before: BTreeMap<String, Value>,
    /// The values that consumers see as a result.
    after: BTreeMap<String, Value>,
    /// The names of the responsible overrides. A drain appears as `drain/<incarnation>`.
    made_by: BTreeSet<String>,
    /// Who changed each value and why. The keys are the same as in `after`.
    reasons: BTreeMap<String, EffectReason>,
}

/// Lists the changes that overrides have made, with the values before and after.
#[utoipa::path(get, path = "/v1/overrides", tag = "services", params(EffectsParams, ReadParams),
    responses((status = 200, description = "One page of effects", body = Effects)))]
pub(crate) async fn list_effects(
    ReadRequest { server, caller, params, consistency: fresh }: ReadRequest<EffectsParams>,
) -> HttpResult {
    let limit = read::page_limit(params.limit)?;
    let below = ZnodePath::parse(params.below.as_deref().unwrap_or("/"))?;
    let after = params.after.as_deref().map(ZnodePath::parse).transpose()?;

    // The client pages by the paths of the affected znodes, but the scan is over their effect
    // records. The first page starts at the folder's path, which sorts before all records.
    let after = after.map(|after| Effect::record_path(&after)).transpose()?;
    let after = after.map_or(EFFECTS.to_owned(), |record| record.to_string());

    let view = fresh.view(&server).await?;
    let records =
        view.tree.get(EFFECTS).into_iter().flat_map(|folder| folder.children_after(&after));
    let found = records.filter_map(|record| {
        let target =
            Effect::target_path(record).filter(|target| below.contains(target.as_str()))?;
        // Omit instances that the caller may not read.
        view.tree.readable(target.as_str(), &caller.authority).ok()?;
        if !view.tree.discloses(&target, &caller.authority) {
            return None;
        }
        Some((target, Effect::read(view.tree.get(record.as_str())?.data()?)?))
    });

    let mut providers = ProviderCache::default();
    let (effects, more) = read::collect_page(found, limit, |(target, effect)| {
        let path = target.to_string();
        let (before, after, by) = match effect {
            Effect::Patched(Patched { shown, before, by }) => (before, shown, by),
            // The override created a Dubbo rule. The record holds no values, so compute them by
            // applying the rule to its provider.
            Effect::Made { policy, .. } => {
                let (before, after) =
                    providers.before_and_after(&view.tree, &caller.authority, &target);
                let by = map_of(after.keys().map(|pointer| (pointer.clone(), policy.clone())));
                (before, after, by)
            }
        };

        let reason_for = |(pointer, name): (&String, &String)| {
            Some((pointer.clone(), effect_reason(&view.tree, &target, name)?))
        };
        let reasons = map_of(by.iter().filter_map(reason_for));
        (EffectBody { path, before, after, made_by: by.into_values().collect(), reasons }, 0)
    });

    let zxid = view.tree.zxid();
    let next = effects.last().filter(|_| more).map(|last| last.path.clone());
    read::respond(&view, &Effects { effects, next, zxid: zxid.0 })
}

type Values = BTreeMap<String, Value>;

type ByAddress = HashMap<(String, u16), Vec<(ZnodePath, Instance)>>;

/// A cache of the providers of Dubbo interfaces, keyed by list path, so that each list is parsed
/// only once.
#[derive(Default)]
struct ProviderCache(HashMap<String, ByAddress>);

impl ProviderCache {
    /// Returns the values of the provider that the Dubbo rule at `configurator` applies to, before
    /// and after applying the rule. Both are empty if there is no such provider, or if the caller
    /// may not read it.
    fn before_and_after(
        &mut self,
        tree: &Tree,
        authority: &[AclId],
        configurator: &ZnodePath,
    ) -> (Values, Values) {
        let empty = || (Values::new(), Values::new());

        // Rules live in `<interface>/configurators`, and their providers in
        // `<interface>/providers`.
        let interface = configurator.parent().and_then(|list| list.parent());
        let list = interface.and_then(|interface| interface.child("providers").ok());
        let (Some(list), Ok(rule)) = (list, registry::parse_rule(configurator.name())) else {
            return empty();
        };

        // Find the provider at the rule's address.
        let address = tree.layouts().read_claim(configurator.as_str(), None).addresses.into_iter();
        let address = address.filter_map(|(host, port)| Some((host, port?))).next();
        let providers =
            self.0.entry(list.to_string()).or_insert_with(|| providers_by_address(tree, &list));
        let candidates = address.and_then(|address| providers.get(&address)).into_iter().flatten();
        let selected = candidates.filter(|(path, _)| rule.selects(path.name()));
        let mut selected = selected.filter(|(path, _)| {
            tree.readable(path.as_str(), authority).is_ok() && tree.discloses(path, authority)
        });
        let Some((_, registered)) = selected.next() else { return empty() };

        let mut overridden = registered.clone();
        DubboRules::new([rule]).apply(&mut overridden);

        // `original_values` returns the receiver's side of the fields that differ, so calling it
        // both ways gives the values before and after.
        (registered.original_values(&overridden), overridden.original_values(registered))
    }
}

/// Parses the providers in `list`, and groups them by address.
fn providers_by_address(tree: &Tree, list: &ZnodePath) -> ByAddress {
    let mut by_address = ByAddress::new();
    let parsed_list = tree.layouts().list_at(list.as_str());
    let Some(parsed_list) = parsed_list.filter(|list| list.category == Category::Provider) else {
        return by_address;
    };

    for path in tree.get(list.as_str()).into_iter().flat_map(|znode| znode.children()) {
        if let Ok(instance) = registry::parse_instance(&parsed_list, path.name(), None) {
            let address = (normalize_host(&instance.host), instance.port);
            by_address.entry(address).or_default().push((path.clone(), instance));
        }
    }
    by_address
}
