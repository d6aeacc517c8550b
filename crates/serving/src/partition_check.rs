//! Detects partition tables whose sector size differs from the volume's. An image with 512-byte
//! sectors can be copied to a volume with 4096-byte blocks without an error, but no partition is
//! then found. The check runs when the last client disconnects, and the volume's status shows the
//! result.

use holdfast_block::{BlockDevice, Context, Op, Reply, Request, Session};
use holdfast_types::VolumeId;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    future::poll_fn,
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

/// The length that covers a partition table's header for both sector sizes.
const HEAD_BYTES: u32 = 8192;
/// The timeout for reading the header. The check is advisory, so it can give up.
const READ_MAX: Duration = Duration::from_secs(5);
/// The supported sector sizes in bytes.
const SECTORS: [u64; 2] = [512, 4096];
/// First bytes of the header in sector 1 (UEFI specification, "GPT Header").
const GPT: &[u8] = b"EFI PART";
/// The boot signature at the end of the MBR, which GPT disks have too.
const BOOT: [u8; 2] = [0x55, 0xaa];
/// The byte range of the MBR's four 16-byte partition entries.
const ENTRIES: std::ops::Range<usize> = 446..510;

/// The warning for each volume with a mismatch. Cloned handles share the map.
#[derive(Clone, Debug, Default)]
pub struct SectorSizeMismatches(Arc<Mutex<BTreeMap<VolumeId, String>>>);

impl SectorSizeMismatches {
    /// Returns the warning about a volume's partition table, if any.
    pub fn of(&self, volume: VolumeId) -> Option<String> {
        self.0.lock().get(&volume).cloned()
    }

    /// Checks a volume's partition table, and logs a mismatch once.
    pub(crate) async fn check(&self, volume: VolumeId, name: &str, device: &Rc<dyn BlockDevice>) {
        let blocks = device.geometry().logical_block_bytes;
        if u64::from(blocks) == SECTORS[0] {
            // Images for larger sectors are rare, and not worth a read of every volume.
            return;
        }
        let session = device.open();
        let head = read_head(device, &session).await;
        session.close();
        let Some(head) = head else { return };
        let sectors = table_sector_bytes(&head, device.geometry().size_bytes);
        let Some(sectors) = sectors.filter(|sectors| *sectors != u64::from(blocks)) else {
            self.0.lock().remove(&volume);
            return;
        };
        let mismatch = format!(
            "its partition table assumes sectors of {sectors} bytes, but the volume has blocks \
             of {blocks}, so no partition is found; copy the image to a volume that is created \
             with --block-size {sectors}"
        );
        if self.0.lock().insert(volume, mismatch.clone()).is_none() {
            tracing::warn!(volume = name, "{mismatch}");
        }
    }
}

async fn read_head(device: &Rc<dyn BlockDevice>, session: &Rc<Session>) -> Option<Vec<u8>> {
    let context = Context::new(Instant::now(), Some(READ_MAX));
    let op = Op::Read { offset: 0, len: HEAD_BYTES };
    device.submit(session, Request { tag: 0, context, op });
    let answered = poll_fn(|cx| session.poll_ready(cx));
    tokio::time::timeout(READ_MAX, answered).await.ok()?;
    let Ok(Reply::Data(data)) = session.try_next()?.result else { return None };
    Some(data.iter().flat_map(|piece| piece.iter().copied()).collect())
}

/// Returns a partition table's sector size, or `None` if there is no table or it is ambiguous.
fn table_sector_bytes(head: &[u8], size_bytes: u64) -> Option<u64> {
    if head.get(510..512)? != BOOT {
        return None;
    }
    let has_gpt = |sector: &u64| head.get(*sector as usize..).is_some_and(|at| at.starts_with(GPT));
    if let Some(sector) = SECTORS.into_iter().find(has_gpt) {
        return Some(sector);
    }
    // An MBR does not record its sector size. It must be 512 bytes if the partitions fit the volume
    // only with that size.
    let number = |entry: &[u8], at: usize| {
        let bytes = entry[at..at + 4].iter().rev();
        bytes.fold(0, |number, byte| number << 8 | u64::from(*byte))
    };
    let ends = head[ENTRIES].as_chunks::<16>().0.iter().filter(|entry| entry[4] != 0);
    let end = ends.map(|entry| number(entry, 8) + number(entry, 12)).max()?;
    (end * 512 <= size_bytes && end * 4096 > size_bytes).then_some(512)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(gpt_at: Option<usize>, partition: Option<(u32, u32)>) -> Vec<u8> {
        let mut head = vec![0; HEAD_BYTES as usize];
        head[510..512].copy_from_slice(&BOOT);
        if let Some(at) = gpt_at {
            head[at..at + 8].copy_from_slice(GPT);
        }
        if let Some((start, count)) = partition {
            head[450] = 0x83;
            head[454..458].copy_from_slice(&start.to_le_bytes());
            head[458..462].copy_from_slice(&count.to_le_bytes());
        }
        head
    }

    #[test]
    fn the_sector_size_follows_from_the_gpt_header_or_the_mbr_extents() {
        const GIB: u64 = 1 << 30;
        assert_eq!(table_sector_bytes(&vec![0; 8192], GIB), None);
        assert_eq!(table_sector_bytes(&head(Some(512), None), GIB), Some(512));
        assert_eq!(table_sector_bytes(&head(Some(4096), None), GIB), Some(4096));
        let whole = (2048, (GIB / 512) as u32 - 2048);
        assert_eq!(table_sector_bytes(&head(None, Some(whole)), GIB), Some(512));
        assert_eq!(
            table_sector_bytes(&head(None, Some((2048, 2048))), GIB),
            None,
            "the partition fits the volume with either sector size"
        );
        assert_eq!(
            table_sector_bytes(&head(None, None), GIB),
            None,
            "a boot sector without partitions"
        );
        assert_eq!(table_sector_bytes(&[0; 100], GIB), None);
    }
}
