//! Finds the commit that `ringway --version` names, and writes an expression for it to `commit.rs`.
//!
//! Whenever this script runs, Cargo also compiles the tests of the package again. So the expression
//! includes the file of the current branch if it can: a new commit then only concerns the program.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

fn main() {
    println!("cargo::rerun-if-env-changed=SOURCE_COMMIT");
    let given = env::var("SOURCE_COMMIT").ok().filter(|commit| !commit.is_empty());
    let expression = given.map(|commit| format!("{commit:?}")).or_else(from_git);
    let folder = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets it"));
    fs::write(folder.join("commit.rs"), expression.as_deref().unwrap_or("\"\""))
        .expect("Cargo has made the folder");
}

fn from_git() -> Option<String> {
    // Otherwise git would answer for a repository in which these sources were unpacked.
    fs::metadata(".git").ok()?;
    let commit = git(&["rev-parse", "HEAD"])?;
    let file = |name: &str| git(&["rev-parse", "--git-path", name]).filter(|it| exists(it));
    let watch = |path: &str| println!("cargo::rerun-if-changed={path}");
    watch(&file("HEAD")?);
    let branch = git(&["symbolic-ref", "HEAD"]);
    // `git gc` moves the branch from its own file to `packed-refs`.
    if let Some((own, packed)) = branch.as_deref().and_then(file).zip(file("packed-refs")) {
        watch(&packed);
        let root = if Path::new(&own).is_absolute() { "\"\"" } else { ROOT };
        return Some(format!("include_str!(concat!({root}, {own:?}))"));
    }
    branch.and_then(|_| file("reftable").or_else(|| file("refs/heads"))).inspect(|it| watch(it));
    Some(format!("{commit:?}"))
}

/// The folder of the sources, also if they were moved together with `target`.
const ROOT: &str = r#"env!("CARGO_MANIFEST_DIR"), "/""#;

fn exists(path: &str) -> bool {
    Path::new(path).exists()
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok().filter(|_| output.status.success())?;
    Some(text.trim().to_owned())
}
