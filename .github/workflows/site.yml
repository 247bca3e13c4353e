# Publishes the manual on GitHub Pages. docs/internals/releasing.md describes the repository's settings.
name: Site

on: workflow_dispatch

permissions: {}

concurrency: site

jobs:
  # Like a release, it restores no cache. xtask has no dependencies to compile.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: rustup default 1.95
      # The versions are those of .ci/run.
      - run: micromamba create -y -q -p "$RUNNER_TEMP/manual" -c conda-forge mdbook=0.5.2 lychee=0.23
      - run: PATH="$RUNNER_TEMP/manual/bin:$PATH" cargo xtask site
      - uses: actions/upload-pages-artifact@v5
        with:
          path: target/site/book

  # Only this job may publish, and it runs no code of the repository.
  deploy:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      id-token: write
      pages: write
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    steps:
      - id: deployment
        uses: actions/deploy-pages@v5
