//! Where an event has its ID, and which IDs a client can resume with.

use futures::StreamExt;

use super::TestApi;

const SERVICES: &str = r#"{"services":[{"name":"web"}]}"#;
const INSTANCE: &str = r#"{"host":"h","port":1}"#;
const ACCEPT: (&str, &str) = ("accept", "text/event-stream");
const KEEP_ALIVE: (&str, &str) = ("roost-keep-alive-ms", "1500");

/// Reads a stream as blocks of lines, without its comments and its `retry` field.
pub(super) struct RawEvents {
    stream: axum::body::BodyDataStream,
    buffer: String,
}

/// The names and values of an event's fields, in their order.
pub(super) struct RawEvent(Vec<(String, String)>);

impl RawEvents {
    pub(super) async fn open(
        api: &TestApi,
        request: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> RawEvents {
        let response = api.send_streaming(request, headers, body.to_owned()).await;
        assert_eq!(response.status(), 200, "{request}");
        RawEvents { stream: response.into_body().into_data_stream(), buffer: String::new() }
    }

    pub(super) async fn next(&mut self) -> RawEvent {
        loop {
            let Some((text, rest)) = self.buffer.split_once("\n\n") else {
                let chunk = self.stream.next().await.expect("the stream continues").unwrap();
                self.buffer.push_str(std::str::from_utf8(&chunk).unwrap());
                continue;
            };

            let fields = text.lines().filter_map(|line| line.split_once(": "));
            let fields = fields.filter(|(name, _)| *name != "retry");
            let fields = Vec::from_iter(fields.map(|(name, value)| (name.into(), value.into())));
            self.buffer = rest.to_owned();
            if !fields.is_empty() {
                return RawEvent(fields);
            }
        }
    }

    /// Checks the name of the next event, and returns its ID.
    pub(super) async fn expect(&mut self, name: &str) -> String {
        let event = self.next().await;
        assert_eq!(event.field("event"), name);
        assert!(!event.field("data").is_empty(), "{name} has no data");
        event.field("id").to_owned()
    }
}

impl RawEvent {
    pub(super) fn field(&self, name: &str) -> &str {
        self.0.iter().find(|(own, _)| own == name).map_or("", |(_, value)| value)
    }

    fn last_field(&self) -> &str {
        &self.0[self.0.len() - 1].0
    }
}

async fn register(api: &TestApi, id: usize) {
    let uri = format!("/v1/znodes/services/web/providers/{id}?parents=true");
    assert_eq!(api.post(&uri, INSTANCE).await.status, 201);
}

#[tokio::test]
async fn every_stream_sends_the_id_after_the_data() {
    let api = TestApi::new().await;
    register(&api, 0).await;

    for (id, (request, body)) in (1..).zip([
        ("GET /v1/watch?watch=subtree:/services", ""),
        ("GET /v1/children/services/web/providers?watch=true", ""),
        ("GET /v1/services/web/subscribe", ""),
        ("GET /v1/services/web?watch=true", ""),
        ("GET /v1/version/watch", ""),
        ("POST /v1/watch", SERVICES),
    ]) {
        let mut events = RawEvents::open(&api, request, &[], body).await;
        assert_eq!(events.next().await.last_field(), "id", "{request}");
        register(&api, id).await;
        assert_eq!(events.next().await.last_field(), "id", "{request}");
    }
}

#[tokio::test]
async fn only_the_released_libraries_get_the_id_first() {
    let api = TestApi::new().await;
    let cases: [(&[(&str, &str)], &str); 9] = [
        // The libraries before version 0.8.0, later ones, and those under Bun.
        (&[ACCEPT], "data"),
        (&[ACCEPT, KEEP_ALIVE], "data"),
        (&[ACCEPT, KEEP_ALIVE, ("user-agent", "Bun/1.3")], "data"),
        // The same behind Squid, and behind other proxies that add headers.
        (&[ACCEPT, KEEP_ALIVE, ("cache-control", "max-age=259200")], "data"),
        (&[ACCEPT, KEEP_ALIVE, ("cache-control", "no-cache")], "data"),
        (&[ACCEPT, KEEP_ALIVE, ("accept-language", "en")], "data"),
        // Version 2 of `eventsource`, `fetch-event-source`, and any other library.
        (&[ACCEPT, ("cache-control", "no-cache")], "id"),
        (&[ACCEPT, KEEP_ALIVE, ("user-agent", "node"), ("accept-language", "*")], "id"),
        (&[ACCEPT, ("user-agent", "okhttp")], "id"),
    ];

    for (headers, last_field) in cases {
        for (request, body) in [("GET /v1/watch?watch=data:/", ""), ("POST /v1/watch", SERVICES)] {
            let event = RawEvents::open(&api, request, headers, body).await.next().await;
            assert_eq!(event.last_field(), last_field, "{request} {headers:?}");
            assert_eq!(event.field("id"), api.node.local().zxid().to_string());
        }
    }
}

/// Returns the bookmark of the current state, and the same zxid as one of another cluster.
async fn bookmarks(api: &TestApi) -> [String; 2] {
    let request = "GET /v1/znodes/?watch=true&bookmarks=true";
    let own = RawEvents::open(api, request, &[], "").await.expect("snapshot").await;

    let (zxid, _) = own.split_once('.').unwrap();
    let foreign = format!("{zxid}.{:036}", 1);
    [own, foreign]
}

#[tokio::test]
async fn a_bookmark_resumes_a_subscription_only_in_its_own_cluster() {
    let api = TestApi::new().await;
    register(&api, 0).await;
    let [own, foreign] = bookmarks(&api).await;
    register(&api, 1).await;

    for (id, is_own) in [(own, true), (foreign, false)] {
        let header = [("last-event-id", id.as_str())];
        let watch = "watch=children:/services/web/providers";
        let since = format!(r#"{{"services":[{{"name":"web","since":"{id}"}}]}}"#);

        for (request, headers, body, name) in [
            (format!("GET /v1/watch?{watch}"), &header[..], "", "change"),
            (format!("GET /v1/watch?{watch}&since={id}"), &[], "", "change"),
            (format!("GET /v1/watch?{watch}&lastEventId={id}"), &[], "", "change"),
            (format!("GET /v1/services/web/subscribe?since={id}"), &[], "", "change"),
            ("POST /v1/watch".to_owned(), &header, SERVICES, "delta"),
            ("POST /v1/watch".to_owned(), &[], since.as_str(), "delta"),
        ] {
            let mut events = RawEvents::open(&api, &request, headers, body).await;
            if !is_own {
                events.expect("reset").await;
            }
            let last = events.expect(if is_own { name } else { "snapshot" }).await;
            assert_eq!(last, api.node.local().zxid().to_string(), "{request}");
        }

        let poll = api.get(&format!("/v1/poll?{watch}&since={id}")).await.json();
        assert_eq!(poll["reset"], !is_own);
        let delta = api.get(&format!("/v1/services/web?since={id}")).await.json();
        assert_eq!(delta["full"], !is_own);
    }
}

#[tokio::test]
async fn a_read_accepts_any_bookmark_as_its_min_zxid() {
    let api = TestApi::new().await;
    register(&api, 0).await;
    let [own, _] = bookmarks(&api).await;

    for id in [own, format!("1000000.{:036}", 1), "00".to_owned()] {
        for query in ["consistency=sequential", "watch=true"] {
            let request = format!("GET /v1/services/web?{query}&min_zxid={id}");
            assert_eq!(api.send_streaming(&request, &[], "").await.status(), 200, "{request}");
        }
    }
}
