//! Checks that Porcupine and the suite's own search agree, also on histories that are wrong.

use std::path::{Path, PathBuf};
use std::process::Command;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use roost_jepsen::check::{Verdict, wgl};
use roost_jepsen::history::kv::{KvCall, KvOp, KvResponse, Rejection, Seen};
use roost_jepsen::history::{Outcome, load, save};
use roost_jepsen::judge::{LINEARIZABLE, PORCUPINE_AGREES};
use roost_jepsen::run::RunResult;
use roost_jepsen::{porcupine, report};

const SUITE: &str = env!("CARGO_BIN_EXE_roost-jepsen");

fn program() -> PathBuf {
    Path::new(SUITE).parent().unwrap().with_file_name(porcupine::PROGRAM)
}

fn seen(value: u64) -> Option<Seen> {
    (value > 0).then_some(Seen { value, version: 0, czxid: 0, mzxid: 0 })
}

/// Returns an operation with an arbitrary response, which may be impossible.
fn random_op(random: &mut StdRng, process: u32) -> KvOp {
    let key = "/a".to_owned();
    let (old, value) = (random.random_range(0..3), random.random_range(1..3));
    let cas = KvCall::Cas { key: key.clone(), version: 0, from: old.max(1), to: value };
    let done = KvResponse::Done { zxid: 0, version: None };
    let read = KvResponse::Read { zxid: 0, seen: seen(old) };

    let (call, response) = match random.random_range(0..14) {
        0 => (KvCall::Read { key }, read),
        1 => (KvCall::ReadStale { key }, read),
        2 => {
            let response = KvResponse::ReadAll { zxid: 0, seen: vec![None, seen(old)] };
            (KvCall::ReadAll { keys: vec!["/b".into(), key] }, response)
        }
        3 => (KvCall::Set { key, value }, done),
        4 => (KvCall::SetAll { writes: vec![(key, value)] }, done),
        5 => (KvCall::Delete { key }, done),
        6 => (cas, done),
        7 => (cas, KvResponse::Refused(Rejection::BadVersion)),
        8 => (KvCall::Set { key, value }, KvResponse::Refused(Rejection::NoNode)),
        9 => (KvCall::Create { key, value }, KvResponse::Refused(Rejection::NodeExists)),
        _ => (KvCall::Create { key, value }, done),
    };
    let outcome = match random.random_range(0..8) {
        0 => Outcome::Failed("refused".into()),
        1 | 2 => Outcome::Unknown("timed out".into()),
        _ => Outcome::Ok(response),
    };

    let start_us = random.random_range(0..10);
    KvOp { process, node: 1, start_us, end_us: start_us + random.random_range(0..8), call, outcome }
}

#[tokio::test]
#[ignore = "needs Porcupine: scripts/install-porcupine.sh"]
async fn both_checkers_agree_on_random_histories() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("history.jsonl");
    let mut random = StdRng::seed_from_u64(1);
    let mut verdicts = [0, 0];

    for _ in 0..500 {
        let history: Vec<KvOp> = (0..5).map(|process| random_op(&mut random, process)).collect();
        save(&file, &history).unwrap();

        let theirs = porcupine::check(&program(), &file).await.unwrap();
        assert_eq!(theirs.is_violated(), wgl::check(&history).is_violated(), "{history:#?}");
        verdicts[usize::from(theirs.is_ok())] += 1;
    }
    assert!(verdicts.iter().all(|count| *count > 100), "both kinds must occur: {verdicts:?}");
}

/// Adds a read that misses the first acknowledged creation of a znode that is never deleted.
fn add_stale_read(history: &mut Vec<KvOp>) {
    let stale = history.iter().find_map(|op| {
        let (KvCall::Create { key, .. }, KvResponse::Done { .. }) = (&op.call, op.response()?)
        else {
            return None;
        };

        let is_kept = history.iter().all(|it| it.call != KvCall::Delete { key: key.clone() });
        is_kept.then(|| KvOp {
            start_us: op.end_us + 1,
            end_us: op.end_us + 2,
            call: KvCall::Read { key: key.clone() },
            outcome: Outcome::Ok(KvResponse::Read { zxid: 0, seen: None }),
            ..op.clone()
        })
    });
    history.push(stale.expect("the run has created a znode"));
}

#[tokio::test]
#[ignore = "needs Porcupine: scripts/install-porcupine.sh"]
async fn a_stale_read_in_a_real_history_is_found_by_both_and_visualized() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(SUITE);
    command.args(["run", "--target=roost-strict", "--workload=register", "--scenario=no-faults"]);
    let output = command.args(["--duration=5s", "--out"]).arg(dir.path()).output().unwrap();

    let summary = std::fs::read_to_string(dir.path().join("summary.json"));
    let summary = summary.unwrap_or_else(|err| panic!("{err}: {output:?}"));
    let [mut result]: [RunResult; 1] = serde_json::from_str(&summary).unwrap();
    assert_eq!((&result.verdicts[PORCUPINE_AGREES], &result.visualization), (&Verdict::Ok, &None));

    let file = dir.path().join("roost-strict-register.jsonl");
    let mut history = load(&file).unwrap();
    add_stale_read(&mut history);
    save(&file, &history).unwrap();

    // If the suite's own search had missed the read, Porcupine would fail the run.
    porcupine::cross_check(&program(), &file, &mut result).await.unwrap();
    assert!(result.verdicts[PORCUPINE_AGREES].is_violated() && !result.is_success());

    result.verdicts.insert(LINEARIZABLE.into(), wgl::check(&history));
    porcupine::cross_check(&program(), &file, &mut result).await.unwrap();
    assert_eq!(result.verdicts[PORCUPINE_AGREES], Verdict::Ok);

    let page = "roost-strict-register.porcupine.html";
    assert!(dir.path().join(page).is_file());
    assert!(report::html(&[result]).contains(&format!("href=\"{page}\"")));
}
