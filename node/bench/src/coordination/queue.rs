//! A work queue: the workers fill it with puts, and then claim, read and finish every item.

use std::time::Duration;

use bytes::Bytes;

use super::clients::{Clients, Took, Turn, rate};
use crate::arguments::BenchCoordination;
use crate::error::Error;
use crate::load::Measured;
use crate::report::{Report, Row};

const TTL: Duration = Duration::from_secs(60);

pub(super) async fn measure(
    clients: &Clients,
    options: &BenchCoordination,
    report: &mut Report,
) -> Result<(), Error> {
    let value = Bytes::from(vec![b'v'; options.size]);
    let put = move |Turn { collection, number }| {
        let put = collection.put(&format!("item-{number}"), value.clone());
        async move { put.await.map(|_| Took::All) }
    };
    let work = |Turn { collection, .. }| async move {
        let Some(claim) = collection.claim(TTL).await? else { return Ok(Took::End) };
        claim.finish().await.map(|()| Took::All)
    };
    // The first claim makes the partition a queue, which adds to the cost of each put.
    clients.run(Duration::MAX, work).await;
    let (mut puts, mut items) = (Measured::default(), Measured::default());
    for _ in 0..options.rounds {
        puts.add(&clients.run(options.duration, put.clone()).await);
        items.add(&clients.run(Duration::MAX, work).await);
    }
    report.push(rate(format!("put into a queue closed {}", options.workers), &puts));
    report.push(rate(format!("claim and finish closed {}", options.workers), &items));
    report.push(Row::new("claim and finish/put", items.rate() / puts.rate(), "ratio"));
    if puts.count() != items.count() {
        return Err(Error::Failed(format!(
            "{} items were put, but {} finished",
            puts.count(),
            items.count()
        )));
    }
    Ok(())
}
