//! The client of captured keys. It overwrites stored samples by commands, which no replica may undo.

use odgm_checker::coordination::Observation;
use odgm_shard_client::{self as client, Collection};
use odgm_transport::session::{Congestion, Priority, Sample};
use rand::RngExt;

use super::{Coordinator, SAMPLES};

impl Coordinator {
    pub(super) async fn overwrite_samples(&mut self) -> client::Result<()> {
        let (doors, object) = (self.collection(SAMPLES).await?, format!("door{}", self.count));
        let Some(session) = self.connection.client().await.map(|client| client.session().clone()) else {
            return Ok(());
        };
        let mut value = None;
        for _ in 0..self.random.random_range(1..3) {
            let (key, session) =
                (format!("{SAMPLES}/{object}").try_into().expect("a valid key"), session.clone());
            let sample = Sample {
                key,
                payload: Some("open".into()),
                encoding: String::new(),
                attachment: None,
                timestamp: None,
            };
            drop(
                tokio::task::spawn_blocking(move || {
                    session.publish(sample, Priority::Data, Congestion::Block)
                })
                .await,
            );
            tokio::time::sleep(self.millis(5..100)).await;
            // A sample that is not stored yet may be lost, or arrive at any time.
            if read(&doors, &object).await?.as_deref() != Some("open") {
                return Ok(());
            }
            value = self.random.random_bool(0.5).then(|| "shut".to_owned());
            match value.clone() {
                Some(value) => doors.put(&object, value).await?,
                None => doors.delete(&object).await?,
            };
        }
        self.shared.record.observe(Observation::Overwritten { object, value });
        Ok(())
    }

    pub(super) async fn read_overwritten(&mut self) -> client::Result<()> {
        let doors = self.collection(SAMPLES).await?;
        for observation in self.shared.record.observations() {
            if let Observation::Overwritten { object, value } = observation
                && read(&doors, &object).await? != value
            {
                let history = doors.history(&object).await?;
                self.shared.record.violated(format!(
                    "a sample undid the command that set {object} to {value:?}: {history:?}"
                ));
            }
        }
        Ok(())
    }
}

async fn read(doors: &Collection<'_>, object: &str) -> client::Result<Option<String>> {
    Ok(doors.get(object).await?.map(|found| String::from_utf8_lossy(&found.value).into_owned()))
}
