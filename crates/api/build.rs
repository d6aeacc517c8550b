//! Writes the table of the web console's files for `src/server/console.rs`.

use std::{
    env,
    error::Error,
    fmt::Write as _,
    fs,
    hash::{DefaultHasher, Hasher as _},
    path::{Path, PathBuf},
};

/// Relative to this package.
const ROOT: &str = "../../console/web";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={ROOT}");
    let mut files = Vec::new();
    collect(Path::new(ROOT), &mut files)?;
    files.sort();
    let mut table = String::from("&[\n");
    for file in files {
        let content_type = match file.extension().and_then(|extension| extension.to_str()) {
            Some("html") => "text/html; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("txt") => "text/plain; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => continue,
        };
        let name = file.strip_prefix(ROOT)?.display().to_string();
        let path = if name == "index.html" { "/".to_owned() } else { format!("/console/{name}") };
        let mut hasher = DefaultHasher::new();
        hasher.write(&fs::read(&file)?);
        let etag = format!("\"{:016x}\"", hasher.finish());
        let source = format!("/{ROOT}/{name}");
        writeln!(
            table,
            "File {{ path: {path:?}, content_type: {content_type:?}, etag: {etag:?}, \
             bytes: include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), {source:?})) }},"
        )?;
    }
    fs::write(Path::new(&env::var("OUT_DIR")?).join("console.rs"), table + "]")?;
    Ok(())
}

fn collect(dir: &Path, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() { collect(&path, files)? } else { files.push(path) }
    }
    Ok(())
}
