//! Decides from where `assets.rs` embeds the manual and the console.
//!
//! Cargo recompiles a crate whenever a file that it embeds has changed. An optimized build relies
//! on that. A development build embeds copies instead, so that an edit compiles nothing.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// The files and folders of the repository that contain assets.
const SOURCES: &[&str] = &[
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "README.md",
    "benchmarks/FAULTS.jsonl",
    "benchmarks/FAULTS.md",
    "benchmarks/FAULTS.svg",
    "clients/javascript/README.md",
    "clients/python/README.md",
    "config",
    "docs",
    "jepsen-like/EXTENDING.md",
    "jepsen-like/README.md",
    "jepsen-like/REFERENCE.md",
    "jepsen-like/WORKLOADS.md",
    "packaging/kubernetes",
    "src/protocols/http/console/web",
    "src/protocols/manual/web",
    "tests/README.md",
];

fn main() -> io::Result<()> {
    // These files list the assets, and a new asset needs a copy.
    println!("cargo::rerun-if-changed=http/console/mod.rs");
    println!("cargo::rerun-if-changed=manual/mod.rs");

    let checkout = Path::new(&cargo_variable("CARGO_MANIFEST_DIR")).join("../..");
    // This includes the profiles that inherit from `release`.
    if cargo_variable("PROFILE") == "release" {
        println!("cargo::rustc-env=ROOST_ASSETS_EMBEDDED={}", checkout.display());
        return Ok(());
    }

    let copies = PathBuf::from(cargo_variable("OUT_DIR")).join("assets");
    if copies.exists() {
        fs::remove_dir_all(&copies)?;
    }
    for source in SOURCES {
        copy(&checkout.join(source), &copies.join(source))?;
    }

    println!("cargo::rustc-env=ROOST_ASSETS_EMBEDDED={}", copies.display());
    println!("cargo::rustc-env=ROOST_ASSETS_CHECKOUT={}", checkout.display());
    Ok(())
}

fn cargo_variable(name: &str) -> String {
    env::var(name).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Copies a file or a folder. It skips what it cannot read, such as an editor's lock file. If that
/// is an asset, the compiler reports it.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if let Ok(entries) = fs::read_dir(from) {
        for entry in entries {
            let name = entry?.file_name();
            copy(&from.join(&name), &to.join(&name))?;
        }
    } else if let Ok(content) = fs::read(from) {
        fs::create_dir_all(to.parent().expect("the copies are in a folder"))?;
        fs::write(to, content)?;
    }
    Ok(())
}
