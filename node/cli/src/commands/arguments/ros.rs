//! The ROS topics of `odgm collection create|update`.

use std::path::PathBuf;

use clap::Args;
use odgm_shard_server::ros::{TypeName, is_topic_chunk};

/// The ROS topics that a collection captures.
#[derive(Debug, Args)]
pub struct RosTopics {
    /// Capture this ROS 2 topic, such as /map or '/*/battery_state'. May be repeated.
    #[arg(long, value_name = "TOPIC", value_parser = topic, conflicts_with = "file")]
    pub ros_topic: Vec<String>,
    /// Decode the topic as this type, such as sensor_msgs/msg/BatteryState. Give one for each topic, in order.
    #[arg(long, value_name = "TYPE", requires = "ros_topic", conflicts_with = "file")]
    pub ros_type: Vec<TypeName>,
    /// Search this folder for PACKAGE/msg/NAME.msg before AMENT_PREFIX_PATH. May be repeated.
    #[arg(long, value_name = "FOLDER", requires = "ros_type", conflicts_with = "file")]
    pub ros_path: Vec<PathBuf>,
    /// The ROS domain of the topics. Defaults to ROS_DOMAIN_ID, or 0.
    #[arg(long, value_name = "ID", requires = "ros_topic", conflicts_with = "file")]
    pub ros_domain: Option<u32>,
}

/// Returns the topic without its leading slash.
fn topic(text: &str) -> Result<String, &'static str> {
    let topic = text.strip_prefix('/').unwrap_or(text);
    let is_valid =
        topic.split('/').all(|chunk| chunk == "*" || is_topic_chunk(chunk)) && !topic.ends_with('*');
    is_valid.then(|| topic.to_owned()).ok_or("expected a topic such as /robot7/map; a namespace may be *")
}
