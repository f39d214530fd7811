//! Runs one call of the Rust client for each line of JSON on stdin, as `node/cpp/tests/driver.cpp` does.
//!
//! The arguments are the endpoint and the collection. The assertions are in `test_agreement.py`.

#![expect(clippy::print_stdout, reason = "the tests read the replies there")]

use anyhow::Context;
use odgm_shard_client::{Cache, Collection, GridClient, Lister, Result};
use serde_json::{Value, json};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let argument = |number| std::env::args().nth(number).context("expected ENDPOINT COLLECTION");
    let client = GridClient::connect(&argument(1)?).await?;
    let things = client.collection(&argument(2)?)?;
    let mut cache = None;
    for line in std::io::stdin().lines() {
        match call(&things, &mut cache, &serde_json::from_str(&line?)?).await {
            Ok(result) => println!("{}", json!({"gives": result})),
            Err(error) => println!(
                "{}",
                json!({"fails": error.code().map(|code| code.name()), "message": error.to_string()})
            ),
        }
    }
    Ok(client.close().await?)
}

async fn call(things: &Collection<'_>, cache: &mut Option<Cache>, step: &Value) -> Result<Value> {
    let text = |name: &str| step[name].as_str().unwrap_or_default();
    let (key, value) = (text("key"), text("value").to_owned());
    Ok(match text("do") {
        "get" => json!(things.get(key).await?.as_ref().map(|found| String::from_utf8_lossy(&found.value))),
        "put" if step["if_absent"] == true => json!(things.put(key, value).if_absent().await?.revision),
        "put" => json!(things.put(key, value).await?.revision),
        "watch_put" => {
            let mut watch = things.watch(key)?;
            things.put(key, value).await?;
            json!(watch.next().await?.as_ref().map(|event| String::from_utf8_lossy(&event.found.value)))
        }
        "increment" => json!(things.increment(key, 1).await?.revision),
        "erase" => json!(things.delete(key).await?.revision),
        "list" => {
            let lister = step["start"].as_str().into_iter().fold(things.list(text("pattern")), Lister::start);
            let (mut lister, mut keys) =
                (if step["reverse"] == true { lister.reverse() } else { lister }, Vec::new());
            while let Some(page) = lister.next_page().await? {
                keys.extend(page.objects.iter().map(|listed| listed.key.to_string()));
            }
            keys.into_iter().take(step["limit"].as_u64().unwrap_or(u64::MAX) as usize).collect()
        }
        _ => {
            let cache = match cache {
                Some(cache) => cache,
                none => none.insert(things.cache(text("pattern")).await?),
            };
            cache.snapshot().iter().map(|listed| String::from_utf8_lossy(&listed.found.value)).collect()
        }
    })
}
