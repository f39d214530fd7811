//! Keeps a collection of another cluster equal to one of this cluster. All state is in the target cluster.

mod attempt;
mod check;
mod compare;
mod continuity;
mod dropped;
mod files;
mod in_order;
mod options;
mod partition;
mod pools;
mod postponed;
mod prepare;
mod record;
mod repair;
mod standby;
mod writer;

pub use self::attempt::attempt;
pub use self::check::{Compared, Named, compare};
pub use self::options::Options;
pub use self::prepare::Plan;
pub use self::record::ancestors_of_standby;
