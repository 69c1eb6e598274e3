//! Script commands that set the members' releases, images, holds and cluster versions.

use super::{Stage, full, value};

impl Stage {
    /// Applies `runs MEMBER... KEY=VALUE...`. The keys are `release`, `cluster-version`, `image` and `hold`.
    pub(super) fn change_versions(&mut self, words: &[&str]) -> Option<()> {
        let ["runs", rest @ ..] = words else { return None };
        for name in rest.iter().filter(|word| !word.contains('=')).map(|letter| full(letter)) {
            if let Some(release) = value(rest, "release") {
                self.report(Some(&name))?.version = release.to_owned();
            }
            if let Some(version) = value(rest, "cluster-version") {
                self.report(Some(&name))?.cluster_version = version.to_owned();
            }
            let pod = self.get(&name)?.pod.as_mut()?;
            if let Some(image) = value(rest, "image") {
                pod.image = image.to_owned();
            }
            if let Some(hold) = value(rest, "hold") {
                pod.max_cluster_version = (hold != "none").then(|| hold.to_owned());
            }
        }
        Some(())
    }
}
