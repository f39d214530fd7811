//! Client-side encoding of reads: the inverse of [`request`](super::request).

use std::ops::Bound;

use super::request::{Consistency, HeldView, ReadParameters};
use super::{cursor, parameters};
use crate::model::IndexQuery;

impl ReadParameters {
    /// Encodes the read options as a parameter string.
    pub fn encode(&self) -> String {
        let flag = |name, given: bool| given.then(|| (name, "1".to_owned()));
        let consistency = self.consistency.map(|consistency| match consistency {
            Consistency::Linearizable => "linearizable",
            Consistency::Local => "local",
        });
        let incarnation = self.incarnation.map(u128::from_be_bytes);
        let find = self.find.iter().flat_map(|find| {
            let IndexQuery { name, from, to } = &find.query;
            let bounds = match (from, to) {
                (Bound::Included(eq), Bound::Included(to)) if eq == to => vec![("eq", eq)],
                (from, to) => {
                    let bound = |name, bound| match bound {
                        Bound::Included(value) | Bound::Excluded(value) => Some((name, value)),
                        Bound::Unbounded => None,
                    };
                    bound("ge", from.as_ref()).into_iter().chain(bound("lt", to.as_ref())).collect()
                }
            };
            let bounds = bounds.into_iter().map(|(name, value)| (name, value.to_json().to_string()));
            let after = find.after.as_ref().map(|(value, key)| ("cursor", cursor::encode_hit(value, key)));
            std::iter::once(("index", name.clone())).chain(bounds).chain(after)
        });
        let pairs = [
            consistency.map(|consistency| ("cons", consistency.to_owned())),
            self.limit.map(|limit| ("limit", limit.to_string())),
            self.after.as_ref().map(|after| ("cursor", cursor::encode(after))),
            flag("indexed", self.indexed),
            (!self.filter.is_empty()).then(|| ("where", self.filter.to_string())),
            flag("pack", self.packed),
            flag("tally", self.tally),
            flag("restoring", self.restoring),
            self.view.map(|view| match view {
                HeldView::New => ("view", "new".to_owned()),
                HeldView::Id(id) => ("view", format!("{:032x}", u128::from_be_bytes(id))),
            }),
            flag("keys", self.keys_only),
            flag("count", self.count_only),
            flag("end", self.end),
            self.missing_empty.then(|| ("missing", "empty".to_owned())),
            self.timeout.map(|timeout| ("timeout", parameters::duration_text(timeout))),
            incarnation.map(|incarnation| ("incarnation", format!("{incarnation:032x}"))),
        ];
        let aggregates =
            self.aggregates.parameters().map(|(name, pointer)| (name, pointer.as_str().to_owned()));
        parameters::join(pairs.into_iter().flatten().chain(find).chain(aggregates))
    }
}
