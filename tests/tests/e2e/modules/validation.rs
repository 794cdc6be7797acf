//! Uploading components that are not valid modules.

use anyhow::{Context, Result, ensure};
use instar_config::limits::COMPONENT_BYTES;
use machines::KV_1_0;
use proto::instar::v1 as module_pb;
use tests::case::{TestContext, Verdict};
use tests::cluster::ClusterSpec;
use tests::needs_instar;
use tonic::Code;

/// Invalid components, each with the part of the error that names the import, export or limit at
/// fault.
fn invalid_components() -> [(&'static str, Vec<u8>, &'static str); 7] {
    let with = |from: &str, to: &str| {
        hostile::replaced(::modules::HOSTILE, from.as_bytes(), to.as_bytes())
    };
    let module_with_memory = b"\x01\x0d\0asm\x01\0\0\0\x05\x03\x01\0\x01";
    let two_memories = [&b"\0asm\x0d\0\x01\0"[..], module_with_memory, module_with_memory].concat();
    [
        ("two memories", two_memories, "defines 2 linear memories, but only 1 is allowed"),
        ("garbage", b"no component, but a text".to_vec(), "invalid component"),
        (
            "another import",
            with("instar:module/log@1.0.0", "wasi:cli/stderr-i@1.0.0"),
            "imports `wasi:cli/stderr-i@1.0.0`; a module may import only kv, store and log",
        ),
        ("a machine", KV_1_0.to_vec(), "a module may import only kv, store and log"),
        (
            "a component without exports",
            b"\0asm\x0d\0\x01\0".to_vec(),
            "does not export `describe`",
        ),
        ("too large", vec![0; COMPONENT_BYTES + 1], "exceeds the limit of 16777216 bytes"),
        ("a name with a slash", with("hostile", "host/le"), "without spaces or slashes"),
    ]
}

/// An invalid component is rejected with an explanation, and leaves nothing in the cluster.
pub async fn invalid_components_are_rejected(ctx: TestContext) -> Result<Verdict> {
    needs_instar!(ctx);
    let cluster = ClusterSpec::new(ctx.subject, 1, &ctx.directory).start().await?;
    let modules = cluster.client(0);
    for (what, component, part) in invalid_components() {
        let status = modules.put_module(&component).await.err();
        let status = status.with_context(|| format!("{what} was accepted"))?;
        let is_explained =
            status.code() == Code::InvalidArgument && status.message().contains(part);
        ensure!(is_explained, "{what}: {status}");
        let listed = modules.modules().await?;
        ensure!(listed == module_pb::Modules::default(), "{what} left state behind: {listed:?}");
    }
    Ok(Verdict::Passed)
}
