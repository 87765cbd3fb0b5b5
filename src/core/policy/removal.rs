use super::{FieldError, Fields};
use crate::limits::{PROTECTION_HOLD_S_MAX, PROTECTION_WINDOW_S_MAX};

/// The default share of a service's providers that may expire within the window: 20 %.
const MAX_PERMILLE_DEFAULT: u32 = 200;
/// The default window, in seconds.
const WINDOW_S_DEFAULT: u64 = 300;
/// The default maximum duration of a hold, in seconds.
const MAX_HOLD_S_DEFAULT: u64 = 600;

/// A service with fewer providers than this counts as small.
const SMALL_SERVICE_MAX: u64 = 10;

/// Limits how many providers of a service may expire within a time window. The pattern is matched
/// against the providers' parent znode. All arithmetic uses integers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Removal {
    /// The maximum share of the providers that may expire within the window, in thousandths.
    pub max_permille: u32,
    /// The length of the window, in ms on the cluster clock.
    pub window_ms: u64,
    /// The maximum time for which an unresponsive session is held, in ms. Protection must not last
    /// forever.
    pub max_hold_ms: u64,
    /// The minimum number of providers to keep.
    pub min_keep: u64,
}

impl Default for Removal {
    fn default() -> Removal {
        Removal {
            max_permille: MAX_PERMILLE_DEFAULT,
            window_ms: WINDOW_S_DEFAULT * 1000,
            max_hold_ms: MAX_HOLD_S_DEFAULT * 1000,
            min_keep: 0,
        }
    }
}

impl Removal {
    pub(super) fn parse(fields: &mut Fields) -> Result<Removal, FieldError> {
        let default = Removal::default();
        let to_ms = |value: Option<u64>, default_ms: u64| value.map_or(default_ms, |s| s * 1000);

        Ok(Removal {
            max_permille: fields.take_permille("max_ratio")?.unwrap_or(default.max_permille),
            window_ms: to_ms(
                fields.take_integer("window_s", 1..=PROTECTION_WINDOW_S_MAX)?,
                default.window_ms,
            ),
            max_hold_ms: to_ms(
                fields.take_integer("max_hold_s", 1..=PROTECTION_HOLD_S_MAX)?,
                default.max_hold_ms,
            ),
            min_keep: fields.take_integer("min_keep", 0..=u64::from(u32::MAX))?.unwrap_or(0),
        })
    }

    /// Returns how many of `providers` may expire within the window, which is at least one. The
    /// first session in a window may exceed the budget (see [`Removal::allows`]).
    ///
    /// A fifth of a small service rounds down to nothing, so its dead instances would stay listed
    /// until an operator confirmed them. If `spares_small` is set and the policy allows at least
    /// the default share, a small service therefore only keeps a third of its providers. That is
    /// enough to keep it reachable, whether the other providers are dead or just partitioned from
    /// the registry. Versions before 0.4.0 do not have this rule.
    pub fn budget(&self, providers: u64, spares_small: bool) -> u64 {
        let share = u128::from(providers) * u128::from(self.max_permille) / 1000;
        let share = u64::try_from(share).unwrap_or(u64::MAX).max(1);

        let is_small = spares_small
            && providers < SMALL_SERVICE_MAX
            && self.max_permille >= MAX_PERMILLE_DEFAULT;
        let small_budget = if is_small { providers - providers.div_ceil(3) } else { 0 };
        share.max(small_budget)
    }

    /// Returns whether a service may lose `more` providers by expiring one session, given that it
    /// has `present` providers and has lost `lost` within the window.
    ///
    /// The first session in a window is exempt from the budget, because a single unresponsive
    /// client is not an outage.
    pub fn allows(&self, (present, lost): (u64, u64), more: u64, spares_small: bool) -> bool {
        let budget = self.budget(present.saturating_add(lost), spares_small);
        let is_within_budget = lost.saturating_add(more) <= budget;
        (lost == 0 || is_within_budget) && present.saturating_sub(more) >= self.min_keep
    }
}

#[cfg(test)]
mod tests {
    use super::Removal;

    #[test]
    fn budget_is_a_fifth_and_at_least_one() {
        let removal = Removal::default();
        for (providers, budget, spared) in [
            (0, 1, 1),
            (1, 1, 1),
            (2, 1, 1),
            (3, 1, 2),
            (4, 1, 2),
            (9, 1, 6),
            (10, 2, 2),
            (100, 20, 20),
            (104, 20, 20),
        ] {
            assert_eq!(removal.budget(providers, false), budget, "{providers}");
            assert_eq!(removal.budget(providers, true), spared, "{providers}");
        }

        assert_eq!(Removal { max_permille: 1000, ..removal }.budget(u64::MAX, true), u64::MAX);
        assert_eq!(
            Removal { max_permille: 100, ..removal }.budget(9, true),
            1,
            "its owner wants less"
        );
    }

    #[test]
    fn lost_providers_count_towards_the_total_and_use_up_the_budget() {
        let removal = Removal::default();
        let allows = |present, lost, more| removal.allows((present, lost), more, true);
        assert!(allows(90, 10, 10) && !allows(90, 10, 11));
        assert!(allows(81, 19, 1) && !allows(80, 20, 1));
        assert!(allows(1, 0, 1) && !allows(1, 1, 1));
        assert!(!Removal { min_keep: 1, ..removal }.allows((1, 0), 1, true));
    }

    #[test]
    fn first_session_in_a_window_may_expire_regardless_of_its_size() {
        let removal = Removal::default();
        let allows = |present, lost, more| removal.allows((present, lost), more, false);
        assert!(allows(6, 0, 2) && !allows(4, 2, 2));
        assert!(allows(6, 0, 6) && allows(100, 0, 100));
        assert!(!Removal { min_keep: 5, ..removal }.allows((6, 0), 2, false));
    }
}
