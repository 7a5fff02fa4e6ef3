#!/bin/bash
# publish.sh: runs push.sh, and then creates the GitHub release with the files of target/artifacts. `gh` needs GH_REPO and GH_TOKEN.
. "$(dirname "$0")/common.sh"
tag=v$version

# The changelog's section, with links that also work on the release's page.
notes() {
  awk -v version="$version" '/^## / { selected = ($2 == version); next } selected' CHANGELOG.md |
    sed -E -e 's|\]\(#|](CHANGELOG.md#|g' -e "s|\]\(([^):]+)\)|]($repository/blob/$tag/\1)|g"
  printf '\n### Image and chart\n\n'
  echo "    docker pull $image:$version"
  echo "    helm install mq oci://$registry/charts/raptormq --version $version -n mq --create-namespace"
}

repository=$(gh api 'repos/{owner}/{repo}' --jq .html_url)
# A registry would let a repeated run replace the image of a published release.
published=$(gh api --paginate 'repos/{owner}/{repo}/releases' --jq '.[] | select(.draft | not) | .tag_name')
if grep -qxF "$tag" <<< "$published"; then
  fail "$tag is already published; release a new version instead"
fi

notes > "$work/notes.md"
options=(--verify-tag --title "RaptorMQ $version" --notes-file "$work/notes.md")
[[ $version != *-* ]] || options+=(--prerelease)
packaging/release/push.sh
gh release create "$tag" "${options[@]}" "$artifacts"/*
