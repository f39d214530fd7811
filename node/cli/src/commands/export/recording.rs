//! `odgm export --format mcap`: reads the samples of a series, or the current values of another collection.

use std::io::IsTerminal;
use std::time::Instant;

use odgm_shard_client::copy::{CopyOptions, Reader};
use odgm_shard_client::{GridClient, Listed};
use odgm_shard_protocol::model::NameRange;
use odgm_shard_protocol::object::{ObjectKey, Partition};
use odgm_shard_protocol::protocol::Code;
use odgm_shard_server::cluster::capture::CapturedNames;
use serde_json::json;
use tokio::task::spawn_blocking;

use super::latched;
use super::mcap_file::McapFile;
use crate::commands::arguments::Export;
use crate::commands::list::selected;
use crate::commands::progress::{self, Stream, counted};
use crate::commands::series::ntp64;
use crate::output::{self, Failure, Format};

pub(super) async fn export(client: &GridClient, format: Format, arguments: &Export) -> Result<(), Failure> {
    let (started, collection) = (Instant::now(), &arguments.collection);
    let times = arguments.since.map_or(0, ntp64)..arguments.until.map_or(u64::MAX, ntp64);
    if times.is_empty() {
        return Err(Failure::Usage("--since must be earlier than --until".into()));
    }
    if std::io::stdout().is_terminal() {
        return Err(Failure::Usage(format!("MCAP is binary; redirect it, as in > {collection}.mcap")));
    }
    let before = client.identity(collection, None).await?;
    Box::pin(client.check_moment(collection, "**")).await?;
    let names = CapturedNames::new(&client.captures(collection).await?);
    let reader =
        |partition, keys: &str| Reader::new(client, collection, partition, keys, CopyOptions::default());
    let mut file = Box::new(McapFile::new(arguments, names.clone(), times.clone())?);
    let note_if_latched = async |file: &mut McapFile, key: &ObjectKey| {
        let name = names.name_of(key)?;
        let depth = latched::depth(client, &name, &arguments.latched).await?;
        file.latched.insert(name, depth);
        Some(depth)
    };
    if names.is_series() {
        let mut keys = client.list(selected(collection, "*".to_owned()));
        while let Some(page) = keys.next_page().await? {
            for listed in page.objects {
                if let Some(depth) = note_if_latched(&mut file, &listed.key).await {
                    let preceding = latched::preceding(client, (collection, &listed.key), times.start, depth);
                    file = add(Box::pin(preceding).await?, file).await?;
                }
                let samples = reader(page.partition, &format!("{}/*", listed.key));
                file = copy(samples.within(NameRange::of_times(times.clone())), file).await?;
            }
        }
    } else {
        for topics in ["$*::dds_::$*", "*/$*::dds_::$*"] {
            let mut keys = client.list(selected(collection, topics.to_owned()));
            while let Some(page) = keys.next_page().await? {
                for listed in page.objects {
                    note_if_latched(&mut file, &listed.key).await;
                }
            }
        }
        for partition in (0..before.meta.partitions).map(Partition) {
            file = copy(reader(partition, "**"), file).await?;
        }
    }
    let refilling = super::check_source(client, format, collection, before).await?;
    let report = blocking(move || file.finish()).await?;
    for name in report.undefined.iter().filter(|_| format == Format::Text) {
        output::say(&format!(
            "warning: the file lacks the definition of {name}, which Foxglove needs; \
             set it with `odgm collection update --ros-type`"
        ));
    }
    let text = format!("exported {} from {collection}", counted(report.messages, "message"));
    let mut fields = json!({
        "collection": collection.as_str(),
        "messages": report.messages,
        "omitted": report.omitted,
        "undefined_types": report.undefined,
    });
    if !refilling.is_empty() {
        fields["refilling"] = json!(refilling);
    }
    progress::summary(format, Stream::Stderr, started, &text, fields)?;
    report.first_omission.map_or(Ok(()), |first| {
        Err(Failure::Refused(format!("the file omits {}, such as {first}", counted(report.omitted, "value"))))
    })
}

async fn copy(mut reader: Reader, mut file: Box<McapFile>) -> Result<Box<McapFile>, Failure> {
    loop {
        let values = match Box::pin(reader.next_page()).await {
            Ok(Some(page)) => page.objects,
            Ok(None) => return Ok(file),
            // The reader continues after the last key, in a new view.
            Err(error) if error.code() == Some(Code::Compacted) && error.earliest().is_none() => continue,
            Err(error) => return Err(error.into()),
        };
        file = add(values, file).await?;
    }
}

async fn add(values: Vec<Listed>, mut file: Box<McapFile>) -> Result<Box<McapFile>, Failure> {
    blocking(move || values.iter().try_for_each(|it| file.add(it)).map(|()| file)).await
}

/// Writes on another thread, so that a stalled reader cannot delay a signal.
async fn blocking<T: Send + 'static>(
    write: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    spawn_blocking(write).await.unwrap_or_else(|error| Err(Failure::Refused(error.to_string())))
}
