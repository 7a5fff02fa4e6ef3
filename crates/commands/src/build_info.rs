//! How this binary was built.

use raptormq_protocol::release;

/// What a server or benchmark says about an unoptimized binary, or `None` if this one is optimized.
pub(crate) fn unoptimized_notice() -> Option<&'static str> {
    (env!("BUILD_OPT_LEVEL") == "0")
        .then_some("this is an unoptimized build; for production and measurements, use `cargo build --release`")
}

/// The output of `--version`.
pub(crate) fn version() -> String {
    let notice = unoptimized_notice().map(|notice| format!("\n{notice}")).unwrap_or_default();
    format!("raptormq {} (commit {}){notice}", release::VERSION, release::commit())
}
