#!/bin/bash
# Pushes the image archives in the current directory as one multi-architecture image.
set -euo pipefail

image="${1:?usage: push-image.sh REPOSITORY:VERSION ARCHIVE-PREFIX}"
prefix="${2:?usage: push-image.sh REPOSITORY:VERSION ARCHIVE-PREFIX}"
parts=()
for arch in amd64 arm64; do
  skopeo copy "oci-archive:$prefix-${image##*:}-linux-$arch.tar" "docker://$image-$arch"
  parts+=("$image-$arch")
done
docker manifest create --amend "$image" "${parts[@]}"
docker manifest push --purge "$image"
