//! Tests of the publishing workflow, the chart and the release files.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use super::manifests::helm;
use super::{CHECKSUMS, INSTALL_YAML, PLUGIN, ReleaseArgs, VERSION, chart_name, image, image_name, platform_name};
use crate::baseline::{PRERELEASE, RELEASE_0_1};
use crate::cmd::{self, Programs};
use crate::compatibility::PREVIOUS_PROGRAMS;
use crate::suite::{DRIVER_IMAGE, NAMESPACE, TEST_NAMESPACE};
use crate::tools::run::Run;
use crate::{kind, tools};

/// Differs from the chart's default, so that the test fails if a file ignores `--image-repository`.
const REPOSITORY: &str = "quorate-release";

pub fn workflows() -> Result<()> {
    cmd::run(Command::new(tools::actionlint()?).current_dir(cmd::root()))
}

/// Renders the chart with numeric tags, and with the values of earlier charts as `--reuse-values` does.
pub fn chart() -> Result<()> {
    let render = |chart: &Path| anyhow::Ok(helm("template")?.arg("quorate").arg(chart));
    let chart = cmd::root().join("charts/quorate");
    for flag in ["--set", "--set-json", "--set-string"] {
        let rendered = render(&chart)?.args([flag, "image.tag=20261225"]).output()?;
        ensure!(rendered.contains("image: \"quorate:20261225\""), "{flag} image.tag=20261225 gives another image");
    }
    let expected = render(&chart)?.output()?;
    let policy = render(&chart)?.args(["--show-only", "templates/crd-policy.yaml"]).output()?;
    let protected: Vec<_> = policy.lines().filter_map(|line| line.trim().strip_prefix("- ")).collect();
    for crd in
        expected.lines().filter_map(|line| line.strip_prefix("  name: ")).filter(|name| name.ends_with(".quorate.dev"))
    {
        ensure!(protected.contains(&crd), "templates/crd-policy.yaml does not protect {crd}; run `cargo xtask crds`");
    }
    let work = tempfile::tempdir()?;
    Run::new("cp", "copying the chart").arg("-RT").arg(&chart).arg(work.path()).run()?;
    for baseline in [PRERELEASE, RELEASE_0_1] {
        kind::copy(&baseline.source()?.join("charts/quorate/values.yaml"), &work.path().join("values.yaml"))?;
        ensure!(
            render(work.path())?.output()? == expected,
            "the values of {} render other objects than the current values; add defaults to templates/_defaults.tpl",
            baseline.name()
        );
    }
    Ok(())
}

/// Packages a release outside the checkout, then installs, upgrades and rolls back on kind from those files.
pub fn on_kind(programs: &Programs, all: bool) -> Result<()> {
    let work = tempfile::tempdir()?;
    let dir = work.path();
    super::package(
        programs,
        &ReleaseArgs { out: dir.into(), image_repository: REPOSITORY.into(), download_url: None },
    )?;
    Run::new("sha256sum", "verifying checksums").args(["--check", CHECKSUMS]).dir(dir).run()?;
    Run::new("tar", "extracting the plugin").args(["-xf", &platform_name(PLUGIN, "tar.gz")?]).dir(dir).run()?;
    let (old_bin, old_image, old_tag) = (dir.join("previous"), dir.join("previous.tar"), RELEASE_0_1.name());
    super::stage(&RELEASE_0_1.programs(&PREVIOUS_PROGRAMS)?, &PREVIOUS_PROGRAMS, &old_bin)?;
    image::build(&old_bin, &PREVIOUS_PROGRAMS, REPOSITORY, old_tag, &old_image)?;

    kind::down_if_left(TEST_NAMESPACE)?;
    kind::down_if_left(NAMESPACE)?;
    let cluster = kind::up()?;
    cluster.load_archive(&dir.join(image_name()?))?;
    cluster.load_archive(&old_image)?;
    kind::build_driver_image(&programs.e2e(), &[], DRIVER_IMAGE)?;
    cluster.load_image(DRIVER_IMAGE)?;

    let source = RELEASE_0_1.source()?;
    let mut command = Command::new(programs.e2e());
    command.current_dir(dir).env("KUBECONFIG", &cluster.kubeconfig);
    command.args(["install", "--image", DRIVER_IMAGE, "--namespace", TEST_NAMESPACE]);
    command.arg("--kubectl").arg(tools::kubectl()?).arg("--helm").arg(tools::helm()?);
    command.args(["--install-yaml", INSTALL_YAML, "--chart", &chart_name(), "--plugin"]).arg(dir.join(PLUGIN));
    command
        .arg(format!("--release-image={REPOSITORY}:{VERSION}"))
        .arg(format!("--baseline-image={REPOSITORY}:{old_tag}"));
    command.arg("--manifest").arg(source.join("examples/orders.yaml")).arg("--baseline-source").arg(source);
    cmd::run(command.args(all.then_some("--extended")))
}
