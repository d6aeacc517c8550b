//! Generates the CSI types and traits from the protobuf definition, without an external `protoc`.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto/csi.proto");
    let definition = protox::compile(["csi.proto"], ["proto"])?;
    tonic_prost_build::configure()
        .build_client(false)
        // The definition's comments are not written for rustdoc.
        .disable_comments(["."])
        .compile_fds(definition)?;
    Ok(())
}
