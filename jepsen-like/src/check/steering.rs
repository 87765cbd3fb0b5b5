//! Checks that drains, overrides and deregistrations decide whether an instance gets traffic.
//!
//! A round follows one instance. Its steps are sequential and all have a known outcome, so a small
//! model can predict what each linearizable read must find. The instance gets traffic if it is
//! registered, its own status is up, no override takes it out of service, and its session is not
//! the one that was drained.
//!
//! The leader needs a moment to apply a new override or to revert a removed one. Every other step,
//! including a registration under an existing override, takes effect immediately.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Verdict;

/// How many reads through one view may still find the old state after an override has changed.
pub const STALE_READS_MAX: usize = 50;

/// An API through which consumers discover instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum View {
    /// The service in roost's HTTP API.
    Http,
    /// The keys under `roost/NAME`, which gRPC's resolver reads.
    EtcdResolver,
    /// The prefix under which an etcd client has registered.
    EtcdPrefix,
    /// The znodes that Spring Cloud Zookeeper reads.
    ZooKeeper,
}

/// Something that happened in a round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// The instance wrote its registration.
    Registered {
        /// The instance's session or lease.
        session: String,
        /// Whether the status that it wrote is up.
        is_up: bool,
    },
    /// `roost drain` succeeded.
    Drained,
    /// `roost override set --status out_of_service` succeeded.
    OverrideSet,
    /// `roost override rm` succeeded.
    OverrideRemoved,
    /// `roost deregister` succeeded.
    Deregistered,
    /// `roost undo` succeeded.
    Undone,
    /// A command failed to find the instance, with the given message.
    NotFound(String),
    /// A consumer read the service.
    Read {
        /// The API that the consumer used.
        view: View,
        /// Whether the instance got traffic.
        has_traffic: bool,
    },
}

/// The history of one instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    /// What the round tests.
    pub name: String,
    /// The steps, up to the first one whose outcome is unknown.
    pub steps: Vec<Step>,
    /// Why the round was abandoned, if it was.
    pub abandoned: Option<String>,
}

/// Checks every read of every round. Only the first violation per round name is reported.
pub fn check(rounds: &[Round]) -> Verdict {
    let mut violations = BTreeMap::new();
    for round in rounds {
        if let Err(violation) = check_round(&round.steps) {
            violations.entry(&round.name).or_insert(format!("{}: {violation}", round.name));
        }
    }
    Verdict::from_violations(violations.into_values().collect())
}

fn check_round(steps: &[Step]) -> Result<(), String> {
    let mut model = Model::default();
    let mut causes = Vec::new();

    for step in steps {
        let Step::Read { view, has_traffic } = *step else {
            model.apply(step);
            causes.push(step);
            continue;
        };

        if !model.allows(view, has_traffic) {
            let found = if has_traffic { "gets traffic" } else { "gets no traffic" };
            return Err(format!("in the view {view:?}, the instance {found} after {causes:?}"));
        }
    }
    Ok(())
}

/// The expected state of the instance.
#[derive(Default)]
struct Model<'a> {
    session: Option<&'a str>,
    drained_session: Option<&'a str>,
    is_up: bool,
    is_overridden: bool,
    is_removed: bool,
    /// Set while views may lag behind a changed override.
    transition: Option<Transition>,
}

#[derive(Default)]
struct Transition {
    stale_reads: BTreeMap<View, usize>,
    caught_up: BTreeSet<View>,
}

impl<'a> Model<'a> {
    fn has_traffic(&self) -> bool {
        let is_drained = self.drained_session == self.session;
        self.is_up && !is_drained && !self.is_overridden && !self.is_removed
    }

    fn apply(&mut self, step: &'a Step) {
        match step {
            Step::Registered { session, is_up } => {
                self.session = Some(session);
                self.is_up = *is_up;
                self.is_removed = false;
            }
            Step::Drained => self.drained_session = self.session,
            Step::OverrideSet | Step::OverrideRemoved => {
                let had_traffic = self.has_traffic();
                self.is_overridden = *step == Step::OverrideSet;
                self.transition = None;
                if self.has_traffic() != had_traffic {
                    self.transition = Some(Transition::default());
                }
            }
            // A command that is retried may not find what its first attempt has removed. That is
            // the only valid reason for not finding a listed instance.
            Step::Deregistered | Step::NotFound(_) => self.is_removed = true,
            Step::Undone => self.is_removed = false,
            Step::Read { .. } => {}
        }
    }

    fn allows(&mut self, view: View, has_traffic: bool) -> bool {
        let is_expected = has_traffic == self.has_traffic();
        let Some(transition) = &mut self.transition else { return is_expected };

        if is_expected {
            transition.caught_up.insert(view);
            return true;
        }

        let stale_reads = transition.stale_reads.entry(view).or_default();
        *stale_reads += 1;
        *stale_reads <= STALE_READS_MAX && !transition.caught_up.contains(&view)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRAFFIC: Step = Step::Read { view: View::EtcdPrefix, has_traffic: true };
    const NO_TRAFFIC: Step = Step::Read { view: View::EtcdPrefix, has_traffic: false };

    fn register(session: &str, is_up: bool) -> Step {
        Step::Registered { session: session.into(), is_up }
    }

    /// Asserts that, after a registration in session `a` followed by `steps`, the checker accepts
    /// the read `right` and rejects the opposite result.
    #[track_caller]
    fn assert_requires(steps: &[Step], right: Step) {
        let wrong = if right == TRAFFIC { NO_TRAFFIC } else { TRAFFIC };
        assert_eq!(judge(steps, right), Verdict::Ok);
        assert!(judge(steps, wrong).is_violated());
    }

    fn judge(steps: &[Step], read: Step) -> Verdict {
        let steps = [&[register("a", true)], steps, &[read]].concat();
        check(&[Round { name: "test".into(), steps, abandoned: None }])
    }

    #[test]
    fn a_drain_belongs_to_one_session() {
        assert_requires(&[Step::Drained], NO_TRAFFIC);
        assert_requires(&[Step::Drained, register("a", true)], NO_TRAFFIC);
        assert_requires(&[Step::Drained, register("b", true)], TRAFFIC);
    }

    #[test]
    fn an_override_in_force_applies_to_the_next_registration_immediately() {
        assert_requires(&[Step::OverrideSet, NO_TRAFFIC, register("a", true)], NO_TRAFFIC);
        assert_requires(&[Step::OverrideSet, NO_TRAFFIC, register("b", true)], NO_TRAFFIC);
    }

    #[test]
    fn the_instance_status_applies_after_an_override_is_removed() {
        let steps = [Step::OverrideSet, NO_TRAFFIC, register("a", false), Step::OverrideRemoved];
        assert_requires(&steps, NO_TRAFFIC);
    }

    #[test]
    fn an_override_may_lag_but_must_take_effect() {
        let mut steps = vec![Step::OverrideSet];
        steps.extend(vec![TRAFFIC; STALE_READS_MAX - 1]);
        assert!(judge(&steps, TRAFFIC).is_ok());

        steps.push(TRAFFIC);
        assert_requires(&steps, NO_TRAFFIC);
    }

    #[test]
    fn a_command_must_act_on_a_listed_instance() {
        assert_requires(&[Step::Deregistered], NO_TRAFFIC);
        assert_requires(&[Step::NotFound("no such service".into())], NO_TRAFFIC);
        assert_requires(&[Step::Deregistered, Step::Undone], TRAFFIC);
    }
}
