//! A ZooKeeper consumer that also reads each instance's data, as Apache Curator 5 does.
//!
//! It has a persistent recursive watch on each service, and reads every znode that appears. Such a
//! watch misses the changes during a disconnection, so each new connection reads everything again.

use std::collections::VecDeque;
use std::convert::Infallible;

use roost_client::zk_client::Message;
use roost_core::jute::{AddWatch, EventType, PathWatch, ReadOp, Request, Response, xids};
use roost_core::types::Code;

use super::client::DeployClient;
use super::lists::ConsumerLists;
use super::progress::ClientActivity;
use super::zookeeper::{JavaSession, error_code, service_path};

/// The mode of a watch that covers a znode and its descendants, and stays after it has fired.
const PERSISTENT_RECURSIVE: i32 = 1;

/// A request whose reply has not arrived yet.
enum AwaitedReply {
    Watch,
    /// The names for the list with this index.
    Names(usize),
    Data,
}

/// Runs a consumer forever.
pub(super) async fn consume(client: DeployClient, mut lists: ConsumerLists) {
    let mut session = JavaSession::new(&client);
    loop {
        let Err(code) = cache_services(&mut session, &mut lists).await;
        lists.report_disconnect();
        session.fail_over(ClientActivity::Subscription, &code).await;
    }
}

fn read_instance(path: String) -> Request {
    Request::Read(ReadOp::GetData(PathWatch { path, watch: false }))
}

/// Connects, and updates `lists` until the connection fails.
async fn cache_services(
    session: &mut JavaSession<'_>,
    lists: &mut ConsumerLists,
) -> Result<Infallible, String> {
    session.connect().await?;
    if lists.subscribed.is_cancelled() {
        session.client.progress().record_reset();
    }

    // Replies arrive in order. The plan bounds this queue, because each instance causes one read.
    let mut awaited = VecDeque::new();
    for (index, list) in lists.all.iter().enumerate() {
        let path = service_path(list.service);
        let watch = AddWatch { path: path.clone(), mode: PERSISTENT_RECURSIVE };
        session.push(&Request::AddWatch(watch))?;
        session.push(&Request::Read(ReadOp::GetChildren(PathWatch { path, watch: false })))?;
        awaited.extend([AwaitedReply::Watch, AwaitedReply::Names(index)]);
    }

    loop {
        match session.next().await? {
            Message::Event { event, .. } => {
                let Some((parent, name)) = event.path.rsplit_once('/') else { continue };
                let Some(index) = lists.index_of(parent.as_bytes()) else { continue };
                if event.event == EventType::NodeDeleted {
                    lists.all[index].remove(name.as_bytes());
                } else {
                    lists.all[index].insert(name.as_bytes());
                    session.push(&read_instance(event.path))?;
                    awaited.push_back(AwaitedReply::Data);
                }
            }
            Message::Reply { xid: xids::PING, .. } => {}
            Message::Reply { result, .. } => match (awaited.pop_front(), result) {
                (Some(AwaitedReply::Names(index)), Ok(Response::Names(names))) => {
                    let parent = service_path(lists.all[index].service);
                    for name in &names {
                        session.push(&read_instance(format!("{parent}/{name}")))?;
                        awaited.push_back(AwaitedReply::Data);
                    }
                    lists.all[index].replace(names.iter().map(String::as_bytes));
                }
                // The watch has already reported that this instance is gone.
                (Some(AwaitedReply::Data), Err(code)) if code == Code::NoNode.number() => {}
                (_, Err(code)) => return Err(error_code(code)),
                (_, Ok(_)) => {}
            },
        }

        if awaited.is_empty() {
            lists.report();
        } else {
            lists.report_missing_data();
        }
    }
}
