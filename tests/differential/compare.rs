//! Compares two responses, ignoring the values that no two servers share: zxids, session IDs and
//! timestamps.

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use roost::jute::{EventType, OpResult, Request, Response, WatcherEvent};
use roost::types::{SessionId, Stat, Zxid};

use super::connection::ServerResponse;

/// How two responses differ.
#[derive(Debug)]
pub(crate) enum Difference {
    /// The events that preceded the responses differ.
    Events,
    /// The responses themselves differ, as described.
    Answer(String),
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Difference::Events => f.write_str("other events"),
            Difference::Answer(what) => f.write_str(what),
        }
    }
}

/// The events that ZooKeeper has already sent to a session and roost has not.
///
/// A response that does not depend on the state, as its zxid shows, may overtake these events. This
/// applies to responses to auth packets, to pings, and to requests that are rejected without
/// looking at the state.
#[derive(Default)]
pub(crate) struct PendingEvents {
    events: Vec<(EventType, String)>,
    /// Whether the events may arrive in any order, because ZooKeeper deletes a session's ephemerals
    /// in hash order.
    pub(crate) unordered: bool,
}

impl PendingEvents {
    /// Records the events that each server sent before a response. Returns whether all of roost's
    /// events were expected and, unless `may_be_late` is set, none is still pending.
    fn settle(
        &mut self,
        ours: &[WatcherEvent],
        theirs: &[WatcherEvent],
        may_be_late: bool,
    ) -> bool {
        let key = |event: &WatcherEvent| (event.event, event.path.clone());
        self.events.extend(theirs.iter().map(key));

        for event in ours.iter().map(key) {
            let position = self.events.iter().position(|pending| *pending == event);
            match position {
                Some(position) if position == 0 || self.unordered => {
                    self.events.remove(position);
                }
                _ => return false,
            }
        }

        self.unordered &= !self.events.is_empty();
        self.events.is_empty() || may_be_late
    }
}

/// The mapping between roost's and ZooKeeper's zxids, sessions and timestamps, as far as it has
/// been observed.
#[derive(Default)]
pub(crate) struct Comparison {
    /// Maps roost's zxids to ZooKeeper's. The mapping preserves order, since both name the same
    /// changes.
    to_theirs: BTreeMap<u64, u64>,

    /// The inverse of `to_theirs`.
    to_ours: BTreeMap<u64, u64>,
    sessions: HashMap<SessionId, SessionId>,
    /// The highest zxid in any response from roost.
    latest: i64,
    /// For each server, the timestamp of each zxid that has appeared in a stat.
    times: [HashMap<u64, u64>; 2],
}

impl Comparison {
    /// Records that two session IDs denote the same session.
    pub(crate) fn map_session(&mut self, ours: SessionId, theirs: SessionId) {
        self.sessions.insert(ours, theirs);
    }

    /// Compares the two responses to one request, along with the events that the session must
    /// receive.
    pub(crate) fn check(
        &mut self,
        pending: &mut PendingEvents,
        request: &Request,
        ours: &ServerResponse,
        theirs: &ServerResponse,
    ) -> Result<(), Difference> {
        self.latest = self.latest.max(ours.zxid);
        let may_be_late = ours.zxid < self.latest;
        if !pending.settle(&ours.events, &theirs.events, may_be_late) {
            return Err(Difference::Events);
        }

        self.check_answer(request, ours, theirs).map_err(Difference::Answer)
    }

    fn check_answer(
        &mut self,
        request: &Request,
        ours: &ServerResponse,
        theirs: &ServerResponse,
    ) -> Result<(), String> {
        if ours.err != theirs.err {
            return Err("another error".into());
        }

        let mut left = ours.body.clone();
        let mut right = theirs.body.clone();
        self.normalize(left.as_mut(), right.as_mut())?;
        if left != right {
            return Err("another body".into());
        }

        let [here, there] = [ours, theirs].map(|answer| answer.zxid as u64);
        if is_successful_write(request, ours) && !self.unify_zxids(here, there) {
            return Err("another zxid in the header".into());
        }
        Ok(())
    }

    /// Normalizes both responses, so that equivalent values become equal.
    fn normalize(
        &mut self,
        ours: Option<&mut Response>,
        theirs: Option<&mut Response>,
    ) -> Result<(), String> {
        let (Some(ours), Some(theirs)) = (ours, theirs) else { return Ok(()) };
        for body in [&mut *ours, &mut *theirs] {
            sort_names(body);
        }

        let ours = stats(ours);
        let theirs = stats(theirs);
        if ours.len() != theirs.len() {
            return Err("another body".into());
        }
        ours.into_iter()
            .zip(theirs)
            .try_for_each(|(ours, theirs)| self.normalize_stat(ours, theirs))
    }

    /// Checks that two stats are equivalent, and then copies ZooKeeper's server-specific values
    /// into roost's.
    fn normalize_stat(&mut self, ours: &mut Stat, theirs: &mut Stat) -> Result<(), String> {
        for (name, here, there) in [
            ("czxid", &mut ours.czxid, &mut theirs.czxid),
            ("mzxid", &mut ours.mzxid, &mut theirs.mzxid),
            ("pzxid", &mut ours.pzxid, &mut theirs.pzxid),
        ] {
            if !self.unify_zxids(here.0, there.0) {
                return Err(format!(
                    "another {name}: {here} here, {there} there; known {:?}",
                    self.mapped_zxid(*here)
                ));
            }
        }

        for (times, stat) in self.times.iter_mut().zip([&*ours, &*theirs]) {
            for (zxid, time) in [(stat.czxid, stat.ctime_ms), (stat.mzxid, stat.mtime_ms)] {
                let known = *times.entry(zxid.0).or_insert(time);
                if known != time {
                    return Err(format!("zxid {zxid} was at {known}, now at {time}"));
                }
            }
        }

        let is_same_owner = match (ours.ephemeral_owner, theirs.ephemeral_owner) {
            (SessionId::NONE, SessionId::NONE) => true,
            (here, there) => self.sessions.get(&here) == Some(&there),
        };
        if !is_same_owner {
            return Err("another owner".into());
        }

        (ours.czxid, ours.mzxid, ours.pzxid) = (theirs.czxid, theirs.mzxid, theirs.pzxid);
        (ours.ctime_ms, ours.mtime_ms) = (theirs.ctime_ms, theirs.mtime_ms);
        ours.ephemeral_owner = theirs.ephemeral_owner;
        Ok(())
    }

    fn mapped_zxid(&self, here: Zxid) -> Option<u64> {
        self.to_theirs.get(&here.0).copied()
    }

    /// Returns whether two zxids can name the same change, given all earlier observations. If so,
    /// records that they do.
    fn unify_zxids(&mut self, ours: u64, theirs: u64) -> bool {
        match (self.to_theirs.get(&ours), self.to_ours.get(&theirs)) {
            (Some(known), _) => return *known == theirs,
            (None, Some(_)) => return false,
            (None, None) => {}
        }

        let before = self.to_theirs.range(..ours).next_back();
        let after = self.to_theirs.range(ours..).next();
        let fits = before.is_none_or(|(_, known)| *known < theirs)
            && after.is_none_or(|(_, known)| *known > theirs);
        if fits {
            self.to_theirs.insert(ours, theirs);
            self.to_ours.insert(theirs, ours);
        }
        fits
    }
}

/// Returns whether a response reports a successful write, in which case its header carries the
/// write's zxid.
fn is_successful_write(request: &Request, answer: &ServerResponse) -> bool {
    let failed = |result: &OpResult| matches!(result, OpResult::Failed(_));
    match (request, &answer.body) {
        (Request::Multi(_), Some(Response::Results(results))) => !results.0.iter().any(failed),
        (Request::Write(_) | Request::SetAcl(_), Some(_)) => true,
        _ => false,
    }
}

/// Sorts the lists in a response whose order is unspecified.
fn sort_names(body: &mut Response) {
    match body {
        Response::Names(names) => names.sort(),
        // The identities that `auth` expands to are in hash order.
        Response::Acl(acl) => acl.acl.sort(),
        Response::NamesStat(names) => names.names.sort(),
        Response::Identities(all) => {
            all.sort_by(|a, b| (&a.scheme, &a.user).cmp(&(&b.scheme, &b.user)))
        }
        Response::Results(results) => {
            for result in &mut results.0 {
                if let OpResult::Children(names) = result {
                    names.sort();
                }
            }
        }
        _ => {}
    }
}

/// Returns all stats in a response body.
fn stats(body: &mut Response) -> Vec<&mut Stat> {
    match body {
        Response::Created(created) => vec![&mut created.stat],
        Response::Stat(stat) => vec![stat],
        Response::Data(data) => vec![&mut data.stat],
        Response::Acl(acl) => vec![&mut acl.stat],
        Response::NamesStat(names) => vec![&mut names.stat],
        Response::Results(results) => results
            .0
            .iter_mut()
            .filter_map(|result| match result {
                OpResult::Created2(created) => Some(&mut created.stat),
                OpResult::DataSet(stat) => Some(stat),
                OpResult::Data(data) => Some(&mut data.stat),
                _ => None,
            })
            .collect(),
        _ => Vec::new(),
    }
}
