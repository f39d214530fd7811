//! A client that merges fields into documents that other clients also change. Each generation has one document.

use odgm_checker::coordination::{self, Observation};
use odgm_shard_client as client;

use super::{Coordinator, LOCKS};

impl Coordinator {
    pub(super) async fn merge(&mut self) -> client::Result<()> {
        let (documents, name) = (self.collection(LOCKS).await?, document(self.shared.workload.present()));
        let (patch, field) = coordination::patch(self.number, self.count);
        let merged = documents.merge(&name, patch).await;
        self.record(name, merged, |write| Observation::Merged { write, field })
    }

    pub(super) async fn read_documents(&mut self) -> client::Result<()> {
        let documents = self.collection(LOCKS).await?;
        for object in (0..=self.shared.workload.present()).map(document) {
            let value = documents.get(&object).await?.map(|found| found.value).unwrap_or_default();
            self.shared.record.observe(Observation::Read { object, fields: coordination::fields(&value) });
        }
        Ok(())
    }
}

fn document(generation: u64) -> String {
    format!("document{generation}")
}
