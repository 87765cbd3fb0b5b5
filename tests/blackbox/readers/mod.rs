//! Concurrent readers all reach the last state while writes continue, in every protocol.
//!
//! A node serves large responses differently from small ones: it caches them, builds them on other
//! threads, and makes their readers take turns. Each way to read is therefore tested at each size.

mod clients;
mod fixture;

use std::cell::Cell;
use std::time::Duration;

use futures::future::join_all;
use roost_net::testing::sample_or_full;
use tokio::time::sleep;

use clients::{EtcdWatches, Method, Reader};
use fixture::{Fixture, Size, Subject};

use Method::*;
use Subject::*;

const READERS: usize = 10;

/// Below every threshold.
const SMALL: Size = Size { entries: 3, padding_bytes: 0 };
/// Above `CACHED_ENTRIES_MIN`, and the sizes at which responses are counted and sent in chunks.
const CACHED: Size = Size { entries: 60, padding_bytes: 0 };
/// Above `SMALL_MAX` and `DNS_ANSWERS_MAX`.
const LARGE: Size = Size { entries: 510, padding_bytes: 0 };
/// Long work only because of its bytes, which exceed `SMALL_READ_BYTES_MAX`.
const WIDE: Size = Size { entries: 100, padding_bytes: 12_000 };
/// Above `PAGE_BYTES_MAX` and etcd's `EXPENSIVE_READ_KEYS`.
const HUGE: Size = Size { entries: 1_100, padding_bytes: 4_000 };
/// Above `PAGE_CHILDREN_MAX` and ZooKeeper's `QUICK_READ_NAMES_MAX`.
const MANY_NAMES: Size = Size { entries: 10_100, padding_bytes: 0 };

/// Every way to read a list or to subscribe to it, and the data that it reads.
const READS: &[(Subject, Method)] = &[
    (Service, Get("http", "/v1/services/web")),
    (Service, Since("/v1/services/web?")),
    (Service, Since("/v1/poll?watch=children_data:/services/web/providers&wait_ms=60000&")),
    (Service, Events("/v1/services/web?watch=true")),
    (Service, Events("/v1/watch?watch=children_data:/services/web/providers")),
    (Service, Events("/v1/children/services/web/providers?watch=true&values=true")),
    (Service, WatchServices),
    (ServiceInBatches, WatchServices),
    (Service, Children { values: true }),
    (Service, ZooKeeperChildren { watch: false }),
    (Service, ZooKeeperChildren { watch: true }),
    (Service, EtcdRange("roost/web")),
    (Service, EtcdWatch("roost/web")),
    (EtcdKeys, EtcdRange("keys")),
    (EtcdKeys, EtcdWatch("keys")),
    (Service, Get("consul", "/v1/health/service/web")),
    (Service, ConsulBlocking("/v1/health/service/web?")),
    (ConsulKeys, Get("consul", "/v1/kv/keys?recurse")),
    (ConsulKeys, ConsulBlocking("/v1/kv/keys?recurse&")),
    (Service, Get("eureka", "/eureka/apps")),
    (Service, Get("eureka", "/eureka/apps/delta")),
    (Service, Get("nacos", "/nacos/v1/ns/instance/list?serviceName=web")),
    (Service, NacosSubscription),
    (NacosConfig, NacosListener),
    (Service, Dns),
    (Service, XdsPoll),
    (Service, XdsStream { is_incremental: false }),
    (Service, XdsStream { is_incremental: true }),
];

/// Checks that all readers keep up with the writes to `subject`, and then reach its last version.
async fn check_readers(fixture: &Fixture, subject: Subject, method: Method, rounds: usize) {
    fixture.prepare(subject).await;
    let mut readers = join_all((0..READERS).map(|_| Reader::open(fixture, method))).await;
    let is_done = Cell::new(false);

    // Each reader writes before it reads, so that they all ask for different states.
    let reading = async {
        let following = readers.iter_mut().map(|reader| async move {
            for _ in 0..rounds {
                reader.reach(fixture.write(subject).await).await;
            }
        });
        join_all(following).await;
        is_done.set(true);
    };

    // These writes only stop after that, so no reader can depend on a quiet moment.
    let writing = async {
        loop {
            sleep(Duration::from_millis(100)).await;
            let is_last = is_done.get();
            let version = fixture.write(subject.without_batches()).await;
            if is_last {
                return version;
            }
        }
    };

    let ((), last) = tokio::join!(reading, writing);
    join_all(readers.iter_mut().map(|reader| reader.reach(last))).await;
}

async fn check_reads(size: Size, reads: &[(Subject, Method)]) {
    let fixture = Fixture::start(size).await;
    for &(subject, method) in reads {
        check_readers(&fixture, subject, method, 1).await;
        println!("passed: {size:?}, {subject:?}, {method:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_readers_reach_the_last_state_in_every_protocol() {
    check_reads(SMALL, READS).await;
    check_reads(LARGE, sample_or_full(&READS[..4], READS)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: reads lists of several megabytes, and of over 10,000 instances"]
async fn concurrent_readers_reach_the_last_state_at_every_other_size() {
    for size in [CACHED, WIDE, HUGE] {
        check_reads(size, READS).await;
    }

    let fixture = Fixture::start(MANY_NAMES).await;
    for method in [Children { values: false }, ZooKeeperChildren { watch: true }] {
        check_readers(&fixture, Service, method, 2).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_etcd_stream_can_add_a_watch_while_another_of_its_watches_reads_a_service() {
    let fixture = Fixture::start(LARGE).await;
    let open = |_| EtcdWatches::open(&fixture, "roost/web");
    let mut streams = join_all((0..READERS).map(open)).await;

    for _ in 0..sample_or_full(2, 10) {
        // After a quiet time, the watches read a change at once, and queue for the same index.
        sleep(Duration::from_millis(150)).await;
        let version = fixture.write(ServiceInBatches).await;

        // Spread the requests, so that some arrive while their stream is in that queue.
        for (watches, _) in &streams {
            watches.add("roost/other");
            sleep(Duration::from_millis(1)).await;
        }
        join_all(streams.iter_mut().map(|(_, reader)| reader.reach(version))).await;
    }
}
