//! Writes values to stdout as an indexed MCAP file, with a channel for each key. All calls block.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufWriter, Stdout, Write};
use std::mem::ManuallyDrop;
use std::ops::Range;

use mcap::records::{MessageHeader, Metadata};
use mcap::write::NoSeek;
use mcap::{McapError, WriteOptions, Writer};
use odgm_shard_client::Listed;
use odgm_shard_protocol::model::series;
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_server::cluster::capture::CapturedNames;
use odgm_shard_server::ros::{self, TopicKey};
use serde::de::IgnoredAny;

use super::latched;
use crate::commands::arguments::Export;
use crate::output::Failure;

pub(super) struct McapFile {
    /// A dropped writer would complete the file, and a failed export would then look whole.
    writer: ManuallyDrop<Writer<NoSeek<BufWriter<Stdout>>>>,
    collection: CollectionName,
    names: CapturedNames,
    /// NTP64.
    times: Range<u64>,
    json_as_string: bool,
    /// The key of the last message, and its channel.
    channel: Option<(String, u16)>,
    /// The [depths](latched::depth) of the latched keys, by their names.
    pub(super) latched: BTreeMap<String, u32>,
    report: Report,
}

#[derive(Default)]
pub(super) struct Report {
    pub(super) messages: u64,
    pub(super) omitted: u64,
    pub(super) first_omission: Option<String>,
    /// The ROS types that the file only names.
    pub(super) undefined: BTreeSet<String>,
}

impl McapFile {
    pub(super) fn new(arguments: &Export, names: CapturedNames, times: Range<u64>) -> Result<Self, Failure> {
        // Some ROS tools open no other profile.
        let options =
            WriteOptions::new().profile("ros2").library(concat!("odgm ", env!("CARGO_PKG_VERSION")));
        let writer = options.disable_seeking(true).create(NoSeek::new(BufWriter::new(std::io::stdout())));
        Ok(McapFile {
            writer: ManuallyDrop::new(writer.map_err(failure)?),
            collection: arguments.collection.clone(),
            names,
            times,
            json_as_string: arguments.json_as_string,
            channel: None,
            latched: BTreeMap::new(),
            report: Report::default(),
        })
    }

    pub(super) fn add(&mut self, Listed { key, found }: &Listed) -> Result<(), Failure> {
        let sampled = series::time_of(key).filter(|_| self.names.is_series());
        let time = sampled.or_else(|| found.timestamp.map(|at| at.time)).unwrap_or_default();
        let name = self.names.name_of(key).unwrap_or_else(|| match sampled {
            Some(_) => format!("{}/{}", self.collection, key.object),
            None => format!("{}/{key}", self.collection),
        });
        let depth = self.latched.get(&name).copied();
        let logged = if depth.is_some() { time.max(self.times.start) } else { time };
        if !found.has_value() || !self.times.contains(&logged) {
            return Ok(());
        }
        let topic = TopicKey::parse(&name).filter(|topic| topic.type_name().is_some());
        if let Err(cause) = self.check(key, topic, &found.value) {
            self.report.omitted += 1;
            self.report.first_omission.get_or_insert_with(|| format!("{name}: {cause}"));
            return Ok(());
        }
        let channel_id = match (&self.channel, topic) {
            (Some((last, id)), _) if *last == name => *id,
            (_, Some(topic)) => self.ros_channel(key, topic, depth).map_err(failure)?,
            (_, None) => self.json_channel(&name).map_err(failure)?,
        };
        let wrapped = (topic.is_none() && self.json_as_string).then(|| string_message(&found.value));
        self.channel = Some((name, channel_id));
        self.report.messages += 1;
        // The nearest nanosecond, because a conversion to NTP64 has rounded.
        let [log_time, publish_time] =
            [logged, time].map(|time| ((u128::from(time) * 1_000_000_000 + (1 << 31)) >> 32) as u64);
        let header = MessageHeader { channel_id, sequence: 0, log_time, publish_time };
        self.writer
            .write_to_known_channel(&header, wrapped.as_deref().unwrap_or(&found.value))
            .map_err(failure)
    }

    pub(super) fn finish(mut self) -> Result<Report, Failure> {
        if !self.latched.is_empty() {
            // With an empty description, rosbag2 reads the profiles in its format 8 (`MCAPStorage::read_metadata`).
            let metadata = [("serialized_metadata".to_owned(), String::new())].into();
            self.writer
                .write_metadata(&Metadata { name: "rosbag2".to_owned(), metadata })
                .map_err(failure)?;
        }
        self.writer.finish().map_err(failure)?;
        ManuallyDrop::into_inner(self.writer).into_inner().flush()?;
        Ok(self.report)
    }

    fn check(&self, key: &ObjectKey, topic: Option<TopicKey<'_>>, value: &[u8]) -> Result<(), String> {
        let is_json = |text: &str| self.json_as_string || serde_json::from_str::<IgnoredAny>(text).is_ok();
        match (self.names.decoder(key), topic) {
            (Some(decoder), _) => decoder.check(value).map_err(|mismatch| mismatch.to_string()),
            (None, Some(_)) => ros::check_header(value).map_err(|mismatch| mismatch.to_string()),
            (None, None) if std::str::from_utf8(value).is_ok_and(is_json) => Ok(()),
            (None, None) => Err("the value is neither JSON nor a ROS message".to_owned()),
        }
    }

    fn ros_channel(
        &mut self,
        key: &ObjectKey,
        topic: TopicKey<'_>,
        depth: Option<u32>,
    ) -> Result<u16, McapError> {
        let name = topic.type_name().unwrap_or_default();
        let schema = match self.names.decoder(key) {
            Some(decoder) => {
                self.writer.add_schema(&name, "ros2msg", decoder.ros_type.definition().as_bytes())?
            }
            None => {
                self.report.undefined.insert(name.clone());
                self.writer.add_schema(&name, "", &[])?
            }
        };
        let hash = if topic.hash == ros::NO_HASH { "" } else { topic.hash };
        self.writer.add_channel(schema, topic.topic, "cdr", &metadata(hash, depth))
    }

    fn json_channel(&mut self, name: &str) -> Result<u16, McapError> {
        if !self.json_as_string {
            // Schema 0 means none.
            return self.writer.add_channel(0, &format!("/{name}"), "json", &metadata("", None));
        }
        let schema = self.writer.add_schema("std_msgs/msg/String", "ros2msg", b"string data\n")?;
        self.writer.add_channel(schema, &format!("/{name}"), "cdr", &metadata("", None))
    }
}

/// Returns what rosbag2 expects of a channel. Without a profile, it replays a topic as reliable and volatile.
fn metadata(hash: &str, depth: Option<u32>) -> BTreeMap<String, String> {
    [
        ("offered_qos_profiles", depth.map(latched::profile).unwrap_or_default().as_str()),
        ("topic_type_hash", hash),
    ]
    .map(|(name, it)| (name.into(), it.into()))
    .into()
}

/// Encodes a message whose only field is a string, in little-endian CDR.
fn string_message(text: &[u8]) -> Vec<u8> {
    [&[0, 1, 0, 0][..], &(text.len() as u32 + 1).to_le_bytes(), text, &[0]].concat()
}

fn failure(error: McapError) -> Failure {
    match error {
        McapError::Io(error) => Failure::Output(error),
        McapError::TooManyChannels => Failure::Refused("an MCAP file holds at most 65,535 keys".into()),
        other => Failure::Refused(format!("failed to write MCAP: {other}")),
    }
}
