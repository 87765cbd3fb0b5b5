//! Renders the report in a real browser, if one is installed. The page must render without errors,
//! and the screenshot is kept.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

const BROWSERS: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];

/// A small saved run summary.
const SUMMARY: &str = include_str!("summary.json");

fn find_browser() -> Option<&'static str> {
    let is_installed = |name: &&str| Command::new(name).arg("--version").output().is_ok();
    BROWSERS.into_iter().find(is_installed)
}

#[test]
#[ignore = "needs a browser: scripts/install-test-tools.sh"]
fn the_report_renders_in_a_browser() {
    let browser = find_browser().unwrap_or_else(|| panic!("none of {BROWSERS:?} is installed"));

    let results: Vec<roost_jepsen::run::RunResult> = serde_json::from_str(SUMMARY).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let page = dir.path().join("report.html");
    fs::write(&page, roost_jepsen::report::html(&results)).unwrap();

    let screenshot = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("report.png");
    // Make sure that a screenshot from an earlier run cannot pass for this one.
    let _ = fs::remove_file(&screenshot);
    let output = Command::new(browser)
        .args(["--headless", "--no-sandbox", "--disable-gpu", "--hide-scrollbars"])
        .arg(format!("--user-data-dir={}", dir.path().join("profile").display()))
        .arg("--window-size=1100,2400")
        .arg(format!("--screenshot={}", screenshot.display()))
        .arg(format!("file://{}", page.display()))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");

    let png = fs::read(&screenshot).unwrap();
    assert!(png.starts_with(b"\x89PNG"), "{} is not a PNG image", screenshot.display());
    // A screenshot of an empty page is about 10 KB. With the figures it is several times that.
    assert!(png.len() > 40_000, "only {} bytes: the page is empty", png.len());
    eprintln!("the picture is {}", screenshot.display());
}
