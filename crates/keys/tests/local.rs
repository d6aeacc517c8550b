//! Tests of source parsing and local keys. `tests/tests/secure/vault.rs` tests Vault.
#![cfg(test)]

use holdfast_keys::{KeyError, KeySource, Keyring, generate, wrapped_by};

const OLD: &str = "ypeBEsobvcr6wjGzmiPcTaeG7/gUfE5yuYB3ha/uSLs=";
const OLD_IN_HEX: &str = "ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb";
const NEW: &str = "PiPoFgA5WUoziU9lZOGxNIu9egCI1CxKy3PurtWcAJ0=";
/// A key of 32 bytes of value 9, wrapped for volume 7 under `OLD` with OpenSSL's HKDF and AES-GCM.
const GOLDEN: &str = "hf1:key:2401d39b98e8921b:\
    AQEBAQEBAQEBAQEBkn8AQ7kciSW/sHZBFmP9Lm1YKcbZ3/cbG2/NtzxOX5fD7yzBPsDNXw6ReIiy5TBh";

/// Creates a keyring whose environment has `text` in the variable `KEYS`.
fn keyring(sources: &[&str], text: &str) -> Keyring {
    let text = text.to_owned();
    let sources = sources.iter().map(|source| source.parse().unwrap()).collect();
    Keyring::with_environment(sources, move |name| (name == "KEYS").then(|| text.clone()))
}

#[tokio::test]
async fn version_1_stays_readable() {
    for text in [OLD, OLD_IN_HEX, &OLD_IN_HEX.to_uppercase()] {
        assert_eq!(*keyring(&["env:KEYS"], text).unwrap(7, GOLDEN).await.unwrap(), [9; 32]);
    }
    assert_eq!(wrapped_by(GOLDEN), "key:2401d39b98e8921b");
    assert_eq!(wrapped_by(OLD), "unknown");
}

#[tokio::test]
async fn unwrapping_detects_a_wrong_volume_and_any_modification() {
    let keys = keyring(&["env:KEYS"], OLD);
    assert_eq!(keys.unwrap(8, GOLDEN).await, Err(KeyError::Changed));
    for at in 0..GOLDEN.len() {
        let changed = format!("{}p{}", &GOLDEN[..at], &GOLDEN[at + 1..]);
        assert!(keys.unwrap(7, &changed).await.is_err(), "{changed}");
        assert!(keys.unwrap(7, &GOLDEN[..at]).await.is_err(), "{at}");
    }
}

#[tokio::test]
async fn a_key_file_can_be_rotated_while_in_use() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let keys = keyring(&[&format!("file:{}", file.path().display())], "");
    let key = generate().unwrap();
    assert_ne!(key, generate().unwrap());
    std::fs::write(&file, OLD).unwrap();
    let old = keys.wrap(1, &key).await.unwrap();
    assert_ne!(old, keys.wrap(1, &key).await.unwrap(), "each wrap uses a fresh nonce");

    std::fs::write(&file, format!("\u{feff}{NEW} \r\n\r\n# until May\r\n{OLD}\r\n")).unwrap();
    let new = keys.wrap(1, &keys.unwrap(1, &old).await.unwrap()).await.unwrap();

    // PowerShell's redirection writes UTF-16.
    let text = format!("\u{feff}{OLD}\r\n");
    std::fs::write(&file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())
        .unwrap();
    assert_eq!(keys.unwrap(1, &old).await.unwrap(), key);

    std::fs::write(&file, NEW).unwrap();
    assert_eq!(keys.unwrap(1, &old).await, Err(KeyError::Missing { wanted: wrapped_by(&old) }));
    assert_eq!(tokio::spawn(async move { keys.unwrap(1, &new).await }).await.unwrap(), Ok(key));
}

#[tokio::test]
async fn a_source_that_fails_stops_wrapping_and_not_unwrapping() {
    let dir = tempfile::tempdir().unwrap();
    let directory = format!("file:{}", dir.path().display());
    for broken in ["env:UNSET", &format!("{directory}/none"), &directory] {
        let keys = keyring(&[broken, "env:KEYS"], OLD);
        assert!(keys.wrap(7, &[9; 32]).await.unwrap_err().to_string().contains(broken));
        assert_eq!(*keys.unwrap(7, GOLDEN).await.unwrap(), [9; 32]);
    }
    assert_eq!(keyring(&[], "").wrap(7, &[9; 32]).await, Err(KeyError::NoSource));
    assert_eq!(keyring(&[], "").unwrap(7, GOLDEN).await, Err(KeyError::NoSource));
}

#[tokio::test]
async fn weak_keys_are_refused_without_quoting_them() {
    let counting = hex::encode(Vec::from_iter(0..32));
    let text = "Y29ycmVjdCBob3JzZSBiYXR0ZXJ5IHN0YXBsZSAxMjM=";
    for weak in ["hunter2", &OLD[4..], &"deadbeef".repeat(8), &"ä".repeat(32), &counting, text] {
        let keys = keyring(&["env:KEYS"], &format!("{NEW}\n{weak}"));
        let printed = keys.wrap(1, &[9; 32]).await.unwrap_err().to_string();
        assert!(printed.contains("line 2") && printed.contains("/dev/urandom"), "{printed}");
        assert!(!printed.contains(weak) && !printed.contains(NEW), "{printed}");
    }
    assert!(keyring(&["env:KEYS"], "# none").wrap(1, &[9; 32]).await.is_err());
}

#[test]
fn sources_are_shown_as_written() {
    for text in [
        "file:/etc/holdfast/wrapping keys",
        "env:KEY_1",
        "vault:https://vault.example/v1/team/transit/keys/holdfast-1",
        "vault:http://[::1]:8200/v1/transit/keys/keys",
        "vault:http://localhost:8200/v1/transit/keys/a",
    ] {
        assert_eq!(text.parse::<KeySource>().unwrap().to_string(), text);
    }
}

#[test]
fn invalid_sources_are_refused_without_quoting_them() {
    for text in [
        "hunter2",
        "file:",
        "env:A=hunter2",
        &format!("env:{OLD_IN_HEX}"),
        &format!("file:{OLD}"),
        "vault:hunter2",
        "vault:https://me:hunter2@vault.example/v1/transit/keys/a",
        "vault:https://vault.example/v1/transit/keys/a?token=hunter2",
        "vault:https://vault.example:99999/v1/transit/keys/a",
        "vault:https://vault.example/v1/../keys/a",
        "vault:https://vault.example/v1/transit/keys/",
        "vault:http://127.0.0.1.example/v1/transit/keys/a",
        "vault:http://192.0.2.1/v1/transit/keys/a",
    ] {
        let printed = text.parse::<KeySource>().unwrap_err().to_string();
        assert!(
            ["hunter2", OLD, OLD_IN_HEX].iter().all(|secret| !printed.contains(secret)),
            "{printed}"
        );
    }
}
