# Turns a tag into a release. .ci/release has the steps. After a failure, choose "Re-run failed jobs".
#
# The repository needs the variable REGISTRY, such as registry.example.org/team, and the secrets REGISTRY_USERNAME,
# REGISTRY_PASSWORD and CARGO_REGISTRY_TOKEN. A job that has a secret or write permission compiles nothing.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - run: .ci/release check "$GITHUB_REF_NAME"

  # The full level of CI. ci.yml gives the reasons for these settings.
  test:
    needs: check
    runs-on: ubuntu-24.04
    container:
      image: rust:1-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - run: .ci/run --full

  # On Debian, from which the images get their shell and their certificate authorities.
  build:
    needs: check
    runs-on: ubuntu-24.04
    container: rust:1-bookworm
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: micromamba create -qy -c conda-forge -p /opt/helm kubernetes-helm=4.2.0 && ln -s /opt/helm/bin/helm /usr/local/bin
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: |
          dpkg --add-architecture arm64
          sed -i 's/^Types: deb$/& deb-src/' /etc/apt/sources.list.d/debian.sources
          apt-get update -q && apt-get install -qy gcc-aarch64-linux-gnu jq libc6-dev-arm64-cross qemu-user
      - run: rustup target add aarch64-unknown-linux-gnu
      - run: rustup toolchain install --profile minimal "$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)"
      - run: cargo xtask package
      - run: cargo xtask dist
      - run: cargo xtask dist --arm64
      - run: .ci/release collect "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v4
        with:
          name: release-files
          path: target/release-files
          overwrite: true

  push:
    needs: [test, build]
    runs-on: ubuntu-24.04
    env:
      REGISTRY: ${{ vars.REGISTRY }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: release-files
          path: target/release-files
      - name: Log in to the registry
        env:
          REGISTRY_USERNAME: ${{ secrets.REGISTRY_USERNAME }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          : "${REGISTRY:?set this variable in the settings of the repository}"
          skopeo login --username "$REGISTRY_USERNAME" --password-stdin "${REGISTRY%%/*}" <<<"$REGISTRY_PASSWORD"
          helm registry login --username "$REGISTRY_USERNAME" --password-stdin "${REGISTRY%%/*}" <<<"$REGISTRY_PASSWORD"
      - run: .ci/release push "$GITHUB_REF_NAME"

  github:
    needs: push
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: release-files
          path: target/release-files
      - run: .ci/release github "$GITHUB_REF_NAME"
        env:
          GH_TOKEN: ${{ github.token }}

  # Last, because a published crate cannot be replaced.
  crates:
    needs: github
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - run: .ci/release crates "$GITHUB_REF_NAME"
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
