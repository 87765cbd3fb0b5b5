//! `roost mirror --eureka`, `--consul`, `--nacos` and `--etcd`: mirrors service instances between
//! another registry and roost, in both directions.

use std::time::Duration;

use serde_json::{Value, json};

use crate::cli::output::{CliError, Output, counted, escape_controls};
use crate::cli::signal::interrupted;
use crate::mirror::bridge::{Bridge, BridgeStatus};
use crate::mirror::registry::Registry;

/// How often the mirror's state is checked for a change.
const STATUS_INTERVAL: Duration = Duration::from_millis(200);

/// Mirrors in both directions until interrupted. `external` is the registry called `name`.
pub(super) async fn execute(
    name: &str,
    external: Box<dyn Registry>,
    roost: Box<dyn Registry>,
    output: Output,
) -> Result<(), CliError> {
    let bridge = Bridge::new(name, external, roost);
    tokio::select! {
        never = bridge.run() => match never {},
        result = show_status(name, &bridge, output) => result,
        () = interrupted() => Ok(()),
    }
}

/// Prints the state whenever it changes. Only returns if the output cannot be written.
async fn show_status(name: &str, bridge: &Bridge, output: Output) -> Result<(), CliError> {
    let mut shown = None;
    loop {
        if let Some(status) = bridge.status().filter(|status| shown.as_ref() != Some(status)) {
            let (value, lines) = status_report(name, &status);
            // The lines quote the names of instances, and the responses of servers.
            let text: String = lines.iter().map(|line| escape_controls(line) + "\n").collect();
            output.result(&value, || text)?;
            shown = Some(status);
        }
        tokio::time::sleep(STATUS_INTERVAL).await;
    }
}

/// Formats the mirror's state as JSON and as lines of text.
fn status_report(name: &str, status: &BridgeStatus) -> (Value, Vec<String>) {
    let with_reason = |state: &str, reason: &str| {
        (json!({ "state": state, "reason": reason }), vec![format!("{state}: {reason}")])
    };

    match status {
        BridgeStatus::Failing(reason) => with_reason("failing", reason),
        BridgeStatus::Behind(reason) => with_reason("behind", reason),
        BridgeStatus::Current { to_roost, from_roost, refused, warnings } => {
            let mut value = json!({
                "state": "current", "from_roost": from_roost, "not_copied": refused,
                "warnings": warnings,
            });
            value[format!("from_{}", name.to_lowercase())] = json!(to_roost);

            let instances = counted(*to_roost, "instance");
            let mut lines = vec![format!(
                "current: {instances} mirrored from {name} to roost, {from_roost} from roost to \
                 {name}"
            )];
            lines.extend(refused.iter().map(|reason| format!("not copied: {reason}")));
            lines.extend(warnings.iter().map(|warning| format!("warning: {warning}")));
            (value, lines)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_counts_instances_and_lists_warnings() {
        let warnings = vec!["look".to_owned()];
        let status =
            BridgeStatus::Current { to_roost: 1, from_roost: 2, refused: vec![], warnings };
        let (value, lines) = status_report("etcd", &status);

        let summary = "current: 1 instance mirrored from etcd to roost, 2 from roost to etcd";
        assert_eq!(lines, [summary, "warning: look"]);
        assert_eq!((&value["from_etcd"], &value["from_roost"]), (&json!(1), &json!(2)));
    }
}
