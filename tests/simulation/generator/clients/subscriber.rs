//! A client that mirrors the registers from a stream of events, and resumes it on any node.

use serde_json::Value;

use super::http::{Request, data_and_version};
use super::{Client, REGISTERS};
use crate::generator::checkers::Mirror;

/// How long the client waits for the next event or keep-alive, as roost's libraries do.
const SILENCE_MS: u64 = 4_000;

struct Subscriber {
    client: Client,
    mirror: Mirror,
    /// The ID of the last event that had one.
    position: Option<String>,
}

pub(super) async fn follow(client: Client) {
    client.checkers().subscribers.insert(client.name.clone(), Mirror::new());
    let mut subscriber = Subscriber { client, mirror: Mirror::new(), position: None };
    loop {
        subscriber.read_stream().await;
        subscriber.client.back_off().await;
    }
}

impl Subscriber {
    async fn read_stream(&mut self) -> Option<()> {
        let handle = self.client.handle.clone();
        let request = Request::new("GET /v1/watch?watch=subtree:/k", "");
        let mut request = request.header("Roost-Keep-Alive-Ms", 1_500);
        if let Some(id) = &self.position {
            request = request.header("Last-Event-ID", id);
        }

        let mut connection = self.client.http_connection();
        self.client.log(&format!("subscribes from {:?}", self.position));
        connection.send(&request).await?;
        handle
            .timeout(SILENCE_MS, connection.receive())
            .await?
            .filter(|response| response.is_ok())?;
        self.client.failures = 0;

        let mut text = String::new();
        while !(self.client.manners.roams && self.client.chance(5)) {
            text += &handle.timeout(SILENCE_MS, connection.chunk()).await??;
            while let Some((event, rest)) = text.split_once("\n\n") {
                self.apply(event);
                text = rest.to_owned();
            }
        }
        Some(())
    }

    fn apply(&mut self, event: &str) {
        let field = |name| event.lines().find_map(|line| line.strip_prefix(name));
        let (Some(kind), Some(data)) = (field("event: "), field("data: ")) else { return };
        let data: Value = serde_json::from_str(data).expect("the data of an event is JSON");
        let zxid = data["zxid"].as_u64().unwrap_or(0);
        self.client.log(&format!("gets the event {kind} at zxid {zxid}"));

        match kind {
            "snapshot" => {
                self.mirror.clear();
                for znode in data["watches"][0]["znodes"].as_array().into_iter().flatten() {
                    self.update(znode);
                }
            }
            "change" => {
                let last = self.client.last_zxid;
                self.client.expect(zxid > last, || format!("a change at {zxid} follows {last}"));
                for change in data["changes"].as_array().into_iter().flatten() {
                    self.update(change);
                }
            }
            "progress" => {}
            "reset" => return self.client.checkers().count("reset of a stream"),
            _ => return,
        }

        self.position = field("id: ").map(str::to_owned).or(self.position.take());
        self.client.last_zxid = zxid;

        // The mirror now has to agree with the committed changes, like a read at this zxid.
        let seen = REGISTERS.map(|path| (path.to_owned(), self.mirror.get(path).cloned()));
        let mut checkers = self.client.checkers();
        checkers.history.record_read(zxid, seen.into());
        checkers.subscribers.insert(self.client.name.clone(), self.mirror.clone());
    }

    /// Applies a znode of a snapshot, or a change, which must follow from the previous state.
    fn update(&mut self, znode: &Value) {
        let path = znode["path"].as_str().expect("a znode has a path");
        let before = self.mirror.remove(path).map(|(_, version)| version);
        let after = data_and_version(znode).filter(|_| znode["kind"] != "deleted");

        let follows = match (&after, znode["kind"] == "changed") {
            (Some((_, version)), true) => before == Some(version - 1),
            (Some(_), false) => before.is_none(),
            (None, _) => before.is_some(),
        };
        self.client
            .expect(follows, || format!("a stream has a gap between {before:?} and {znode}"));
        self.mirror.extend(after.map(|after| (path.to_owned(), after)));
    }
}
