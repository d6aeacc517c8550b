//! Tests each client command with table output, JSON output and invalid input.

use crate::support::qemu_io;
use holdfast_tests::fixture::Fixture;
use holdfast_tests::tools::ToolOutput;
use holdfast_tests::{command, tools};
use serde_json::Value;
use std::fs;

fn one() -> Fixture {
    Fixture::start(["--size", "16MiB"]).unwrap()
}

fn ok(fixture: &Fixture, words: &[&str]) -> String {
    let output = fixture.holdfast(words).unwrap();
    println!("$ {}\n{}{}", words.join(" "), output.out, output.err);
    assert_eq!((output.code, output.err.as_str()), (0, ""), "{words:?}");
    output.out
}

fn json(fixture: &Fixture, words: &[&str]) -> Value {
    serde_json::from_str(&ok(fixture, &[words, &["-o", "json"]].concat())).unwrap()
}

/// Asserts that a command fails with exit code 1 and one line, and returns that line.
fn refused(fixture: &Fixture, words: &[&str]) -> String {
    let output = fixture.holdfast(words).unwrap();
    println!("$ {}\n{}{}", words.join(" "), output.out, output.err);
    assert_eq!((output.code, output.out.as_str()), (1, ""), "{output:?}");
    assert_eq!(output.err.lines().count(), 1, "{output:?}");
    assert!(output.err.starts_with("holdfast: "), "{output:?}");
    output.err
}

fn program(words: &[&str]) -> ToolOutput {
    let mut command = command!(holdfast_tests::daemon::binary().unwrap());
    tools::run(command.args(words)).unwrap()
}

#[test]
fn the_life_of_a_volume() {
    let fixture = one();
    let made =
        json(&fixture, &["volume", "create", "db-1", "--size", "32MiB", "--block-size", "4096"]);
    assert_eq!(made["size_bytes"], 32 << 20);
    assert_eq!(made["logical_block_bytes"], 4096);
    assert_eq!(made["attached"], Value::Null);
    let table = ok(&fixture, &["volume", "list"]);
    let lines: Vec<&str> = table.lines().collect();
    assert_eq!(lines.len(), 3, "{table}");
    assert!(lines[1].starts_with("db-1") && lines[1].contains("32MiB"), "{table}");
    assert!(lines[1].contains("detached") && lines[2].contains("serving"), "{table}");
    assert_eq!(json(&fixture, &["volume", "list"]).as_array().unwrap().len(), 2);

    let socket = fixture.data_dir().join("nbd.sock");
    let uri = format!("nbd+unix:///db-1?socket={}", socket.display());
    assert_ne!(
        tools::run(&mut command!("nbdinfo", &uri)).unwrap().code,
        0,
        "a detached volume was served"
    );
    let attached = json(&fixture, &["volume", "attach", "db-1"]);
    assert_eq!(attached["state"], "serving");
    assert!(attached["attached"]["node"].is_string());
    qemu_io(&uri, &["write -P 4 0 32M"]);
    let shown = ok(&fixture, &["volume", "show", "db-1"]);
    assert!(shown.contains("db-1") && shown.contains("serving"), "{shown}");
    assert!(
        shown.contains(" per replica, including snapshots") && !shown.contains("LSN"),
        "{shown}"
    );
    let wide = ok(&fixture, &["volume", "show", "db-1", "--wide"]);
    assert!(wide.contains("epoch ") && wide.contains("APPLIED LSN"), "{wide}");
    assert!(table.contains("USED") && !table.contains("EPOCH"), "{table}");
    assert!(ok(&fixture, &["volume", "list", "--wide"]).contains("EPOCH"));
    assert_eq!(
        json(&fixture, &["volume", "show", "db-1"])["replicas"].as_array().unwrap().len(),
        1
    );

    // A resize keeps the data, and clients see the new size when they reconnect.
    let grown = fixture.ask("volume resize db-1 --size 48MiB");
    assert!(grown.code == 0 && grown.out.contains("48MiB"), "{grown:?}");
    assert!(
        grown.err.contains("connect again"),
        "the output must tell the user to reconnect: {grown:?}"
    );
    let size = tools::succeed(&mut command!("nbdinfo", "--size", &uri)).unwrap();
    assert_eq!(size.trim(), (48 << 20).to_string());
    qemu_io(&uri, &["read -P 4 0 32M", "read -P 0 32M 16M"]);
    assert!(refused(&fixture, &["volume", "resize", "db-1", "--size", "16MiB"]).contains("16"));

    let verify = json(&fixture, &["replica", "verify", "db-1"]);
    assert_eq!(verify["verdict"], "identical", "{verify:#}");
    ok(&fixture, &["replica", "verify", "db-1"]);

    assert!(refused(&fixture, &["volume", "delete", "db-1"]).contains("detach"));
    ok(&fixture, &["volume", "detach", "db-1"]);
    assert_ne!(tools::run(&mut command!("nbdinfo", &uri)).unwrap().code, 0, "detached");
    assert_eq!(json(&fixture, &["volume", "show", "db-1"])["state"], "detached");

    ok(&fixture, &["volume", "attach", "db-1", "--read-only"]);
    let info = tools::succeed(&mut command!("nbdinfo", "--json", &uri)).unwrap();
    assert!(info.contains("\"is_read_only\": true"), "{info}");
    let read = ["-f", "raw", "-r", "-c", "read -P 4 0 32M"];
    let output = tools::succeed(command!("qemu-io").args(read).arg(&uri)).unwrap();
    assert!(!output.contains("failed"), "{output}");
    ok(&fixture, &["volume", "detach", "db-1"]);
    ok(&fixture, &["volume", "delete", "db-1"]);
    assert!(refused(&fixture, &["volume", "show", "db-1"]).contains("db-1"));
}

#[test]
fn an_attachment_outlives_the_node() {
    let mut fixture = one();
    ok(&fixture, &["volume", "create", "kept", "--size", "4MiB"]);
    ok(&fixture, &["volume", "attach", "kept"]);
    ok(&fixture, &["volume", "create", "loose", "--size", "4MiB"]);
    let epoch = |fixture: &Fixture| fixture.show("volume show demo")["epoch"].as_u64().unwrap();
    let first = epoch(&fixture);
    fixture.daemon.kill().unwrap();
    fixture.start_again().unwrap();
    assert!(epoch(&fixture) > first, "every start takes a new epoch");
    let uri = |name| format!("nbd+unix:///{name}?socket={}/nbd.sock", fixture.data_dir().display());
    tools::succeed(&mut command!("nbdinfo", uri("kept"))).unwrap();
    assert_ne!(tools::run(&mut command!("nbdinfo", uri("loose"))).unwrap().code, 0);
}

#[test]
fn missing_objects_and_invalid_requests_are_refused() {
    let fixture = one();
    for words in [
        &["volume", "show", "nothing"][..],
        &["volume", "attach", "nothing"],
        &["volume", "resize", "nothing", "--size", "1GiB"],
        &["replica", "verify", "nothing"],
    ] {
        assert!(refused(&fixture, words).contains("nothing"), "{words:?}");
    }
    let again = refused(&fixture, &["volume", "create", "demo", "--size", "1GiB"]);
    assert!(again.contains("demo"), "{again}");
    // Like every invalid size, this one is a usage error.
    fixture.ask("volume create odd --size 1000001").exits(2, "a multiple of 4096");
    let nodes =
        refused(&fixture, &["volume", "create", "three", "--size", "1GiB", "--replicas", "3"]);
    assert!(nodes.contains("node"), "{nodes}");
    let where_to = refused(&fixture, &["volume", "attach", "demo", "--node", "nowhere"]);
    assert!(where_to.contains("nowhere"), "{where_to}");
    refused(&fixture, &["disk", "remove", "nothing"]);
    refused(&fixture, &["disk", "add", "/dev/holdfast-no-such-device"]);
    // The failed commands have changed nothing.
    assert_eq!(json(&fixture, &["volume", "list"]).as_array().unwrap().len(), 1);
}

#[test]
fn disks_are_added_and_removed() {
    let fixture = Fixture::start(["--size", "16MiB", "--backend", "uring"]).unwrap();
    let path = fixture.path("second");
    let path = path.to_str().unwrap();
    let added = json(&fixture, &["disk", "add", path, "--capacity", "256MiB"]);
    assert_eq!(added["path"], path);
    let id = added["id"].as_str().unwrap();
    let table = ok(&fixture, &["disk", "list"]);
    assert!(table.contains(path) && table.contains("healthy"), "{table}");
    assert_eq!(json(&fixture, &["disk", "list"]).as_array().unwrap().len(), 2);
    // A disk that a command has added persists across a restart.
    let mut fixture = fixture;
    fixture.restart().unwrap();
    assert_eq!(json(&fixture, &["disk", "list"]).as_array().unwrap().len(), 2);
    fixture.holdfast(&["disk", "remove", id]).unwrap().exits(0, "--disk");
    let left = json(&fixture, &["disk", "list"]);
    assert_eq!(left.as_array().unwrap().len(), 1);
    let first = left[0]["id"].as_str().unwrap();
    refused(&fixture, &["disk", "remove", first]);
    let foreign = fixture.path("photos");
    fs::create_dir(&foreign).unwrap();
    fs::write(foreign.join("photo.jpg"), "mine").unwrap();
    refused(&fixture, &["disk", "add", foreign.to_str().unwrap()]);
    assert_eq!(fs::read_dir(&foreign).unwrap().count(), 1);
}

#[test]
fn nodes_and_versions() {
    let fixture = one();
    let nodes = json(&fixture, &["node", "list"]);
    assert_eq!(nodes.as_array().unwrap().len(), 1);
    assert_eq!(nodes[0]["role"], "leader");
    assert!(ok(&fixture, &["node", "list"]).contains("online"));
    let version = json(&fixture, &["version"]);
    assert_eq!(version["version"], version["node"]["version"]);
    assert!(ok(&fixture, &["version"]).contains("node"));
    refused(&fixture, &["node", "join", "127.0.0.1:1"]);
}

/// `--api` takes precedence over the environment, and that over the data directory's socket.
#[test]
fn the_api_endpoint_is_chosen_by_precedence() {
    let fixture = one();
    let socket = fixture.data_dir().join("api.sock");
    let socket = socket.to_str().unwrap();
    let binary = holdfast_tests::daemon::binary().unwrap();
    let ask = |api: Option<&str>, env: Option<&str>| {
        let mut command = command!(binary, "volume", "list", "--data-dir", "/nowhere");
        command.args(api.iter().flat_map(|api| ["--api", api]));
        command.envs(env.map(|env| ("HOLDFAST_API", env)));
        tools::run(&mut command).unwrap()
    };
    assert_eq!(ask(Some(socket), None).code, 0);
    assert_eq!(ask(Some(&format!("unix:{socket}")), Some("127.0.0.1:1")).code, 0);
    assert_eq!(ask(None, Some(socket)).code, 0);
    ask(Some("http://127.0.0.1:1"), Some(socket)).exits(1, "127.0.0.1:1");
    let nowhere = ask(None, None);
    assert!(nowhere.code == 1 && nowhere.err.contains("/nowhere"), "{nowhere:?}");
    assert!(nowhere.err.contains("--api") && nowhere.err.contains("--data-dir"), "{nowhere:?}");
}

#[test]
fn usage_errors_exit_with_code_2() {
    for words in [
        &["volume", "create", "Demo", "--size", "1GiB"][..],
        &["volume", "create", "demo", "--size", "large"],
        &["volume", "delete"],
        &["volume", "destroy", "demo"],
        &["node", "--listen", "everywhere"],
        &["status", "-o", "yaml"],
        &["--nodes", "0"],
    ] {
        let output = program(words);
        assert_eq!((output.code, output.out.as_str()), (2, ""), "{words:?}: {output:?}");
        assert!(output.err.starts_with("error: "), "{output:?}");
    }
    let help = program(&["--help"]);
    assert!(help.code == 0 && help.out.contains("Exit codes"), "{help:?}");
    for command in ["node", "volume", "disk", "replica", "status", "wal", "version", "completions"]
    {
        assert!(help.out.contains(&format!("\n  {command} ")), "{command}\n{}", help.out);
    }
}

#[test]
fn shell_completion_covers_the_commands() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let output = program(&["completions", shell]);
        assert_eq!((output.code, output.err.as_str()), (0, ""), "{shell}");
        for word in ["volume", "attach", "read-only"] {
            assert!(output.out.contains(word), "{shell}: {word}");
        }
    }
    // This repeats what bash does for `holdfast volume at<TAB>`.
    let script = program(&["completions", "bash"]).out;
    let ask = "COMP_WORDS=(holdfast volume at); COMP_CWORD=2; _holdfast holdfast at volume; echo \"${COMPREPLY[@]}\"";
    // The script goes into a file, because an argument is limited to 128 KiB.
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("complete");
    std::fs::write(&file, format!("{script}\n{ask}")).unwrap();
    let output = tools::succeed(&mut command!("bash", file)).unwrap();
    assert_eq!(output.trim(), "attach");
    assert_eq!(program(&["completions", "tcsh"]).code, 2);
}

#[test]
fn a_locked_volume_cannot_be_deleted_even_after_a_restart() {
    let mut fixture = one();
    json(&fixture, &["volume", "create", "db", "--size", "1MiB", "--replicas", "1"]);
    assert_eq!(json(&fixture, &["volume", "lock", "db"])["deletion_protection"], true);
    fixture.daemon.stop().unwrap();
    fixture.start_again().unwrap();
    for flag in ["--yes", "--if-free"] {
        assert!(refused(&fixture, &["volume", "delete", "db", flag]).contains("volume unlock"));
    }
    assert_eq!(json(&fixture, &["volume", "unlock", "db"])["deletion_protection"], false);
    ok(&fixture, &["volume", "delete", "db"]);
}

#[test]
fn a_script_deletes_a_volume_on_a_terminal_without_a_question() {
    let fixture = one();
    let script = r#"echo no | script -qec "\"\$BIN\" volume delete db $1" /dev/null"#;
    for flag in ["", "--yes", "-y"] {
        json(&fixture, &["volume", "create", "db", "--size", "1MiB", "--replicas", "1"]);
        let mut shell = command!("sh", "-c", script, "sh", flag);
        shell.env("BIN", holdfast_tests::daemon::binary().unwrap());
        let output = tools::run(shell.env("HOLDFAST_DATA_DIR", fixture.data_dir())).unwrap();
        assert_eq!(output.code, 0, "{output:?}");
        let volumes = json(&fixture, &["volume", "list"]);
        let is_db = |it: &Value| it["name"] == "db" && it["phase"] == "active";
        assert!(!volumes.as_array().unwrap().iter().any(is_db), "{volumes}");
    }
}

#[test]
fn errors_are_json_if_the_output_is() {
    let fixture = one();
    for (line, exit_code, code, reason) in [
        ("volume show absent -o json", 1, "not-found", "no-volume"),
        ("volume show absent -wojson", 1, "not-found", "no-volume"),
        ("volume delete demo --output=JSON", 1, "conflict", "attached"),
        ("volume clone demo demo --output json", 1, "failed", "other"),
        ("volume create db --size much -o json", 2, "invalid", "other"),
    ] {
        let output = fixture.holdfast(&Vec::from_iter(line.split(' '))).unwrap();
        assert_eq!((output.code, output.out.as_str()), (exit_code, ""), "{output:?}");
        let error: Value = serde_json::from_str(&output.err).expect(line);
        assert!(error["code"] == code && error["reason"] == reason, "{error}");
        assert_ne!(error["message"].as_str().unwrap(), "");
    }
}
