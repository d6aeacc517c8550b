//! The interface's messages and services, as `proto/csi.proto` defines them (version 1.13.0).

#![allow(dead_code, unreachable_pub, clippy::all, rustdoc::all, reason = "the code is generated")]

tonic::include_proto!("csi.v1");
