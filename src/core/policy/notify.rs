use super::{FieldError, Fields};
use crate::limits::{NOTIFY_INTERVAL_MS_MAX, NOTIFY_INTERVAL_MS_MIN, NOTIFY_ROUND_MS_MAX};

/// The default share of clients notified in one wave, in thousandths.
const PERMILLE_DEFAULT: u64 = 100;
/// The default interval between waves, in ms.
const INTERVAL_MS_DEFAULT: u64 = 30_000;
/// The kinds of changes that a policy can exempt from waves.
const EXEMPT: [&str; 2] = ["drain", "override"];

/// The properties of a transaction that can exempt it from being delivered in waves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Urgency {
    /// The transaction starts or ends a drain.
    pub is_drain: bool,
    /// The transaction applies or reverts an override.
    pub is_override: bool,
}

/// Staggers change notifications in waves, each of which notifies a share of the clients. The
/// pattern is matched against the changed znodes and their parent lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Notify {
    /// The number of waves needed to notify all clients.
    pub waves: u64,
    /// The interval between waves, in ms.
    pub interval_ms: u64,
    /// The kinds of changes that are delivered without waiting for a wave.
    pub exempt: Urgency,
    /// If set, the policy is only active while the rate of events per second exceeds this
    /// threshold.
    pub events_per_s: Option<u64>,
}

impl Notify {
    pub(super) fn parse(fields: &mut Fields) -> Result<Notify, FieldError> {
        let permille =
            fields.take_integer("ratio_permille", 1..=1_000)?.unwrap_or(PERMILLE_DEFAULT);
        let range = NOTIFY_INTERVAL_MS_MIN..=NOTIFY_INTERVAL_MS_MAX;
        let interval_ms =
            fields.take_integer("wave_interval_ms", range)?.unwrap_or(INTERVAL_MS_DEFAULT);
        let waves = 1_000_u64.div_ceil(permille);
        if waves * interval_ms > NOTIFY_ROUND_MS_MAX {
            let reason = format!(
                "{waves} waves, {interval_ms} ms apart, take longer than {NOTIFY_ROUND_MS_MAX} ms"
            );
            return Err(fields.error("wave_interval_ms", reason));
        }

        let exempt =
            fields.take_strings("exempt")?.unwrap_or_else(|| EXEMPT.map(str::to_owned).to_vec());
        if let Some(other) = exempt.iter().find(|word| !EXEMPT.contains(&word.as_str())) {
            let reason = format!("{other:?} is not one of {}", EXEMPT.join(", "));
            return Err(fields.error("exempt", reason));
        }
        let is_listed = |wanted: &str| exempt.iter().any(|word| word == wanted);
        let exempt = Urgency { is_drain: is_listed(EXEMPT[0]), is_override: is_listed(EXEMPT[1]) };

        Ok(Notify {
            waves,
            interval_ms,
            exempt,
            events_per_s: fields.take_integer("auto_events_per_s", 1..=u64::MAX)?,
        })
    }

    /// Returns whether a transaction with the given `urgency` is delivered in waves at the current
    /// event rate.
    pub fn should_stagger(&self, urgency: Urgency, events_per_s: u64) -> bool {
        let is_exempt = self.exempt.is_drain && urgency.is_drain
            || self.exempt.is_override && urgency.is_override;
        !is_exempt && self.is_active(events_per_s)
    }

    /// Returns whether the policy is active at the given event rate.
    pub fn is_active(&self, events_per_s: u64) -> bool {
        self.events_per_s.is_none_or(|threshold| events_per_s > threshold)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Kind, Policy, PolicySpec};
    use super::{Notify, Urgency};

    fn parse(terms: &str) -> Result<Notify, String> {
        let json = format!(
            r#"{{"set_by":"a","reason":"b","expires_at_ms":1,"pattern":"/services/**"{terms}}}"#
        );
        match Policy::parse(Kind::Notify, json.as_bytes()) {
            Ok(Policy { terms: PolicySpec::Notify(notify), .. }) => Ok(notify),
            Ok(other) => panic!("{other:?}"),
            Err(err) => Err(err.field),
        }
    }

    #[test]
    fn ratio_determines_the_wave_count_and_errors_name_the_field() {
        let plain = parse("").unwrap();
        assert_eq!((plain.waves, plain.interval_ms, plain.events_per_s), (10, 30_000, None));
        assert_eq!(plain.exempt, Urgency { is_drain: true, is_override: true });
        assert_eq!(parse(r#","ratio_permille":300"#).unwrap().waves, 4);
        assert_eq!(parse(r#","ratio_permille":1000"#).unwrap().waves, 1);
        assert_eq!(parse(r#","exempt":[]"#).unwrap().exempt, Urgency::default());

        for (terms, field) in [
            (r#","ratio_permille":0"#, "ratio_permille"),
            (r#","ratio_permille":1001"#, "ratio_permille"),
            (r#","wave_interval_ms":99"#, "wave_interval_ms"),
            (r#","ratio_permille":1"#, "wave_interval_ms"),
            (r#","exempt":["lunch"]"#, "exempt"),
            (r#","auto_events_per_s":0"#, "auto_events_per_s"),
            (r#","ratio":1"#, "ratio"),
        ] {
            assert_eq!(parse(terms).unwrap_err(), field, "{terms}");
        }
    }

    #[test]
    fn exempt_changes_and_low_event_rates_are_not_staggered() {
        let drain = Urgency { is_drain: true, is_override: false };
        let plain = parse(r#","exempt":["drain"]"#).unwrap();
        assert!(plain.should_stagger(Urgency::default(), 0) && !plain.should_stagger(drain, 0));
        assert!(plain.should_stagger(Urgency { is_drain: false, is_override: true }, 0));

        let auto = parse(r#","auto_events_per_s":500"#).unwrap();
        assert!(
            !auto.should_stagger(Urgency::default(), 500)
                && auto.should_stagger(Urgency::default(), 501)
        );
        assert!(!auto.should_stagger(drain, 501));
    }
}
