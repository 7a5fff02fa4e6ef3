#!/bin/bash
# try-image.sh: runs this architecture's image archive with Docker.
. "$(dirname "$0")/common.sh"

docker load --input "$artifacts/raptormq-$version-image-$(dpkg --print-architecture).tar"
docker run --rm --pull never "$image:$version" raptormq quickstart --brief
