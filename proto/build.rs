//! Compiles the .proto files, with protox in place of protoc.

use std::path::PathBuf;

const FILES: [&str; 20] = [
    "etcd/api/etcdserverpb/raft_internal.proto",
    "etcd/api/v3electionpb/v3election.proto",
    "etcd/api/v3lockpb/v3lock.proto",
    "grpc/health/health.proto",
    "grpc/reflection/v1/reflection.proto",
    "grpc/reflection/v1alpha/reflection.proto",
    "instar/browse.proto",
    "instar/cluster.proto",
    "instar/kv.proto",
    "instar/load.proto",
    "instar/log.proto",
    "instar/machine.proto",
    "instar/module.proto",
    "instar/peer.proto",
    "instar/plan.proto",
    "instar/takeover.proto",
    "instar/tenant.proto",
    "instar/token.proto",
    "instar/upgrade.proto",
    "instar/limits.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=protos");
    let root = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join("protos");
    let files = FILES.map(|file| root.join(file));
    let mut compiler = protox::Compiler::new([&root])?;
    compiler.include_imports(true).open_files(files)?;
    let descriptors = compiler.file_descriptor_set();
    // Let protox encode the set: prost's descriptor types would drop the HTTP annotations.
    let encoded = compiler.encode_file_descriptor_set();
    std::fs::write(PathBuf::from(std::env::var("OUT_DIR")?).join("descriptors.bin"), encoded)?;

    let mut config = prost_build::Config::new();
    config.bytes(["."]);
    // An indented comment in a .proto file would be run as a doctest.
    config.disable_comments(["."]);
    if std::env::var_os("CARGO_FEATURE_SERVICE").is_some() {
        tonic_prost_build::configure().compile_fds_with_config(descriptors, config)?;
    } else {
        config.compile_fds(descriptors)?;
    }
    Ok(())
}
