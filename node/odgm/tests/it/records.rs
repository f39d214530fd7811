//! `odgm import` and `odgm export`.

pub(crate) mod contents;
mod faults;
mod files;
mod round_trip;
