//! Sends the postponed keys of a partition again, between two batches of its changes.

use std::cell::RefCell;
use std::time::Duration;

use odgm_shard_client::copy::Write;
use odgm_shard_client::{Consistency, Listed};
use odgm_shard_protocol::model::NameRange;
use odgm_shard_protocol::model::series::time_of;
use odgm_shard_protocol::object::ObjectKey;

use super::Track;
use crate::end::next_page;
use crate::mirror::files;
use crate::mirror::postponed::Postponed;
use crate::mirror::writer::Writer;
use crate::problem::{At, Problem, Side};
use crate::status::{Extent, Position, steady_ms};

pub(super) async fn await_due(postponed: &RefCell<Postponed>) {
    let Some(due_ms) = postponed.borrow().next_due_ms() else { return std::future::pending().await };
    tokio::time::sleep(Duration::from_millis(due_ms.saturating_sub(steady_ms()))).await;
}

impl Track<'_> {
    /// After an error, the stored position still has the keys.
    pub(super) async fn retry(&self, position: &mut Position) -> Result<(), Problem> {
        let began_ms = steady_ms();
        if self.postponed.borrow().next_due_ms().is_none_or(|due_ms| due_ms > began_ms) {
            return Ok(());
        }
        let _turn = self.pools.following.turn().await;
        // Another collection of the same name may be answering.
        self.prepared.source.check_identity().await?;
        let take_due = || self.postponed.borrow_mut().take_due(began_ms);
        while let Some((key, item)) = take_due() {
            let write = async |writer: &mut Writer<'_>| self.send_again(writer, &key, item.extent).await;
            Box::pin(self.write(&self.pools.following, write)).await?;
            self.postponed.borrow_mut().retried(&key, &item, steady_ms());
        }
        position.unsent = self.postponed.borrow().stored();
        self.plan.status.with(self.partition, |progress| {
            (progress.position, progress.problem) = (Some(position.clone()), self.problem());
        });
        self.plan.status.check_wanted.notify_one();
        Ok(())
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.postponed.borrow().refusal().map(|refusal| refusal.message)
    }

    async fn send_again(
        &self,
        writer: &mut Writer<'_>,
        key: &ObjectKey,
        extent: Extent,
    ) -> Result<(), Problem> {
        let source = &self.prepared.source;
        if extent != Extent::Samples {
            let found =
                source.client.find(&source.name, key, Consistency::Strongest).await.at(Side::Source)?;
            let delete =
                (extent == Extent::Delete).then(|| Write { key: key.clone(), value: None, expiry_ms: 0 });
            let put = found.map(|found| self.put_of(Listed { key: key.clone(), found }));
            return self.send(writer, Vec::from_iter(put.or(delete))).await;
        }
        let range = NameRange { start: key.entry.as_ref().map(ToString::to_string), stop: None };
        let mut reader = source.reader(self.partition, &format!("{}/*", key.object)).within(range);
        while !self.postponed.borrow().has_samples_of(&key.object) {
            let Some(page) = next_page(&mut reader).await.at(Side::Source)? else { break };
            let samples = page.objects.into_iter().filter(|listed| time_of(&listed.key).is_some());
            self.send(writer, samples.map(|listed| self.put_of(listed)).collect()).await?;
        }
        Ok(())
    }

    fn put_of(&self, mut listed: Listed) -> Write {
        let deadline = self.prepared.source.terms.deadline(&listed.key, listed.found.expires_unix_ms);
        listed.found.expires_unix_ms = deadline.unwrap_or(0);
        listed.into()
    }

    async fn send(&self, writer: &mut Writer<'_>, writes: Vec<Write>) -> Result<(), Problem> {
        self.plan.status.count_writes(&writes);
        files::write(writer, &self.prepared.source, writes).await?;
        writer.flush().await
    }
}
