name: CI

on:
  push:
    branches: [main]
  pull_request:
  # These two run the nightly suites.
  schedule:
    - cron: '17 1 * * *'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  ci:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        group: [lint, quick, slow, mounted]
    # .ci/run expects Debian and root. The tests mount file systems and create namespaces.
    container:
      image: node:26-bookworm
      options: --privileged --init --volume /dev:/dev --volume /mnt:/scratch
    env:
      # The container's own file system is an overlay; the test volumes need a disk.
      TMPDIR: /scratch/tmp
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade test builds an earlier release.
          fetch-depth: 0
      - name: Prepare the container
        run: |
          install -d -m 1777 "$TMPDIR"
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run ${{ matrix.group }}

  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    # The most that a hosted runner allows, which is why the suites are divided.
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4, 5, 6, 7, 8]
    container:
      image: node:26-bookworm
      options: --privileged --init --volume /dev:/dev --volume /mnt:/scratch
    env:
      TMPDIR: /scratch/tmp
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      # The S3 servers come from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Prepare the container
        run: |
          install -d -m 1777 "$TMPDIR"
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # A cache's version depends on whether zstd is installed, and .ci/run would add it too late.
      - run: apt-get -q update && apt-get -q install -y zstd
      # Each shard continues its queue of the previous night. Caches are immutable, so every run
      # saves a new one, and the prefix restores the latest.
      - uses: actions/cache/restore@v4
        id: results
        with:
          path: .test-state/nightly.json
          key: nightly-${{ matrix.shard }}-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: nightly-${{ matrix.shard }}-
      - run: .ci/run nightly --minutes 320 --shard=${{ matrix.shard }}/${{ strategy.job-total }}
        timeout-minutes: 350
      - uses: actions/cache/save@v4
        if: always()
        with:
          path: .test-state/nightly.json
          key: ${{ steps.results.outputs.cache-primary-key }}
