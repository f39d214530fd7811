//! Answers multicast scouts with the ports of the relay.
//!
//! Upstream cause: `responder` (zenoh, net/runtime/orchestrator.rs) announces the listeners of the runtime, here a Unix
//! socket, and no setting overrides them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use serde_json::Value;
use tokio::net::UdpSocket;
use zenoh::internal::buffers::HasWriter;
use zenoh::internal::runtime::{Runtime, ZRuntime};
use zenoh_codec::{RCodec, WCodec, Zenoh080};
use zenoh_protocol::common::imsg;
use zenoh_protocol::scouting::{HelloProto, Scout, ScoutingMessage, id};

use crate::options::SessionOptions;
use crate::relay::protection::{Protection, gossip};

const DEFAULT_GROUP: &str = "224.0.0.224:7446";
/// A scout has about 20 bytes.
const DATAGRAM_BYTES: usize = 1_024;

/// Answers until the runtime closes, unless `scouting/multicast/listen` is off.
pub(crate) async fn answer_scouts(
    runtime: &Runtime,
    options: &SessionOptions,
    protection: Arc<Protection>,
) -> zenoh::Result<()> {
    if options.own_setting("scouting/multicast/listen").is_some_and(|listens| listens == false) {
        return Ok(());
    }
    let settings = options.settings();
    let text = |key| settings.get(key).and_then(Value::as_str);
    let group: SocketAddr = text("scouting/multicast/address").unwrap_or(DEFAULT_GROUP).parse()?;
    let interfaces = Runtime::get_interfaces(text("scouting/multicast/interface").unwrap_or("auto"));
    let any: IpAddr =
        if group.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let binding = ZRuntime::Net.spawn(async move {
        let scouts = Runtime::bind_mcast_port(&group, &interfaces, 1).await?;
        zenoh::Result::Ok((scouts, UdpSocket::bind((any, 0)).await?))
    });
    let (scouts, replies) = binding.await??;
    let (closed, runtime) = (runtime.get_cancellation_token(), runtime.clone());
    ZRuntime::Net.spawn(closed.run_until_cancelled_owned(async move {
        let mut datagram = [0; DATAGRAM_BYTES];
        loop {
            if let Ok((bytes, sender)) = scouts.recv_from(&mut datagram).await
                && let Some(hello) = hello(&runtime, &protection, &datagram[..bytes], sender.ip())
                && let Err(error) = replies.send_to(&hello, sender).await
            {
                tracing::debug!(%sender, %error, "failed to answer a scout");
            }
        }
    }));
    Ok(())
}

/// Returns the answer to a datagram, if that is a scout for this kind of session.
fn hello(runtime: &Runtime, protection: &Protection, mut datagram: &[u8], sender: IpAddr) -> Option<Vec<u8>> {
    datagram.first().filter(|header| imsg::mid(**header) == id::SCOUT)?;
    let scout: Scout = Zenoh080::new().read(&mut datagram).ok()?;
    let whatami = Some(runtime.whatami()).filter(|own| scout.what.matches(*own))?;
    let own = if sender.is_loopback() { runtime.get_locators() } else { runtime.get_locators_noloopback() };
    let relayed: Vec<_> =
        protection.ports.get().into_iter().flatten().flat_map(|port| port.locators(sender)).collect();
    let locators = gossip::replaced(own, &relayed);
    let hello = HelloProto { version: zenoh_protocol::VERSION, whatami, zid: runtime.zid().into(), locators };
    let mut answer = Vec::new();
    Zenoh080::new().write(&mut answer.writer(), &ScoutingMessage::from(hello)).ok()?;
    Some(answer)
}
