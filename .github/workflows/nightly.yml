name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  simulator:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - run: rustup default 1.95
      - uses: Swatinem/rust-cache@v2
      - name: Run 5,000 seeds that no earlier night has run
        run: |
          first=$((1000000 + GITHUB_RUN_NUMBER * 5000))
          cargo xtask sim --seeds "$first..$((first + 5000))"
      - name: Check that every planted fault is still found
        run: cargo xtask sim --mutants

  properties:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - run: rustup default 1.95
      - uses: Swatinem/rust-cache@v2
      - name: Run the property tests with a seed that no earlier night has used
        run: PROPERTY_SEED="$GITHUB_RUN_NUMBER" PROPERTY_SCALE=5 cargo xtask test

  store-size:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - run: rustup default 1.95
      - uses: Swatinem/rust-cache@v2
      - run: cargo xtask peers 3.7.5
      - name: Compare the size of the database with upstream's, under 100 new workloads
        run: PROPERTY_SEED="$GITHUB_RUN_NUMBER" PROPERTY_SCALE=5 cargo xtask test e2e/store_size

  drills:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      # The previous release is built from the history.
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - run: rustup default 1.95
      - uses: Swatinem/rust-cache@v2
      - run: sudo apt-get update -q && sudo apt-get install -y -q faketime
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - name: Run 300 seeds that no earlier night has run
        run: |
          first=$((1000000 + GITHUB_RUN_NUMBER * 300))
          cargo xtask drill --seeds "$first..$((first + 300))" --jobs 12
      - name: Run 300 new lives of two sites
        if: ${{ !cancelled() }}
        run: |
          first=$((1000000 + GITHUB_RUN_NUMBER * 300))
          cargo xtask drill --plan sites --seeds "$first..$((first + 300))" --jobs 12
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: drill-logs
          path: target/drills

  comparisons:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - run: rustup default 1.95
      - uses: Swatinem/rust-cache@v2
      - run: sudo apt-get update -q && sudo apt-get install -y -q nftables
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      # Waiting times are compared with those of upstream's optimized binaries.
      - run: cargo build --release --workspace --bin etcd --bin etcdctl --bin etcdutl
      - name: Compare 200 seeds that no earlier night has run with upstream etcd
        run: |
          first=$((1000000 + GITHUB_RUN_NUMBER * 200))
          cargo xtask drill --compare --seeds "$first..$((first + 200))" --binaries target/release --jobs 4
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: comparison-logs
          path: target/drills

  # Upstream's side runs too, to show whether a failure is due to the runner, and which cases only Mainstay skips.
  conformance:
    # Each project has a job and a time limit of its own.
    strategy:
      fail-fast: false
      matrix:
        project: [etcd, kubernetes]
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - run: rustup default 1.95
      - uses: Swatinem/rust-cache@v2
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: cargo xtask conformance --project ${{ matrix.project }} --fresh --jobs 3
      - if: ${{ !cancelled() }}
        run: git diff -- README.md docs/reference
      - if: failure()
        run: tar -czf conformance-logs.tar.gz --exclude=bin -C target conformance
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: conformance-logs-${{ matrix.project }}
          path: conformance-logs.tar.gz

  # The project's own node needs cgroup v1, which these runners lack, so the tests of kubeadm and its API server do not run here.
  chart:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      # The previous chart is taken from the history.
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: azure/setup-helm@v4
        with:
          version: v4.2.0
      - run: rustup default 1.95
      - uses: Swatinem/rust-cache@v2
      - run: cargo build --release --workspace --bin etcd --bin etcdctl --bin etcdutl
      - run: .ci/kind target/release kubelet::chart

  hosts:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The three systemd hosts are copies of this Debian 12, in namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged --volume /dev:/dev
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - run: git config --global --add safe.directory "$PWD"
      - run: bash .ci/run --release-tools
      - uses: Swatinem/rust-cache@v2
      - run: cargo xtask peers 3.7.5
      - run: cargo xtask test e2e/setup_hosts
      - if: ${{ !cancelled() }}
        run: PROPERTY_SEED="$GITHUB_RUN_NUMBER" cargo xtask test e2e/arbiter

  life:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.95-bookworm
      options: --privileged --volume /dev:/dev
    steps:
      # The previous release is built from the history.
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$PWD"
      - run: bash .ci/run --release-tools
      - uses: Swatinem/rust-cache@v2
      - name: Pack the previous release
        run: |
          git worktree add /tmp/previous "$(sed -n 's/^const PREVIOUS: &str = "\(.*\)";/\1/p' xtask/src/drill.rs)"
          cd /tmp/previous && cargo xtask dist
      - run: MAINSTAY_PREVIOUS_DIST_DIR=/tmp/previous/target/dist cargo xtask test e2e/setup_life

  disaster:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: rustup default 1.95
      - uses: Swatinem/rust-cache@v2
      - run: sudo apt-get update -q && sudo apt-get install -y -q age
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: micromamba create -y -q -p ~/.cache/mainstay-seaweedfs -c conda-forge seaweedfs=4.18
      - run: cargo xtask peers
      - run: cargo xtask test e2e/disaster e2e/data::large

  # CI runs these tests only with development builds and upstream's newest patches.
  repetitions:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.95-bookworm
      options: --privileged --volume /dev:/dev
    steps:
      # The package version is derived from the history.
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      - run: git config --global --add safe.directory "$PWD"
      - run: bash .ci/run --release-tools
      - uses: Swatinem/rust-cache@v2
      - run: cargo xtask peers
      - run: cargo xtask test e2e/packages e2e/tarball e2e/cluster_mixed::superseded parity/upstream_faults::a_deposed_leader

  # The README's command with a desktop's limit on open files, and the network threads of a 16-core machine.
  laptop:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup default 1.95
      - uses: Swatinem/rust-cache@v2
      - run: ulimit -Sn 1024 && MAINSTAY_NETWORK_THREADS=8 cargo xtask test

  # The first commands that a newcomer types, with nothing installed but Rust.
  plain-cargo:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: rustup default 1.95
      - name: Start a member and use it as the README does
        run: |
          cargo run -- --version
          cargo run &
          curl --fail --retry 60 --retry-delay 1 --retry-all-errors localhost:2379/readyz
          curl --fail localhost:2379/v3/kv/put -d '{"key": "Zm9v", "value": "YmFy"}'
          curl --fail localhost:2379/v3/kv/range -d '{"key": "Zm9v"}' | grep YmFy
          kill "$!"
      # With CI=true, the comparisons that lack upstream etcd would fail instead of being skipped.
      - run: env -u CI cargo test
        if: ${{ !cancelled() }}

  stock-kernel:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The guest's kernel is downloaded from the repositories of this Debian 12.
    container:
      image: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - uses: Swatinem/rust-cache@v2
      - run: apt-get update -q && apt-get install -y -q --no-install-recommends qemu-system-x86 e2fsprogs iproute2
      - run: cargo xtask test e2e/stock_kernel

  instructions:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The counts depend on the compilers and the C library, which must be those of bench/instructions.json.
    # The job has no cache, because that action turns off incremental builds, with which the counts were recorded.
    container:
      image: rust:1.95.0-bookworm
      options: --shm-size=1g
    steps:
      - uses: actions/checkout@v4
      - run: apt-get update -q && apt-get install -y -q valgrind
      - run: cargo xtask instructions

  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - run: rustup default 1.95
      - uses: Swatinem/rust-cache@v2
        with:
          # cargo-afl does not work without its files outside the cache.
          cache-bin: false
      # AFL++ cannot see crashes that the kernel pipes to a program.
      - run: sudo sysctl kernel.core_pattern=core
      - run: cargo xtask fuzz --minutes 20
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: fuzz-corpus
          path: tests/fuzz/corpus

  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          arguments: --workspace
          command: check advisories

  arm64:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # Pages of 64 KiB need QEMU's option -p, which 9.0 has disabled. Debian 12 keeps QEMU at 7.2, whatever the runner has.
    container:
      image: rust:1.95-bookworm
      options: --privileged
    steps:
      # The package version is derived from the history.
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup target add aarch64-unknown-linux-gnu
      - run: bash .ci/run --release-tools
      - uses: Swatinem/rust-cache@v2
      - run: cargo xtask dist --target aarch64-unknown-linux-gnu
      - run: tests/arm64.sh target/dist

  # CI runs the members' commands without Docker. This job builds the image too, also for the processor of a Mac.
  compose:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    defaults:
      run:
        working-directory: deploy/compose
    steps:
      - uses: actions/checkout@v4
      - run: docker compose up --wait
      - run: docker compose exec -T etcd1 etcdctl put greeting hello
      - run: docker compose down && docker compose up --wait
      - run: docker compose exec -T etcd2 etcdctl get greeting | grep -x hello
      - run: for port in 2379 22379 32379; do curl --fail "http://127.0.0.1:$port/readyz"; done
