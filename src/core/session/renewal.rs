/// The minimum number of heartbeats per timeout that a client may plan for.
pub const MISSES_MIN: u32 = 2;
/// The maximum number of heartbeats per timeout that a client may plan for.
pub const MISSES_MAX: u32 = 10;
/// The number of heartbeats per timeout for clients that do not specify one.
pub const MISSES_DEFAULT: u32 = 3;

/// The pressure, in thousandths, up to which clients send heartbeats as often as they plan.
const LOW_PRESSURE: u32 = 250;
/// The pressure at and above which clients send heartbeats as rarely as possible.
const HIGH_PRESSURE: u32 = 750;

/// Returns the interval until the next heartbeat of a client that plans for `misses` heartbeats per
/// timeout. `misses` is clamped to the valid range.
///
/// The interval is normally an equal share of the timeout. As `pressure` (in thousandths) rises, it
/// grows to at most half of the timeout, so that the session still survives one lost heartbeat.
pub fn next_renew_ms(timeout_ms: u32, misses: u32, pressure: u32) -> u32 {
    let planned = timeout_ms / misses.clamp(MISSES_MIN, MISSES_MAX);
    let longest = timeout_ms / MISSES_MIN;
    let strain = u64::from(pressure.clamp(LOW_PRESSURE, HIGH_PRESSURE) - LOW_PRESSURE);
    let extra = u64::from(longest - planned) * strain / u64::from(HIGH_PRESSURE - LOW_PRESSURE);
    planned + extra as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_stretches_the_interval_but_never_beyond_half_of_the_timeout() {
        for (misses, pressure, expected) in [
            (3, 0, 5_000),
            (3, LOW_PRESSURE, 5_000),
            (3, 500, 6_250),
            (3, HIGH_PRESSURE, 7_500),
            (3, 1_000, 7_500),
            (2, 1_000, 7_500),
            (10, 0, 1_500),
            (10, 500, 4_500),
            (0, 0, 7_500),
            (99, 0, 1_500),
        ] {
            assert_eq!(next_renew_ms(15_000, misses, pressure), expected, "{misses} {pressure}");
        }

        for timeout_ms in [0, 1, 999, u32::MAX] {
            for pressure in [0, 251, 400, 749, u32::MAX] {
                let next = next_renew_ms(timeout_ms, 3, pressure);
                assert!(
                    (timeout_ms / 3..=timeout_ms / 2).contains(&next),
                    "{timeout_ms} {pressure}"
                );
            }
        }
    }
}
