#!/bin/bash
# push.sh: pushes the image to REGISTRY/raptormq and the chart to REGISTRY/charts/raptormq. It logs in with REGISTRY_USER
# and REGISTRY_PASSWORD.
. "$(dirname "$0")/common.sh"
: "${REGISTRY:?}" "${REGISTRY_USER:?}" "${REGISTRY_PASSWORD:?}"

# merge_images DIR: writes an OCI layout with one image for all architectures. Skopeo can copy an index, but not create one.
merge_images() {
  local type=application/vnd.oci.image.index.v1+json
  mkdir "$1"
  for archive in "$artifacts/raptormq-$version"-image-*.tar; do
    tar -C "$1" -xf "$archive"
    platform=$(skopeo inspect --config "oci:$1" | jq '{os, architecture}')
    jq --argjson platform "$platform" '.manifests[0] | {mediaType, digest, size, $platform}' "$1/index.json"
  done | jq --slurp --arg mediaType "$type" '{schemaVersion: 2, $mediaType, manifests: .}' > "$work/index"
  hash=$(sha256sum "$work/index" | cut -d ' ' -f 1)
  cp "$work/index" "$1/blobs/sha256/$hash"
  jq -n --arg mediaType "$type" --arg digest "sha256:$hash" --argjson size "$(wc -c < "$work/index")" \
    '{schemaVersion: 2, manifests: [{$mediaType, $digest, $size}]}' > "$1/index.json"
}

env -C "$artifacts" sha256sum --check --quiet SHA256SUMS
merge_images "$work/image"

# Both tools read this file, which is deleted at exit.
export REGISTRY_AUTH_FILE=$work/auth.json
export HELM_REGISTRY_CONFIG=$REGISTRY_AUTH_FILE
skopeo login --username "$REGISTRY_USER" --password-stdin "${registry%%/*}" <<< "$REGISTRY_PASSWORD"
skopeo copy --all --preserve-digests --retry-times 3 "oci:$work/image" "docker://$image:$version"
helm push "$artifacts/raptormq-$version-chart.tgz" "oci://$registry/charts"
