#!/bin/bash
# Pushes the image archives in the current directory as one multi-architecture image.
set -euo pipefail

image="${1:?usage: push-image.sh REPOSITORY:VERSION}"
parts=()
for arch in amd64 arm64; do
  skopeo copy "oci-archive:quorate-image-${image##*:}-linux-$arch.tar" "docker://$image-$arch"
  parts+=("$image-$arch")
done
docker manifest create --amend "$image" "${parts[@]}"
docker manifest push --purge "$image"
