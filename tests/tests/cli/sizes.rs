//! The parsing and validation of volume sizes and names.

use holdfast_tests::fixture::Fixture;
use holdfast_tests::tools::ToolOutput;
use serde_json::Value;

fn one() -> Fixture {
    Fixture::start(["--size", "16MiB", "--capacity", "1GiB"]).unwrap()
}

fn create(fixture: &Fixture, name: &str, size: &str) -> ToolOutput {
    let output =
        fixture.holdfast(&["volume", "create", name, "--size", size, "-o", "json"]).unwrap();
    println!("$ volume create {name} --size '{size}'\n{}{}", output.out, output.err);
    output
}

fn bytes(output: &ToolOutput) -> u64 {
    assert_eq!(output.code, 0, "{output:?}");
    let volume: Value = serde_json::from_str(&output.out).unwrap();
    volume["size_bytes"].as_u64().unwrap()
}

#[test]
fn sizes_accept_decimal_and_binary_units() {
    let fixture = one();
    for (index, (size, expected)) in [
        ("500M", 500_002_816),
        ("500 MB", 500_002_816),
        ("10GB", 10_000_003_072),
        ("10G", 10_000_003_072),
        ("10Gi", 10 << 30),
        ("10GiB", 10 << 30),
        ("1.5T", 1_500_000_002_048),
        ("1MiB", 1 << 20),
        ("20TiB", 20 << 40),
    ]
    .into_iter()
    .enumerate()
    {
        let output = create(&fixture, &format!("v{index}"), size);
        assert_eq!(bytes(&output), expected, "{size}");
        let explained = size.ends_with(['M', 'G', 'T']);
        assert_eq!(output.err.contains("for 1024^"), explained, "{size}: {}", output.err);
        // Volumes are thinly provisioned, so a size above this node's 1 GiB only causes a warning.
        assert_eq!(
            output.err.contains("writes will fail"),
            expected > 1 << 30,
            "{size}: {}",
            output.err
        );
    }
}

#[test]
fn an_invalid_size_is_refused_with_an_example() {
    let fixture = one();
    for (size, code, words) in [
        ("0", 2, "10GiB"),
        ("-1", 2, "10GiB"),
        ("-1GiB", 2, "10GiB"),
        ("10", 2, "10GiB"),
        ("much", 2, "10GiB"),
        ("1000001", 2, "1003520"),
        ("65TiB", 1, "64 TiB"),
    ] {
        let output = create(&fixture, "x", size);
        assert_eq!((output.code, output.out.as_str()), (code, ""), "{size}: {output:?}");
        assert!(output.err.contains(words), "{size}: {output:?}");
    }
    let resize = fixture.ask("volume resize demo --size 20GB");
    assert!(resize.code == 0 && resize.out.contains("20000002048 bytes"), "{resize:?}");
    assert!(resize.err.contains("writes will fail") && resize.err.contains("connect again"));
}

#[test]
fn kubernetes_names_are_accepted_and_invalid_names_are_refused() {
    let fixture = one();
    let of_kubernetes = "pvc-3f2504e0-4f89-11d3-9a0c-0305e82c3301";
    assert_eq!(create(&fixture, of_kubernetes, "1MiB").code, 0);
    let long = "a".repeat(64);
    for (name, words) in [
        ("DB_Main.0", "try db-main-0"),
        ("-x", "unexpected argument"),
        (long.as_str(), "64 characters"),
    ] {
        create(&fixture, name, "1MiB").exits(2, words);
    }
}
