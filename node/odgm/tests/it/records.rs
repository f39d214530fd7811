//! `odgm import` and `odgm export`.

pub(crate) mod contents;
mod dialects;
mod faults;
mod files;
mod ids;
mod round_trip;
