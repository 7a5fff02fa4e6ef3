# For a tag vVERSION, builds the tarball, packages and image of each architecture, and a static tarball and packages for amd64,
# and attaches them to a draft release.
#
# This workflow has not run on GitHub yet. Only actionlint has checked it.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04, target: x86_64-unknown-linux-gnu }
          - { architecture: arm64, runner: ubuntu-24.04-arm, target: aarch64-unknown-linux-gnu }
          - { architecture: amd64-static, runner: ubuntu-24.04, target: x86_64-unknown-linux-musl, static: true }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      ARCHITECTURE: ${{ matrix.architecture }}
      TARGET: ${{ matrix.target }}
      BINARY: target/${{ matrix.target }}/dist/raptormq
      REVISION: ${{ matrix.static && '1.static' || '1' }}
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag matches Cargo.toml
        run: |
          version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::the tag is $GITHUB_REF_NAME, but Cargo.toml has version $version"
            exit 1
          fi
          echo "VERSION=$version" >> "$GITHUB_ENV"
      - run: sudo apt-get update -qq && sudo apt-get install -y -qq --no-install-recommends rpm
      # Unless it is static, the binary requires the glibc of the system that built it, and the runner's is too new for many.
      - name: Build the binary on Debian 12, with the Rust version of Cargo.toml
        run: |
          rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          docker run --rm -v "$PWD:/src" -w /src -e "RAPTORMQ_COMMIT=${GITHUB_SHA:0:12}" "rust:$rust-bookworm" sh -ec "
            apt-get update -qq
            apt-get install -y -qq --no-install-recommends musl-tools
            rustup target add $TARGET
            cargo build --profile dist --locked --target $TARGET
            chown -R $(id -u):$(id -g) target"
      - name: Strip and smoke-test the binary
        run: |
          strip "$BINARY"
          "$BINARY" quickstart
      - name: Check that the binary needs no library and no kernel newer than 3.10
        if: matrix.static
        run: |
          test "$(readelf --dynamic "$BINARY" | grep -c NEEDED)" = 0
          python3 -I .ci/runner/old_kernel.py "$BINARY" quickstart
      - name: Build the tarball and the packages
        run: |
          mkdir artifacts
          "$BINARY" dist "target/raptormq-$VERSION"
          tar -C target --owner=0 --group=0 -czf "artifacts/raptormq-$VERSION-linux-$ARCHITECTURE.tar.gz" "raptormq-$VERSION"
          packaging/build-deb.sh "$BINARY" artifacts
          packaging/build-rpm.sh "$BINARY" artifacts
      - name: Build the image
        if: ${{ !matrix.static }}
        run: |
          docker build -f "target/raptormq-$VERSION/docker/Dockerfile" -t "raptormq:$VERSION" "target/raptormq-$VERSION"
          docker run --rm "raptormq:$VERSION" raptormq --version
          docker save -o "artifacts/raptormq-$VERSION-image-$ARCHITECTURE.tar" "raptormq:$VERSION"
          gzip "artifacts/raptormq-$VERSION-image-$ARCHITECTURE.tar"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.architecture }}
          path: artifacts/
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - name: Create the draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum raptormq* > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "RaptorMQ ${GITHUB_REF_NAME#v}" \
            --notes "See CHANGELOG.md." raptormq* SHA256SUMS
