//! Tests `roost backup`: what it saves, and what it leaves behind when it fails.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use roost::backup::{Head, Restorer};
use roost::client::model::Create;
use roost::tree::Tree;
use serde_json::Value;

use crate::harness::{Cluster, ROOST, eventually, roost};

/// Configures the superuser with the credentials `super:test`.
const SUPER: &str = "[access]\nsuper_digest = \"super:D/InIHSb7yEEbrWz8b9l71RjZJU=\"\n";

fn read_backup(file: &Path) -> (Head, Tree) {
    let mut restorer = Restorer::default();
    restorer.feed(&fs::read(file).unwrap()).unwrap();
    restorer.into_state().unwrap()
}

/// Starts a fake node that responds to one request with the partial backup `prefix`, then closes
/// the connection. Returns its address.
fn broken_node(prefix: Vec<u8>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();

    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let head = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n";
        let request_len = stream.read(&mut [0; 4096]).unwrap();
        assert!(request_len > 0);
        write!(stream, "{head}{:x}\r\n", prefix.len()).unwrap();
        stream.write_all(&prefix).unwrap();
        stream.write_all(b"\r\n").unwrap();
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_name_that_looks_like_a_subcommand_gets_a_warning() {
    let cluster = Cluster::start_with(1..=1, |node, _| node.more = SUPER.to_owned()).await;
    for (name, has_warning) in [("list", true), ("./status", false), ("monday", false)] {
        let mut command = Command::new(ROOST);
        command.args(["backup", name]).env("ROOST_ENDPOINTS", cluster.endpoints());
        command.env("ROOST_AUTH", "super:test");
        let output = command.current_dir(cluster.dir.path()).output().unwrap();

        // Scripts that were written for earlier versions still get their backup.
        assert!(output.status.success() && cluster.dir.path().join(name).exists(), "{output:?}");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(stderr.contains("is not a subcommand"), has_warning, "{stderr}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg(target_os = "linux")]
async fn a_backup_is_complete_and_private_or_not_written_at_all() {
    let mut cluster = Cluster::start_with(1..=1, |node, _| node.more = SUPER.to_owned()).await;
    let client = cluster.client_from(0);
    let data = (0..100_000).map(|_| rand::random()).collect();
    client.create(&Create { path: "/a".into(), data, ..Create::default() }).await.unwrap();
    client.open_session(600_000).await.unwrap();
    let state = cluster.wait_for_agreement().await;

    let endpoint = cluster.endpoints();
    let dir = cluster.dir.path().join("backups");
    fs::create_dir(&dir).unwrap();
    let path_of = |name: &str| dir.join(name).display().to_string();
    let save =
        async |name: &str| roost(&endpoint, &["--auth=super:test", "backup", &path_of(name)]).await;

    let result = save("one").await;
    assert!(result.code == 0 && result.out.contains("1 session at zxid"), "{result:?}");
    let (head, tree) = read_backup(&dir.join("one"));
    assert_eq!((head.zxid, tree.digest().to_string()), (state.zxid, state.digest.clone()));
    assert_eq!(fs::metadata(path_of("one")).unwrap().permissions().mode() & 0o777, 0o600);

    let recorded = client.get("/roost/backup", Default::default()).await.unwrap();
    let recorded: Value = serde_json::from_slice(&recorded.payload.0.unwrap()).unwrap();
    assert_eq!((&recorded["zxid"], &recorded["plain"]), (&state.zxid.into(), &false.into()));

    // A backup may replace an older backup, but never any other file.
    client.set("/a", b"x".to_vec(), None).await.unwrap();
    let state = cluster.wait_for_agreement().await;
    assert_eq!(save("one").await.code, 0);
    assert_eq!(read_backup(&dir.join("one")).0.zxid, state.zxid);
    fs::write(path_of("letter"), "Dear Ann").unwrap();
    save("letter")
        .await
        .assert_one_line_error(1, &["refusing to overwrite", "letter: the file is not a backup"]);
    save("none/one").await.assert_one_line_error(1, &["none", "No such file or directory"]);

    // A failed backup leaves the old file unchanged.
    let rejected = roost(&endpoint, &["backup", &path_of("two")]).await;
    rejected.assert_one_line_error(1, &["no_auth", "--auth"]);
    let whole = fs::read(path_of("one")).unwrap();
    let broken = broken_node(whole[..whole.len() / 2].to_vec());
    let broken = roost(&broken, &["--auth=super:test", "backup", &path_of("one")]).await;
    broken.assert_one_line_error(1, &["aborted the backup", "nothing was written"]);

    // The same holds if the file cannot be written completely.
    client.set("/a", (0..100_000).map(|_| rand::random()).collect(), None).await.unwrap();
    let mut limited = Command::new("sh");
    let full = "trap '' XFSZ; ulimit -f 8; exec \"$0\" --auth=super:test backup \"$1\"";
    limited.args(["-c", full, ROOST, &path_of("one")]).env("ROOST_ENDPOINTS", &endpoint);
    let limited = tokio::task::spawn_blocking(move || limited.output().unwrap()).await.unwrap();
    let err = String::from_utf8(limited.stderr).unwrap();
    assert!(!limited.status.success() && err.contains("incomplete backup was removed"), "{err}");
    assert_eq!(fs::read(path_of("one")).unwrap(), whole);
    let mut names: Vec<_> =
        fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["letter", "one"]);

    let verified = roost("", &["--json", "backup", "verify", &path_of("one")]).await;
    let value: Value = serde_json::from_str(&verified.out).unwrap();
    assert_eq!((verified.code, &value["zxid"]), (0, &state.zxid.into()));
    fs::write(path_of("part"), &whole[..whole.len() / 2]).unwrap();
    for (name, texts) in [
        ("part", ["part", "incomplete"]),
        ("letter", ["letter", "not a roost backup"]),
        ("none", ["cannot read", "No such file"]),
    ] {
        let result = roost("", &["backup", "verify", &path_of(name)]).await;
        result.assert_one_line_error(1, &texts);
    }

    // An offline backup of a stopped node has the same state.
    let state = cluster.wait_for_agreement().await;
    let data_dir = cluster.nodes[0].data_dir().display().to_string();
    let offline = ["backup", "--offline", &data_dir, &path_of("stopped")];
    roost("", &offline).await.assert_one_line_error(1, &["in use by another process"]);
    cluster.nodes[0].stop().await;
    let result = roost("", &offline).await;
    assert!(result.code == 0 && result.out.contains("last log entry: term"), "{result:?}");
    let (head, tree) = read_backup(&dir.join("stopped"));
    assert_eq!((head.zxid, tree.digest().to_string()), (state.zxid, state.digest));

    // A backup can be written to stdout. Here that write fails.
    let mut piped = Command::new(ROOST);
    piped.args(["backup", "--offline", &data_dir, "-"]).stderr(Stdio::piped());
    piped.stdout(fs::OpenOptions::new().write(true).open("/dev/full").unwrap());
    let piped = tokio::task::spawn_blocking(move || piped.output().unwrap()).await.unwrap();
    let err = String::from_utf8(piped.stderr).unwrap();
    assert!(!piped.status.success() && err.contains("No space left on device"), "{err}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_offline_backup_after_quorum_loss_includes_uncommitted_entries() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    for index in (0..3).filter(|index| *index != leader) {
        cluster.nodes[index].kill9();
    }

    let client = cluster.nodes[leader].client();
    let last = Create { path: "/last".into(), ..Create::default() };
    // The timeout is long enough to append the entry, but there is no quorum to commit it.
    let short_lived = client.with_timeout(Duration::from_secs(1)).impatient();
    short_lived.create(&last).await.unwrap_err();
    eventually("an uncommitted entry", async || {
        let cluster = client.impatient().cluster().await.ok()?;
        (cluster.last_log > cluster.committed).then_some(())
    })
    .await;

    cluster.nodes[leader].kill9();
    let data_dir = cluster.nodes[leader].data_dir().display().to_string();
    let file = cluster.dir.path().join("rescued");
    let name = file.display().to_string();
    let result = roost("", &["backup", "--offline", &data_dir, &name]).await;
    assert!(result.code == 0 && result.out.contains("may not be committed"), "{result:?}");
    let (head, tree) = read_backup(&file);
    assert!(tree.get("/last").is_some() && head.log.unwrap().uncommitted > 0, "{head:?}");
    assert_eq!(head.voters.len(), 3);

    for node in &cluster.nodes {
        fs::remove_dir_all(node.data_dir()).unwrap();
    }
    for node in &mut cluster.nodes {
        node.spawn();
        node.wait_until_up().await;
    }
    let result = roost(&cluster.endpoints(), &["restore", &name]).await;
    assert_eq!(result.code, 0, "{result:?}");
    assert!(cluster.client_from(1).get("/last", Default::default()).await.is_ok());
}

/// Runs `age` with the file `input` on stdin, and returns its output.
async fn age(args: &[&str], input: &Path) -> Vec<u8> {
    let mut command = tokio::process::Command::new("age");
    let output = command.args(args).stdin(fs::File::open(input).unwrap()).output().await;
    let output = output.expect("age is installed");
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

/// The program that encrypts the backup which a test restores.
#[derive(PartialEq)]
enum EncryptedBy {
    Roost,
    Age,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_encrypted_backup_is_restored_only_with_its_key() {
    restore_encrypted_backup(EncryptedBy::Roost).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs age: scripts/install-test-tools.sh"]
async fn age_and_roost_decrypt_each_others_backups() {
    restore_encrypted_backup(EncryptedBy::Age).await;
}

async fn restore_encrypted_backup(encrypted_by: EncryptedBy) {
    let mut cluster = Cluster::start_with(1..=1, |node, _| node.more = SUPER.to_owned()).await;
    let client = cluster.client_from(0);
    // Enough data for more than one encrypted chunk.
    let data = (0..100_000).map(|_| rand::random()).collect();
    client.create(&Create { path: "/a".into(), data, ..Create::default() }).await.unwrap();
    let endpoint = cluster.endpoints();
    let dir = cluster.dir.path().join("backups");
    fs::create_dir(&dir).unwrap();
    let path_of = |name: &str| dir.join(name).display().to_string();

    let mut recipients = Vec::new();
    for name in ["key", "other"] {
        let created = roost("", &["backup", "key", &path_of(name)]).await;
        assert!(created.code == 0 && created.out.starts_with("age1"), "{created:?}");
        assert_eq!(fs::metadata(path_of(name)).unwrap().permissions().mode() & 0o777, 0o600);
        recipients.push(created.out.trim().to_owned());
    }
    let duplicate = roost("", &["backup", "key", &path_of("key")]).await;
    duplicate.assert_one_line_error(1, &["cannot create", "exists"]);
    fs::write(path_of("recipients"), format!("# for all\n{}\n", recipients[0])).unwrap();

    let save = async |to: &str| {
        let args = ["--auth=super:test", "backup", &path_of("one"), "--encrypt-to", to];
        let result = roost(&endpoint, &args).await;
        assert_eq!(result.code, 0, "{result:?}");
    };
    save(&recipients[0]).await;
    // The second backup replaces the first.
    save(&path_of("recipients")).await;

    let state = cluster.wait_for_agreement().await;
    let verify = async |key: &str| {
        roost("", &["--json", "backup", "verify", &path_of("one"), "--identity", &path_of(key)])
            .await
    };
    let verified = verify("key").await;
    let value: Value = serde_json::from_str(&verified.out).unwrap();
    assert_eq!((verified.code, &value["zxid"]), (0, &(state.zxid - 1).into()), "{verified:?}");
    verify("other").await.assert_one_line_error(1, &["encrypted for other keys"]);
    verify("recipients").await.assert_one_line_error(1, &["line 2", "which can only encrypt"]);
    let keyless = roost("", &["backup", "verify", &path_of("one")]).await;
    keyless.assert_one_line_error(1, &["is encrypted", "--identity"]);

    // `age` itself can decrypt the file, and roost can restore a file that `age` has encrypted.
    let mut file = path_of("one");
    if encrypted_by == EncryptedBy::Age {
        let plain = age(&["-d", "-i", &path_of("key")], Path::new(&file)).await;
        fs::write(path_of("plain"), plain).unwrap();
        read_backup(Path::new(&path_of("plain")));

        let encrypted = age(&["-r", &recipients[0]], Path::new(&path_of("plain"))).await;
        file = path_of("of-age");
        fs::write(&file, encrypted).unwrap();
        let args = ["--auth=super:test", "backup", &file, "--encrypt-to", &recipients[0]];
        let rejected = roost(&endpoint, &args).await;
        rejected.assert_one_line_error(1, &["refusing to overwrite", "of-age: ", "another tool"]);
    }

    cluster.nodes[0].stop().await;
    let data_dir = cluster.nodes[0].data_dir();
    let stopped = ["backup", "--offline", &data_dir.display().to_string(), &path_of("stopped")];
    let result = roost("", &[&stopped[..], &["--encrypt-to", &recipients[1]]].concat()).await;
    assert_eq!(result.code, 0, "{result:?}");
    let dumped = roost("", &["dump", &path_of("stopped"), "--identity", &path_of("other")]).await;
    assert!(dumped.code == 0 && dumped.out.contains("/roost/backup"), "{dumped:?}");

    fs::remove_dir_all(data_dir).unwrap();
    cluster.nodes[0].spawn();
    cluster.nodes[0].wait_until_up().await;
    let rejected = roost(&endpoint, &["restore", &file]).await;
    rejected.assert_one_line_error(1, &["is encrypted", "nothing was restored"]);
    let result = roost(&endpoint, &["restore", &file, "--identity", &path_of("key")]).await;
    assert_eq!(result.code, 0, "{result:?}");
    assert!(client.get("/a", Default::default()).await.is_ok());
    let record = client.get("/roost/backup", Default::default()).await;
    assert!(record.unwrap_err().is("no_node"), "the new cluster has no backup yet");
}
