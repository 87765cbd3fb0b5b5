//! Checks that the suite tests roost with the configuration that users install.

use std::collections::BTreeMap;
use std::fs;

use roost_jepsen::target::{AccessMode, Placement, Roost, System};
use roost_jepsen::workload::Workload;

const SAMPLES: [&str; 4] =
    ["node.toml", "cluster-3/1.toml", "cluster-3/2.toml", "cluster-3/3.toml"];
/// The keys that identify a node or its cluster, instead of changing its behaviour.
const IDENTITY: [&str; 4] = [".id", ".data_dir", ".listen", ".secret"];

/// Returns the settings in a configuration file, by their full names.
fn settings(config: &str) -> BTreeMap<String, String> {
    let mut section = "";
    let mut settings = BTreeMap::new();
    for line in config.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.split_once(" = ") {
            Some((key, value)) => {
                settings.insert(format!("{section}.{key}"), value.to_owned());
            }
            None => section = line.trim_matches(['[', ']']),
        }
    }

    settings.retain(|name, _| !IDENTITY.iter().any(|key| name.ends_with(key)));
    settings
}

fn suite_settings(access: AccessMode) -> BTreeMap<String, String> {
    let roost = Roost {
        program: "roost".into(),
        access,
        is_strict: true,
        is_automatic: false,
        workload: Workload::Coordination,
    };

    let dir = tempfile::tempdir().unwrap();
    let place = Placement::new(dir.path(), 1);
    fs::create_dir(&place.dir).unwrap();
    let command = roost.command(&place).unwrap();
    settings(&fs::read_to_string(command.get_args().last().unwrap()).unwrap())
}

#[test]
fn the_nodes_have_the_settings_of_the_sample_configurations() {
    for sample in SAMPLES {
        let path = format!("{}/../config/{sample}", env!("CARGO_MANIFEST_DIR"));
        let mut shipped = settings(&fs::read_to_string(path).unwrap());

        // `Roost::config` explains this exception.
        assert!(shipped.remove("zk.session_timeout_ms_min").is_some(), "{sample}");
        assert_eq!(suite_settings(AccessMode::Zk), shipped, "{sample}");

        shipped.retain(|name, _| !name.starts_with("zk."));
        for access in [AccessMode::Http, AccessMode::Etcd, AccessMode::Consul, AccessMode::Eureka] {
            assert_eq!(suite_settings(access), shipped, "{access:?} and {sample}");
        }

        shipped.insert("discovery.serve_stale".into(), "false".into());
        assert_eq!(suite_settings(AccessMode::NoStaleEureka), shipped, "{sample}");
    }
}
