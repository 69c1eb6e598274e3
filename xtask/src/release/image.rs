//! Writes the image that the Dockerfile describes as an OCI archive, without a container engine.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::platform::ReleasePlatform;
use super::{archive, header, notices};
use crate::kind::{copy, copy_libraries};
use crate::tools::write;

const BIN: &str = "usr/local/bin";
const LICENSES: &str = "licenses";
pub const CA_BUNDLE: &str = "etc/ssl/certs/ca-certificates.crt";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

/// What distinguishes the images of the Dockerfile.
#[derive(Debug)]
pub struct ImageVariant<'a> {
    pub programs: &'a [&'a str],
    /// Further names of `quorate-node`.
    pub node_aliases: &'a [&'a str],
    pub user: &'a str,
    pub entrypoint: &'a str,
    /// Whether the license notices are beside the programs. Images that only tests use have none.
    pub has_notices: bool,
}

impl<'a> ImageVariant<'a> {
    /// The image that kubeadm runs in place of etcd. Its repository must end in `/etcd`.
    pub const KUBEADM: ImageVariant<'static> = ImageVariant {
        programs: &["quorate-node", super::CTL],
        node_aliases: &["etcd"],
        user: "0",
        entrypoint: "etcd",
        has_notices: false,
    };

    pub fn standard(programs: &'a [&'a str]) -> ImageVariant<'a> {
        ImageVariant {
            programs,
            node_aliases: &[],
            user: "65532:65532",
            entrypoint: "quorate-operator",
            has_notices: false,
        }
    }

    pub fn with_notices(self) -> ImageVariant<'a> {
        ImageVariant { has_notices: true, ..self }
    }
}

/// Splits a repository into its registry, if it names one, and its path.
fn split_registry(repository: &str) -> (Option<&str>, &str) {
    match repository.split_once('/') {
        Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => (Some(host), path),
        _ => (None, repository),
    }
}

pub fn parse_repository(repository: &str) -> Result<String> {
    let alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let valid = |part: &str, separators: &str| {
        part.starts_with(alphanumeric)
            && part.ends_with(alphanumeric)
            && part.chars().all(|c| alphanumeric(c) || separators.contains(c))
    };
    let (host, path) = split_registry(repository);
    ensure!(
        host.is_none_or(|host| valid(host, ".-:")) && path.split('/').all(|part| valid(part, "._-")),
        "expected a lowercase repository without a scheme, tag or digest, such as example.com/team/quorate"
    );
    ensure!(
        !is_on_docker_hub(repository) || path.split('/').count() <= 2,
        "Docker Hub has no nested repositories; use NAMESPACE/NAME, or begin with the host of another registry"
    );
    Ok(repository.to_owned())
}

pub fn parse_kubeadm_repository(repository: &str) -> Result<String> {
    ensure!(
        repository.ends_with("/etcd"),
        "kubeadm appends /etcd to its imageRepository, so the name must end in /etcd"
    );
    parse_repository(repository)
}

fn is_on_docker_hub(repository: &str) -> bool {
    split_registry(repository).0.is_none_or(|host| host == "docker.io" || host.ends_with(".docker.io"))
}

/// Returns the default repository of the image for kubeadm. It is nested in `repository`, or beside it on Docker Hub.
pub fn kubeadm_repository(repository: &str) -> String {
    let has_namespace = split_registry(repository).1.contains('/');
    let namespace = repository.rsplit_once('/').filter(|_| has_namespace && is_on_docker_hub(repository));
    format!("{}/etcd", namespace.map_or(repository, |(namespace, _)| namespace))
}

/// Returns the fully qualified name of an image. The archive must use this name, because the kubelet finds images by
/// their qualified names and containerd does not qualify a name on import.
fn qualified(repository: &str) -> String {
    match split_registry(repository) {
        (Some(_), _) => repository.to_owned(),
        (None, path) => format!("docker.io/{}{path}", if path.contains('/') { "" } else { "library/" }),
    }
}

/// Builds the image archive. For dynamically linked programs, which are packaged only in tests, the image also includes
/// the host's shared libraries.
pub fn build(
    platform: ReleasePlatform,
    bin: &Path,
    variant: &ImageVariant<'_>,
    repository: &str,
    tag: &str,
    out: &Path,
) -> Result<()> {
    let work = tempfile::tempdir()?;
    let (rootfs, layout, blob) = (work.path().join("rootfs"), work.path().join("layout"), work.path().join("blob"));
    let programs = variant.programs;
    for name in programs {
        if let Ok(target) = fs::read_link(bin.join(name))
            && programs.iter().any(|name| target == Path::new(name))
        {
            std::os::unix::fs::symlink(target, rootfs.join(BIN).join(name))?;
            continue;
        }
        copy(&bin.join(name), &rootfs.join(BIN).join(name))?;
        if header::read(&bin.join(name))?.needs_loader {
            copy_libraries(&bin.join(name), &rootfs)?;
        }
    }
    for alias in variant.node_aliases {
        std::os::unix::fs::symlink("quorate-node", rootfs.join(BIN).join(alias))?;
    }
    if variant.has_notices {
        notices::copy_files(bin, &rootfs.join(LICENSES))?;
    }
    copy(&Path::new("/").join(CA_BUNDLE), &rootfs.join(CA_BUNDLE)).context("install the package ca-certificates")?;
    fs::create_dir_all(layout.join("blobs/sha256"))?;

    archive::create(&rootfs, &blob)?;
    let (layer, layer_path) = add_blob(&layout, &blob, "application/vnd.oci.image.layer.v1.tar")?;
    let config = json!({
        "architecture": platform.arch,
        "os": platform.os,
        "config": {
            "User": variant.user,
            "Env": [format!("PATH=/{BIN}")],
            "Entrypoint": [variant.entrypoint],
            "Labels": {
                "org.opencontainers.image.title": "quorate",
                "org.opencontainers.image.version": tag,
                "org.opencontainers.image.licenses": env!("CARGO_PKG_LICENSE"),
            },
        },
        "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]},
    });
    write(&blob, config.to_string())?;
    let (config, config_path) = add_blob(&layout, &blob, "application/vnd.oci.image.config.v1+json")?;
    write(&blob, json!({"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": [layer]}).to_string())?;
    let (mut manifest, _) = add_blob(&layout, &blob, MANIFEST)?;
    manifest["platform"] = json!({"architecture": platform.arch, "os": platform.os});
    manifest["annotations"] = json!({
        "io.containerd.image.name": format!("{}:{tag}", qualified(repository)),
        "org.opencontainers.image.ref.name": tag,
    });
    write(&layout.join("index.json"), json!({"schemaVersion": 2, "manifests": [manifest]}).to_string())?;
    write(&layout.join("oci-layout"), json!({"imageLayoutVersion": "1.0.0"}).to_string())?;
    // `docker load` reads this file instead of the index.
    let docker = json!([{"Config": config_path, "RepoTags": [format!("{repository}:{tag}")], "Layers": [layer_path]}]);
    write(&layout.join("manifest.json"), docker.to_string())?;
    archive::create(&layout, out)
}

/// Moves a file into the OCI layout, and returns its descriptor and its path in the layout.
fn add_blob(layout: &Path, file: &Path, media_type: &str) -> Result<(Value, String)> {
    let (digest, size) = (archive::sha256(file)?, fs::metadata(file)?.len());
    let path = format!("blobs/sha256/{digest}");
    fs::rename(file, layout.join(&path))?;
    Ok((json!({"mediaType": media_type, "digest": format!("sha256:{digest}"), "size": size}), path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_for_kubeadm_is_not_nested_on_a_registry_without_nested_repositories() {
        for (repository, expected) in [
            ("example.com/team/quorate", "example.com/team/quorate/etcd"),
            ("docker.io/team/quorate", "docker.io/team/etcd"),
            ("team/quorate", "team/etcd"),
            ("quorate", "quorate/etcd"),
        ] {
            assert_eq!(parse_kubeadm_repository(&kubeadm_repository(repository)).unwrap(), expected);
        }
        for refused in ["team/quorate/etcd", "example.com/team/quorate-etcd"] {
            assert!(parse_kubeadm_repository(refused).is_err(), "{refused}");
        }
    }
    use crate::tools::run::Run;

    #[test]
    fn an_image_repository_may_have_a_port_but_no_tag() {
        for good in ["quorate", "team/quorate", "localhost:5000/quorate", "example.com/a_b/c-d"] {
            assert!(parse_repository(good).is_ok(), "{good}");
        }
        for bad in ["", "quorate:1", "Team/quorate", "https://example.com/q", "example.com/q/", "q@sha256:0", "a b"] {
            assert!(parse_repository(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_image_includes_the_loader_and_libraries_of_a_dynamically_linked_program() {
        let dir = tempfile::tempdir().unwrap();
        let host = ReleasePlatform::host().unwrap();
        build(
            host,
            Path::new("/bin"),
            &ImageVariant::standard(&["sh"]),
            "quorate",
            "test",
            &dir.path().join("image.tar"),
        )
        .unwrap();
        let tar = |args: [&str; 2]| Run::new("tar", "reading the image").args(args).dir(dir.path()).output().unwrap();
        tar(["-xf", "image.tar"]);
        let manifest: Value = serde_json::from_slice(&fs::read(dir.path().join("manifest.json")).unwrap()).unwrap();
        let files = tar(["-tf", manifest[0]["Layers"][0].as_str().unwrap()]);
        assert!(files.contains("/ld-linux") && files.contains("/libc.so"), "{files}");
    }

    #[test]
    fn the_image_matches_the_dockerfile() {
        let dockerfile = fs::read_to_string(crate::cmd::root().join("Dockerfile")).unwrap();
        let programs = crate::release::IMAGE_PROGRAMS.join(" ");
        assert!(dockerfile.contains(&format!("programs=\"{programs}\"")), "{programs}");
        assert!(
            crate::release::CTL_LINKS
                .iter()
                .all(|name| dockerfile.contains(&format!("ln -s quoratectl /out/bin/{name}")))
        );
        assert_eq!(dockerfile.matches(&format!("COPY --from=programs /out/licenses/ /{LICENSES}/\n")).count(), 2);
        let ImageVariant { user, entrypoint, .. } = ImageVariant::standard(&[]);
        let expected = format!(
            "/{CA_BUNDLE}\nCOPY --from=programs /out/bin/ /{BIN}/\n\
             ENV PATH=/{BIN}\nUSER {user}\nENTRYPOINT [\"{entrypoint}\"]\n"
        );
        assert!(dockerfile.ends_with(&expected), "{expected}");
        let ImageVariant { programs, node_aliases, entrypoint, .. } = ImageVariant::KUBEADM;
        let stage = dockerfile.split("\nFROM ").find(|stage| stage.starts_with("scratch AS kubeadm")).unwrap();
        assert!(programs.iter().chain(node_aliases).all(|name| stage.contains(&format!("/bin/{name}"))), "{stage}");
        assert!(stage.contains(&format!("ENTRYPOINT [\"{entrypoint}\"]")) && !stage.contains("USER"), "{stage}");
    }
}
