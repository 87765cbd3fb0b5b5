//! Writes through the Rust SDK for the chaos suite. `python/chaos/writers.py` describes its input
//! and output.

use std::collections::HashMap;
use std::time::Duration;

use roost::client::model::Create;
use roost::client::{Client, Error};
use roost::sdk::Registry;
use serde::Deserialize;

#[derive(Deserialize)]
struct Command {
    writer: String,
    endpoints: String,
    timeout_ms: u64,
    cancel_ms: u64,
    op: Op,
    path: String,
    data: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Op {
    Set,
    Create,
    Delete,
}

async fn write(client: &Client, command: &Command) -> Result<(), Error> {
    let path = command.path.clone();
    let data = command.data.clone().into_bytes();
    match command.op {
        Op::Set => client.set(&path, data, None).await.map(drop),
        Op::Create => client.create(&Create { path, data, ..Create::default() }).await.map(drop),
        Op::Delete => client.delete(&path, None).await.map(drop),
    }
}

async fn run(client: Client, command: Command) {
    let cancel_after = Duration::from_millis(command.cancel_ms);
    let outcome = match tokio::time::timeout(cancel_after, write(&client, &command)).await {
        Ok(Ok(())) => "acknowledged".to_owned(),
        Ok(Err(Error::Timeout(_))) => "unknown".to_owned(),
        Ok(Err(Error::Unreachable(_))) => "unsent".to_owned(),
        Ok(Err(err)) if matches!(err.status(), Some(429 | 500..)) => "unknown".to_owned(),
        Ok(Err(err)) => format!("{err:?}"),
        Err(_) => "cancelled".to_owned(),
    };
    println!("{} {outcome}", command.writer);
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut clients = HashMap::new();

    for line in std::io::stdin().lines() {
        let command: Command = serde_json::from_str(&line?)?;
        if !clients.contains_key(&command.writer) {
            let timeout = Duration::from_millis(command.timeout_ms);
            let client = Registry::at(&command.endpoints)?.tree().with_timeout(timeout);
            clients.insert(command.writer.clone(), client);
        }
        tokio::spawn(run(clients[&command.writer].clone(), command));
    }
    Ok(())
}
