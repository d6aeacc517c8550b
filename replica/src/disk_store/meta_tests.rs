use super::*;
use holdfast_types::StripeId;

fn samples() -> Vec<(EntryMeta, &'static str)> {
    let replica = ReplicaId::from_u128(0xa1);
    let record = |op| EntryBody::Record {
        lsn: Lsn::new(0x0102),
        epoch: Epoch::new(3),
        committed: Lsn::new(0x0101),
        op,
    };
    let run = |start, count| BlockRange::new(BlockNo::new(start), count);
    let meta = |body| EntryMeta::new(replica, body);
    vec![
        (
            meta(record(MetaOp::Write { range: run(5, 2) })),
            "01010000000000000000000000000000000000a1\
             020100000000000003000000000000000101000000000000\
             05000000000000000200000000000000",
        ),
        (
            EntryMeta {
                carried: true,
                ..meta(record(MetaOp::Fresh {
                    range: run(32, 32),
                    slots: FreshSlots::from([9, 0x0807_0605_0403_0201]),
                }))
            },
            "01020100000000000000000000000000000000a1\
             020100000000000003000000000000000101000000000000\
             20000000000000002000000000000000\
             09000000000000000102030405060708",
        ),
        (
            meta(record(MetaOp::Discard { range: run(1, 200_000) })),
            "01030000000000000000000000000000000000a1\
             020100000000000003000000000000000101000000000000\
             0100000000000000400d030000000000",
        ),
        (
            meta(record(MetaOp::EpochStart)),
            "01040000000000000000000000000000000000a1\
             020100000000000003000000000000000101000000000000",
        ),
        (
            meta(record(MetaOp::Resize { blocks: 262_144 })),
            "01050000000000000000000000000000000000a1\
             020100000000000003000000000000000101000000000000\
             0000040000000000",
        ),
        (
            meta(EntryBody::Promise { epoch: Epoch::new(7) }),
            "01100000000000000000000000000000000000a10700000000000000",
        ),
        (
            meta(EntryBody::Truncate { epoch: Epoch::new(7), last: Lsn::new(6) }),
            "01110000000000000000000000000000000000a107000000000000000600000000000000",
        ),
        (
            meta(EntryBody::Create {
                stripe: StripeId::from_u128(0xb2),
                history: HistoryId::from_u128(0xc3),
                blocks: 1024,
                encrypted: false,
            }),
            "01120000000000000000000000000000000000a1\
             000000000000000000000000000000b2000000000000000000000000000000c3\
             0004000000000000",
        ),
        (
            meta(EntryBody::Delete { stripe: StripeId::from_u128(0xb2) }),
            "01130000000000000000000000000000000000a1\
             000000000000000000000000000000b2",
        ),
        (
            meta(EntryBody::Note { committed: Lsn::new(0x0101) }),
            "01140000000000000000000000000000000000a10101000000000000",
        ),
        (
            meta(EntryBody::History { epoch: Epoch::new(7), history: HistoryId::from_u128(0xc3) }),
            "01150000000000000000000000000000000000a1\
             0700000000000000000000000000000000000000000000c3",
        ),
        (
            meta(EntryBody::Create {
                stripe: StripeId::from_u128(0xb2),
                history: HistoryId::from_u128(0xc3),
                blocks: 1024,
                encrypted: true,
            }),
            "01120001000000000000000000000000000000a1\
             000000000000000000000000000000b2000000000000000000000000000000c3\
             0004000000000000",
        ),
        (
            EntryMeta {
                auth: BlockAuths::from_iter([BlockAuth(std::array::from_fn(|i| i as u8))]),
                ..meta(record(MetaOp::Write { range: run(5, 1) }))
            },
            "01010001000000000000000000000000000000a1\
             020100000000000003000000000000000101000000000000\
             05000000000000000100000000000000\
             000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f20212223",
        ),
    ]
}

#[test]
fn entry_metadata_matches_the_golden_bytes() {
    for (meta, golden) in samples() {
        let bytes = meta.encode(&mut Vec::new()).to_vec();
        assert_eq!(hex::encode(&bytes), golden, "{meta}");
        assert_eq!(EntryMeta::decode(&bytes), Ok(meta));
    }
}

#[test]
fn truncated_and_oversized_metadata_is_rejected() {
    for (meta, _) in samples() {
        let bytes = meta.encode(&mut Vec::new()).to_vec();
        for len in 0..bytes.len() {
            assert!(EntryMeta::decode(&bytes[..len]).is_err(), "{meta} cut to {len}");
        }
        let mut longer = bytes.to_vec();
        longer.push(0);
        assert_eq!(EntryMeta::decode(&longer), Err(EntryMetaError::Length(longer.len())));
    }
}

#[test]
fn unknown_or_invalid_fields_are_rejected() {
    let bytes = samples()[0].0.encode(&mut Vec::new()).to_vec();
    let with = |at: usize, value: u8| {
        let mut changed = bytes.clone();
        changed[at] = value;
        EntryMeta::decode(&changed)
    };
    assert_eq!(with(0, 2), Err(EntryMetaError::Version(2)));
    assert_eq!(with(1, 99), Err(EntryMetaError::Kind(99)));
    assert_eq!(with(3, 2), Err(EntryMetaError::Transform(2)));
    assert_eq!(
        with(3, 1),
        Err(EntryMetaError::Length(60)),
        "an encrypted write needs authentication metadata"
    );
    assert_eq!(with(52, 0), Err(EntryMetaError::Range), "an empty range is rejected");
    assert_eq!(
        with(52, 65),
        Err(EntryMetaError::Range),
        "a range that exceeds the record limit is rejected"
    );
    let mut fresh = samples()[1].0.encode(&mut Vec::new()).to_vec();
    fresh[44] = 33;
    assert_eq!(
        EntryMeta::decode(&fresh),
        Err(EntryMetaError::Range),
        "a range that is not slot-aligned is rejected"
    );
}
