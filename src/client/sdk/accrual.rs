/// Settings for failure accrual: when an instance is ejected, and how often it is then probed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccrualOptions {
    /// The number of consecutive failed calls that ejects an instance. At least 1.
    pub failures: u32,
    /// The interval between probes of an ejected instance, and before the first probe, in ms.
    pub probe_interval_ms: u64,
}

impl Default for AccrualOptions {
    /// Ejects an instance after 3 failures and probes it every 5 s.
    fn default() -> AccrualOptions {
        AccrualOptions { failures: 3, probe_interval_ms: 5_000 }
    }
}

/// Tracks consecutive failures of one instance. Times are in ms from an arbitrary fixed origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Accrual {
    /// The number of failed calls since the last success.
    failures: u32,
    /// When the next probe is due. Set only while the instance is ejected.
    probe_at_ms: Option<u64>,
}

impl Accrual {
    /// Returns `true` unless the instance is ejected.
    pub fn is_available(&self) -> bool {
        self.probe_at_ms.is_none()
    }

    /// Records a successful call or probe, which readmits the instance. Returns whether it had been
    /// ejected.
    pub fn succeeded(&mut self) -> bool {
        let was_ejected = !self.is_available();
        *self = Accrual::default();
        was_ejected
    }

    /// Records a failed call. Returns whether this failure ejected the instance.
    pub fn failed(&mut self, options: AccrualOptions, now_ms: u64) -> bool {
        self.failures = self.failures.saturating_add(1);
        if self.failures < options.failures.max(1) || !self.is_available() {
            return false;
        }
        self.probe_at_ms = Some(now_ms.saturating_add(options.probe_interval_ms));
        true
    }

    /// Returns when the next probe is due, or `None` if the instance is not ejected.
    pub fn probe_at_ms(&self) -> Option<u64> {
        self.probe_at_ms
    }

    /// Records the start of a probe, and schedules the next one an interval later.
    pub fn probing(&mut self, options: AccrualOptions, now_ms: u64) {
        if self.probe_at_ms.is_some() {
            self.probe_at_ms = Some(now_ms.saturating_add(options.probe_interval_ms));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Accrual, AccrualOptions};

    const OPTIONS: AccrualOptions = AccrualOptions { failures: 3, probe_interval_ms: 5_000 };

    #[test]
    fn three_consecutive_failures_eject_and_one_success_readmits() {
        let mut accrual = Accrual::default();
        assert!(!accrual.failed(OPTIONS, 0) && !accrual.failed(OPTIONS, 1));
        assert!(!accrual.succeeded(), "it was not ejected");

        assert!(
            !accrual.failed(OPTIONS, 2) && !accrual.failed(OPTIONS, 3) && accrual.is_available()
        );
        assert!(accrual.failed(OPTIONS, 4) && !accrual.is_available());
        assert_eq!(accrual.probe_at_ms(), Some(5_004));
        assert!(!accrual.failed(OPTIONS, 9), "a request already in flight changes nothing");
        assert_eq!(accrual.probe_at_ms(), Some(5_004));

        accrual.probing(OPTIONS, 5_010);
        assert_eq!(accrual.probe_at_ms(), Some(10_010));
        assert!(accrual.succeeded() && accrual.is_available());
    }
}
