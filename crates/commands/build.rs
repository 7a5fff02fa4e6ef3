//! Tells the compiler the optimization level, and where the files are that `raptormq dist` embeds.

use std::path::Path;

fn main() {
    // A packaged crate has copies of the files, made through the links in this directory. A checkout on a system
    // without symbolic links has them only in the repository's root.
    let root = if Path::new("distribution").is_dir() { "/" } else { "/../../" };
    println!("cargo::rustc-env=ASSET_ROOT={root}");
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-env=BUILD_OPT_LEVEL={}", std::env::var("OPT_LEVEL").expect("Cargo sets OPT_LEVEL"));
}
