//! Checks that the modules of a crate, or of one of its modules, import in one direction.

use std::{fs, io, path::Path};

/// Lists each import that runs against `layers`, which names the modules in `dir` from the lowest
/// to the highest. `root` is the file that declares them, and `prefix` its path, such as `crate::`.
/// A type that `root` defines counts as a layer of its own name. A module `tests` is exempt.
///
/// # Errors
/// A source file cannot be read.
pub fn upward_imports(
    dir: &Path,
    root: &str,
    prefix: &str,
    layers: &[&str],
) -> io::Result<Vec<String>> {
    let declarations = fs::read_to_string(dir.join(root))?.replace('\n', " ");
    let layer = |name: &str| layers.iter().position(|layer| *layer == name);
    // A name that the root re-exports belongs to the module that defines it.
    let rank = |name: &str| {
        let exports = |line: &&str| line.split([' ', ':', '{', '}', ',']).any(|it| it == name);
        let uses = declarations.split("pub use ").skip(1);
        let mut uses = uses.filter_map(|rest| rest.split(';').next());
        layer(name).or_else(|| layer(uses.find(exports)?.split("::").next()?))
    };
    let mut upward = Vec::new();
    for entry in fs::read_dir(dir)? {
        let file = entry?.file_name().to_string_lossy().into_owned();
        let Some(module) = file.strip_suffix(".rs") else { continue };
        if file == root || module.ends_with("tests") {
            continue;
        }
        let Some(own) = layer(module) else {
            upward.push(format!("{module} is in no layer"));
            continue;
        };
        let code = source(&dir.join(module), 1, prefix)?;
        let imports = roots(&code, prefix).into_iter();
        let above = imports.filter(|import| rank(import).is_none_or(|it| it > own));
        upward.extend(above.map(|import| format!("{module} imports {import}")));
    }
    Ok(upward)
}

/// The code of a module and its submodules, without comments. The module is `depth` levels below
/// the root, and its imports that reach the root through `super` get `prefix` instead.
fn source(path: &Path, depth: usize, prefix: &str) -> io::Result<String> {
    let text = fs::read_to_string(path.with_extension("rs")).unwrap_or_default();
    let relative = format!("use {}", "super::".repeat(depth));
    let lines = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    let absolute = |line: &str| line.strip_prefix(&relative).map(|rest| prefix.to_owned() + rest);
    let mut code: String = lines.map(|line| absolute(line).unwrap_or(line.to_owned())).collect();
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            let path = entry?.path().with_extension("");
            if !path.to_string_lossy().ends_with("tests") {
                code += &source(&path, depth + 1, prefix)?;
            }
        }
    }
    Ok(code)
}

/// The first segment of every path that starts with `prefix`, including those in a `{}` group.
fn roots<'a>(code: &'a str, prefix: &str) -> Vec<&'a str> {
    fn word(text: &str) -> &str {
        let is_end = |c: char| !c.is_alphanumeric() && c != '_';
        text.trim_start().split(is_end).next().unwrap_or_default()
    }
    let mut roots = Vec::new();
    for path in code.split(prefix).skip(1) {
        roots.push(word(path));
        let mut depth = 0;
        for (at, c) in path.char_indices() {
            depth += i32::from(c == '{') - i32::from(c == '}');
            match (depth, c) {
                (0, _) => break,
                (1, '{' | ',') => roots.push(word(&path[at + 1..])),
                _ => {}
            }
        }
    }
    roots.retain(|root| !root.is_empty());
    roots
}

#[test]
fn grouped_and_inline_paths_are_found() {
    let code = "use crate::{A, b::{c, d}, e::f}; fn x() { crate::g::h(i, j) }";
    assert_eq!(roots(code, "crate::"), ["A", "b", "e", "g"]);
}
