//! Selects the peers and routers to dial from those that gossip and scouting name, by zenoh's settings. zenoh itself
//! would dial them without the relay, and then wait for any that stops reading.

use std::sync::Arc;

use serde_json::Value;
use tokio::sync::{broadcast, mpsc};
use zenoh::Wait;
use zenoh::config::WhatAmI;
use zenoh::scouting::Scout;

use crate::features::PROTOCOLS;
use crate::options::{Mode, SessionOptions};
use crate::relay::protection::Protection;
use crate::relay::protection::gossip::{ECHO_KEY, Neighbor};

/// The most endpoints of one session that are tried.
const MAX_ENDPOINTS: usize = 32;
/// The answers to scouts that may wait for the dialer. Scouts are repeated.
const ANSWERS: usize = 1_024;

pub(crate) struct Discovery {
    options: SessionOptions,
    gossip: Option<broadcast::Receiver<Vec<Neighbor>>>,
    scout: Option<(Scout<()>, mpsc::Receiver<Neighbor>)>,
}

impl Discovery {
    /// Returns a discovery without sources.
    pub(crate) fn new(options: &SessionOptions) -> Self {
        Discovery { options: options.clone(), gossip: None, scout: None }
    }

    /// Call this before the runtime starts.
    pub(crate) fn hear_gossip(
        &mut self,
        session: &zenoh::Session,
        protection: Arc<Protection>,
    ) -> zenoh::Result<()> {
        self.gossip = Some(protection.discovered.subscribe());
        let echoes = session.declare_subscriber(ECHO_KEY).callback(move |echo| {
            protection.discover(serde_json::from_slice(&echo.payload().to_bytes()).unwrap_or_default());
        });
        echoes.background().wait()
    }

    /// Sends multicast scouts, unless the session dials nothing that answers. By default, a router does not.
    pub(crate) fn scout(&mut self, config: zenoh::Config) -> zenoh::Result<()> {
        let modes = self.options.own_setting("scouting/multicast/autoconnect");
        if modes.as_ref().and_then(Value::as_array).map_or(self.options.mode == Mode::Router, Vec::is_empty) {
            return Ok(());
        }
        let (sender, answers) = mpsc::channel(ANSWERS);
        let scout = zenoh::scout(WhatAmI::Peer | WhatAmI::Router, config).callback(move |hello| {
            drop(sender.try_send(Neighbor {
                id: u128::from_le_bytes(hello.zid().to_le_bytes()),
                is_router: hello.whatami() == WhatAmI::Router,
                endpoints: hello.locators().iter().map(ToString::to_string).collect(),
            }));
        });
        self.scout = Some((scout.wait()?, answers));
        Ok(())
    }

    /// Waits for the next sessions that the one with the id `own` dials. Returns `None` if there is no source.
    pub(super) async fn next(&mut self, own: u128) -> Option<Vec<Neighbor>> {
        let (source, named) = tokio::select! {
            Some(named) = async { Some(self.gossip.as_mut()?.recv().await) } => {
                ("gossip", named.inspect_err(|error| tracing::warn!(%error, "missed gossip")).unwrap_or_default())
            }
            Some(answer) = async { self.scout.as_mut()?.1.recv().await } => ("multicast", vec![answer]),
            else => return None,
        };
        Some(named.into_iter().filter_map(|it| select(it, own, &self.options, source)).collect())
    }
}

/// Returns the neighbor with its allowed endpoints, if the section `source` of `scouting` says to dial it.
fn select(mut neighbor: Neighbor, own: u128, options: &SessionOptions, source: &str) -> Option<Neighbor> {
    let settings = options.settings();
    let setting = |key| options.own_setting(&format!("scouting/{source}/{key}"));
    let allows = |list: Option<&Value>, name: &str| {
        list.and_then(Value::as_array).is_none_or(|list| list.iter().any(|item| item == name))
    };
    neighbor.endpoints.retain(|endpoint| {
        let protocol = endpoint.split('/').next().unwrap_or_default();
        PROTOCOLS.contains(&protocol) && allows(settings.get("transport/link/protocols"), protocol)
    });
    neighbor.endpoints.truncate(MAX_ENDPOINTS);
    let mode = if neighbor.is_router { "router" } else { "peer" };
    let strategy =
        setting("autoconnect_strategy").map(|it| it.get(format!("to_{mode}")).cloned().unwrap_or(it));
    // zenoh compares the bytes of ids in this order.
    let yields =
        strategy.is_some_and(|it| it == "greater-zid") && own.to_le_bytes() < neighbor.id.to_le_bytes();
    (allows(setting("autoconnect").as_ref(), mode) && !yields && !neighbor.endpoints.is_empty())
        .then_some(neighbor)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use zenoh_protocol::core::ZenohIdProto;

    use super::*;

    #[test]
    fn zenohs_settings_decide_who_is_dialed() {
        let (own, id) = (0x0102_u128, 0x0003_u128);
        let [ours, theirs] = [own, id].map(|id| ZenohIdProto::try_from(id.to_le_bytes()).unwrap());
        for (given, is_dialed) in [
            (json!({}), true),
            (json!({"scouting/gossip/autoconnect": ["router"]}), false),
            (json!({"scouting/gossip/autoconnect": {"peer": []}}), false),
            (json!({"scouting/gossip/autoconnect": {"router": []}}), true),
            (json!({"scouting/gossip/autoconnect_strategy/peer/to_peer": "greater-zid"}), ours > theirs),
            (json!({"scouting/gossip/autoconnect_strategy/peer/to_router": "greater-zid"}), true),
            (json!({"transport/link/protocols": ["tls"]}), false),
        ] {
            let endpoints = ["unixsock-stream//a", "tcp/a:1"].map(String::from).to_vec();
            let options = SessionOptions { config: given.as_object().unwrap().clone(), ..Default::default() };
            let selected = select(Neighbor { id, is_router: false, endpoints }, own, &options, "gossip");
            assert_eq!(
                selected.map(|it| it.endpoints.concat()),
                is_dialed.then(|| "tcp/a:1".into()),
                "{given}"
            );
        }
    }
}
