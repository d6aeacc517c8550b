//! The source's side of a catch-up.

use super::rig::{B, TestNode, VOLUME, replica, write};
use crate::server::source::SOURCES_MAX;
use crate::server::{ConnId, ServerOutput};
use holdfast_types::{Lsn, NodeId, SlotNo};
use holdfast_wire::peer::PROTOCOL_VERSION;
use holdfast_wire::{
    Refusal,
    catchup::{CatchUpRequest, CatchUpResponse},
};

fn ask(rig: &mut TestNode, question: CatchUpRequest) -> CatchUpResponse {
    rig.server.question(ConnId(9), question, &mut rig.disk_store, rig.now_ms);
    let mut outputs = rig.replies();
    match outputs.pop() {
        Some(ServerOutput::Answer(ConnId(9), answer)) if outputs.is_empty() => answer,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_source_answers_from_its_log_and_from_its_slots() {
    let (mut rig, mut engine) = TestNode::attached();
    engine.commit(&mut rig, vec![write(0, 1, 1), write(40, 2, 2)]);
    let _ = rig.replies();
    rig.open_source(ConnId(9), B);
    let (above, settle) = (Lsn::ZERO, Lsn::new(2));
    let CatchUpResponse::Opened(opened) = ask(&mut rig, CatchUpRequest::Open { above, settle })
    else {
        panic!()
    };
    assert_eq!((opened.applied, opened.commit), (Lsn::ZERO, Lsn::new(2)));
    let answer = ask(&mut rig, CatchUpRequest::Records { from: Lsn::new(1) });
    let CatchUpResponse::Records { records, commit, .. } = answer else { panic!("{answer:?}") };
    assert_eq!((records.len(), commit), (2, Lsn::new(2)));
    rig.disk_store.drain();
    rig.settle();
    let CatchUpResponse::Opened(opened) = ask(&mut rig, CatchUpRequest::Open { above, settle })
    else {
        panic!()
    };
    assert_eq!(opened.applied, Lsn::new(2));
    let answer = ask(&mut rig, CatchUpRequest::Slots { from: SlotNo::new(0), above });
    let CatchUpResponse::Slots { slots, next: None, applied } = answer else {
        panic!("{answer:?}")
    };
    let slots: Vec<_> = slots.iter().map(|copy| (copy.slot.get(), copy.lsn.get())).collect();
    assert_eq!((slots.as_slice(), applied), ([(0, 1), (2, 2)].as_slice(), Lsn::new(2)));
    let failed = ask(&mut rig, CatchUpRequest::Open { above, settle: Lsn::new(9) });
    assert!(matches!(failed, CatchUpResponse::Failed(_)), "{failed:?}");
}

#[test]
fn source_connections_are_limited_per_disk_and_to_one_per_node() {
    let mut rig = TestNode::new();
    let open = |rig: &mut TestNode, conn: u64, node: u128| {
        let node = NodeId::from_u128(node);
        rig.server.open_source(
            ConnId(conn),
            VOLUME,
            replica(VOLUME),
            node,
            PROTOCOL_VERSION,
            &rig.disk_store,
        )
    };
    for conn in 0..SOURCES_MAX as u64 {
        open(&mut rig, conn, u128::from(conn)).unwrap();
    }
    assert_eq!(open(&mut rig, 100, 100), Err(Refusal::Full));
    open(&mut rig, 101, 3).unwrap();
    let out = rig.outputs();
    assert!(matches!(out.as_slice(), [ServerOutput::Close(ConnId(3), _)]), "{out:?}");
    rig.close(4);
    open(&mut rig, 102, 100).unwrap();
}

#[test]
fn a_reply_for_a_closed_connection_is_dropped() {
    let (mut rig, mut engine) = TestNode::attached();
    engine.commit(&mut rig, vec![write(0, 1, 1)]);
    let _ = rig.replies();
    rig.open_source(ConnId(9), B);
    let question = CatchUpRequest::Records { from: Lsn::new(1) };
    rig.server.question(ConnId(9), question, &mut rig.disk_store, rig.now_ms);
    rig.close(9);
    assert!(rig.replies().is_empty());
    assert!(rig.others.is_empty());
}
