//! Tests which panics terminate the process. Each case runs in its own process: this test binary,
//! started again with a single test.

use std::process::Command;
use std::thread;

use roost::panics;

const CASE: &str = "ROOST_TEST_PANIC";

#[test]
fn child_that_panics() {
    let Ok(case) = std::env::var(CASE) else { return };
    panics::exit_on_panic();
    let runtime = tokio::runtime::Builder::new_multi_thread().build().unwrap();

    match case.as_str() {
        "thread" => {
            let storing = thread::Builder::new().name("sled-io-7".to_owned());
            let storing = storing.spawn(|| panic!("the pagecache\nis broken")).unwrap();
            drop(storing.join());
        }
        "task" => drop(runtime.block_on(runtime.spawn(async { panic!("its batcher is") }))),
        _ => {
            let serving = panics::for_one_client(async {
                // Yield first, as real request handlers do.
                tokio::task::yield_now().await;
                panic!("a request that nobody thought of")
            });
            assert!(runtime.block_on(runtime.spawn(serving)).is_err());
        }
    }

    println!("the process goes on");
}

#[test]
fn a_panic_exits_with_its_reason_unless_it_only_affects_one_client() {
    for (case, line) in [
        ("thread", Some("thread sled-io-7 panicked at tests/blackbox/panics.rs")),
        ("task", Some("its batcher is")),
        ("client", None),
    ] {
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--exact", "panics::child_that_panics", "--nocapture"]).env(CASE, case);
        let output = child.env_remove("RUST_BACKTRACE").output().unwrap();
        let [out, err] =
            [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());

        assert_eq!(out.contains("the process goes on"), line.is_none(), "{case}: {out}{err}");
        let last = err.lines().find(|line| line.starts_with("roost: the node cannot continue: "));
        match line {
            Some(line) => {
                assert!(last.is_some_and(|last| last.contains(line)), "{case}: {err}");
                assert_eq!(output.status.code(), Some(1), "{case}");
            }
            None => assert!(last.is_none() && output.status.success(), "{case}: {err}"),
        }
    }
}
