//! Selects the peers and routers to dial from those that gossip names, by zenoh's settings. zenoh itself would dial them
//! without the relay, and then wait for any that stops reading.

use std::sync::Arc;

use serde_json::Value;
use tokio::sync::broadcast::Receiver;
use zenoh::Wait;

use crate::features::PROTOCOLS;
use crate::options::SessionOptions;
use crate::relay::protection::Protection;
use crate::relay::protection::gossip::{ECHO_KEY, Neighbor};
use crate::settings::ZenohSettings;

/// The most endpoints of one session that are tried.
const MAX_ENDPOINTS: usize = 32;

pub(crate) struct Discovery {
    named: Receiver<Vec<Neighbor>>,
    settings: ZenohSettings,
    own: u128,
}

impl Discovery {
    /// Call this before the runtime starts.
    pub(crate) fn start(
        session: &zenoh::Session,
        options: &SessionOptions,
        protection: Arc<Protection>,
    ) -> zenoh::Result<Self> {
        let named = protection.discovered.subscribe();
        let echoes = session.declare_subscriber(ECHO_KEY).callback(move |echo| {
            protection.discover(serde_json::from_slice(&echo.payload().to_bytes()).unwrap_or_default());
        });
        echoes.background().wait()?;
        Ok(Discovery {
            named,
            settings: options.settings(),
            own: u128::from_le_bytes(session.zid().to_le_bytes()),
        })
    }

    /// Waits for the next message of gossip.
    pub(super) async fn next(&mut self) -> Vec<Neighbor> {
        let named = self.named.recv().await.inspect_err(|error| tracing::warn!(%error, "missed gossip"));
        named.into_iter().flatten().filter_map(|it| select(it, self.own, &self.settings)).collect()
    }
}

/// Returns the neighbor with its allowed endpoints, if a peer with these settings dials it.
fn select(mut neighbor: Neighbor, own: u128, settings: &ZenohSettings) -> Option<Neighbor> {
    let of_peer = |key| settings.get(key).map(|value| value.get("peer").unwrap_or(value));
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
        of_peer("scouting/gossip/autoconnect_strategy").map(|it| it.get(format!("to_{mode}")).unwrap_or(it));
    // zenoh compares the bytes of ids in this order.
    let yields =
        strategy.is_some_and(|it| it == "greater-zid") && own.to_le_bytes() < neighbor.id.to_le_bytes();
    (allows(of_peer("scouting/gossip/autoconnect"), mode) && !yields && !neighbor.endpoints.is_empty())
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
            let settings = ZenohSettings::new(given.as_object().unwrap());
            let selected = select(Neighbor { id, is_router: false, endpoints }, own, &settings);
            assert_eq!(
                selected.map(|it| it.endpoints.concat()),
                is_dialed.then(|| "tcp/a:1".into()),
                "{given}"
            );
        }
    }
}
