//! The marks of ROS topics.

use odgm_shard_protocol::model::TopicMark;
use odgm_shard_state::state::{Operation, Upkeep};

use super::{Fixture, delete, key, put};

const TOPIC: &str = "map:nav_msgs::msg::dds_::OccupancyGrid_";

#[test]
fn the_delete_of_a_topic_writes_its_mark_once_all_nodes_know_marks() {
    let mut fixture = Fixture::new();
    let marks = |fixture: &Fixture| fixture.table.view().topic_marks().unwrap();
    for operation in [put(TOPIC, "a"), delete(TOPIC), put(TOPIC, "b"), put("other", "")] {
        fixture.run(operation);
    }
    fixture.run(Operation::Upkeep(Upkeep::MarkDeletes));
    fixture.run(Operation::Delete { key: key(TOPIC), if_revision: Some(99) });
    fixture.run(delete("other"));
    assert_eq!(marks(&fixture), []);

    let (_, changes) = fixture.run(delete(TOPIC));
    let found = Vec::from_iter(marks(&fixture).into_iter().map(|it| (it.key, it.mark, it.time)));
    assert_eq!(found, [(key(TOPIC), TopicMark::Deleted, changes[0].time)]);
}
