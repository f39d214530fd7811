//! What a partition says it holds, against its rows.

use odgm_shard::state::{Held, ObjectTable};
use proptest::prelude::*;

use super::model::{any_commands, inputs, rows};
use super::rows::with_separate_rows;
use super::{NOW, put, storage};

/// Counts rows of the first keyspace: an object has one that ends with two zero bytes, the rest are values.
fn held(store: &std::sync::Arc<dyn odgm_storage::data::ApplicationDataStorage>) -> Held {
    let data = rows(store).swap_remove(0);
    let (heads, values): (Vec<_>, Vec<_>) = data.into_iter().partition(|(key, _)| key.ends_with(&[0, 0]));
    let bytes = values.iter().map(|(key, row)| (key.len() + row.len()) as u64).sum();
    Held { objects: heads.len() as u64, bytes }
}

proptest! {
    #[test]
    fn whenever_somebody_asks_the_answer_is_right_from_then_on(commands in any_commands(), asked in 0..30_usize) {
        let store = storage();
        let mut table = ObjectTable::open(store.clone()).unwrap();
        for (n, input) in inputs(&with_separate_rows(&commands)).into_iter().enumerate() {
            if n >= asked {
                prop_assert_eq!(table.view().held(), Some(held(&store)));
            }
            table.apply(vec![input]).unwrap();
        }
        prop_assert_eq!(table.view().held(), Some(held(&store)));
    }
}

#[test]
fn many_objects_are_counted_while_others_are_written() {
    let store = storage();
    let mut table = ObjectTable::open(store.clone()).unwrap();
    let mut apply = {
        let mut index = 0;
        move |table: &mut ObjectTable, path: &str| {
            index += 1;
            let command = odgm_shard::state::Command { rid: None, operation: put(path, "some text") };
            let batch = odgm_shard::state::Batch { time: NOW, rid_window_ms: 1000, commands: vec![command] };
            let position = odgm_shard::state::Position { term: 1, index };
            table.apply(vec![(position, odgm_shard::state::Input::Batch(batch))]).unwrap();
        }
    };
    (0..12_000).for_each(|n| apply(&mut table, &format!("o{n}")));
    assert_eq!(table.view().held(), None);
    // Rows that are counted already, and others, change meanwhile.
    for path in ["a", "o1", "z", "o99999"] {
        assert_eq!(table.view().held().filter(|_| path != "o99999"), None);
        apply(&mut table, path);
    }
    assert_eq!(table.view().held(), Some(held(&store)));
}
