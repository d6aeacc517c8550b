//! Makes types and traits of the interface's definition, without a compiler from elsewhere.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=proto/csi.proto");
    let definition = protox::compile(["csi.proto"], ["proto"])?;
    tonic_prost_build::configure()
        .build_client(false)
        // They are for another language's documents.
        .disable_comments(["."])
        .compile_fds(definition)?;
    Ok(())
}
