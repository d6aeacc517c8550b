//! Keeps a key from its check until the engine starts, so that the paused clients of a handover do
//! not wait for the key server.

use holdfast_types::VolumeId;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};
use zeroize::Zeroizing;

type Key = Zeroizing<[u8; 32]>;
/// The id that a key is bound to, and its wrapped form.
type Wrapped = (VolumeId, String);

/// Recently unwrapped keys. A timer owns each of them, and erases it when it ends.
#[derive(Default)]
pub(super) struct CheckedKeys(Mutex<BTreeMap<Wrapped, Weak<Key>>>);

impl CheckedKeys {
    pub(super) fn keep(&self, owner: VolumeId, wrapped: &str, key: Key, lifetime: Duration) {
        let (key, mut keys) = (Arc::new(key), self.0.lock());
        keys.retain(|_, it| it.strong_count() > 0);
        keys.insert((owner, wrapped.to_owned()), Arc::downgrade(&key));
        tokio::spawn(async move {
            tokio::time::sleep(lifetime).await;
            drop(key);
        });
    }

    pub(super) fn take(&self, owner: VolumeId, wrapped: &str) -> Option<Key> {
        let key = self.0.lock().remove(&(owner, wrapped.to_owned()))?.upgrade()?;
        Some(Key::clone(&key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_checked_key_serves_one_start_and_expires() {
        let (keys, owner) = (CheckedKeys::default(), VolumeId::from_u128(1));
        keys.keep(owner, "a", Zeroizing::new([1; 32]), Duration::from_secs(600));
        keys.keep(owner, "b", Zeroizing::new([2; 32]), Duration::ZERO);
        for _ in 0..3 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert!(keys.take(owner, "b").is_none());
        assert_eq!(keys.take(owner, "a").unwrap()[0], 1);
        assert!(keys.take(owner, "a").is_none());
    }
}
