//! Implements `cargo xtask tools`, which installs third-party tools into the cache.

use anyhow::Result;
use clap::{Args, ValueEnum};

use crate::tools;

#[derive(Args, Debug)]
pub struct ToolsArgs {
    /// The tools to install [default: all]
    #[arg(value_enum)]
    names: Vec<Tool>,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Tool {
    Etcdctl,
    Etcd,
    Etcdutl,
    EtcdBenchmark,
    Kubectl,
    Helm,
    Kind,
    Actionlint,
    Minio,
    Mdbook,
}

pub fn install(args: &ToolsArgs) -> Result<()> {
    let names = if args.names.is_empty() { Tool::value_variants() } else { &args.names };
    // Install sequentially, so that each tool is usable as soon as it is ready.
    for name in names {
        let path = match name {
            Tool::Etcdctl => tools::etcdctl(),
            Tool::Etcd => tools::etcd(),
            Tool::Etcdutl => tools::etcdutl(),
            Tool::EtcdBenchmark => tools::etcd_benchmark(),
            Tool::Kubectl => tools::kubectl(),
            Tool::Helm => tools::helm(),
            Tool::Kind => tools::kind(),
            Tool::Actionlint => tools::actionlint(),
            Tool::Minio => tools::minio(),
            Tool::Mdbook => tools::mdbook(),
        };
        println!("{}", path?.display());
    }
    Ok(())
}
