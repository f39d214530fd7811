//! Merges of one field of a JSON document, beside puts of the entire document.

use std::time::Duration;

use bytes::Bytes;

use super::clients::{Clients, Took, Turn, rate};
use crate::arguments::BenchCoordination;
use crate::load::Measured;
use crate::report::{Report, Row};

/// Minimum ratio of the rates of merges and puts.
const MIN_RATIO: f64 = 0.8;
/// Size of a member of the document, with its punctuation.
const MEMBER_BYTES: usize = 20;

pub(super) async fn measure(clients: &Clients, options: &BenchCoordination, report: &mut Report) {
    let (objects, members) = (options.objects, (options.size / MEMBER_BYTES).max(1));
    let document = Vec::from_iter((0..members).map(|number| member(number, 0))).join(",");
    let document = Bytes::from(format!("{{{document}}}"));
    let put_up_to = |last: usize| {
        let document = document.clone();
        move |Turn { collection, number }| {
            let put = collection.put(&format!("object-{}", number % objects), document.clone());
            async move { if number < last { put.await.map(|_| Took::All) } else { Ok(Took::End) } }
        }
    };
    let merge = move |Turn { collection, number }| async move {
        let patch = format!("{{{}}}", member(number % members, number));
        collection.merge(&format!("object-{}", number % objects), patch).await.map(|_| Took::All)
    };
    // Creating an object costs more than changing it.
    let filled = clients.run(Duration::MAX, put_up_to(objects)).await;
    let (mut puts, mut merges) = (Measured::default(), Measured::default());
    filled.first_error.into_iter().for_each(|error| puts.fail(error));
    // The order is put, merge, merge, put, so that neither always runs first.
    for turn in 0..2 * options.rounds {
        match turn % 4 {
            0 | 3 => puts.add(&clients.run(options.duration, put_up_to(usize::MAX)).await),
            _ => merges.add(&clients.run(options.duration, merge).await),
        }
    }
    report.push(rate(format!("put closed {}", options.clients), &puts));
    report.push(rate(format!("merge closed {}", options.clients), &merges));
    report.push(Row::new("merge/put", merges.rate() / puts.rate(), "ratio").at_least(MIN_RATIO));
}

/// Returns a member whose size does not depend on its value.
fn member(number: usize, value: usize) -> String {
    format!(r#""field{number:04}":{}"#, 1_000_000 + value % 1_000_000)
}
