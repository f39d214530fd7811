//! Memory that many requests of a gateway share, so that their number does not multiply their largest size.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The size up to which a piece is not counted. Small pieces are limited by the number of their holders, and so
/// never wait behind large ones.
const FREE_BYTES: usize = 16 << 10;
/// Semaphores count in 32 bits.
const UNIT_BYTES: usize = 1 << 10;

/// A limit on the total size of large pieces of data. A piece above the limit fits while it is the only one.
#[derive(Debug, Clone)]
pub struct SharedBuffer {
    units: u32,
    free: Arc<Semaphore>,
}

/// A part of a [`SharedBuffer`], which is released when this is dropped.
#[derive(Debug, Default)]
pub struct Reserved(Option<OwnedSemaphorePermit>);

impl SharedBuffer {
    /// Creates a buffer of this size.
    pub fn new(bytes: u64) -> Self {
        let units = u32::try_from(bytes / UNIT_BYTES as u64).unwrap_or(u32::MAX).clamp(1, u32::MAX >> 3);
        SharedBuffer { units, free: Arc::new(Semaphore::new(units as usize)) }
    }

    /// Waits until a piece fits, in the order of the calls. Cancel-safe.
    pub async fn reserve(&self, bytes: usize) -> Reserved {
        match self.units_of(bytes) {
            0 => Reserved(None),
            units => Reserved(self.free.clone().acquire_many_owned(units).await.ok()),
        }
    }

    /// Returns `None` if the piece does not fit now.
    pub fn try_reserve(&self, bytes: usize) -> Option<Reserved> {
        let mut reserved = Reserved(None);
        self.try_grow(&mut reserved, bytes).then_some(reserved)
    }

    /// Extends a reservation to a total of `bytes`. Returns `false` if that does not fit now.
    pub fn try_grow(&self, Reserved(held): &mut Reserved, bytes: usize) -> bool {
        let before = held.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
        let missing = self.units_of(bytes).saturating_sub(u32::try_from(before).unwrap_or(u32::MAX));
        if missing == 0 {
            return true;
        }
        let Ok(more) = self.free.clone().try_acquire_many_owned(missing) else { return false };
        match held {
            Some(held) => held.merge(more),
            None => *held = Some(more),
        }
        true
    }

    fn units_of(&self, bytes: usize) -> u32 {
        let units = if bytes <= FREE_BYTES { 0 } else { bytes.div_ceil(UNIT_BYTES) };
        u32::try_from(units).unwrap_or(u32::MAX).min(self.units)
    }
}

impl Reserved {
    /// Keeps the reservation for as long as any part of `bytes` is in use.
    pub fn attach(self, bytes: Bytes) -> Bytes {
        struct Owner(Bytes, #[expect(dead_code, reason = "held for its drop")] OwnedSemaphorePermit);
        impl AsRef<[u8]> for Owner {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }
        match self.0 {
            Some(permit) => Bytes::from_owner(Owner(bytes, permit)),
            None => bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn large_pieces_share_the_limit_and_small_ones_always_fit() {
        let buffer = SharedBuffer::new(100 << 10);
        let mut first = buffer.try_reserve(40 << 10).unwrap();
        assert!(buffer.try_grow(&mut first, 70 << 10));
        assert!(buffer.try_reserve(40 << 10).is_none() && buffer.reserve(40 << 10).now_or_never().is_none());
        let part = first.attach(Bytes::from_static(b"value")).slice(1..);
        assert!(buffer.try_reserve(1 << 30).is_none());
        drop(part);
        let _all = buffer.try_reserve(1 << 30).unwrap();
        assert!(buffer.try_reserve(FREE_BYTES).is_some() && buffer.try_reserve(FREE_BYTES + 1).is_none());
    }
}
