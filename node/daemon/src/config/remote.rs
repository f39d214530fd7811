//! The connection to another cluster, which the `sync` and `mirror` sections describe with the same keys.

use std::path::PathBuf;

use odgm_shard_protocol::protocol::Keys;
use odgm_shard_protocol::quantity::Period;
use odgm_transport::endpoint;

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Remote {
    pub(crate) connect: Vec<String>,
    pub(crate) root: String,
    pub(crate) user: Option<String>,
    pub(crate) password_file: Option<PathBuf>,
    pub(crate) cacert: Option<PathBuf>,
    pub(crate) cert: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
    pub(crate) timeout: Period,
}

impl Remote {
    /// Describes a missing file. The node starts without it, because its own clients do not need the site.
    pub(super) fn warning(&self, kind: &str, collection: &str) -> Option<String> {
        let mut files = [&self.password_file, &self.cacert, &self.cert, &self.key].into_iter().flatten();
        let missing = files.find(|file| !file.exists())?;
        Some(format!("the {kind} of {collection} cannot connect: {} does not exist", missing.display()))
    }

    pub(super) fn problems(&self) -> [(&'static str, Option<String>); 6] {
        [
            ("connect", when(self.connect.is_empty(), "must name an endpoint of the site")),
            (
                "connect",
                self.connect.iter().find_map(|text| endpoint::complete(text).err().map(str::to_owned)),
            ),
            ("root", Keys::new(&self.root).err().map(|refused| refused.message)),
            (
                "user",
                when(
                    self.user.is_some() != self.password_file.is_some(),
                    "and password_file must be given together",
                ),
            ),
            ("cert", when(self.cert.is_some() != self.key.is_some(), "and key must be given together")),
            (
                "timeout",
                when(!(1..=3600).contains(&self.timeout.duration().as_secs()), "must be between 1s and 1h"),
            ),
        ]
    }
}

pub(super) fn when(is_wrong: bool, problem: &str) -> Option<String> {
    is_wrong.then(|| problem.to_owned())
}

pub(super) fn overlap(prefix: &str, other: &str) -> bool {
    prefix.starts_with(other) || other.starts_with(prefix)
}
