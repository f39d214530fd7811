//! The keys of rmw_zenoh: `DOMAIN_ID/TOPIC/TYPE/TYPE_HASH`.

/// What ROS 2 Humble has in place of the type hash.
pub const NO_HASH: &str = "TypeHashNotSupported";

/// The parts of a key, or of a key expression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicKey<'a> {
    /// The `ROS_DOMAIN_ID`.
    pub domain: &'a str,
    /// The topic with its namespace and the leading slash.
    pub topic: &'a str,
    /// The type, such as `std_msgs::msg::dds_::String_`.
    pub dds_type: &'a str,
    /// The version of the type.
    pub hash: &'a str,
}

impl<'a> TopicKey<'a> {
    /// Returns `None` if the key does not begin with a number, or has too few chunks.
    pub fn parse(key: &'a str) -> Option<Self> {
        let (rest, hash) = key.rsplit_once('/')?;
        let (rest, dds_type) = rest.rsplit_once('/')?;
        let (domain, topic) = rest.split_at(rest.find('/')?);
        domain.parse::<u32>().is_ok().then_some(TopicKey { domain, topic, dds_type, hash })
    }

    /// Parses an expression that matches all types of its topics.
    pub fn of_any_type(keys: &'a str) -> Option<Self> {
        Self::parse(keys).filter(|keys| (keys.dds_type, keys.hash) == ("*", "*"))
    }

    /// Returns the type as ROS writes it, or `None` if this is no key of a ROS publisher.
    pub fn type_name(&self) -> Option<String> {
        let (namespace, name) = self.dds_type.strip_suffix('_')?.split_once("::dds_::")?;
        Some(format!("{}/{name}", namespace.replace("::", "/")))
    }
}

/// Returns whether ROS allows this between the slashes of a topic. The names of types and fields have the same form.
pub fn is_topic_chunk(text: &str) -> bool {
    text.starts_with(|first: char| !first.is_ascii_digit())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}
