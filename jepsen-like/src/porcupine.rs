//! Gets a second opinion on linearizability from Porcupine, the checker of etcd's robustness tests.
//!
//! The Go program in this crate's `porcupine` directory reads the saved history, and has its own
//! model of a register. It shares no code with [`check::wgl`](crate::check::wgl).

use std::path::{Path, PathBuf};

use tokio::process::Command;

use crate::check::Verdict;
use crate::judge::{LINEARIZABLE, PORCUPINE_AGREES};
use crate::run::RunResult;

/// The name of the program in Cargo's target directory.
pub const PROGRAM: &str = "porcupine";

fn visualization_path(history: &Path) -> PathBuf {
    history.with_extension("porcupine.html")
}

/// Has `program` check the file `history`, and write its visualization next to that file.
pub async fn check(program: &Path, history: &Path) -> Result<Verdict, String> {
    let mut command = Command::new(program);
    command.arg(history).arg(visualization_path(history)).kill_on_drop(true);
    let output = command.output().await.map_err(|err| format!("{}: {err}", program.display()))?;

    match output.stdout.trim_ascii() {
        b"Ok" => Ok(Verdict::Ok),
        b"Illegal" => Ok(Verdict::from_violations(vec!["not linearizable".into()])),
        b"Unknown" => Ok(Verdict::Unknown("Porcupine ran out of time".into())),
        _ => Err(format!("Porcupine failed: {}", String::from_utf8_lossy(&output.stderr))),
    }
}

/// Adds to `result` whether Porcupine agrees with the suite's own verdict on `history`. Keeps the
/// visualization if any checker has found a violation.
pub async fn cross_check(
    program: &Path,
    history: &Path,
    result: &mut RunResult,
) -> Result<(), String> {
    let theirs = check(program, history).await?;
    let agreement = compare(&result.verdicts[LINEARIZABLE], &theirs);

    // Porcupine has a time limit, so a slow machine must not fail the run.
    if matches!(agreement, Verdict::Unknown(_)) {
        result.unpromised.insert(PORCUPINE_AGREES.into());
    }
    result.verdicts.insert(PORCUPINE_AGREES.into(), agreement);

    let page = visualization_path(history);
    if result.verdicts.values().chain([&theirs]).any(Verdict::is_violated) {
        result.visualization = page.file_name().map(|name| name.to_string_lossy().into_owned());
        return Ok(());
    }
    std::fs::remove_file(&page).map_err(|err| format!("{}: {err}", page.display()))
}

fn compare(ours: &Verdict, theirs: &Verdict) -> Verdict {
    let only = |who: &str| Verdict::from_violations(vec![format!("only {who} found a violation")]);
    match (ours, theirs) {
        (Verdict::Ok, Verdict::Ok) | (Verdict::Violated(_), Verdict::Violated(_)) => Verdict::Ok,
        (Verdict::Ok, Verdict::Violated(_)) => only("Porcupine"),
        (Verdict::Violated(_), Verdict::Ok) => only("the suite's own search"),
        (_, unknown @ Verdict::Unknown(_)) | (unknown @ Verdict::Unknown(_), _) => unknown.clone(),
    }
}
