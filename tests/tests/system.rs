//! Tests of real processes. They form one program, so that their shared code is compiled once.

#![allow(clippy::unwrap_used, clippy::expect_used)]

mod cli;
mod clients;
mod cluster;
mod crash;
mod device;
mod dialling;
mod disks;
mod iscsi;
mod nvme;
mod runbook;
mod secure;
mod snapshots;
mod support;
mod verifier;
