//! Loads each order at the dock that it names: `cargo run --example worker ENDPOINTS`.

use std::io::{Write, stdout};
use std::time::Duration;

use odgm::{Claim, Collection, GridClient, Login};
use tokio::signal::unix::{SignalKind, signal};

const TTL: Duration = Duration::from_secs(120);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "localhost:7447".to_owned());
    let grid = GridClient::connect_within(&endpoints, &Login::default(), Duration::MAX).await?;
    let mut terminate = signal(SignalKind::terminate())?;
    let outcome = tokio::select! {
        outcome = work(&grid) => outcome,
        _ = terminate.recv() => Ok(()),
    };
    grid.close().await?; // Waits until the order and the dock are released.
    Ok(outcome?)
}

async fn work(grid: &GridClient) -> odgm::Result<()> {
    let (orders, locks) = (grid.collection("orders")?, grid.collection("locks")?);
    while let Some(order) = orders.claim(TTL).max_attempts(3).wait(Duration::MAX).await? {
        let ended = match load(&order, &locks).await {
            Ok(()) => order.finish().await,
            Err(error) => order.fail(&error.to_string()).await,
        };
        if let Err(error) = ended {
            eprintln!("the order may be offered again: {error}");
        }
    }
    Ok(())
}

async fn load(order: &Claim, locks: &Collection<'_>) -> anyhow::Result<()> {
    let _dock = locks.lock(str::from_utf8(&order.found().value)?, TTL).await?;
    tokio::time::sleep(Duration::from_millis(200)).await; // the work
    Ok(writeln!(stdout(), "loaded {} in attempt {}", order.id(), order.attempt())?)
}
