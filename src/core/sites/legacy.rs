//! Plans evacuations before [`Feature::SiteHealth`](crate::types::Feature::SiteHealth).

use std::collections::BTreeSet;

use super::outlook::ServiceOutlook;
use crate::types::ZnodePath;

/// Keeps all local instances of a list in service if one of them is needed, because older
/// members can only withdraw whole lists.
pub(super) fn keep_whole_lists(outlook: &mut ServiceOutlook<'_>) {
    let local = outlook.serving().filter(|it| it.site.is_none());
    let lists: BTreeSet<Option<ZnodePath>> = local.map(|it| it.path.parent()).collect();

    for (index, candidate) in outlook.candidates.iter().enumerate() {
        if candidate.site.is_none() && lists.contains(&candidate.path.parent()) {
            outlook.chosen.insert(index);
        }
    }
}
