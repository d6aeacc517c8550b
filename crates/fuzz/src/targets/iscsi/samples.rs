//! Seed inputs that cover the login variants and every kind of PDU.

use super::{RAW, RAW_REQUESTS};

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    // Send each command with and without immediate data, and answer the R2Ts.
    let commands: Vec<u8> = (100..148)
        .flat_map(|kind| {
            [[kind, 0x20, 0, 1, 1, 1, 2], [kind, 0x40, 0, 0, 8, 8, 3], [0, 0, 0, 1, 1, 1, 1]]
        })
        .flatten()
        .collect();
    let others: Vec<u8> = [
        [200, 0, 1],
        [200, 0x40, 6],
        [230, 0, 0],
        [215, 0x41, 0],
        [216, 0x45, 0],
        [217, 0x46, 0],
        [218, 8, 0],
        [250, 0x10, 0],
        [250, 0x3c, 0],
        [240, 0x40, 0],
    ]
    .concat();
    for keys in [0, 0x03, 0x04, 0x0c, 0x08, 0xff, 0xf4, 0x70] {
        for (traits, piece) in [(0, 255), (0x31, 20), (2, 3)] {
            seeds.push([&[0, traits, piece, 0, keys], &commands[..], &others].concat());
        }
    }
    for flags in 0..16 {
        seeds.push(vec![0, 0, 9, flags, 0]);
        seeds.push(vec![0, 4, 9, flags, 0]);
    }
    seeds.push([&[RAW, 0, 9][..], &[0xee; 60]].concat());
    seeds.push([&[RAW_REQUESTS, 0, 9, 0, 0][..], &[0x41; 96]].concat());
    seeds.push([&[RAW_REQUESTS, 0, 9, 0, 0][..], &[0; 96]].concat());
    seeds
}
