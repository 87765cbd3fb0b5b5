//! Validates the `[membership]` section, and reads its per-node values from the environment.

use std::net::IpAddr;

use roost_cluster::node::UNASSIGNED_ID;
use roost_core::limits::NODE_ID_MAX;
use roost_core::types::{NodeId, ensure, parse_address};

use super::MembershipConfig;

impl MembershipConfig {
    /// Returns whether nodes join and are replaced automatically.
    pub fn is_automatic(&self) -> bool {
        !self.join.is_empty()
    }

    /// Applies `ROOST_ADVERTISE` and `ROOST_ZONE`, which let all nodes share one file.
    pub(super) fn read_environment(&mut self) -> Result<(), String> {
        if !self.is_automatic() {
            return Ok(());
        }

        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        if let Some(advertise) = variable("ROOST_ADVERTISE") {
            check_advertised("ROOST_ADVERTISE", &advertise)?;
            self.advertise = advertise;
        }
        if let Some(zone) = variable("ROOST_ZONE") {
            self.zone = zone;
        }
        Ok(())
    }

    /// Validates the section together with the configured `node.id`.
    pub(super) fn validate(&self, id: NodeId) -> Result<(), String> {
        match (self.is_automatic(), id) {
            (true, UNASSIGNED_ID) | (false, 1..=NODE_ID_MAX) => Ok(()),
            (true, _) => Err("node.id: remove this key, because the cluster assigns the ids when \
                 membership.join is set. A node that has data keeps its id"
                .to_owned()),
            (false, UNASSIGNED_ID) => Err(format!(
                "node.id: set it to a number between 1 and {NODE_ID_MAX}, or set membership.join"
            )),
            (false, _) => Err(format!("node.id: {id} is not between 1 and {NODE_ID_MAX}")),
        }?;

        for addr in &self.join {
            ensure!(
                matches!(parse_address(addr), Some((_, Some(1..)))),
                "membership.join: {addr:?} is not a peer address such as \"roost.example.com:7081\""
            );
        }
        if !self.advertise.is_empty() {
            check_advertised("membership.advertise", &self.advertise)?;
        }

        for (key, count) in [("voters_min", self.voters_min), ("voters_max", self.voters_max)] {
            ensure!([3, 5, 7].contains(&count), "membership.{key}: must be 3, 5 or 7");
        }
        ensure!(
            self.voters_min <= self.voters_max,
            "membership.voters_max: must be at least membership.voters_min"
        );
        ensure!(self.demote_after_ms >= 1_000, "membership.demote_after_ms: must be at least 1000");
        ensure!(
            self.remove_after_ms >= self.demote_after_ms,
            "membership.remove_after_ms: must be at least membership.demote_after_ms"
        );
        Ok(())
    }
}

fn check_advertised(key: &str, text: &str) -> Result<(), String> {
    let is_valid = parse_address(text).is_some_and(|(host, port)| {
        let is_host = match host.parse::<IpAddr>() {
            Ok(ip) => !ip.is_unspecified(),
            Err(_) => host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)),
        };
        is_host && port != Some(0)
    });
    ensure!(is_valid, "{key}: {text:?} is not a host name or IP address that others can reach");
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    const SHARED: &str = r#"
        [node]
        data_dir = "d"
        [http]
        listen = "0.0.0.0:8081"
        [peer]
        listen = "0.0.0.0:7081"
        [cluster]
        secret = "0123456789abcdef"
        [membership]
        join = ["roost:7081"]
    "#;

    #[test]
    fn a_mistake_is_reported_with_its_key() {
        assert!(Config::parse(SHARED).unwrap().membership.is_automatic());

        for (from, to, expected) in [
            ("[node]", "[node]\nid = 1", "node.id: remove this key"),
            ("\"roost:7081\"", "", "or set membership.join"),
            ("roost:7081", "roost", "membership.join"),
            ("join", "advertise = \"0.0.0.0\"\njoin", "membership.advertise"),
            ("join", "advertise = \"$(POD).roost\"\njoin", "membership.advertise"),
            ("join", "voters_max = 4\njoin", "membership.voters_max"),
            ("join", "voters_min = 7\njoin", "at least membership.voters_min"),
            ("join", "demote_after_ms = 30\njoin", "membership.demote_after_ms"),
            ("join", "remove_after_ms = 600\njoin", "membership.remove_after_ms"),
        ] {
            let error = Config::parse(&SHARED.replace(from, to)).unwrap_err();
            assert!(error.contains(expected), "{expected}: {error}");
        }
    }
}
