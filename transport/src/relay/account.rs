//! zenoh's login with a user and a password, as it appears in a handshake.
//!
//! `InitSyn` offers a login, `InitAck` carries a nonce, and `OpenSyn` has the user and an HMAC of the password with the
//! nonce as its key (zenoh-transport, unicast/establishment/ext/auth/usrpwd.rs).

use hmac::{KeyInit, Mac, SimpleHmac};
use sha3::Sha3_256;
use zenoh::internal::buffers::{HasReader, HasWriter, ZBuf};
use zenoh_codec::{RCodec, WCodec, Zenoh080};
use zenoh_protocol::common::{ZExtBody, ZExtUnknown, iext};
use zenoh_protocol::transport::init::ext::Auth;
use zenoh_protocol::transport::{InitAck, OpenSyn};

use crate::login::CERTIFICATE_USER;
use crate::node_identity::NodeIdentity;

/// ID of zenoh's user/password authentication extension.
const USER_PASSWORD: u8 = 0x2;

/// A login that the relay performs itself.
pub(super) struct Account {
    user: String,
    password: String,
}

impl Account {
    /// Returns the login that has only the roles of a suffix. The suffix is its secret.
    pub(super) fn of_suffix(suffix: &str) -> Self {
        Account { user: format!("{CERTIFICATE_USER}{suffix}"), password: CERTIFICATE_USER.to_owned() }
    }

    pub(super) fn of_node(identity: &NodeIdentity) -> Self {
        Account { user: identity.user().to_owned(), password: identity.password().to_owned() }
    }

    /// Returns the extension of the `OpenSyn` that follows `ack`, or `None` if that requests no login.
    pub(super) fn answer(&self, ack: &InitAck) -> Option<Auth> {
        let ZExtBody::Z64(nonce) = unpack(ack.ext_auth.as_ref()?)? else { return None };
        let mac = SimpleHmac::<Sha3_256>::new_from_slice(&nonce.to_le_bytes()).ok()?;
        encode(self.user.as_bytes(), &mac.chain_update(&self.password).finalize().into_bytes())
    }
}

/// Returns the extension of an `InitSyn` whose sender will log in.
pub(super) fn offer() -> Option<Auth> {
    pack(ZExtBody::Unit)
}

/// Returns the extension of an `OpenSyn`.
pub(super) fn encode(user: &[u8], proof: &[u8]) -> Option<Auth> {
    let mut login = Vec::new();
    for field in [user, proof] {
        Zenoh080::new().write(&mut login.writer(), field).ok()?;
    }
    pack(ZExtBody::ZBuf(login.into()))
}

/// Returns the user name and the password proof.
pub(super) fn decode(open: &OpenSyn) -> Option<(Vec<u8>, Vec<u8>)> {
    let ZExtBody::ZBuf(body) = unpack(open.ext_auth.as_ref()?)? else { return None };
    let mut reader = body.reader();
    // Reading a field as `ZBuf` bounds it by the message size, whatever length it claims.
    let mut field = || {
        let field: ZBuf = Zenoh080::new().read(&mut reader).ok()?;
        Some(field.zslices().flat_map(|slice| slice.iter().copied()).collect())
    };
    Some((field()?, field()?))
}

fn pack(body: ZExtBody) -> Option<Auth> {
    let mut extensions = Vec::new();
    let extension = ZExtUnknown::new(USER_PASSWORD, false, body);
    Zenoh080::new().write(&mut extensions.writer(), &[extension][..]).ok()?;
    Some(Auth::new(extensions.into()))
}

fn unpack(auth: &Auth) -> Option<ZExtBody> {
    let extensions: Vec<ZExtUnknown> = Zenoh080::new().read(&mut auth.value.reader()).ok()?;
    Some(extensions.into_iter().find(|extension| iext::mid(extension.id) == USER_PASSWORD)?.body)
}
