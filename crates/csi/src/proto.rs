//! The interface's messages and services, as `proto/csi.proto` defines them (version 1.13.0). The
//! generated code is committed, so that no build of the program compiles the generator.

#![allow(dead_code, unreachable_pub, clippy::all, rustdoc::all, reason = "the code is generated")]

include!("../proto/csi.v1.rs");

#[test]
fn the_committed_code_matches_the_definition() {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/proto");
    // Without source information, the code has none of the specification's comments.
    let mut compiler = protox::Compiler::new([dir]).unwrap();
    compiler.include_imports(true).open_file("csi.proto").unwrap();
    let out = tempfile::tempdir().unwrap();
    let generator = tonic_prost_build::configure().build_client(false).out_dir(out.path());
    generator.compile_fds(compiler.file_descriptor_set()).unwrap();
    let generated = std::fs::read_to_string(out.path().join("csi.v1.rs")).unwrap();
    if generated != include_str!("../proto/csi.v1.rs") {
        std::fs::write(format!("{dir}/csi.v1.rs"), generated).unwrap();
        panic!("proto/csi.v1.rs was outdated and has been rewritten; commit it");
    }
}
