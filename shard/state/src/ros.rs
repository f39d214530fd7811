//! ROS 2 messages as rmw_zenoh publishes them: their keys, their definitions, and their fields as JSON.
//!
//! Only reads decode a message. Nothing here uses I/O, and nothing that is stored depends on it.

mod cdr;
mod hash;
mod key;
mod layout;
mod message_type;
mod msg;

pub use self::cdr::{Json, Mismatch, check_header};
pub use self::key::{NO_HASH, TopicKey, is_topic_chunk};
pub use self::message_type::{Decoder, RosType};
pub use self::msg::{DefinitionError, TypeName};
