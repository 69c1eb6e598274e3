//! Builds an image of etcd under the name that kubeadm uses by default, so that a cluster can start on etcd without a
//! registry.

use std::path::Path;

use anyhow::{Context, Result};

use super::engine::Engine;
use super::node_image::{copy, copy_libraries};
use crate::tools::{self, run::Run};

/// Writes the image to an archive. Its tag is the one that kubeadm expects, whatever the version of the program.
pub fn write(engine: &Engine, archive: &Path) -> Result<()> {
    let (name, etcd, tree) = (default_name()?, tools::etcd()?, tempfile::tempdir()?);
    copy(&etcd, &tree.path().join("usr/local/bin/etcd"))?;
    copy_libraries(&etcd, tree.path())?;
    engine.import(&name, tree.path(), &["ENV PATH=/usr/local/bin".to_owned()])?;
    engine.docker("saving etcd's image").args(["save", &name, "-o"]).arg(archive).run()?;
    engine.docker("removing etcd's image").args(["image", "rm", &name]).run()
}

fn default_name() -> Result<String> {
    let list = Run::new(tools::kubernetes()?.join("kubeadm"), "listing the images that kubeadm needs");
    let images =
        list.args(["config", "images", "list", "--kubernetes-version", &tools::kubernetes_version()?]).output()?;
    images.lines().find(|image| image.contains("/etcd:")).map(str::to_owned).context("kubeadm lists no image of etcd")
}
