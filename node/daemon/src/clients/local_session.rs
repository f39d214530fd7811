//! The session of a client inside the node, such as the HTTP port. It reaches the shards of this node and of the
//! others, and enforces no permissions. A panic in zenoh is fatal, because it may leave a link locked.

use std::sync::Arc;

use odgm_storage::unwind::fatal;
use odgm_transport::session::{
    Call, Congestion, Declaration, LivenessHandler, Priority, Publisher, QueryHandler, Replies, Sample,
    SampleHandler,
};
use odgm_transport::{Error, KeyExpr, Result, Session};

use crate::clients::endpoint::ClientEndpoint;

#[derive(Debug)]
pub(crate) struct LocalSession(pub(crate) Arc<ClientEndpoint>);

fn unsupported<T>() -> Result<T> {
    Err(Error::Session("a client inside the node can only query and subscribe".into()))
}

impl Session for LocalSession {
    fn call(&self, call: Call) -> Result<Replies> {
        fatal(|| self.0.call(call))
    }

    fn subscribe(&self, key: &KeyExpr<'static>, handler: SampleHandler) -> Result<Box<dyn Declaration>> {
        fatal(|| self.0.subscribe_everywhere(key, handler))
    }

    fn watch(&self, key: &KeyExpr<'static>, handler: LivenessHandler) -> Result<Box<dyn Declaration>> {
        fatal(|| self.0.watch(key, handler))
    }

    fn serve(&self, _: &KeyExpr<'static>, _: bool, _: QueryHandler) -> Result<Box<dyn Declaration>> {
        unsupported()
    }

    fn publish(&self, _: Sample, _: Priority, _: Congestion) -> Result<()> {
        unsupported()
    }

    fn publisher(&self, _: &KeyExpr<'static>, _: Priority, _: Congestion) -> Result<Box<dyn Publisher>> {
        unsupported()
    }

    fn announce(&self, _: &KeyExpr<'static>) -> Result<Box<dyn Declaration>> {
        unsupported()
    }

    /// The endpoint belongs to the node, and stays open.
    fn close(&self) -> Result<()> {
        Ok(())
    }
}
