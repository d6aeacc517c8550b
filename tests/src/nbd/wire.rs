//! Numbers of the NBD protocol, as its specification names them.
#![allow(missing_docs, reason = "the specification describes each number")]

pub use holdfast_testkit::nbd::{
    DISC as CMD_DISC, EINVAL, ENOSPC, FLUSH as CMD_FLUSH, FUA as CMD_FLAG_FUA,
    NO_HOLE as CMD_FLAG_NO_HOLE, READ as CMD_READ, TRIM as CMD_TRIM, WRITE as CMD_WRITE,
    WRITE_ZEROES as CMD_WRITE_ZEROES,
};

pub const MAGIC: u64 = 0x4e42_444d_4147_4943;
pub const OPTION_MAGIC: u64 = 0x4948_4156_454f_5054;
pub const OPTION_REPLY_MAGIC: u64 = 0x0003_e889_0455_65a9;
pub const SIMPLE_REPLY_MAGIC: u32 = 0x6744_6698;
pub const STRUCTURED_REPLY_MAGIC: u32 = 0x668e_33ef;

pub const FLAG_FIXED_NEWSTYLE: u16 = 1;
pub const FLAG_NO_ZEROES: u16 = 2;

pub const OPT_GO: u32 = 7;
pub const OPT_STRUCTURED_REPLY: u32 = 8;

pub const REP_ACK: u32 = 1;
pub const REP_INFO: u32 = 3;
pub const REP_ERROR_BIT: u32 = 1 << 31;
pub const REP_ERR_UNSUP: u32 = REP_ERROR_BIT | 1;

pub const INFO_EXPORT: u16 = 0;
pub const INFO_BLOCK_SIZE: u16 = 3;

pub const SENDS_FLAGS: u16 = 1;
pub const SENDS_FLUSH: u16 = 1 << 2;
pub const SENDS_FUA: u16 = 1 << 3;
pub const SENDS_TRIM: u16 = 1 << 5;
pub const SENDS_WRITE_ZEROES: u16 = 1 << 6;
pub const CAN_MULTI_CONN: u16 = 1 << 8;

/// Holdfast's extension that fences a client's earlier connections (docs/nbd.md).
pub const CMD_IDENTIFY: u16 = 0x4853;

pub const REPLY_FLAG_DONE: u16 = 1;
pub const REPLY_NONE: u16 = 0;
pub const REPLY_OFFSET_DATA: u16 = 1;
pub const REPLY_OFFSET_HOLE: u16 = 2;
pub const REPLY_ERROR_BIT: u16 = 1 << 15;
pub const REPLY_ERROR: u16 = REPLY_ERROR_BIT | 1;
