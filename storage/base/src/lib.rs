//! The few items that both the storage layers and a client need, so that a client compiles no storage.

mod index_value;
pub mod json;
pub mod unpoisoned;

pub use index_value::IndexValue;
