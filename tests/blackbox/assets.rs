//! How the manual and the console get into a binary.
//!
//! An optimized build of roost takes too long for a test, so these tests compile the real
//! `build.rs` and `assets.rs` into a program that only prints two assets.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

const MANIFEST: &str = r#"
[workspace]

[package]
name = "assets"
edition = "2024"

[[bin]]
name = "assets"
path = "main.rs"

[profile.dist]
inherits = "release"
"#;

const MAIN: &str = r#"
mod assets;

fn main() {
    let page = assets::asset!("docs/README.md");
    let script = assets::asset!("src/protocols/http/console/web/app.js");
    print!("{}, {}", page.text(), script.text());
}
"#;

/// The program's checkout and its target directory.
struct Project(TempDir);

impl Project {
    fn new() -> Project {
        let project = Project(TempDir::new().unwrap());
        for file in ["build.rs", "assets.rs", "manual/mod.rs", "http/console/mod.rs"] {
            let path = format!("src/protocols/{file}");
            let original = Path::new(env!("CARGO_MANIFEST_DIR")).join(&path);
            project.write(&path, &fs::read_to_string(original).unwrap());
        }

        project.write("src/protocols/Cargo.toml", MANIFEST);
        project.write("src/protocols/main.rs", MAIN);
        project.edit_assets("first");
        project
    }

    fn checkout(&self) -> PathBuf {
        self.0.path().join("the checkout")
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.checkout().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn edit_assets(&self, version: &str) {
        self.write("docs/README.md", &format!("{version} page"));
        self.write("src/protocols/http/console/web/app.js", &format!("{version} script"));
    }

    /// Installs the program, and returns whether Cargo had to compile anything.
    fn install(&self, profile: &str) -> bool {
        let output = Command::new(env!("CARGO"))
            .args(["install", "--offline", "--message-format=json", "--profile", profile])
            .args(["--root", ".", "--target-dir", "target", "--path"])
            .arg(self.checkout().join("src/protocols"))
            .current_dir(self.0.path())
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");

        String::from_utf8_lossy(&output.stdout).contains(r#""fresh":false"#)
    }

    fn run(&self) -> String {
        let output = Command::new(self.0.path().join("bin/assets")).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }
}

#[test]
#[ignore = "slow: runs the compiler"]
fn a_development_build_shows_edits_without_compiling_and_outlives_its_checkout() {
    let project = Project::new();
    assert!(project.install("dev"));

    project.edit_assets("second");
    assert!(!project.install("dev"));
    assert_eq!(project.run(), "second page, second script");

    fs::remove_dir_all(project.checkout()).unwrap();
    assert_eq!(project.run(), "first page, first script");
}

#[test]
#[ignore = "slow: runs the compiler"]
fn an_optimized_build_contains_the_current_assets_and_ignores_its_checkout() {
    for profile in ["release", "dist"] {
        let project = Project::new();
        project.install(profile);

        project.edit_assets("second");
        assert_eq!(project.run(), "first page, first script", "{profile}");

        project.install(profile);
        fs::remove_dir_all(project.checkout()).unwrap();
        assert_eq!(project.run(), "second page, second script", "{profile}");
    }
}
