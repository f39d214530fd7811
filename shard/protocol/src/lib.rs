//! What clients and servers share: the object model, commands and outcomes, and their encoding.
//!
//! Everything here is synchronous, and uses no clock, no randomness and no I/O.

pub mod model;
pub mod object;
#[doc(hidden)]
pub mod pace;
pub mod protocol;
pub mod quantity;
pub mod text;
