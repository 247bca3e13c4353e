# docs/internals/releasing.md describes the steps and the repository's settings.
name: Release

on:
  push:
    tags: ["mainstay-v*"]

permissions:
  contents: read

concurrency: release

env:
  REGISTRY: ${{ vars.RELEASE_REGISTRY }}

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  # No job of a release restores a cache, because code that ran in other workflows may have written it.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The tests install the packages over Debian 12's etcd, and need namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged --volume /dev:/dev
    steps:
      - uses: actions/checkout@v4
        with:
          # The package version is derived from the history.
          fetch-depth: 0
      - uses: azure/setup-helm@v4
        with:
          version: v4.2.0
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup target add aarch64-unknown-linux-gnu
      - run: bash .ci/run --release-tools
      - run: cargo xtask release build "$GITHUB_REF_NAME" "$REGISTRY"
      - run: cargo xtask release test "$GITHUB_REF_NAME" "$REGISTRY"
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/publish

  publish:
    needs: [ci, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      attestations: write
      contents: write
      id-token: write
    steps:
      - uses: actions/checkout@v4
      - uses: azure/setup-helm@v4
        with:
          version: v4.2.0
      - run: rustup default 1.95
      - uses: actions/download-artifact@v4
        with:
          name: release
          path: target/publish
      - uses: actions/attest-build-provenance@v2
        with:
          subject-path: target/publish/*
      - run: printenv PASSWORD | docker login "${REGISTRY%%/*}" --username "$LOGIN" --password-stdin
        env:
          LOGIN: ${{ vars.RELEASE_REGISTRY_USER }}
          PASSWORD: ${{ secrets.RELEASE_REGISTRY_PASSWORD }}
      - run: cargo xtask release push "$GITHUB_REF_NAME" "$REGISTRY"
      - run: cargo xtask release upload "$GITHUB_REF_NAME" "$REGISTRY"
        env:
          GH_TOKEN: ${{ github.token }}
