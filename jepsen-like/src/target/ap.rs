//! The suite's own AP registry as a target.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use clap::ValueEnum;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::{Placement, System, wait_until_ready};
use crate::ap::Form;
use crate::client::{HttpClient, TargetClient};
use crate::judge::{CHANGES_LAST, LISTS_ADVANCE, LOST, NEVER_HIDDEN, NEVER_KEPT, ONE_PRIMARY};
use crate::workload::{REQUEST_TIMEOUT, Workload};

/// Runs `roost-jepsen ap-serve`.
#[derive(Clone, Debug)]
pub struct ApRegistry {
    /// The path of the `roost-jepsen` binary.
    pub program: PathBuf,
    /// The replication variant.
    pub form: Form,
}

impl ApRegistry {
    fn form_name(&self) -> String {
        self.form.to_possible_value().map_or_else(String::new, |form| form.get_name().to_owned())
    }
}

impl System for ApRegistry {
    fn name(&self) -> String {
        format!("ap-{}", self.form_name())
    }

    fn has_one_port(&self) -> bool {
        true
    }

    fn version(&self) -> String {
        env!("CARGO_PKG_VERSION").into()
    }

    fn has_bus(&self) -> bool {
        self.form == Form::Described
    }

    fn settings(&self) -> String {
        let common = "Built into this suite, following published descriptions of this design. \
                      Unlike Eureka, it has no self-preservation mode.";
        match self.form {
            Form::Described => format!(
                "{common} Its message bus is an ideal replicated queue: it is available to every \
                 node that reaches a majority of the zones, loses nothing, and fails over at once."
            ),
            Form::Careful => common.into(),
        }
    }

    fn consumer_rule(&self) -> &'static str {
        match self.form {
            Form::Described => "Ignores a list with a lower version of the bus, from any node.",
            Form::Careful => {
                "Merges the lists of all nodes that it reads, and keeps the newest timestamp for \
                 each instance, including removals."
            }
        }
    }

    fn needs_majority(&self) -> bool {
        false
    }

    fn runs(&self, workload: Workload) -> bool {
        matches!(workload, Workload::Registry | Workload::Coordination)
    }

    fn unpromised(&self) -> &'static [&'static str] {
        // Each node expires instances on its own, so neither form promises when they disappear.
        // Nodes accept writes without asking each other, and keep them only in memory.
        match self.form {
            // A registration that a node has not yet published dies with that node, even if its
            // session lives on.
            Form::Described => {
                &[LOST, NEVER_KEPT, NEVER_HIDDEN, ONE_PRIMARY, CHANGES_LAST, LISTS_ADVANCE]
            }
            Form::Careful => &[NEVER_KEPT, NEVER_HIDDEN, ONE_PRIMARY, CHANGES_LAST, LISTS_ADVANCE],
        }
    }

    fn client(&self, node: u8, addr: &str) -> Result<Arc<dyn TargetClient>, String> {
        Ok(Arc::new(HttpClient::new(node, addr, REQUEST_TIMEOUT)?))
    }

    fn survives_wipe(&self) -> bool {
        true
    }

    fn command(&self, place: &Placement) -> Result<Command, String> {
        let mut command = Command::new(&self.program);
        command.args(["ap-serve", "--node", &place.node.to_string()]);
        command.args(["--form", &self.form_name()]);
        command.args(["--listen", &format!("127.0.0.1:{}", place.client)]);
        for peer in place.others.values() {
            command.args(["--peer", peer]);
        }
        if let Some(bus) = &place.bus {
            command.args(["--bus", bus]);
        }
        Ok(command)
    }

    fn begin<'a>(&'a self, places: &'a [Placement]) -> BoxFuture<'a, Result<(), String>> {
        async move {
            for place in places {
                wait_until_ready(place).await?;
            }
            Ok(())
        }
        .boxed()
    }
}
