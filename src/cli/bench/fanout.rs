use std::sync::Arc;
use std::time::Duration;

use indicatif::ProgressBar;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use roost_client::client::model::WatchEvent;
use roost_client::client::{Watch, WatchFilter, WatchKind};
use roost_net::threads::boxed;

use super::args::FanoutArgs;
use super::report::{Report, Tally, cpu_time};
use super::workspace::Workspace;
use crate::cli::output::{CliError, local};

/// The timeout for one change to reach all subscribers.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for all watchers to subscribe.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(120);

/// The state shared between the subscribers and the writer.
#[derive(Debug)]
struct Fanout {
    start: Instant,
    /// The number (from 1) and send time of the current change. Only one change is in flight at a
    /// time, so any event that a subscriber receives belongs to it.
    current: Mutex<(u32, Instant)>,
    /// Gains a permit for each subscriber that has received its first snapshot.
    subscribed: Semaphore,
    /// Gains a permit for each delivery of the current change.
    delivered: Semaphore,
    tally: Mutex<Tally>,
}

/// Subscribes all watchers to one path and then changes it repeatedly. Each change is only made
/// once every watcher has received the previous one.
pub(super) async fn run(
    args: &FanoutArgs,
    workspace: &Workspace,
    bar: impl Fn(u64) -> ProgressBar,
) -> Result<Report, CliError> {
    let data = vec![b'x'; args.size as usize];
    workspace.fill(1, &data, &|_| ()).await?;
    let fanout = Arc::new(Fanout {
        start: Instant::now(),
        current: Mutex::new((0, Instant::now())),
        subscribed: Semaphore::new(0),
        delivered: Semaphore::new(0),
        tally: Mutex::default(),
    });

    let filter = [WatchFilter { kind: WatchKind::ChildrenData, path: workspace.path.clone() }];
    let mut subscribers = JoinSet::new();
    for index in 0..args.watchers as usize {
        let watch = workspace.client_at(index)?.watch(&filter, None);
        subscribers.spawn(boxed(subscribe(fanout.clone(), watch)));
    }

    let subscribing = fanout.subscribed.acquire_many(args.watchers);
    match timeout(SUBSCRIBE_TIMEOUT, subscribing).await {
        Ok(Ok(permits)) => permits.forget(),
        _ => {
            let errors = format!("{:?}", fanout.tally.lock().errors());
            return Err(local(format!("not all watchers could subscribe: {errors}")));
        }
    }

    let started = Instant::now();
    let cpu_before = cpu_time();
    let bar = bar(u64::from(args.changes));
    let to_all = make_changes(&fanout, args, workspace, &data, &bar).await?;
    bar.finish_and_clear();
    let elapsed = started.elapsed();
    let cpu = cpu_time().saturating_sub(cpu_before);
    subscribers.shutdown().await;

    let to_each = fanout.tally.lock().clone();
    let mut report = Report::new("fanout", to_each.count(), elapsed, cpu);
    report.add("delivery to each", &to_each);
    report.add("delivery to all", &to_all);
    Ok(report)
}

/// Makes the changes, and returns how long each one took to reach the last subscriber.
async fn make_changes(
    fanout: &Fanout,
    args: &FanoutArgs,
    workspace: &Workspace,
    data: &[u8],
    bar: &ProgressBar,
) -> Result<Tally, CliError> {
    let mut tally = Tally::default();
    let key = workspace.key(0);
    for number in 1..=args.changes {
        let sent = Instant::now();
        *fanout.current.lock() = (number, sent);
        workspace.client.set(&key, data.to_vec(), None).await?;

        match timeout(DELIVERY_TIMEOUT, fanout.delivered.acquire_many(args.watchers)).await {
            Ok(Ok(permits)) => permits.forget(),
            _ => {
                let missing = args.watchers as usize - fanout.delivered.available_permits();
                let secs = DELIVERY_TIMEOUT.as_secs();
                let message =
                    format!("{missing} watchers did not receive a change within {secs} s");
                return Err(local(message));
            }
        }

        tally.record_success(sent.elapsed(), fanout.start.elapsed());
        bar.inc(1);
    }
    Ok(tally)
}

async fn subscribe(fanout: Arc<Fanout>, mut watch: Watch) {
    // The last change that this subscriber has seen, or `None` before its first snapshot.
    let mut last_seen = None;
    loop {
        match watch.next().await {
            Ok(WatchEvent::Snapshot(_)) if last_seen.is_none() => {
                last_seen = Some(0);
                fanout.subscribed.add_permits(1);
            }
            // A later snapshot delivers a change that the stream skipped.
            Ok(WatchEvent::Snapshot(_) | WatchEvent::Change(_)) => {
                let (current, sent) = *fanout.current.lock();
                if last_seen.replace(current) != Some(current) {
                    fanout.tally.lock().record_success(sent.elapsed(), fanout.start.elapsed());
                    fanout.delivered.add_permits(1);
                }
            }
            Ok(WatchEvent::Reset(_)) => fanout.tally.lock().record_failure("reset"),
            Ok(WatchEvent::Progress { .. }) => {}
            Err(error) => fanout.tally.lock().record_failure(error.code()),
        }
    }
}
